%% Tells from a quorum queue's state which log entries are its messages, and what each is waiting for.
%%
%% RabbitMQ has no query for that, so this reads its private records (rabbit_fifo.hrl). It runs as a local query in a
%% replica's process, and contains every error. Its result is bounded by the request, and is built outside that heap.
-module(inspect_state).
-include_lib("rabbit_common/include/resource.hrl").
-export([ask/4]).
%% For Ra
-export([answer/4]).
-export_type([state/0, summary/0, entries/0, place/0]).

%% Positions in #rabbit_fifo{}.
-define(CONFIG, 2).
-define(READY, 3).
-define(RETURNED, 5).
-define(CONSUMERS, 10).
-define(DEAD_LETTERS, 12).
-define(READY_BYTES, 13).
-define(DELIVERED_BYTES, 14).
-define(DELAYED, 18).
%% PACKED_IDX_BITS: a small message's index and size are one integer.
-define(INDEX_BITS, 44).

-type state() :: unacknowledged | held | delayed | ready.
-type summary() :: #{counts := #{state() => non_neg_integer()}, bytes := non_neg_integer()}.
%% For each message, a Raft index and a time in Unix milliseconds, both of 64 bits. A delayed message is due then, and any
%% other expires, unless it is 0.
%% Ready and delayed messages are in the order of their delivery.
-type entries() :: [{state(), binary()}].
%% Where one message is. `time` is as above, and a delayed message's `position` counts those that are due before it.
-type place() :: #{index := pos_integer(), state := state(), time := non_neg_integer(), position := non_neg_integer(),
                   header := term()}.
