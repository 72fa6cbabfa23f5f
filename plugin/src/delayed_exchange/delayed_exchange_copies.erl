%% Replaces messages that a worker holds with copies in the same delay queue.
%%
%% One command removes the original and adds the copy, and the queue ignores it once it has taken the original back. So a
%% replaced worker, however late it acts, cannot revive a message that was canceled or purged. Nor does the cap apply.
-module(delayed_exchange_copies).
-export([replace/3]).

-type id() :: non_neg_integer().

%% Takes each copy with the ID of its original's delivery. The worker may still hold the refused ones.
-spec replace(rabbit_amqqueue:name(), Worker :: pid(), #{id() => mc:state()}) -> [{taken | refused, [id()]}].
replace(QName, Worker, Copies) ->
    Taken = case quorum_compat_queue:lookup(QName) of
                {ok, Q} -> replaced(Q, Worker, #{Id => mc:prepare(store, Copy) || Id := Copy <- Copies});
                none -> []
            end,
    [{taken, Taken}, {refused, maps:keys(Copies) -- Taken}].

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
