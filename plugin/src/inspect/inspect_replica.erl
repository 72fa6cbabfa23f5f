%% Counts and reads one quorum queue's messages on a node that has a replica, without delivering any.
-module(inspect_replica).
-export([summary/3, read/3, window/0, replica/1]).

%% Milliseconds: for a replica's answer, and between two looks at one that is catching up.
-define(TIMEOUT, 2000).
-define(POLL, 5).
%% Milliseconds to wait for a delay queue's index. The caller gives up on a queue that is silent for a second.
-define(INDEXING, 800).
%% The most messages that one search takes from a queue. Listing them occupies the replica for some 10 ms.
-define(WINDOW, 100000).
%% Messages in the first read, so that a short queue takes only one. The reader gives up on a read that gets too large.
-define(FIRST_BATCH, 16).
%% Of a delay queue's messages in each state, those among which the earliest are chosen. It orders them only by the second.
-define(CANDIDATES, 1000).
%% Delivered messages are in no order, so the oldest are chosen among this many.
-define(UNORDERED, 20000).

-spec window() -> pos_integer().
window() -> ?WINDOW.

%% `current` is false if no majority has confirmed within Patience milliseconds that the replica is up to date.
%% One that has applied LogEnd needs no confirmation, which saves most of the work for an idle queue.
-spec summary(amqqueue:amqqueue(), LogEnd :: non_neg_integer() | unknown, Patience :: non_neg_integer()) ->
          {ok, map()} | {error, unreadable | unavailable}.
