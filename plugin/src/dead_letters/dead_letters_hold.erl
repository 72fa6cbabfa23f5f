%% Removes chosen messages from a quorum queue, which can remove only what it has delivered.
%%
%% The calling process consumes until it holds them, and keeps only the fingerprints of the others. It is no client, so it
%% does not count toward `max_consumers`. Whatever it has not removed returns to the queue, however the process ends.
%%
%% The queue takes back all that is held if it loses contact with this node, and then ignores a removal without saying so.
%% So take/2 checks that its messages are still held, and remaining/1 asks which removals had no effect.
-module(dead_letters_hold).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([open/2, take/2, remove/2, remaining/1, close/1]).
-export_type([hold/0, held/0]).

-define(TAG, <<"rabbitmq-ec2 dead-letters">>).
%% Messages and bytes that are asked for at once.
-define(MESSAGES, 64).
-define(BYTES, 4000000).
%% Milliseconds, longer than a failover. Another consumer can get a message first, so the queue is then asked again.
-define(SILENCE, 20000).
-define(SILENCES, 3).
-define(DAY, 86400000).

-record(hold, {queue :: rabbit_amqqueue:name(),
               client :: rabbit_queue_type:state(),
               check :: fun(() -> ok),
               received = 0 :: non_neg_integer(),
               %% An estimate for the ready messages. Only `overview` has the number, and it visits every held message.
               bytes :: integer(),
               held = #{} :: #{dead_letters_message:fingerprint() => [held()]},
               %% Raft indexes of 64 bits each, by the caller's label.
               removed = #{} :: #{term() => binary()}}).
-opaque hold() :: #hold{}.
-type held() :: {Id :: non_neg_integer(), RaftIndex :: pos_integer()}.

%% Check is called before each request for more messages, and can throw to stop the work.
-spec open(amqqueue:amqqueue(), Check :: fun(() -> ok)) -> hold().
open(Q, Check) ->
    QName = amqqueue:get_name(Q),
    Spec = #{no_ack => false, channel_pid => self(), limiter_pid => none, limiter_active => false, mode => {credited, 0},
             consumer_tag => ?TAG, exclusive_consume => false, args => [{<<"x-consumer-timeout">>, long, ?DAY}],
             ok_msg => undefined, acting_user => ?INTERNAL_USER},
    {ok, Client} = rabbit_queue_type:consume(Q, Spec, delayed_exchange_client:client()),
    #hold{queue = QName, client = Client, check = Check, bytes = ready_bytes(QName)}.

%% For each message, what remove/2 needs, or `elsewhere` if another consumer has or had it.
-spec take([dead_letters_message:fingerprint()], hold()) -> {[held() | elsewhere], hold()}.
take(Fingerprints, Hold0) ->
    {Taken, Hold} = lists:mapfoldl(fun(Fingerprint, Before) -> take(Fingerprint, Before, 0) end, Hold0, Fingerprints),
    case are_held([Id || {Id, _} <- Taken], Hold) of
        true -> {Taken, Hold};
        false ->
            Undone = lists:foldr(fun keep/2, Hold, [Pair || {_, {_, _}} = Pair <- lists:zip(Fingerprints, Taken)]),
            take(Fingerprints, forget_taken_back(Undone))
    end.

take(_, _, ?SILENCES) -> error(queue_delivers_nothing);
take(Fingerprint, #hold{held = Held, received = Received} = Hold, Silences) ->
    case Held of
        #{Fingerprint := [One]} -> {One, Hold#hold{held = maps:remove(Fingerprint, Held)}};
        #{Fingerprint := [One | Twins]} -> {One, Hold#hold{held = Held#{Fingerprint := Twins}}};
        _ ->
            case fetch(Hold) of
                empty -> {elsewhere, Hold};
                #hold{received = Received} = Same -> take(Fingerprint, Same, Silences + 1);
                More -> take(Fingerprint, More, 0)
            end
    end.

%% Returns once a majority has stored the removal.
-spec remove([{held(), Label :: term()}], hold()) -> hold().
remove([], Hold) -> Hold;
remove(Messages, #hold{queue = QName, removed = Removed} = Hold) ->
    command(QName, {settle, {?TAG, self()}, [Id || {{Id, _}, _} <- Messages]}),

    Note = fun({{_, Index}, Label}, Known) -> Known#{Label => <<(maps:get(Label, Known, <<>>))/binary, Index:64>>} end,
    Hold#hold{removed = lists:foldl(Note, Removed, Messages)}.

%% The label of each removed message that the queue still has. This visits all of its messages.
-spec remaining(hold()) -> [Label :: term()].
remaining(#hold{removed = Removed}) when map_size(Removed) =:= 0 -> [];
remaining(#hold{queue = QName, removed = Removed}) ->
    {ra_seq, Descending} = query(QName, live_indexes, []),
    ByEnd = [case Range of {From, To} -> {To, From}; _ -> {Range, Range} end || Range <- lists:reverse(Descending)],
    Live = gb_trees:from_orddict(ByEnd),
    [Label || Label := Indexes <- Removed, <<Index:64>> <= Indexes, is_live(Index, Live)].

is_live(Index, Live) ->
    case gb_trees:next(gb_trees:iterator_from(Index, Live)) of
        {_To, From, _} -> From =< Index;
        none -> false
    end.

%% Returns the other messages without counting a failed delivery.
-spec close(hold()) -> ok.
close(#hold{queue = QName}) -> command(QName, {remove, {?TAG, self()}}).

%% ---- Receiving ----

fetch(#hold{queue = QName, client = Client0, check = Check, received = Received, bytes = Bytes} = Hold0) ->
    Check(),
    case query(QName, query_messages_ready, []) of
        0 -> empty;
        Ready ->
            Count = lists:min([Ready, ?MESSAGES, 1 + Ready * ?BYTES div max(1, Bytes)]),
            {ok, Client, _} = rabbit_queue_type:credit(QName, ?TAG, Received, Count, false, Client0),
            {New, Hold} = await(Received + Count, {#{}, Hold0#hold{client = Client}}),

            Held = held_between(Received, Hold#hold.received - 1, Hold),
            lists:foldl(fun keep/2, Hold, [{map_get(Id, New), One} || {Id, _} = One <- Held, is_map_key(Id, New)])
    end.

%% Collects the fingerprints by ID. The queue numbers a consumer's deliveries from 0.
await(Total, {_, #hold{received = Received}} = Complete) when Received >= Total -> Complete;
await(Total, {New, #hold{client = Client0} = Hold}) ->
    receive
        {'$gen_cast', {queue_event, _, _} = Event} ->
            {ok, Client, News} = delayed_exchange_client:hear(Event, Client0),
            await(Total, lists:foldl(fun note/2, {New, Hold#hold{client = Client}}, News))
    after ?SILENCE -> {New, Hold}
    end.

note({message, Id, Msg}, {New, #hold{bytes = Bytes} = Hold}) ->
    {New#{Id => dead_letters_message:fingerprint(Msg)},
     Hold#hold{received = Id + 1, bytes = Bytes - delayed_exchange_message:size(Msg)}}.

keep({Fingerprint, One}, #hold{held = Held} = Hold) ->
    Hold#hold{held = Held#{Fingerprint => [One | maps:get(Fingerprint, Held, [])]}}.

%% ---- Asking the queue ----

%% The queue takes back no message without those that it delivered earlier.
are_held([], _) -> true;
are_held(Ids, Hold) ->
    Oldest = lists:min(Ids),
    held_between(Oldest, Oldest, Hold) =/= [].

forget_taken_back(#hold{queue = QName, held = Held, received = Received} = Hold) ->
    Still = maps:from_list(held_between(0, Received - 1, Hold)),
    Kept = [{Fingerprint, One} || Fingerprint := Twins <- Held, {Id, _} = One <- Twins, is_map_key(Id, Still)],
    lists:foldr(fun keep/2, Hold#hold{held = #{}, bytes = ready_bytes(QName)}, Kept).

ready_bytes(QName) -> map_get(enqueue_message_bytes, query(QName, overview, [])).

held_between(First, Last, #hold{queue = QName}) ->
    [{Id, Index} || {Id, {Index, _}} <- query(QName, get_checked_out, [{?TAG, self()}, First, Last])].

query(QName, Function, Args) ->
    {ok, Result} = quorum_compat_queue:insist(QName, fun(Q) -> quorum_compat_queue:query(Q, Function, Args) end),
    Result.

command(QName, Command) ->
    {ok, _} = quorum_compat_queue:insist(QName, fun(Q) -> quorum_compat_queue:command(Q, Command) end),
    ok.
