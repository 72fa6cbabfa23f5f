%% Replaces messages that a worker holds with copies in the same delay queue.
%%
%% One command removes the original and adds the copy, and the queue ignores it once it has taken the original back. So a
%% replaced worker, however late it acts, cannot revive a message that was canceled or purged. Nor does the cap apply.
-module(delayed_exchange_copies).
-export([replace/3, reclaim/3]).

%% Bytes that a snapshot must free: in all, and for each message that it lists (do_snapshot/6, rabbit_fifo.erl).
-define(RECLAIMABLE, 10000000).
-define(PER_MESSAGE, 32).

-type id() :: non_neg_integer().

%% Takes each copy with the ID of its original's delivery. The worker may still hold the refused ones.
-spec replace(rabbit_amqqueue:name(), Worker :: pid(), #{id() => mc:state()}) -> [{taken | refused, [id()]}].
replace(QName, Worker, Copies) ->
    Taken = case quorum_compat_queue:lookup(QName) of
                {ok, Q} -> replaced(Q, Worker, #{Id => mc:prepare(store, Copy) || Id := Copy <- Copies});
                none -> []
            end,
    [{taken, Taken}, {refused, maps:keys(Copies) -- Taken}].

%% The queue does not count a replaced original as removed, so it takes no snapshot, and writes both to its files.
%% Takes and returns the bytes that were replaced since the last snapshot that this asked for.
-spec reclaim(rabbit_amqqueue:name(), #{id() => mc:state()}, non_neg_integer()) -> non_neg_integer().
reclaim(QName, Copies, Before) ->
    Bytes = Before + lists:sum([delayed_exchange_message:size(Copy) || _ := Copy <- Copies]),
    maybe
        true ?= Bytes > ?RECLAIMABLE,
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {ok, Total} ?= quorum_compat_queue:query(Q, query_messages_total),
        true ?= Bytes > Total * ?PER_MESSAGE,

        _ = rabbit_quorum_queue:force_checkpoint_on_queue(QName),
        0
    else
        _ -> Bytes
    end.

replaced(Q, Worker, Copies) ->
    maybe
        {ok, Consumers} ?= quorum_compat_queue:query(Q, query_consumers),
        [Key] ?= [Key || Key := Consumer <- Consumers, element(1, Consumer) =:= Worker],
        {ok, Originals} ?= held(Q, Key, Copies),

        lists:foreach(fun({Id, Entry}) -> quorum_compat_queue:pipeline(Q, {replace, Key, Id, Entry, map_get(Id, Copies)}) end,
                      Originals),
        _ = quorum_compat_queue:command(Q, {settle, Key, []}), % waits for those commands

        {ok, Left} ?= held(Q, Key, Copies),
        proplists:get_keys(Originals) -- proplists:get_keys(Left)
    else
        %% The originals would expire while they wait.
        unreadable -> [Id || Id := Copy <- Copies, quorum_compat_queue:command(Q, {enqueue, Copy}) =/= unavailable];
        _ -> []
    end.

held(Q, Key, Copies) ->
    Ids = maps:keys(Copies),
    maybe
        {ok, Deliveries} ?= quorum_compat_queue:query(Q, get_checked_out, [Key, lists:min(Ids), lists:max(Ids)]),
        {ok, [Delivery || {Id, _} = Delivery <- Deliveries, is_map_key(Id, Copies)]}
    end.