summary(Q, LogEnd, Patience) ->
    case is_left_over(Q) orelse ask(Q, summary) of
        true -> {error, unavailable};
        {ok, Applied, Summary} when is_integer(LogEnd), Applied >= LogEnd -> {ok, Summary#{current => true}};
        {ok, _, _} -> confirmed_summary(Q, Patience);
        {error, _} = Error -> Error
    end.

%% A node that was cut off while a queue was deleted and declared again keeps the old replica, whose log can be the longest.
is_left_over(Q) ->
    {Name, Node} = replica(Q),
    case amqqueue:get_type_state(Q) of
        #{nodes := #{Node := Id}} -> Id =/= ra_directory:uid_of(quorum_queues, Name);
        _ -> false
    end.

confirmed_summary(Q, Patience) ->
    Deadline = clock() + Patience,
    Confirmed = try
                    true = Patience > 0,
                    {ok, Leader} = quorum_compat_queue:confirm_leader(replica(Q), Patience),
                    quorum_compat_queue:applied(Leader, Patience)
                catch _:_ -> unknown
                end,
    caught_up(Q, Confirmed, Deadline).

caught_up(Q, Confirmed, Deadline) ->
    maybe
        {ok, Applied, Summary} ?= ask(Q, summary),
        IsBehind = is_integer(Confirmed) andalso Applied < Confirmed,
        case IsBehind andalso clock() < Deadline of
            true -> timer:sleep(?POLL), caught_up(Q, Confirmed, Deadline);
            false -> {ok, Summary#{current => is_integer(Confirmed) andalso not IsBehind}}
        end
    end.

%% Sends Caller {listed, Pid, Count}, and then for each batch {read, Pid, Count, Bytes, Descriptions} or {lost, Pid, Count}.
%% Before those, {ruled_out, Pid, Count} tells how many messages an index has spared it. Exits with `normal`, `indexing`,
%% `unreadable` or `unavailable`: another reason could contain a message. Caller enforces all limits.
-spec read(amqqueue:amqqueue(), inspect_messages:request(), Caller :: pid()) -> no_return().
read(Q, Request, Caller) ->
    exit(try entries(Q, Request, Caller) of
             {ok, Entries} ->
                 Caller ! {listed, self(), lists:sum([byte_size(Some) div 16 || {_, Some} <- Entries])},
                 batches(Entries, ?FIRST_BATCH, undefined, {Q, Request, Caller});
             {error, Why} -> Why
         catch _:_ -> unreadable
         end).

entries(Q, #{id := null, limit := Limit}, _) ->
    IsDelayQueue = delayed_exchange_queue:is_delay_queue(amqqueue:get_name(Q)),
    Most = case IsDelayQueue of true -> ?CANDIDATES; false -> Limit end,
    maybe
        {ok, _, Entries} ?= ask(Q, {first, #{ready => Most, delayed => Most, held => ?UNORDERED, unacknowledged => ?UNORDERED}}),
        {ok, [{State, first(State, Some, Limit, Most)} || {State, Some} <- Entries]}
    end;
entries(Q, #{id := Id, skip := Skip}, Caller) ->
    HasIndex = Skip =:= 0 andalso delayed_exchange_queue:is_delay_queue(amqqueue:get_name(Q)),
    case HasIndex andalso indexed(Q, Id, Caller) of
        false -> window(Q, Skip);
        {error, too_many} -> window(Q, Skip);
        Answer -> Answer
    end.

indexed(Q, Id, Caller) ->
    maybe
        {ok, Applied, #{counts := Counts}} ?= ask(Q, summary),
        {ok, Places} ?= inspect_index:find(Q, Id, Applied, clock() + ?INDEXING),
        Caller ! {ruled_out, self(), max(0, lists:sum(maps:values(Counts)) - length(Places))},
        {ok, [{State, <<Index:64, Time:64>>} || #{state := State, index := Index, time := Time} <- Places]}
    end.

window(Q, Skip) ->
    maybe
        {ok, _, Entries} ?= ask(Q, {window, Skip, ?WINDOW}),
        {ok, Entries}
    end.

first(delayed, Entries, Limit, _) when byte_size(Entries) > 16 * Limit ->
    <<_:64, Latest:64>> = binary_part(Entries, 16 * (Limit - 1), 16),
    << <<Index:64, Time:64>> || <<Index:64, Time:64>> <= Entries, Time =< Latest >>;
first(State, Entries, _, Most) when State =:= held; State =:= unacknowledged ->
    iolist_to_binary(lists:sublist(lists:sort([Entry || <<Entry:16/binary>> <= Entries]), Most));
first(_, Entries, _, _) ->
    Entries.

batches([], _, _, _) ->
    normal;
batches([{_, <<>>} | Rest], Size, Fetcher, Job) ->
    batches(Rest, Size, Fetcher, Job);
batches([{State, Entries} | Rest] = All, Size, Fetcher0, {Q, Request, Caller} = Job) ->
    {Now, Later} = split_binary(Entries, min(16 * Size, byte_size(Entries))),
    Batch = [{Index, Time} || <<Index:64, Time:64>> <= Now],
    Indexes = lists:sort([Index || {Index, _} <- Batch]),

    case message_backup_reader:fetch(replica(Q), Indexes, Fetcher0) of
        {ok, Messages, Fetcher} ->
            {Bytes, Descriptions} = examine(Q, State, Batch, lists:zip(Indexes, Messages, trim), Request),
            Caller ! {read, self(), length(Batch), Bytes, Descriptions},
            batches([{State, Later} | Rest], message_backup_reader:next_size(Size, Bytes), Fetcher, Job);
        _ when length(Batch) > 1 ->
            batches(All, 1, undefined, Job);
        _ -> % settled and compacted since it was listed, or damaged
            Caller ! {lost, self(), 1},
            batches([{State, Later} | Rest], 1, undefined, Job)
    end.

examine(Q, State, Batch, Messages, Request) ->
    try
        ByIndex = maps:from_list(Messages),
        true = map_size(ByIndex) =:= length(Batch),
        {lists:sum([delayed_exchange_message:size(Msg) || {_, Msg} <- Messages]),
         [inspect_message:describe(Q, State, Time, Msg, Request)
          || {Index, Time} <- Batch, Msg <- [map_get(Index, ByIndex)], inspect_message:is_wanted(Msg, Request)]}
    catch _:_ -> exit(unreadable)
    end.

ask(Q, Question) -> inspect_state:ask(replica(Q), amqqueue:get_name(Q), Question, ?TIMEOUT).

-spec replica(amqqueue:amqqueue()) -> {atom(), node()}.
replica(Q) -> {element(1, amqqueue:get_pid(Q)), node()}.

clock() -> erlang:monotonic_time(millisecond).
