%% Copies the messages of all durable queues while they serve clients.
%%
%% Files cannot be copied consistently from a running node: Ra moves entries from a shared write-ahead log into segments,
%% then compacts and deletes those (ra_log_segment_writer.erl, ra_log_segments.erl). A stopped node's files would cost
%% the cluster its redundancy, lack the queues without a replica there, and open only under the same node name.
%%
%% Messages move between queues during a copy (delays, dead-lettering), so a round looks at every queue twice. It copies
%% what was live at the first look, and all that was appended until the second. That includes everything the cluster
%% held at the instant between the two sweeps. If a settled entry is gone before it is read, its message may have
%% moved, so another round copies what is new since.
%%
%% A queue that cannot be read is reported, and the others are still copied. A failing node ends the whole copy.
-module(message_backup_export).
-include_lib("rabbit_common/include/resource.hrl").
-export([run/3, count/1, messages_in/1]).

%% A busy cluster may compact in every round. To be missed, a message would have to move in each one.
-define(MAX_ROUNDS, 8).
%% Milliseconds without a batch from a reader.
-define(SILENCE, 60000).
%% Limits of count/1: messages, and bytes a second.
-define(COUNT_LIMIT, 1000).
-define(COUNT_RATE, 1000000).
%% Milliseconds for which a queue's record may outlive its processes.
-define(DELETION, 2000).
-define(LARGE_BATCH, 2000000).

%% Format 1 has no frames for findings.
-record(sink, {write, rate, format = 1}).

