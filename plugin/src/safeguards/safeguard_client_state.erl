%% Ties a channel's or session's state for a quorum queue to that queue's internal name. RabbitMQ files it by queue name.
-module(safeguard_client_state).
-export([handle_ra_event/5, tell_deleted/3, name/1, is_idle/1]).

-internals([{state, cfg}, {state, pending}, {state, consumers}, {cfg, servers}]).

%% RabbitMQ confirms what was on its way to a deleted queue. These messages are refused instead, because they may have been
%% published after a new queue took the name.
-spec handle_ra_event(fun(), tuple(), term(), term(), tuple()) -> tuple().
handle_ra_event(Handle, QName, From, Event, State) ->
    case {is_from_other_queue(From, State), Event} of
        {true, _} ->
            {ok, State, []};
        {false, {?MODULE, deleted}} ->
            {eol, Actions} = Handle(QName, From, {machine, eol}, State),
            Unconfirmed = lists:sort([Id || _ := {Id, _} <- field(state, pending, State), Id =/= undefined]),
            {eol, [{rejected, QName, down, Unconfirmed} || Unconfirmed =/= []] ++ Actions};
        {false, _} ->
            Handle(QName, From, Event, State)
    end.

is_from_other_queue({Name, _}, State) when is_atom(Name) -> not lists:member(name(State), [Name, unknown]);
is_from_other_queue(_, _) -> false.

%% Tells a client on this node that the queue with this internal name is gone. Without the guard, that would crash it.
-spec tell_deleted(pid(), tuple(), atom()) -> ok.
tell_deleted(Client, QName, Name) ->
    try safeguard_code:internal(rabbit_fifo_client, {cfg, servers}) of
        _ -> gen_server:cast(Client, {queue_event, QName, {{Name, node()}, {?MODULE, deleted}}})
    catch error:_ -> ok
    end.

%% The internal name of the queue that a state was made for, or `unknown` if the guard is left out.
-spec name(term()) -> atom().
name(State) ->
    try field(cfg, servers, field(state, cfg, State)) of
        [{Name, _} | _] -> Name;
        _ -> unknown
    catch error:_ -> unknown
    end.

%% Whether nothing waits for the queue. Only for a state whose name is known.
-spec is_idle(tuple()) -> boolean().
is_idle(State) -> field(state, pending, State) =:= #{} andalso field(state, consumers, State) =:= #{}.

field(Record, Field, Value) -> element(safeguard_code:internal(rabbit_fifo_client, {Record, Field}), Value).
