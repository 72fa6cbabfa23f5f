%% Reads one worker's messages from the delay queue's segment files, and frees the space of those that were delivered.
%%
%% A queue sends a local consumer a plan of what to read. RabbitMQ's client keeps one file open for that and reads one entry
%% at a time. But messages that are due together were published at different times, so each would cost an open, a read of
%% the file's index and a round trip to the storage. Here each file stays open in a process of its own, and several
%% deliveries are read together.
-module(delayed_exchange_reader).
-behaviour(gen_server).
-export([start_link/2, is_delivery/1, read/3]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Open files. Each has up to 4,096 log entries, and its index takes 128 KiB of memory.
-define(FILES, 1024).
%% Files that are read at the same time. Erlang has ten threads for I/O, and the write-ahead log needs one of them.
-define(AT_ONCE, 6).
%% Bytes of messages that are read together. A delivery may have few, and each round waits for its slowest file.
-define(TOGETHER, 2000000).
%% Milliseconds between checks. An open file keeps its space after Ra has deleted it, so it is closed after OPEN_CHECKS
%% checks without a read of it, and after one without any read.
-define(EVERY, 5000).
-define(OPEN_CHECKS, 6).
%% Checks without a new snapshot and with at most CALM_READS messages each, after which the log is compacted. A backlog
%% that is being delivered frees its files anyway, and compacting it takes more CPU than the deliveries.
-define(CALM_CHECKS, 6).
-define(CALM_READS, 500).
%% Milliseconds after which a compaction may have renamed the files of a plan. Ra keeps their old names for a minute.
-define(STALE, 30000).

-define(PLANNED(QName, From, Tag, Plan, Headers), {queue_event, QName, {From, {machine, {delivery, Tag, Plan, Headers}}}}).

-record(state, {worker, queue,
                files = #{}, % name => {process, check of its last read}
                checks = 0, reads = 0, snapshot = {none, 0}}).

start_link(Worker, QName) -> gen_server:start_link(?MODULE, {Worker, QName}, []).

is_delivery({queue_event, _, {_, {machine, Event}}}) when element(1, Event) =:= delivery -> true;
is_delivery(_) -> false.

%% Takes about Room bytes from a queue of deliveries, each with the monotonic time of its arrival, and returns the rest.
%% The worker receives {read, Events} with the messages in them, or `stale` if it must consume anew to get them.
read(Reader, Unread, Room) ->
    {{value, {Since, _}}, _} = queue:out(Unread),
    {Events, Rest} = take(Unread, min(Room, ?TOGETHER), []),
    gen_server:cast(Reader, {Since, Events}),
    Rest.

take(Unread, Room, Events) ->
    case Room > 0 andalso queue:out(Unread) of
        {{value, {_, Event}}, Rest} -> take(Rest, Room - bytes(Event), [Event | Events]);
        _ -> {lists:reverse(Events), Unread}
    end.

%% An empty message takes memory too.
bytes(?PLANNED(_, _, _, _, Headers)) ->
    lists:sum([200 + rabbit_fifo:get_header(size, rabbit_fifo:get_msg_header(Msg)) || {_, Msg} <- Headers]);
bytes(_) -> ?TOGETHER.

init({Worker, QName}) ->
    monitor(process, Worker), % the link does not report a normal stop
    erlang:send_after(?EVERY, self(), check),
    {ok, #state{worker = Worker, queue = QName}}.

handle_call(_, _, S) -> {reply, ok, S}.

handle_cast({Since, Events}, #state{worker = Worker} = S) ->
    Parts = [{{Dir, Name}, Indexes} || ?PLANNED(_, _, _, {read_plan, Dir, _, Plan}, _) <- Events, {Name, Indexes} <- Plan],
    ByFile = maps:groups_from_list(fun({File, _}) -> File end, fun({_, Indexes}) -> Indexes end, Parts),
    try
        {Entries, Next} = fetch(maps:to_list(ByFile), 0, #{}, S),
        Worker ! {read, [with_messages(Event, Entries) || Event <- Events]},
        {noreply, Next#state{reads = S#state.reads + lists:sum([length(Ids) || ?PLANNED(_, _, _, _, Ids) <- Events])}}
    catch exit:{ra_log_failed_to_open_segment, _, _} = Reason ->
        erlang:monotonic_time(millisecond) - Since > ?STALE orelse exit(Reason),
        Worker ! stale,
        {noreply, S}
    end.

handle_info(check, #state{files = Files, checks = Checks, reads = Reads} = S) ->
    erlang:send_after(?EVERY, self(), check),
    Kept = maps:filter(fun(_, {Pid, Read}) -> (Reads > 0 andalso Checks - Read < ?OPEN_CHECKS) orelse close(Pid) end, Files),
    {noreply, (compact(S))#state{files = Kept, checks = Checks + 1, reads = 0}};
handle_info({'DOWN', _, process, Worker, _}, #state{worker = Worker} = S) -> {stop, shutdown, S}; % ends the files' processes
handle_info(_, S) -> {noreply, S}.

%% A plan has the entries that were in memory, and the indexes to read from each file (#read_plan{}, ra_log.erl 3.1).
%% One of another shape is read RabbitMQ's way.
with_messages(?PLANNED(QName, From, Tag, Plan, Headers), Entries) ->
    Rest = case Plan of {read_plan, Dir, InMemory, _} -> {read_plan, Dir, maps:merge(Entries, InMemory), []}; _ -> Plan end,
    {Messages, Open} = rabbit_fifo:exec_read(undefined, Rest, Headers),
    _ = ra_flru:evict_all(Open),
    {queue_event, QName, {From, {machine, {delivery, Tag, Messages}}}};
with_messages(Event, _) -> Event.

fetch([], 0, Entries, S) -> {Entries, S};
fetch([{{Dir, Name}, Indexes} | Parts], Busy, Entries, #state{files = Files} = S) when Busy < ?AT_ONCE ->
    Reader = self(),
    Pid = case Files of #{Name := {Found, _}} -> Found; _ -> spawn_link(fun() -> file(Reader, undefined) end) end,
    Pid ! {read_plan, Dir, #{}, [{Name, lists:usort(lists:append(Indexes))}]},
    Kept = case is_map_key(Name, Files) orelse map_size(Files) < ?FILES orelse close(Pid) of
               true -> Files#{Name => {Pid, S#state.checks}};
               false -> Files
           end,
    fetch(Parts, Busy + 1, Entries, S#state{files = Kept});
fetch(Parts, Busy, Entries, S) ->
    receive
        {entries, More} -> fetch(Parts, Busy - 1, maps:merge(Entries, More), S);
        {unreadable, Reason} -> exit(Reason)
    end.

close(Pid) -> Pid ! close, false.

%% A file closes when its process ends.
file(Reader, Open0) ->
    receive
        close -> ok;
        Plan ->
            try execute(Plan, Open0) of
                {Entries, Open} -> Reader ! {entries, Entries}, file(Reader, Open)
            catch exit:Reason -> Reader ! {unreadable, Reason}
            end
    end.

%% The index in memory is outdated once Ra has appended to the file or compacted it.
execute(Plan, Open) ->
    try ra_log_read_plan:execute(Plan, Open)
    catch exit:{missing_key, _} when Open =/= undefined -> _ = ra_flru:evict_all(Open), execute(Plan, undefined)
    end.

%% One waiting message keeps a whole file until a major compaction, which Ra starts only with every 32nd snapshot.
compact(#state{reads = Reads} = S) when Reads > ?CALM_READS -> S#state{snapshot = {none, 0}};
compact(#state{queue = QName, snapshot = {Seen, Calm}} = S) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {Ra, _} = amqqueue:get_pid(Q),
        #{snapshot_index := Index} ?= ra:key_metrics({Ra, node()}),
        {Index, Calm} =:= {Seen, ?CALM_CHECKS} andalso Index > 0 andalso
            [ra:trigger_compaction({Ra, Node}) || Node <- rabbit_queue_type:get_nodes(Q)],
        S#state{snapshot = {Index, case Index of Seen -> Calm + 1; _ -> 1 end}}
    else
        _ -> S
    end.
