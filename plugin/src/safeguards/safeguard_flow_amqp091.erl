%% Makes an AMQP 0-9-1 connection take its turn when it has read a message's header (safeguard_flow). The body waits in the socket.
-module(safeguard_flow_amqp091).
-export([process_frame/4]).

-internals([{control_throttle, 1}, {v1, connection}, {v1, connection_state}, {v1, sock}, {connection, vhost}]).

%% Keys of the process dictionary. ARRIVING has, by channel, the message that has a turn and is not complete yet.
-define(SUM, flow_amqp091_sum).
-define(ARRIVING, flow_amqp091_arriving).

-record(message, {channel :: pid(), bytes :: pos_integer(), missing :: integer()}).

-spec process_frame(fun(), tuple(), non_neg_integer(), tuple()) -> tuple().
process_frame(Process, {content_header, _, _, Size, Properties} = Frame, Number, Reader) when is_binary(Properties) ->
    maybe
        Bytes = safeguard_flow:portion(?SUM, team(Reader), Size + byte_size(Properties)),
        true ?= Bytes > 0 andalso field(v1, connection_state, Reader) =:= running,
        {Channel, _} ?= get({channel, Number}),

        Next = Process(Frame, Number, take_turn(Channel, Bytes, Reader)),
        follow(Number, #message{channel = Channel, bytes = Bytes, missing = Size}),
        Next
    else
        _ -> safeguard_flow_socket:unlock(), Process(Frame, Number, Reader)
    end;
process_frame(Process, {content_body, Part} = Frame, Number, Reader) ->
    Next = Process(Frame, Number, Reader),
    case get(?ARRIVING) of
        #{Number := #message{missing = Missing} = Message} -> follow(Number, Message#message{missing = Missing - iolist_size(Part)});
        _ -> ok
    end,
    Next;
process_frame(Process, Frame, Number, Reader) ->
    Process(Frame, Number, Reader).

%% RabbitMQ stops reading after a header if it has noted a reason. Some clients, such as amqplib, interleave their channels'
%% frames, so the connection must not wait for the room of bodies that come after this header.
take_turn(Channel, Bytes, Reader) ->
    case safeguard_flow:take_turn(team(Reader), Channel, Bytes) of
        go ->
            safeguard_flow_socket:unlock(),
            Reader;
        wait ->
            safeguard_flow_socket:lock(field(v1, sock, Reader)),
            [safeguard_flow_turns:give_back(Other) || _ := #message{channel = Other} <- arriving()],
            (safeguard_code:internal(rabbit_reader, {control_throttle, 1}))(Reader)
    end.

follow(Number, #message{channel = Channel, bytes = Bytes, missing = Missing}) when Missing =< 0 ->
    put(?ARRIVING, maps:remove(Number, arriving())),
    safeguard_flow_turns:handed_over(Channel, Bytes, flush);
follow(Number, Message) ->
    put(?ARRIVING, (arriving())#{Number => Message}),
    ok.

arriving() -> case get(?ARRIVING) of undefined -> #{}; Messages -> Messages end.

team(Reader) -> field(connection, vhost, field(v1, connection, Reader)).

field(Record, Field, Value) -> element(safeguard_code:internal(rabbit_reader, {Record, Field}), Value).
