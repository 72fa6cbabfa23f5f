%% Removes chosen messages that wait in a delay queue, which can remove only what it has delivered.
%%
%% The calling process consumes ahead of the worker, and makes the queue deliver those messages early: by their deferral
%% token, or else together with all that return before them. It reads none, and gives the others back with their times.
%% These are RabbitMQ's own commands, so every replica and release agrees on the result. If the process ends early, the
%% worker gets what it held, and makes it wait again.
-module(delayed_exchange_removal).
-export([take/3, remove/2, release/1]).
-export_type([hold/0]).

%% The worker's tag, so that a new worker takes back what a lost node held, without waiting for a timeout.
-define(CONSUMER, {<<"delayed_exchange">>, self()}).
%% Messages that one command delivers or returns. It occupies each replica for some 20 ms.
-define(AT_ONCE, 5000).
%% Commands that are sent without waiting for a result.
-define(PIPELINED, 500).

-record(hold, {queue :: amqqueue:amqqueue(),
               %% The queue numbers each consumer's deliveries from 0. The key tells this one from a later one of this process.
               key :: term(),
               count = 0 :: non_neg_integer(),
               %% The Raft indexes that are still wanted, and the IDs of those that have been delivered.
               missing :: #{pos_integer() => true},
               taken = #{} :: #{pos_integer() => non_neg_integer()},
               %% For each delivery of another message that was waiting, its time and its ID.
               others = <<>> :: binary(),
               %% The deliveries of messages that have just been published.
               new = [] :: [non_neg_integer()]}).
-opaque hold() :: #hold{}.

%% Deadline is in monotonic milliseconds. The hold can lack some of the messages, and must be released in any case.
%% Throws `unavailable`, after which the process must end.
-spec take(amqqueue:amqqueue(), [inspect_state:place()], Deadline :: integer()) -> hold().
take(Q, Places, Deadline) ->
    {ok, #{key := Key}} = command(Q, {outrank, ?CONSUMER, 0}),
    Start = #hold{queue = Q, key = Key, missing = #{Index => true || #{index := Index} <- Places}},

    Tokens = lists:usort([delayed_exchange_parking:token(Header) || #{header := Header} <- Places]) -- [none],
    #hold{missing = Missing} = Claimed = lists:foldl(fun by_token/2, Start, Tokens),
    Ranks = [Position + 1 || #{index := Index, position := Position} <- Places, is_map_key(Index, Missing)],
    Hold = by_rank(lists:max([0 | Ranks]), Deadline, Claimed),

    %% From here on, new and due messages go to the worker again. A canceled consumer would be hidden from a new worker.
    _ = command(Q, {touch, ?CONSUMER, once}),
    ok = quorum_compat_queue:pipeline(Q, {return, Key, lists:reverse(Hold#hold.new), #{}}),
    Hold.

%% A claim comes before the credit, or ready messages could use that up.
by_token(Token, #hold{queue = Q, key = Key} = Hold) ->
    _ = command(Q, {claim, Key, Token}),
    collect(with_credit(delayed_exchange_parking:per_token(), Hold)).

%% The credit comes first here, or the worker would get the messages. Half of it is for those that are published meanwhile.
%% A message that has not come by its rank has moved, and the caller looks for it again.
by_rank(Rank, Deadline, #hold{queue = Q, missing = Missing} = Hold0) ->
    IsWanted = Rank > 0 andalso map_size(Missing) > 0,
    case IsWanted andalso erlang:monotonic_time(millisecond) < Deadline of
        true ->
            Count = min(?AT_ONCE, Rank + Rank div 100 + 1),
            Hold = with_credit(2 * ?AT_ONCE, Hold0),
            _ = command(Q, {hasten, Count}),
            by_rank(Rank - Count * 100 div 101, Deadline, collect(Hold));
        false ->
            Hold0
    end.

with_credit(Credit, #hold{queue = Q, key = Key, count = Count} = Hold) ->
    case command(Q, {outrank, ?CONSUMER, Count + Credit}) of
        {ok, #{key := Key}} -> Hold;
        _ -> throw(unavailable) % a new worker has removed this consumer
    end.

collect(#hold{queue = Q, key = Key, count = Count} = Hold) ->
    case quorum_compat_queue:query(Q, get_checked_out, [Key, Count, Count + 2 * ?AT_ONCE]) of
        {ok, Deliveries} -> drop_events(), lists:foldl(fun note/2, Hold, Deliveries);
        _ -> throw(unavailable)
    end.

note({Id, {Index, _}}, #hold{missing = Missing, taken = Taken} = Hold) when is_map_key(Index, Missing) ->
    Hold#hold{count = Id + 1, missing = maps:remove(Index, Missing), taken = Taken#{Index => Id}};
note({Id, {_, Header}}, #hold{others = Others, new = New} = Hold) ->
    case delayed_exchange_parking:time(Header) of
        none -> Hold#hold{count = Id + 1, new = [Id | New]};
        Time -> Hold#hold{count = Id + 1, others = <<Others/binary, Time:64, Id:64>>}
    end.

drop_events() ->
    receive {'$gen_cast', {queue_event, _, _}} -> drop_events()
    after 0 -> ok
    end.

%% Returns those of the Raft indexes whose removal it has requested. The queue ignores that without saying so if it has
%% taken the message back, and the request can take effect without an answer. So the caller must look at the result.
-spec remove([pos_integer()], hold()) -> [pos_integer()].
remove(Indexes, #hold{queue = Q, key = Key, taken = Taken}) ->
    Held = maps:with(Indexes, Taken),
    _ = quorum_compat_queue:command(Q, {settle, Key, maps:values(Held)}),
    maps:keys(Held).

%% Gives the other messages back, the earliest first. Whatever is left goes to the worker.
-spec release(hold()) -> ok.
release(#hold{queue = Q, key = Key, others = Others}) ->
    try give_back(Others, Q, Key) catch throw:unavailable -> ok end,
    _ = quorum_compat_queue:command(Q, {remove, ?CONSUMER}),
    drop_events().

give_back(<<>>, _, _) ->
    ok;
give_back(Others, Q, Key) ->
    {Now, Later} = split_binary(Others, min(16 * ?AT_ONCE, byte_size(Others))),
    ByTime = maps:groups_from_list(fun({Time, _}) -> Time end, fun({_, Id}) -> Id end, [{Time, Id} || <<Time:64, Id:64>> <= Now]),
    Groups = [{Time, #{}, Ids} || {Time, Ids} <- lists:sort(maps:to_list(ByTime))],

    Batches = delayed_exchange_parking:batches(amqqueue:get_name(Q), Groups),
    lists:foreach(fun({Number, {Annotations, Ids}}) -> send(Q, {return, Key, Ids, Annotations}, Number) end,
                  lists:enumerate(Batches)),
    _ = command(Q, {settle, Key, []}),
    give_back(Later, Q, Key).

send(Q, Command, Number) when Number rem ?PIPELINED =:= 0 -> command(Q, Command);
send(Q, Command, _) -> quorum_compat_queue:pipeline(Q, Command).

command(Q, Command) ->
    case quorum_compat_queue:command(Q, Command) of
        {ok, Result} -> Result;
        unavailable -> throw(unavailable)
    end.
