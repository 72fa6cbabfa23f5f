%% Lists the first messages of a queue, or searches queues for an ID, within limits of time and bytes.
%%
%% It first counts every queue. It then reads one at a time, the smallest first, so that one backlog hides no other queue.
-module(inspect_messages).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([run/2]).
-export_type([request/0]).
-calls([{ra, key_metrics, 1}]).

%% Milliseconds: for the whole request; for the part of it in which queues are counted; for a majority to confirm that a
%% replica is up to date, after the request's start; and for a silent queue while others wait.
-define(TIME, 2500).
-define(COUNTING, 1800).
-define(CONFIRMING, 1200).
-define(CONFIRMING_ONE, 400).
-define(SILENCE, 1000).
%% Bytes of messages that a request reads. They may come from a file system whose throughput all teams share.
-define(BYTES, 128000000).
%% Queues that are counted at once.
-define(AT_ONCE, 32).
%% The bytes that take as long to read as a message's fixed cost.
-define(PER_MESSAGE, 1000).

%% Without `id`, `limit` applies to each state. With it, `skip` leaves out the first messages of each queue.
-type request() :: #{id := binary() | null, limit := pos_integer(), skip := non_neg_integer(), bodies := boolean(),
                     user := #user{}}.

-record(look, {request :: request(), deadline :: integer(), bytes = 0 :: non_neg_integer(), found = [] :: [map()]}).

