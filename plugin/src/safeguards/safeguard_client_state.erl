%% Ties a channel's or session's state for a quorum queue to that queue's internal name. RabbitMQ files it by queue name.
-module(safeguard_client_state).
-export([handle_ra_event/5, tell_deleted/3, name/1, is_idle/1]).
-export([sent_between/2, is_pending/2, limit/1, set_limit/2]).

-internals([{state, cfg}, {state, pending}, {state, consumers}, {state, next_seq}, {state, slow}, {cfg, servers}, {cfg, soft_limit}]).

%% RabbitMQ confirms what was on its way to a deleted queue. These messages are refused instead, because they may have been
%% published after a new queue took the name.
-spec handle_ra_event(fun(), tuple(), term(), term(), tuple()) -> tuple().
handle_ra_event(Handle, QName, From, Event, State) ->
    case {is_from_other_queue(From, State), Event} of
        {true, _} ->
            {ok, State, []};
        {false, {?MODULE, deleted}} ->
            {eol, Actions} = safeguard_deliveries:handle_ra_event(Handle, QName, From, {machine, eol}, State),
            Unconfirmed = lists:sort([Id || _ := {Id, _} <- field(state, pending, State), Id =/= undefined]),
            {eol, [{rejected, QName, down, Unconfirmed} || Unconfirmed =/= []] ++ Actions};
        {false, _} ->
            safeguard_deliveries:handle_ra_event(Handle, QName, From, Event, State) % a function has only one guard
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

%% The sequence number of the command that a client has sent between two states. It is `none` if the guard is left out.
-spec sent_between(tuple(), tuple()) -> {ok, non_neg_integer()} | none.
sent_between(Before, After) ->
    try {field(state, next_seq, Before), field(state, next_seq, After)} of
        {Seq, Next} when Next > Seq -> {ok, Seq};
        _ -> none
    catch error:_ -> none
    end.

%% Only for a number from sent_between/2.
-spec is_pending(non_neg_integer(), tuple()) -> boolean().
is_pending(Seq, State) -> is_map_key(Seq, field(state, pending, State)).

%% Whether the client's next message would block its channel. It is `other` if the guard is left out.
-spec limit(tuple()) -> {reached, non_neg_integer()} | other.
limit(State) ->
    try not field(state, slow, State) andalso field(cfg, soft_limit, field(state, cfg, State)) of
        false -> other;
        Limit -> case rabbit_fifo_client:pending_size(State) >= Limit of true -> {reached, Limit}; false -> other end
    catch error:_ -> other
    end.

%% Only after limit/1 has given one. That of a blocked client stays: with a higher one, its next command would clear the
%% flag without unblocking the channel.
-spec set_limit(non_neg_integer(), tuple()) -> tuple().
set_limit(Limit, State) ->
    Settings = field(state, cfg, State),
    case field(cfg, soft_limit, Settings) =:= Limit orelse field(state, slow, State) of
        true -> State;
        false -> setelement(position(state, cfg), State, setelement(position(cfg, soft_limit), Settings, Limit))
    end.

field(Record, Field, Value) -> element(position(Record, Field), Value).

position(Record, Field) -> safeguard_code:internal(rabbit_fifo_client, {Record, Field}).
