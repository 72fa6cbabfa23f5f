%% Makes a publisher of large messages, or of a slow team, wait for its turn (safeguard_flow_turns). RabbitMQ's own flow
%% control counts messages, so each publisher can have about 430 in transit, whatever their size.
%%
%% A publisher is the process that has the queues' clients: a channel, an AMQP 1.0 session, or an MQTT or STOMP connection.
%% Its feeder is the process that reads its messages, which calls these functions. Only the feeder ever waits, so that the
%% publisher goes on to take the answers that make room.
-module(safeguard_flow).
-export([portion/3, take_turn/3, await_turn/2, is_feeder_and_publisher/0]).

%% Bytes below which a message counts only while its team is slow. RabbitMQ's own limit on those comes to less than 2 MiB.
-define(SMALL, 4096).
%% The least bytes that a message counts, about what the log stores for an empty one.
-define(LIGHTEST, 512).
%% Bytes that are collected before they count, so that the cost of a turn is small beside that of its messages.
%% Each of a flood's publishers has that much in transit uncounted.
-define(PORTION, 32768).
%% Milliseconds for which await_turn/2 waits, well below the timeout of the AMQP client's calls.
-define(LONGEST_WAIT, 10000).

%% Returns the bytes that count with this message, or 0. A process has one sum for each key of its dictionary.
-spec portion(atom(), safeguard_flow_turns:team(), non_neg_integer()) -> non_neg_integer().
portion(Key, _, Size) when Size >= ?SMALL ->
    collect(Key, Size);
portion(Key, Team, Size) ->
    maybe
        Bytes = collect({small, Key}, max(Size, ?LIGHTEST)),
        true ?= Bytes > 0,
        safeguard_flow_pace:seen(Key, Team, Bytes),
        true ?= safeguard_flow_pace:is_slow(Team),
        Bytes
    else
        false -> 0
    end.

collect(Key, Size) ->
    case Size + case erase(Key) of undefined -> 0; Earlier -> Earlier end of
        Sum when Sum < ?PORTION -> put(Key, Sum), 0;
        Sum -> Sum
    end.

%% After `wait`, credit_flow:blocked/0 is true until the caller has handled a `bump_credit`, which always arrives.
-spec take_turn(safeguard_flow_turns:team(), pid(), pos_integer()) -> go | wait.
take_turn(Team, Publisher, Bytes) ->
    case safeguard_flow_turns:try_take(Team, Publisher, Bytes) of
        go ->
            go;
        full ->
            Feeder = self(),
            credit_flow:send(?MODULE, {1, 1}),
            spawn(fun() ->
                          safeguard_flow_turns:take(Team, Publisher, Bytes, infinity),
                          Feeder ! {bump_credit, {?MODULE, 1}}
                  end),
            wait
    end.

%% For a feeder that cannot pause its input.
-spec await_turn(pid(), pos_integer()) -> go.
await_turn(Publisher, Bytes) -> safeguard_flow_turns:take(unknown, Publisher, Bytes, ?LONGEST_WAIT).

%% MQTT has no channel, nor has STOMP from RabbitMQ 4.4 on. Over WebSocket, both run in Cowboy's process.
-spec is_feeder_and_publisher() -> boolean().
is_feeder_and_publisher() ->
    case get('$initial_call') of
        {Module, _, _} -> lists:member(Module, [rabbit_mqtt_reader, rabbit_stomp_reader, cowboy_clear, cowboy_tls]);
        _ -> false
    end.