%% Needs a process of its own, with which all its work ends.
-spec run([amqqueue:amqqueue()], request()) -> #{queues := [map()], messages := [map()]} | #{error := busy}.
run(Queues, #{user := User} = Request) ->
    process_flag(trap_exit, true),
    Start = clock(),

    case inspect_slots:take(messages, User) of
        true ->
            Counted = lists:sort([{weight(Row), Q, Row} || {Q, Row} <- count(Queues, clock())]),
            {Rows, #look{found = Found}} = read_all(Counted, [], #look{request = Request, deadline = Start + ?TIME}),
            #{queues => Rows, messages => Found};
        false ->
            #{error => busy}
    end.

%% ---- Counting ----

count(Queues, Start) ->
    {Quorum, Others} = lists:partition(fun(Q) -> amqqueue:get_type(Q) =:= rabbit_quorum_queue end, Queues),
    Nodes = metrics(Quorum, Start + ?CONFIRMING_ONE),
    Answers = summaries([{Q, log_end(Q, Nodes)} || Q <- Quorum] ++ [{Q, no_log} || Q <- Others], #{}, #{}, Start),
    [{Q, row(Q, maps:get(amqqueue:get_name(Q), Answers, {error, unavailable}))} || Q <- Quorum]
    ++ [{Q, other_row(Q, maps:get(amqqueue:get_name(Q), Answers, {error, unavailable}))} || Q <- Others].

%% No other type can be read, but an empty queue hides nothing.
other_row(Q, {ok, #{counts := #{ready := 0, unacknowledged := 0}}} = Empty) -> row(Q, Empty);
other_row(Q, {ok, Summary}) -> row(Q, {ok, Summary#{stopped => not_quorum}});
other_row(Q, {error, _}) -> row(Q, {error, not_quorum}).

%% Ra's counters of each node that answers in time. One call to a node covers all queues, and wakes none.
metrics(Queues, Deadline) ->
    Names = [Name || Q <- Queues, {Name, _} <- [amqqueue:get_pid(Q)]],
    Read = fun(Node) -> erpc:call(Node, lists, map, [fun ra:key_metrics/1, [{Name, Node} || Name <- Names]]) end,
    Readers = #{Node => spawn_link(fun() -> exit(try {metrics, Read(Node)} catch _:_ -> unavailable end) end)
                || Node <- [node() | nodes()]},

    #{Node => maps:from_list(lists:zip(Names, Metrics))
      || Node := Pid <- Readers,
         {metrics, Metrics} <- [receive {'EXIT', Pid, Answer} -> Answer after left(Deadline) -> stop(Pid) end]}.

%% A confirmed message is in the logs of a majority, so it cannot be beyond the longest log of any majority.
log_end(Q, Nodes) ->
    Members = rabbit_queue_type:get_nodes(Q),
    Ends = [max(Last, Committed)
            || {Name, _} <- [amqqueue:get_pid(Q)], Node <- Members,
               #{Node := #{Name := #{state := State, membership := voter, last_index := Last, commit_index := Committed}}} <- [Nodes],
               State =:= leader orelse State =:= follower],
    case 2 * length(Ends) > length(Members) of
        true -> lists:max(Ends);
        false -> unknown
    end.

summary(Q, no_log, Start) ->
    try
        {ok, #{counts => depth(amqqueue:get_type(Q), amqqueue:get_pid(Q), left(Start + ?CONFIRMING))}}
    catch _:_ -> {error, unavailable}
    end;
summary(Q, LogEnd, Start) ->
    Patience = min(?CONFIRMING_ONE, left(Start + ?CONFIRMING)),
    try
        Node = message_backup_reader:node_of(Q),
        true = lists:member(Node, [node() | nodes()]), % each attempt to connect to a lost node takes seconds
        erpc:call(Node, inspect_replica, summary, [Q, LogEnd, Patience])
    catch _:_ -> {error, unavailable}
    end.

%% Not rabbit_amqqueue:info/2, which makes a shared process wait without a limit. A stream is never known to be empty.
depth(rabbit_classic_queue, Pid, Timeout) ->
    true = lists:member(node(Pid), [node() | nodes()]),
    {ok, [{_, Ready}, {_, Delivered}]} = gen_server2:call(Pid, {info, [messages_ready, messages_unacknowledged]}, Timeout),
    #{ready => Ready, unacknowledged => Delivered};
depth(rabbit_mqtt_qos0_queue, _, _) -> % it stores nothing
    #{ready => 0, unacknowledged => 0}.

%% Running has the queue of each process that has not answered. So a stuck queue holds up no other.
summaries([{Q, LogEnd} | Rest], Running, Answers, Start) when map_size(Running) < ?AT_ONCE ->
    Pid = spawn_link(fun() -> exit({counted, summary(Q, LogEnd, Start)}) end),
    summaries(Rest, Running#{Pid => amqqueue:get_name(Q)}, Answers, Start);
summaries([], Running, Answers, _) when map_size(Running) =:= 0 ->
    Answers;
summaries(Queues, Running, Answers, Start) ->
    Left = left(Start + ?COUNTING),
    receive
        {'EXIT', Pid, {counted, Answer}} when Left > 0 ->
            {QName, Others} = maps:take(Pid, Running),
            summaries(Queues, Others, Answers#{QName => Answer}, Start)
    after Left ->
        lists:foreach(fun stop/1, maps:keys(Running)),
        maps:merge(Answers, #{amqqueue:get_name(Q) => {error, time} || {Q, _} <- Queues})
    end.

%% `Queue` in rabbitmq_ec2/operations/messages/answer.py describes the fields.
row(Q, Answer) ->
    #resource{virtual_host = VHost, name = Name} = amqqueue:get_name(Q),
    Row = #{vhost => VHost, name => Name, counts => #{}, bytes => 0, current => true, read => 0, lost => 0, stopped => null},
    case Answer of
        {ok, Summary} -> maps:merge(Row, Summary);
        {error, Why} -> Row#{stopped := Why}
    end.

total(#{counts := Counts}) -> lists:sum(maps:values(Counts)).

weight(#{bytes := Bytes} = Row) -> Bytes + ?PER_MESSAGE * total(Row).

%% ---- Reading ----

read_all([], Rows, Look) ->
    {Rows, Look};
read_all([{Weight, _, #{stopped := Stopped} = Row} | Rest], Rows, Look) when Weight =:= 0; Stopped =/= null ->
    read_all(Rest, [Row | Rows], Look);
read_all([{_, Q, Counted} | Rest], Rows, #look{request = Request} = Look0) ->
    {Row, Look} =
        case exhausted(Look0) of
            null ->
                Reader = spawn_link(message_backup_reader:node_of(Q), inspect_replica, read, [Q, Request, self()]),
                Silence = case Rest of [] -> ?TIME; _ -> ?SILENCE end,
                try await(Reader, Silence, unknown, Counted, Look0) after stop(Reader) end;
            Limit ->
                {Counted#{stopped := Limit}, Look0}
        end,
    read_all(Rest, [Row | Rows], Look).

%% Unread is the number of listed messages that are still to come.
await(_, _, 0, Row, #look{request = #{id := null}} = Look) ->
    {Row, Look};
await(_, _, 0, #{index := complete} = Row, Look) ->
    {Row, Look};
await(_, _, 0, #{read := Read, lost := Lost} = Row, Look) ->
    IsCutOff = Read + Lost =:= inspect_replica:window(),
    {Row#{stopped := case IsCutOff of true -> count; false -> null end}, Look};
await(Reader, Silence, Unread, Row, Look) ->
    case exhausted(Look) of
        null -> hear(Reader, Silence, Unread, Row, Look);
        Limit -> {Row#{stopped := Limit}, Look}
    end.

hear(Reader, Silence, Unread, #{read := Read, lost := Lost} = Row, #look{deadline = Deadline, bytes = Before} = Look) ->
    receive
        {ruled_out, Reader, Count} ->
            await(Reader, Silence, Unread, Row#{read := Read + Count, index => complete}, Look);
        {listed, Reader, Count} ->
            await(Reader, Silence, Count, Row, Look);
        {read, Reader, Count, Bytes, Found} ->
            await(Reader, Silence, Unread - Count, Row#{read := Read + Count}, keep(Found, Look#look{bytes = Before + Bytes}));
        {lost, Reader, Count} ->
            await(Reader, Silence, Unread - Count, Row#{lost := Lost + Count}, Look);
        {'EXIT', Reader, indexing} ->
            {Row#{stopped := time, index => incomplete}, Look};
        {'EXIT', Reader, Why} ->
            {Row#{stopped := case Why of unreadable -> unreadable; _ -> unavailable end}, Look}
    after min(Silence, left(Deadline)) ->
        {Row#{stopped := case left(Deadline) of 0 -> time; _ -> unavailable end}, Look}
    end.

%% Of each state, a listing keeps the first messages, or those that are due first. The sort is stable.
keep([], Look) ->
    Look;
keep(New, #look{request = #{id := null, limit := Limit}, found = Found} = Look) ->
    ByDue = [Message || {_, Message} <- lists:keysort(1, [{Due, Message} || #{due := Due} = Message <- Found ++ New])],
    First = [Message || State <- [ready, unacknowledged, delayed, held],
                        Message <- lists:sublist([One || #{state := Its} = One <- ByDue, Its =:= State], Limit)],
    Look#look{found = First};
keep(New, #look{request = #{limit := Limit}, found = Found} = Look) ->
    Look#look{found = lists:sublist(Found ++ New, Limit)}.

exhausted(#look{request = #{id := Id, limit := Limit}, found = Found, bytes = Bytes, deadline = Deadline}) ->
    case left(Deadline) of
        _ when Id =/= null, length(Found) >= Limit -> matches;
        _ when Bytes >= ?BYTES -> bytes;
        0 -> time;
        _ -> null
    end.

stop(Pid) ->
    unlink(Pid),
    exit(Pid, kill),
    receive {'EXIT', Pid, _} -> ok after 0 -> ok end.

left(Deadline) -> max(0, Deadline - clock()).

clock() -> erlang:monotonic_time(millisecond).
