%% Reads one worker's messages from the delay queue's segment files, and frees the space of those that were delivered.
%%
%% A queue sends a local consumer a plan of what to read. RabbitMQ's client keeps one file open for that, but messages that
%% are due together were published at different times, so each would cost an open and a read of the file's index.
-module(delayed_exchange_reader).
-behaviour(gen_server).
-export([start_link/2, is_delivery/1, read/2]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Open files. Each has up to 4,096 log entries, and its index takes 128 KiB of memory.
-define(FILES, 1024).
%% Milliseconds between checks. An open file keeps its space after Ra has deleted it, so all are closed after a check
%% without a read, and after every OPEN_CHECKS checks.
-define(EVERY, 5000).
-define(OPEN_CHECKS, 12).
%% Checks without a new snapshot, after which the log is compacted.
-define(CALM_CHECKS, 6).
%% Milliseconds after which a compaction may have renamed the files of a plan. Ra keeps their old names for a minute.
-define(STALE, 30000).

-record(state, {worker, queue, files, checks = 0, has_read = false, snapshot = {none, 0}}).

start_link(Worker, QName) -> gen_server:start_link(?MODULE, {Worker, QName}, []).

is_delivery({queue_event, _, {_, {machine, Event}}}) when element(1, Event) =:= delivery -> true;
is_delivery(_) -> false.

%% Takes a delivery with the monotonic time of its arrival. The worker receives {read, Event} with the messages in it,
%% or `stale` if it must consume anew to get them.
read(Reader, {_, _} = Delivery) -> gen_server:cast(Reader, Delivery).

init({Worker, QName}) ->
    monitor(process, Worker), % the link does not report a normal stop
    erlang:send_after(?EVERY, self(), check),
    {ok, #state{worker = Worker, queue = QName, files = no_files()}}.

handle_call(_, _, S) -> {reply, ok, S}.

handle_cast({Since, {queue_event, QName, {From, {machine, {delivery, Tag, Plan, Headers}}}}}, #state{worker = Worker} = S) ->
    try rabbit_fifo:exec_read(S#state.files, Plan, Headers) of
        {Messages, Files} ->
            Worker ! {read, {queue_event, QName, {From, {machine, {delivery, Tag, Messages}}}}},
            %% After a retry, RabbitMQ returns a cache for one file.
            Kept = case ra_flru:max_size(Files) of ?FILES -> Files; _ -> ra_flru:evict_all(Files), no_files() end,
            {noreply, S#state{files = Kept, has_read = true}}
    catch exit:{ra_log_failed_to_open_segment, _, _} = Reason ->
        erlang:monotonic_time(millisecond) - Since > ?STALE orelse exit(Reason),
        Worker ! stale,
        {noreply, S}
    end;
handle_cast({_, Event}, #state{worker = Worker} = S) ->
    Worker ! {read, Event},
    {noreply, S}.

handle_info(check, #state{files = Files, checks = Checks, has_read = HasRead} = S) ->
    erlang:send_after(?EVERY, self(), check),
    Kept = case HasRead andalso Checks rem ?OPEN_CHECKS > 0 of true -> Files; false -> ra_flru:evict_all(Files) end,
    {noreply, compact(S#state{files = Kept, checks = Checks + 1, has_read = false})};
handle_info({'DOWN', _, process, Worker, _}, #state{worker = Worker} = S) -> {stop, normal, S};
handle_info(_, S) -> {noreply, S}.

no_files() -> ra_flru:new(?FILES, fun({_, Segment}) -> _ = ra_log_segment:close(Segment), ok end).

%% One waiting message keeps a whole file until a major compaction, which Ra starts only with every 32nd snapshot.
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