%% `window` counts through all states. `first` takes so many of each state. The last two visit every message: `among`
%% gives the places of these Raft indexes, and `newer` the Raft indexes above one, of 64 bits each and in no order.
-type question() :: summary | {window, Skip :: non_neg_integer(), Count :: pos_integer()} | {first, #{state() => pos_integer()}}
                  | {among, #{pos_integer() => true}} | {newer, non_neg_integer()}.
-type answer() :: summary() | entries() | [place()] | binary().

%% Returns the index that the replica has applied, too.
-spec ask({atom(), node()}, rabbit_amqqueue:name(), question(), timeout()) ->
          {ok, non_neg_integer(), answer()} | {error, unreadable | unavailable}.
ask(Replica, QName, Question, Timeout) ->
    try ra:local_query(Replica, {?MODULE, answer, [QName, Question], [with_context]}, Timeout) of
        {ok, {{Index, _}, {ok, Answer}}, _} -> {ok, Index, Answer};
        {ok, _, _} -> {error, unreadable};
        _ -> {error, unavailable}
    catch exit:_ -> {error, unavailable}
    end.

%% A queue keeps its state version until all its replicas are on the newer RabbitMQ series.
-spec answer(rabbit_amqqueue:name(), question(), #{machine_version := non_neg_integer(), _ => _}, tuple()) ->
          {ok, answer()} | unreadable.
answer(#resource{} = QName, Question, #{machine_version := Version}, Queue) ->
    try
        %% A replica can belong to another team's queue of the same internal name.
        QName = element(3, element(?CONFIG, Queue)),

        %% With a layout that has changed, the parts would not add up.
        Parts = parts(Queue),
        Total = (rabbit_fifo:which_module(Version)):query_messages_total(Queue),
        Total = lists:sum([Count || {_, Count, _} <- Parts]),

        {ok, select(Question, Parts, Queue)}
    catch _:_ -> unreadable
    end.

select(summary, Parts, Queue) ->
    Add = fun({State, Count, _}, Counts) -> Counts#{State := map_get(State, Counts) + Count} end,
    #{counts => lists:foldl(Add, #{unacknowledged => 0, held => 0, delayed => 0, ready => 0}, Parts),
      bytes => element(?READY_BYTES, Queue) + element(?DELIVERED_BYTES, Queue)};
select({newer, Last}, Parts, _) ->
    Add = fun(Index, _, _, Indexes) when Index > Last -> <<Indexes/binary, Index:64>>;
             (_, _, _, Indexes) -> Indexes
          end,
    lists:foldl(fun({_, _, Source}, Indexes) -> fold(Add, Indexes, Source) end, <<>>, Parts);
select({among, Wanted}, Parts, _) ->
    lists:append([among(Wanted, State, Source) || {State, _, Source} <- Parts]);
select({window, Skip, Count}, Parts, _) ->
    window(Parts, Skip, Count);
select({first, Counts}, Parts, _) ->
    [{State, iolist_to_binary([Entries || {_, Entries} <- window([Part || {Its, _, _} = Part <- Parts, Its =:= State], 0, Count)])}
     || State := Count <- Counts].

among(Wanted, State, Source) ->
    Position = counters:new(1, []), % the loop allocates nothing in the replica's heap
    Add = fun(Index, Msg, Due, Places) ->
                  counters:add(Position, 1, 1),
                  case is_map_key(Index, Wanted) of
                      true -> [place(State, Msg, Due, counters:get(Position, 1) - 1) | Places];
                      false -> Places
                  end
          end,
    lists:reverse(fold(Add, [], Source)).

place(State, Msg, Due, Position) ->
    <<Index:64, Time:64>> = case Due of none -> entry(Msg); _ -> entry(Msg, Due) end,
    #{index => Index, state => State, time => Time, position => Position, header => case Msg of [_ | Header] -> Header; _ -> none end}.

window([{_, Size, _} | Parts], Skip, Count) when Skip >= Size ->
    window(Parts, Skip - Size, Count);
window([{State, Size, Source} | Parts], Skip, Count) when Count > 0 ->
    Taken = min(Count, Size - Skip),
    [{State, entries(Source, Skip, Taken)} | window(Parts, 0, Count - Taken)];
window(_, _, _) ->
    [].

%% ---- The layout ----

%% [{State, Count, Source}]. No message is visited.
parts(Queue) ->
    {pq, ByPriority, _, _} = element(?READY, Queue),
    {rabbit_fifo_dlx, Forwarder, Discards, _, _, _} = element(?DEAD_LETTERS, Queue),
    Delayed = element(2, element(?DELAYED, Queue)),
    Delivered = [element(5, Consumer) || _ := Consumer <- element(?CONSUMERS, Queue)],
    Forwarded = [Offered || {dlx_consumer, _, _, Offered, _} <- [Forwarder]],
    Ready = [element(?RETURNED, Queue) | [Line || {_, Line} <- lists:keysort(1, maps:to_list(ByPriority))]],

    [{unacknowledged, map_size(Map), {map, Map, fun({_Timeout, Msg}) -> Msg end}} || Map <- Delivered]
    ++ [{held, map_size(Map), {map, Map, fun erlang:tl/1}} || Map <- Forwarded]
    ++ [{held, element(1, Discards), {line, Discards, fun erlang:tl/1}}, {delayed, gb_trees:size(Delayed), {tree, Delayed}}]
    ++ [{ready, element(1, Line), {line, Line, fun(Msg) -> Msg end}} || Line <- Ready].

entries({map, Map, Unwrap}, Skip, Count) ->
    iterate(fun maps:next/1, maps:iterator(Map), fun(_, Item) -> entry(Unwrap(Item)) end, Skip, Count, <<>>);
entries({tree, Tree}, Skip, Count) ->
    iterate(fun gb_trees:next/1, gb_trees:iterator(Tree), fun([Time | _], Msg) -> entry(Msg, Time) end, Skip, Count, <<>>);
entries({line, {Size, Rear, Front}, Unwrap}, Skip, Count) ->
    %% The rear list has the newest first. Only the part that is wanted is reversed.
    InFront = length(Front),
    Early = lists:sublist(lists:nthtail(min(Skip, InFront), Front), Count),
    Late = case Count - length(Early) of
               0 -> [];
               More -> reversed(lists:nthtail(Size - Skip - Count, Rear), More, [])
           end,
    << <<(entry(Unwrap(Item)))/binary>> || Items <- [Early, Late], Item <- Items >>.

%% Calls Fun(RaftIndex, Msg, Due, Acc) for each message. Only delayed ones have a due time, and come in their order.
fold(Fun, Acc, {tree, {_Size, Root}}) ->
    fold_tree(Fun, Acc, Root);
fold(Fun, Acc, {map, Map, Unwrap}) ->
    maps:fold(fun(_, Item, Before) -> visit(Fun, Unwrap(Item), none, Before) end, Acc, Map);
fold(Fun, Acc, {line, {_, Rear, Front}, Unwrap}) ->
    Visit = fun(Item, Before) -> visit(Fun, Unwrap(Item), none, Before) end,
    lists:foldl(Visit, lists:foldl(Visit, Acc, Front), Rear).

%% The nodes as gb_trees documents them. Its iterator would leave garbage in the replica's heap for each message.
fold_tree(_, Acc, nil) -> Acc;
fold_tree(Fun, Acc, {[Due | _], Msg, Smaller, Larger}) -> fold_tree(Fun, visit(Fun, Msg, Due, fold_tree(Fun, Acc, Smaller)), Larger).

visit(Fun, Msg, Due, Acc) -> Fun(index(Msg), Msg, Due, Acc).

reversed(_, 0, Items) -> Items;
reversed([Item | Rest], Count, Items) -> reversed(Rest, Count - 1, [Item | Items]).

iterate(_, _, _, _, 0, Entries) ->
    Entries;
iterate(Next, Iterator, Encode, Skip, Count, Entries) ->
    {Key, Value, Rest} = Next(Iterator),
    case Skip of
        0 -> iterate(Next, Rest, Encode, 0, Count - 1, <<Entries/binary, (Encode(Key, Value))/binary>>);
        _ -> iterate(Next, Rest, Encode, Skip - 1, Count, Entries)
    end.

entry([_Index | [_Size | Expiry]] = Msg) -> entry(Msg, Expiry);
entry([_Index | #{expiry := Expiry}] = Msg) -> entry(Msg, Expiry);
entry(Msg) -> entry(Msg, 0).

entry(Msg, Time) -> <<(index(Msg)):64, Time:64>>.

index([Index | _Header]) -> Index;
index(Packed) -> Packed band (1 bsl ?INDEX_BITS - 1).
