%% Sends due messages to one target queue and reports the results to the worker. A queue that has lost its majority can
%% block its client for a minute, so each target has its own process. For the delay queue itself, a message replaces the
%% delivery whose ID is its Ref.
-module(delayed_exchange_sender).
-behaviour(gen_server).
-export([start_link/2, send/4]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Messages that are replaced together. Each round takes three consistent queries and a write to the log.
-define(COPIES, 1000).

-record(state, {worker, queue, client,
                replaced = 0}). % bytes, for delayed_exchange_copies:reclaim/3

start_link(Worker, QName) -> gen_server:start_link(?MODULE, {Worker, QName}, []).

%% The worker receives {sent, QName, [{taken | refused, Refs}]}, or {gone, QName} if the queue was deleted. Its messages
%% then count as delivered.
send(Sender, Target, Msg, Ref) -> gen_server:cast(Sender, {send, Target, Msg, Ref}).

init({Worker, QName}) -> {ok, #state{worker = Worker, queue = QName, client = delayed_exchange_client:client()}}.

handle_call(_, _, State) -> {reply, ok, State}.

handle_cast({send, Target, Msg, Ref}, #state{queue = QName, client = Client} = State) ->
    case delayed_exchange_queue:is_delay_queue(QName) of
        true -> replace(with_waiting(#{Ref => Msg}), State);
        false -> tell(delayed_exchange_client:deliver(Target, Msg, Ref, Client), State)
    end;
handle_cast({queue_event, _, _} = Event, State) -> hear(Event, State).

handle_info({{'DOWN', _}, _, process, _, _} = Event, State) -> hear(Event, State);
handle_info(_, State) -> {noreply, State}.

replace(Copies, #state{worker = Worker, queue = QName, client = Client, replaced = Bytes} = State) ->
    News = delayed_exchange_copies:replace(QName, Worker, Copies),
    tell({ok, Client, News}, State#state{replaced = delayed_exchange_copies:reclaim(QName, Copies, Bytes)}).

with_waiting(Copies) when map_size(Copies) >= ?COPIES ->
    Copies;
with_waiting(Copies) ->
    receive {'$gen_cast', {send, _, Msg, Ref}} -> with_waiting(Copies#{Ref => Msg})
    after 0 -> Copies
    end.

hear(Event, #state{client = Client} = State) -> tell(delayed_exchange_client:hear(Event, Client), State).

tell({ok, Client, []}, State) -> {noreply, State#state{client = Client}};
tell({ok, Client, News}, #state{worker = Worker, queue = QName} = State) ->
    Worker ! {sent, QName, News},
    {noreply, State#state{client = Client}};
tell({gone, _}, #state{worker = Worker, queue = QName} = State) ->
    Worker ! {gone, QName},
    {stop, normal, State}.
