%% Replaces a quorum queue's dead-letter worker after a pause. The queue keeps its dead letters meanwhile.
%%
%% The queue is asked to start the worker itself. So a deleted queue, or a member that no longer leads, gets none.
-module(safeguard_dead_letters).
-behaviour(gen_server).
-export([start_link/0, start_worker/1, init/1, handle_call/3, handle_cast/2, handle_info/2]).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

%% Runs in the workers' supervisor.
start_worker(QName) ->
    {ok, Worker} = rabbit_fifo_dlx_worker:start_link(QName),
    gen_server:cast(?MODULE, {watch, Worker, QName}),
    {ok, Worker}.

%% The queues of workers that started before this process are unknown, so the end of one has all queues checked.
init([]) ->
    [monitor(process, Worker, [{tag, {ended, all}}]) || {_, Worker, _, _} <- workers()],
    self() ! {start, all},
    {ok, {plugin_backoff:new(), #{}}}.

handle_call(_, _, State) -> {reply, ok, State}.

handle_cast({watch, Worker, QName}, State) ->
    monitor(process, Worker, [{tag, {ended, QName}}]),
    {noreply, State}.

handle_info({{ended, Which}, _, process, _, _}, State) -> {noreply, later(Which, State)};
%% A queue would crash if it started its worker without the supervisor.
handle_info({start, Which}, {History, Waiting}) ->
    State = {History, maps:remove(Which, Waiting)},
    case whereis(rabbit_fifo_dlx_sup) of
        undefined -> {noreply, later(Which, State)};
        _ -> [start(Q) || Q <- queues(Which)], {noreply, State}
    end;
handle_info(_, State) -> {noreply, State}.

later(Which, {_, Waiting} = State) when is_map_key(Which, Waiting) -> State;
later(Which, {Before, Waiting}) ->
    {Pause, History} = plugin_backoff:next(Which, Before),
    {History, Waiting#{Which => erlang:send_after(Pause, self(), {start, Which})}}.

%% A local command that is not written to the log. It does nothing if the queue has a worker or needs none.
start(Q) ->
    {Name, _} = amqqueue:get_pid(Q),
    ra:cast_aux_command({Name, node()}, {dlx, setup}).

queues(all) -> rabbit_amqqueue:list_local_quorum_queues();
queues(QName) -> [Q || {ok, Q} <- [quorum_compat_queue:lookup(QName)]].

workers() -> try supervisor:which_children(rabbit_fifo_dlx_sup) catch exit:_ -> [] end.
