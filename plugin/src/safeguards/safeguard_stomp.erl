%% From RabbitMQ 4.4 on, a STOMP connection declares and consumes queues itself instead of through a channel. That skips
%% the channel interceptors and the choice of a queue's type, so these guards do both. Before 4.4 they change nothing.
-module(safeguard_stomp).
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([declare/3, consumer_arguments/2]).

-guards([{rabbit_queue_type, declare, 2}]).

%% The connection has authorized the declaration. A publish may also declare a delay queue, which is internal.
declare(Declare, Q, Node) ->
    case is_stomp() andalso not amqqueue:is_internal(Q) of
        true -> Declare(as_by_channel(Q), Node);
        false -> Declare(Q, Node)
    end.

%% RabbitMQ gives every queue the node's default type, even the exclusive queue of a /topic/ subscription.
as_by_channel(Q) ->
    {QName, VHost, Owner} = {amqqueue:get_name(Q), amqqueue:get_vhost(Q), amqqueue:get_exclusive_owner(Q)},
    {Durable, AutoDelete} = {amqqueue:is_durable(Q), amqqueue:is_auto_delete(Q)},
    Asked = #'queue.declare'{durable = Durable, exclusive = is_pid(Owner), auto_delete = AutoDelete,
                             arguments = amqqueue:get_arguments(Q)},
    delayed_exchange_guard:check_method(Asked),
    #'queue.declare'{arguments = Given} =
        case delayed_exchange_parts:runs(quorum_compat) of true -> quorum_compat:declare(Asked, QName); false -> Asked end,
    Args = rabbit_amqqueue:augment_declare_args(VHost, Durable, is_pid(Owner), AutoDelete, Given),
    amqqueue:new(QName, none, Durable, AutoDelete, Owner, Args, VHost, amqqueue:get_options(Q),
                 rabbit_amqqueue:get_queue_type(Args)).

consumer_arguments(Q, Args) ->
    case is_stomp() andalso delayed_exchange_parts:runs(quorum_compat) of
        true -> quorum_compat_consumers:admit(amqqueue:get_name(Q), false, Args);
        false -> Args
    end.

is_stomp() -> case get('$initial_call') of {rabbit_stomp_reader, _, _} -> true; _ -> false end.
