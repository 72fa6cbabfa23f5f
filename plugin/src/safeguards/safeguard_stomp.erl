%% From RabbitMQ 4.4 on, a STOMP connection uses queues itself instead of through a channel. This keeps its behavior.
-module(safeguard_stomp).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([is_stomp/0, as_by_channel/1, consumer_arguments/2]).
-export([handle_info/3, handle_queue_actions/3, extend_transaction/5]).

%% Whether the calling process is a STOMP connection.
is_stomp() -> case get('$initial_call') of {rabbit_stomp_reader, _, _} -> plugin_parts:runs(?MODULE); _ -> false end.

%% RabbitMQ gives every queue the node's default type, even the exclusive queue of a /topic/ subscription.
as_by_channel(Q) ->
    {QName, VHost, Owner} = {amqqueue:get_name(Q), amqqueue:get_vhost(Q), amqqueue:get_exclusive_owner(Q)},
    {Durable, AutoDelete} = {amqqueue:is_durable(Q), amqqueue:is_auto_delete(Q)},
    Asked = #'queue.declare'{durable = Durable, exclusive = is_pid(Owner), auto_delete = AutoDelete,
                             arguments = amqqueue:get_arguments(Q)},
    delayed_exchange_guard:check_method(Asked),
    #'queue.declare'{arguments = Given} =
        case plugin_parts:runs(quorum_compat) of true -> quorum_compat:declare(Asked, QName); false -> Asked end,
    Args = rabbit_amqqueue:augment_declare_args(VHost, Durable, is_pid(Owner), AutoDelete, Given),
    amqqueue:new(QName, none, Durable, AutoDelete, Owner, Args, VHost, amqqueue:get_options(Q),
                 rabbit_amqqueue:get_queue_type(Args)).

consumer_arguments(Q, Args) ->
    case is_stomp() andalso plugin_parts:runs(quorum_compat) of
        true -> quorum_compat_consumers:admit(amqqueue:get_name(Q), false, Args);
        false -> Args
    end.

%% RabbitMQ would close the connection without an ERROR frame. The state begins with the socket (#reader_state{}).
handle_info(_, {shutdown, Reason}, State) when is_list(Reason); is_binary(Reason) ->
    Text = unicode:characters_to_binary(io_lib:format("~ts", [Reason])),
    Headers = ["message:connection_forced\ncontent-length:", integer_to_list(byte_size(Text))],
    _ = (catch rabbit_net:send(element(2, State), ["ERROR\n", Headers, "\n\n", Text, 0])),
    {stop, {shutdown, {server_initiated_close, Text}}, State};
handle_info(Handle, Info, State) -> Handle(Info, State).

%% RabbitMQ ignores a full queue's refusal, and the client would wait for its receipt forever.
handle_queue_actions(Handle, Actions, State) ->
    [self() ! {shutdown, rabbit_misc:format("~ts refused a message", [rabbit_misc:rs(QName)])}
     || {rejected, QName, _, _} <- Actions],
    Handle(Actions, State).

%% RabbitMQ refuses each frame after a transaction's first 1,024, and then commits those. So it sees only the new frame.
%% Its limit on the bytes of all transactions still applies.
-spec extend_transaction(fun(), binary(), fun(), tuple(), tuple()) -> tuple().
extend_transaction(Extend, Transaction, Action, Frame, State) ->
    Key = {transaction, Transaction},
    case get(Key) of
        [_ | _] = LatestFirst ->
            put(Key, []),
            try Extend(Transaction, Action, Frame, State) after put(Key, get(Key) ++ LatestFirst) end;
        _ ->
            Extend(Transaction, Action, Frame, State)
    end.
