%% Keeps one worker for each delay queue that this node leads.
-module(delayed_exchange_manager).
-behaviour(gen_server).
-export([start_link/0, look/0, late/1, tell_late/2, workers/0]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2, terminate/2]).

%% Milliseconds between checks, and so the longest that a new leader waits for a worker.
-define(EVERY, 500).
%% Milliseconds. A worker reports its lateness every second. One that is silent for longer may have stopped delivering.
-define(SILENT, 5000).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

%% Makes every node check at once, so that a new queue's leader starts its worker.
look() -> _ = gen_server:abcast(?MODULE, look), ok.

%% The highest lateness of the last minute in milliseconds, or the time since the last report if the worker is silent.
late(QName) ->
    try ets:lookup(?MODULE, QName) of
        [{_, Late, ToldAt}] ->
            case erlang:monotonic_time(millisecond) - ToldAt of
                Silent when Silent > ?SILENT -> max(Late, Silent);
                _ -> Late
            end;
        [] -> 0
    catch error:badarg -> 0
    end.

tell_late(QName, Milliseconds) -> ets:insert(?MODULE, entry(QName, Milliseconds)).

workers() -> ets:info(?MODULE, size).

entry(QName, Milliseconds) -> {QName, Milliseconds, erlang:monotonic_time(millisecond)}.

init([]) ->
    process_flag(trap_exit, true),
    _ = ets:new(?MODULE, [named_table, public]),
    put(crashes, plugin_backoff:new()),
    self() ! look,
    {ok, #{}}.

handle_call(_, _, Workers) -> {reply, Workers, Workers}.

handle_cast(look, Workers) -> {noreply, start_missing(Workers)}.

handle_info(look, Workers0) ->
    erlang:send_after(?EVERY, self(), look),
    Workers = start_missing(Workers0),
    %% A queue without a worker is now led by another node. A restarted worker inherits its predecessor's report.
    Told = [QName || {QName, _, _} <- ets:tab2list(?MODULE)],
    [ets:delete(?MODULE, QName) || QName <- Told, not is_map_key(QName, Workers)],
    delayed_exchange_stats:show_late(lists:max([0 | [late(QName) || QName <- Told]])),
    {noreply, Workers};
handle_info({'EXIT', Pid, Reason}, Workers) ->
    [QName] = [Name || Name := Worker <- Workers, Worker =:= Pid],
    case Reason of
        normal -> {noreply, maps:remove(QName, Workers)};
        {shutdown, _} -> {noreply, maps:remove(QName, Workers)};
        _ ->
            {Pause, History} = plugin_backoff:next(QName, get(crashes)),
            put(crashes, History),
            erlang:send_after(Pause, self(), {paused, QName}),
            {noreply, Workers#{QName := paused}}
    end;
handle_info({paused, QName}, Workers) -> {noreply, start_missing(maps:remove(QName, Workers))};
handle_info(_, Workers) -> {noreply, Workers}.

%% After a leader change, the old worker continues until the new leader's worker asks it to leave.
start_missing(Workers) ->
    lists:foldl(fun(QName, Found) when is_map_key(QName, Found) -> Found;
                   (QName, Found) ->
                        _ = ets:insert_new(?MODULE, entry(QName, 0)),
                        {ok, Pid} = delayed_exchange_worker:start_link(QName),
                        Found#{QName => Pid}
                end, Workers, delayed_exchange_queue:led_queues()).

terminate(_, Workers) ->
    Running = [Pid || _ := Pid <- Workers, is_pid(Pid)],
    [exit(Pid, shutdown) || Pid <- Running],
    [receive {'EXIT', Pid, _} -> ok after 5000 -> ok end || Pid <- Running],
    ok.
