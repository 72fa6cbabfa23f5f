%% Reads one worker's messages from the delay queue's segment files, and frees the space of those that were delivered.
%%
%% A queue sends a local consumer a plan of what to read. RabbitMQ's client keeps one file open for that and reads one entry
%% at a time. But messages that are due together were published at different times, so each would cost an open, a read of
%% the file's index and a round trip to the storage. Here each file stays open in a process of its own.
-module(delayed_exchange_reader).
-behaviour(gen_server).
-export([start_link/2, is_delivery/1, read/2]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Open files. Each has up to 4,096 log entries, and its index takes 128 KiB of memory.
-define(FILES, 1024).
%% Files that are read at the same time. Erlang has ten threads for I/O, and the write-ahead log needs one of them.
-define(AT_ONCE, 6).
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

-record(state, {worker, queue,
                files = #{}, % name => {process, check of its last read}
                checks = 0, reads = 0, snapshot = {none, 0}}).

start_link(Worker, QName) -> gen_server:start_link(?MODULE, {Worker, QName}, []).

is_delivery({queue_event, _, {_, {machine, Event}}}) when element(1, Event) =:= delivery -> true;
is_delivery(_) -> false.

%% Takes a delivery with the monotonic time of its arrival. The worker receives {read, Event} with the messages in it,
%% or `stale` if it must consume anew to get them.
read(Reader, {_, _} = Delivery) -> gen_server:cast(Reader, Delivery).

init({Worker, QName}) ->
    monitor(process, Worker), % the link does not report a normal stop
    erlang:send_after(?EVERY, self(), check),
    {ok, #state{worker = Worker, queue = QName}}.

handle_call(_, _, S) -> {reply, ok, S}.

handle_cast({Since, {queue_event, QName, {From, {machine, {delivery, Tag, Plan, Headers}}}}}, #state{worker = Worker} = S) ->
    try fetch(Plan, Headers, S) of
        {Messages, Next} ->
            Worker ! {read, {queue_event, QName, {From, {machine, {delivery, Tag, Messages}}}}},
            {noreply, Next#state{reads = S#state.reads + length(Messages)}}
    catch exit:{ra_log_failed_to_open_segment, _, _} = Reason ->
        erlang:monotonic_time(millisecond) - Since > ?STALE orelse exit(Reason),
        Worker ! stale,
        {noreply, S}
    end;
handle_cast({_, Event}, #state{worker = Worker} = S) ->
    Worker ! {read, Event},
    {noreply, S}.

handle_info(check, #state{files = Files, checks = Checks, reads = Reads} = S) ->
    erlang:send_after(?EVERY, self(), check),
    Kept = maps:filter(fun(_, {Pid, Read}) -> (Reads > 0 andalso Checks - Read < ?OPEN_CHECKS) orelse close(Pid) end, Files),
    {noreply, (compact(S))#state{files = Kept, checks = Checks + 1, reads = 0}};
handle_info({'DOWN', _, process, Worker, _}, #state{worker = Worker} = S) -> {stop, shutdown, S}; % ends the files' processes
handle_info(_, S) -> {noreply, S}.

%% A plan has the entries that were in memory, and the indexes to read from each file (#read_plan{}, ra_log.erl 3.1).
%% One of another shape is read RabbitMQ's way.
fetch({read_plan, Dir, InMemory, [{Name, _} | _] = Parts}, Headers, S0) when is_binary(Name) ->
    {Entries, S} = fetch(Dir, Parts, 0, InMemory, S0),
    fetch({read_plan, Dir, Entries, []}, Headers, S);
fetch(Plan, Headers, S) ->
    {Messages, Open} = rabbit_fifo:exec_read(undefined, Plan, Headers),
    _ = ra_flru:evict_all(Open),
    {Messages, S}.

fetch(_, [], 0, Entries, S) -> {Entries, S};
fetch(Dir, [{Name, _} = Part | Parts], Busy, Entries, #state{files = Files} = S) when Busy < ?AT_ONCE ->
    Reader = self(),
    Pid = case Files of #{Name := {Found, _}} -> Found; _ -> spawn_link(fun() -> file(Reader, undefined) end) end,
    Pid ! {read_plan, Dir, #{}, [Part]},
    Kept = case is_map_key(Name, Files) orelse map_size(Files) < ?FILES orelse close(Pid) of
               true -> Files#{Name => {Pid, S#state.checks}};
               false -> Files
           end,
    fetch(Dir, Parts, Busy + 1, Entries, S#state{files = Kept});
fetch(Dir, Parts, Busy, Entries, S) ->
    receive
        {entries, More} -> fetch(Dir, Parts, Busy - 1, maps:merge(Entries, More), S);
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
