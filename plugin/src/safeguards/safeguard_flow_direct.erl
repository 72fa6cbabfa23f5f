%% Makes the broker's own AMQP 0-9-1 clients take turns (safeguard_flow): shovels, federation links, and STOMP before 4.4.
%% Their messages pass the client's process for the channel, and then the channel.
-module(safeguard_flow_direct).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([do/4, do_flow/4, cast_flow/4]).

%% A key of the process dictionary.
-define(SUM, flow_direct_sum).

-spec do(fun(), pid(), tuple(), term()) -> ok.
do(Do, Channel, Method, #content{payload_fragments_rev = Body} = Content) ->
    case get('$initial_call') of
        {amqp_channel, _, _} when node(Channel) =:= node() ->
            in_turn(Channel, safeguard_flow:portion(?SUM, unknown, iolist_size(Body)), fun() -> Do(Channel, Method, Content) end);
        _ ->
            Do(Channel, Method, Content)
    end;
do(Do, Channel, Method, Content) ->
    Do(Channel, Method, Content).

-spec do_flow(fun(), pid(), tuple(), term()) -> ok.
do_flow(Do, Channel, Method, Content) -> do(Do, Channel, Method, Content).

in_turn(_, 0, Send) ->
    Send();
in_turn(Channel, Bytes, Send) ->
    safeguard_flow:await_turn(Channel, Bytes),
    ok = Send(),
    safeguard_flow_turns:handed_over(Channel, Bytes, flush).

%% Its callers stop while they lack credit. Without this, 400 messages would collect in the process that waits for a turn.
-spec cast_flow(fun(), pid(), tuple(), term()) -> ok.
cast_flow(Cast, Client, Method, {amqp_msg, _, Body} = Message) when is_binary(Body); is_list(Body) ->
    ok = Cast(Client, Method, Message),

    case safeguard_flow:portion(?SUM, unknown, iolist_size(Body)) of
        0 ->
            ok;
        Bytes ->
            safeguard_flow_turns:handed_over(Client, Bytes, next_publish_seqno),
            _ = safeguard_flow:take_turn(unknown, Client, Bytes),
            ok
    end;
cast_flow(Cast, Client, Method, Message) ->
    Cast(Client, Method, Message).
