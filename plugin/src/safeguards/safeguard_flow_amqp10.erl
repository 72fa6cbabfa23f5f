%% Makes an AMQP 1.0 connection take its next turn when it has read a message, because no earlier frame tells the size
%% (safeguard_flow). Link credit cannot do that: RabbitMQ grants 170 messages at the start.
-module(safeguard_flow_amqp10).
-include_lib("amqp10_common/include/amqp10_framing.hrl").
-export([handle_session_frame/4, handle_other/3]).

-internals([{v1, connection}, {v1, tracked_channels}, {v1, pending_recv}, {v1, heartbeater}, {v1, websocket}, {v1, sock},
            {v1_connection, vhost}]).

%% Keys of the process dictionary. PARTS has the bytes of the frames since the last complete message.
-define(SUM, flow_amqp10_sum).
-define(PARTS, flow_amqp10_parts).

-spec handle_session_frame(fun(), non_neg_integer(), term(), tuple()) -> tuple().
handle_session_frame(Handle, Number, {#'v1_0.transfer'{more = More}, Payload} = Frame, Reader) when is_binary(Payload) ->
    Next = Handle(Number, Frame, Reader),
    Size = byte_size(Payload) + case erase(?PARTS) of undefined -> 0; Earlier -> Earlier end,

    case More of
        true -> put(?PARTS, Size), Next;
        _ -> take_turn(Number, safeguard_flow:portion(?SUM, team(Next), Size), Next)
    end;
handle_session_frame(Handle, Number, Frame, Reader) ->
    Handle(Number, Frame, Reader).

%% A reader that believes it has asked its socket for data handles only other messages.
take_turn(Number, Bytes, Reader) ->
    maybe
        true ?= Bytes > 0 andalso not field(v1, websocket, Reader),
        #{Number := Session} ?= field(v1, tracked_channels, Reader),
        ok = safeguard_flow_turns:handed_over(Session, Bytes, connection_pid),

        wait ?= safeguard_flow:take_turn(team(Reader), Session, Bytes),
        safeguard_flow_socket:lock(field(v1, sock, Reader)),
        set_paused(true, Reader)
    else
        _ -> safeguard_flow_socket:unlock(), Reader
    end.

-spec handle_other(fun(), term(), tuple()) -> tuple() | stop.
handle_other(_, {bump_credit, {safeguard_flow, _} = Credit}, Reader) ->
    credit_flow:handle_bump_msg(Credit),
    set_paused(false, Reader);
handle_other(Handle, Other, Reader) ->
    Handle(Other, Reader).

set_paused(IsPaused, Reader) ->
    case {field(v1, heartbeater, Reader), IsPaused} of
        {none, _} -> ok;
        {Heartbeater, true} -> rabbit_heartbeat:pause_monitor(Heartbeater);
        {Heartbeater, false} -> rabbit_heartbeat:resume_monitor(Heartbeater)
    end,
    setelement(position(v1, pending_recv), Reader, IsPaused).

team(Reader) -> field(v1_connection, vhost, field(v1, connection, Reader)).

field(Record, Field, Value) -> element(position(Record, Field), Value).

position(Record, Field) -> safeguard_code:internal(rabbit_amqp_reader, {Record, Field}).