%% Sends frames through Write, at Rate bytes a second at most. The last frame says whether the copy reached its end.
run(Write, Rate, Format) ->
    Peers = rabbit_nodes:list_running() -- [node()],
    %% Ra's failure detector notices a silent node within seconds, long before the distribution does.
    [begin monitor_node(Node, true), aten:register(Node) end || Node <- Peers],
    %% While the metadata store restarts, queues seem not to exist.
    Store = whereis(rabbit_khepri:get_store_id()),
    try
        plugin_metadata:catch_up(?SILENCE) =:= ok orelse throw({failed, "the metadata store has no leader", []}),
        rounds(1, #{}, #sink{write = Write, rate = Rate, format = Format}),
        check_peers(),
        is_process_alive(Store) orelse throw({failed, "the metadata store restarted", []}),
        Write(frame($E, <<>>))
    catch throw:{failed, Why, Arguments} -> Write(frame($X, text(Why, Arguments)))
    end.

%% How many messages a copy of one short queue would hold, without a second look. Throws {failed, Format, Arguments}.
count(Q) ->
    Count = counters:new(1, []),
    Write = fun(Frame) ->
                    counters:add(Count, 1, messages_in(Frame)),
                    counters:get(Count, 1) =< ?COUNT_LIMIT orelse throw({failed, "too many messages to count", []})
            end,
    Sink = #sink{write = Write, rate = ?COUNT_RATE},
    [copy(Log, wanted(Live, Last, -1), Sink) || Log := {Last, _} = Live <- sweep(logs([Q]), live, Sink)],
    counters:get(Count, 1).

-spec messages_in(Frame :: iolist()) -> non_neg_integer().
messages_in([<<$M, _:32>>, [<<Count:32>>, _]]) -> Count;
messages_in(_) -> 0.

rounds(Round, Copied, Sink) ->
    %% list/0 would silently leave out the classic queues of a node that was shut down.
    First = sweep(logs(rabbit_amqqueue:list_durable()), live, Sink),
    [report_held_back(QName, Sink) || Round =:= 1, {QName, none} := {_, [_ | _]} <- First],
    Second = sweep(logs(rabbit_amqqueue:list_durable()), last, Sink),
    map_size(Second) =:= 0 andalso get_keys(unreadable) =/= [] andalso throw({failed, "no queue can be read", []}),
    %% Delayed messages first: they are then also restored first, and are less likely to be late.
    {Delayed, Others} = lists:partition(fun({QName, _}) -> delayed_exchange_queue:is_delay_queue(QName) end,
                                        lists:sort(maps:keys(Second))),
    Moved = [{QName, Gone}
             || {QName, _} = Log <- Delayed ++ Others,
                Ranges <- [wanted(maps:get(Log, First, {-1, []}), map_get(Log, Second), maps:get(Log, Copied, -1))],
                {compacted, Gone} <- [copy(Log, Ranges, Sink)]],
    case Round < ?MAX_ROUNDS andalso Moved =/= [] of
        true -> rounds(Round + 1, Second, Sink);
        false -> [report(moving, QName, Gone, <<>>, Sink) || {QName, Gone} <- Moved]
    end.

logs(Queues) ->
    [{QName, Priority}
     || Q <- Queues, amqqueue:is_durable(Q), not is_pid(amqqueue:get_exclusive_owner(Q)),
        QName <- [amqqueue:get_name(Q)], get(QName) =/= unreadable, not quorum_compat_queue:is_of_probe(QName),
        Priority <- message_backup_reader:priorities(Q)].

%% A queue that fails is asked once more, in case it was being deleted or was electing a leader.
sweep(Logs, Look, Sink) ->
    Once = [{Log, ask(Log, Look, Sink)} || Log <- Logs],
    Failed = [Log || {Log, {failed, _}} <- Once],
    Failed =:= [] orelse timer:sleep(?DELETION),
    Twice = [{Log, ask(Log, Look, Sink)} || Log <- Failed],
    [unreadable(QName, Reason, Sink) || {{QName, _}, {failed, Reason}} <- Twice],
    #{Log => Found || {Log, {done, Found, _}} <- Once ++ Twice}.

%% Ascending ranges of positions. A position that went back belongs to a queue that was deleted and declared again.
wanted({Seen, _}, Last, Copied) when Last < Seen; Last < Copied -> [{0, Last}];
wanted({Seen, Live}, Last, Copied) ->
    [{max(From, Copied + 1), To} || {From, To} <- Live ++ [{Seen + 1, Last}], To >= From, To > Copied].

%% {compacted, HowMany} if entries were settled and gone before they were read.
copy(_, [], _) -> complete;
copy({#resource{virtual_host = VHost, name = Name} = QName, _} = Log, Ranges, #sink{write = Write, format = Format} = Sink) ->
    Mark = [One || Format > 1, delayed_exchange_queue:is_delay_queue(QName),
                   One <- message_backup_delayed:mark(QName, element(2, lists:last(Ranges)))],
    Write(frame($Q, rabbit_json:encode(message_backup_text:escape([VHost, Name | Mark])))),
    case ask(Log, {copy, Ranges}, Sink) of
        {done, complete, _} -> complete;
        {done, compacted, Gone} -> {compacted, Gone};
        {failed, Reason} -> timer:sleep(?DELETION), unreadable(QName, Reason, Sink);
        deleted -> complete
    end.

%% Runs a reader on a node that has the queue's data.
ask({QName, Priority}, Request, Sink) ->
    case rabbit_amqqueue:lookup(QName) of
        {ok, Q} ->
            Node = message_backup_reader:node_of(Q),
            case lists:member(Node, [node() | nodes()]) of
                true ->
                    {Pid, _} = spawn_monitor(Node, message_backup_reader, run, [Q, Priority, Request, self()]),
                    try await(Pid, 0, Sink) after exit(Pid, kill) end;
                false -> failed(noconnection, Sink) % each attempt to connect to a lost node takes seconds
            end;
        _ -> deleted
    end.

await(Pid, Gone, #sink{write = Write, rate = Rate} = Sink) ->
    receive
        {batch, Pid, Count, Data} ->
            rabbit_alarm:get_alarms() =:= [] orelse throw({failed, "gave way to a resource alarm", []}),
            Size = byte_size(Data),
            Count > 0 andalso Write(frame($M, [<<Count:32>>, Data])),
            Size > ?LARGE_BATCH andalso garbage_collect(),
            pace(Size * 1000000 div Rate),
            Pid ! continue,
            await(Pid, Gone, Sink);
        {gone, Pid, More} -> await(Pid, Gone + More, Sink);
        {'DOWN', _, process, Pid, {done, Result}} -> {done, Result, Gone};
        {'DOWN', _, process, Pid, Reason} -> failed(Reason, Sink);
        {nodedown, _} = Event -> check_peer(Event);
        {node_event, _, down} = Event -> check_peer(Event), await(Pid, Gone, Sink)
    after ?SILENCE -> failed(no_answer, Sink)
    end.

%% A failure can take long, so the client is told that the copy goes on.
failed(Reason, #sink{write = Write, format = Format}) ->
    Format > 1 andalso Write(frame($K, <<0>>)),
    {failed, Reason}.

check_peers() ->
    receive
        {nodedown, _} = Event -> check_peer(Event);
        {node_event, _, down} = Event -> check_peer(Event), check_peers()
    after 0 -> ok
    end.

check_peer({nodedown, Node}) -> throw({failed, "gave way because ~ts is down", [Node]});
check_peer({node_event, Node, down}) -> % A busy node is suspected too. The copy pauses until it answers.
    rpc:call(Node, erlang, node, [], 5000) =:= Node orelse throw({failed, "gave way because ~ts is unreachable", [Node]}).

%% Only a deleted queue may be left out silently. Any other is reported once, and not asked again.
unreadable(QName, Reason, Sink) ->
    rabbit_amqqueue:exists(QName) =/= false andalso get(QName) =/= unreadable andalso
        missing(QName, 0, text("~0P", [Reason, 12]), Sink) andalso put(QName, unreadable).

missing(QName, _, Reason, #sink{format = 1}) -> throw({failed, "cannot read ~ts: ~ts", [rabbit_misc:rs(QName), Reason]});
missing(QName, Count, Reason, Sink) -> report(messages, QName, Count, Reason, Sink).

%% Dead letters stay in their queue's log until the target confirms them, and look like any other message there.
report_held_back(QName, Sink) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {ok, #{num_discarded := Waiting, num_discard_checked_out := Sent}} ?= quorum_compat_queue:query(Q, overview),
        Waiting + Sent > 0 andalso report('held-back', QName, Waiting + Sent, <<>>, Sink)
    end.

report(Kind, #resource{virtual_host = VHost, name = Name}, Count, Reason, #sink{write = Write, format = Format}) ->
    Finding = #{kind => Kind, vhost => VHost, name => Name, count => Count, reason => Reason},
    Format > 1 andalso Write(frame($F, rabbit_json:encode(message_backup_text:escape(Finding)))),
    true.

text(Format, Arguments) -> unicode:characters_to_binary(io_lib:format(Format, Arguments)).

%% Unused time is saved up for 50 ms at most, so that a stall is not followed by a burst.
pace(Microseconds) ->
    Now = erlang:monotonic_time(microsecond),
    Due = case get(paced_until) of undefined -> Now; Until -> max(Until, Now - 50000) end + Microseconds,
    put(paced_until, Due),
    timer:sleep(max(0, Due - Now) div 1000).

frame(Kind, Payload) -> [<<Kind, (iolist_size(Payload)):32>>, Payload].
