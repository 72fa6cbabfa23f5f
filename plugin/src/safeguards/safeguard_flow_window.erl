%% Lets a few of a node's channels have more small messages with confirms on their way to a quorum queue, which then
%% writes larger batches. RabbitMQ's setting for that would apply to each of a flood's publishers.
%%
%% A channel takes one of the node's places when it reaches its usual limit, and keeps it until the queue has answered all.
-module(safeguard_flow_window).
-export([fit/4, narrow_if_idle/2, give_up/1]).

%% The places of a node, and the most commands and bytes of each. Together they let a flood store 4 MiB more for each node.
-define(PLACES, 8).
-define(COMMANDS, 512).
-define(BYTES, 524288).
%% Messages. A flood exceeds a limit by up to 12,000 more through the places of three nodes, so lower limits get none.
-define(LEAST_LIMIT, 100000).
-define(TABLE, plugin_parts).

%% The process dictionary has these by queue.
-record(place, {number :: pos_integer(), usual :: non_neg_integer()}).

%% Call it before each message.
-spec fit(rabbit_amqqueue:name(), term(), non_neg_integer(), tuple()) -> tuple().
fit(QName, Correlation, Size, Client) when is_integer(Correlation) ->
    Wanted = min(?COMMANDS, ?BYTES div max(1, Size)),

    case get(?MODULE) of
        #{QName := #place{usual = Usual}} -> safeguard_client_state:set_limit(max(Usual, Wanted), Client);
        _ -> widen(QName, Wanted, Client)
    end;
fit(_, _, _, Client) ->
    Client.

%% A queue with a limit of its own would exceed that by more.
widen(QName, Wanted, Client) ->
    maybe
        {reached, Usual} ?= safeguard_client_state:limit(Client),
        true ?= Wanted > Usual andalso get('$initial_call') =:= {rabbit_channel, init, 1},
        {ok, Q} ?= rabbit_amqqueue:lookup(QName),
        0 ?= map_size(queue_settings:own_limits(Q)),
        true ?= rabbit_policy:get(<<"max-length">>, Q) >= ?LEAST_LIMIT, % every number is less than `undefined`
        {value, Number} ?= lists:search(fun take/1, lists:seq(1, ?PLACES)),

        put(?MODULE, (places())#{QName => #place{number = Number, usual = Usual}}),
        safeguard_client_state:set_limit(Wanted, Client)
    else
        _ -> Client
    end.

%% The table is missing while the application is not running.
take(Number) ->
    try
        [ets:delete_object(?TABLE, Row) || {_, Holder} = Row <- ets:lookup(?TABLE, {?MODULE, Number}), not is_process_alive(Holder)],
        ets:insert_new(?TABLE, {{?MODULE, Number}, self()})
    catch error:badarg -> false
    end.

-spec narrow_if_idle(rabbit_amqqueue:name(), tuple()) -> tuple().
narrow_if_idle(QName, Client) ->
    maybe
        #{QName := #place{usual = Usual}} ?= get(?MODULE),
        0 ?= rabbit_fifo_client:pending_size(Client),
        give_up(QName),
        safeguard_client_state:set_limit(Usual, Client)
    else
        _ -> Client
    end.

-spec give_up(rabbit_amqqueue:name()) -> ok.
give_up(QName) ->
    case maps:take(QName, places()) of
        {#place{number = Number}, Others} ->
            put(?MODULE, Others),
            try ets:delete_object(?TABLE, {{?MODULE, Number}, self()}) of _ -> ok catch error:badarg -> ok end;
        error ->
            ok
    end.

places() -> case get(?MODULE) of undefined -> #{}; ByQueue -> ByQueue end.
