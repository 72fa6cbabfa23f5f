%% Makes a declaration on any protocol fit the cluster's defaults: its default queue type, and its limits.
-module(safeguard_declarations).
-export([declare/3, check_vhost_queue_limit/2, would_exceed_queue_limit/3]).

-guards([{rabbit_queue_type, declare, 2}, {rabbit_queue_type, check_vhost_queue_limit, 1},
         {rabbit_vhost_limit, would_exceed_queue_limit, 2}]).

%% Exclusive queues of one connection that do not count toward `max-queues`, because `max-connections` bounds them.
%% A clean MQTT session has one for each QoS. FREE_QUEUES in rabbitmq_ec2/cluster/limits.py is the same.
-define(FREE, 2).
-define(NOT_FORMED, {protocol_error, internal_error, _, [_, _, _, cluster_not_formed]}).

%% The caller has authorized the declaration. A publish may also declare a delay queue, which is internal.
declare(Declare, Asked, Node) ->
    Q = case safeguard_stomp:is_stomp() andalso not amqqueue:is_internal(Asked) of
            true -> safeguard_stomp:as_by_channel(Asked);
            false -> typed(Asked)
        end,
    amqqueue:get_type(Q) =:= rabbit_stream_queue andalso plugin_parts:runs(quorum_compat)
        andalso quorum_compat_overflow:prepare_stream(Q),
    case Declare(Q, Node) of
        ?NOT_FORMED = Error -> case members(Q) of [] -> Error; Before -> declare_again(Declare, Q, Node, Before) end;
        Result -> Result
    end.

%% A member that starts late on a busy node, or outlives a deletion, keeps running without a queue and blocks its name.
%% This error means that the queue's record did not exist. So a member that ran both before and after belongs to none.
declare_again(Declare, Q, Node, Before) ->
    case Declare(Q, Node) of
        ?NOT_FORMED ->
            [ra:force_delete_server(quorum_queues, Id) || {Id, _} = Member <- members(Q), lists:member(Member, Before)],
            Declare(Q, Node);
        Result -> Result
    end.

members(Q) ->
    [{{Name, Node}, Pid} || {ok, Name} <- [rabbit_queue_type_util:qname_to_internal_name(amqqueue:get_name(Q))],
                            Node <- [node() | nodes()], Pid <- [rpc:call(Node, erlang, whereis, [Name], 5000)], is_pid(Pid)].

%% MQTT gives the exclusive queue of a clean session the node's default type, and a quorum queue cannot be exclusive.
typed(Q) ->
    case {amqqueue:get_type(Q), amqqueue:get_exclusive_owner(Q), amqqueue:get_arguments(Q)} of
        {rabbit_quorum_queue, Owner, []} when is_pid(Owner) ->
            amqqueue:new(amqqueue:get_name(Q), none, amqqueue:is_durable(Q), amqqueue:is_auto_delete(Q), Owner, [],
                         amqqueue:get_vhost(Q), amqqueue:get_options(Q), rabbit_classic_queue);
        _ -> Q
    end.

check_vhost_queue_limit(Check, Q) ->
    Owner = amqqueue:get_exclusive_owner(Q),
    case Check(Q) of
        ok -> ok;
        Refusal ->
            case is_pid(Owner) andalso maps:get(Owner, owned(amqqueue:get_vhost(Q)), 0) < ?FREE of
                true -> ok;
                false -> Refusal
            end
    end.

would_exceed_queue_limit(Exceeds, More, VHost) ->
    Exceeds(More, VHost) =/= false andalso Exceeds(More - lists:sum([min(N, ?FREE) || _ := N <- owned(VHost)]), VHost).

%% The number of exclusive queues by connection.
owned(VHost) ->
    Owners = [Owner || Q <- rabbit_amqqueue:list(VHost), Owner <- [amqqueue:get_exclusive_owner(Q)], is_pid(Owner)],
    #{Owner => length(Same) || Owner := Same <- maps:groups_from_list(fun(Owner) -> Owner end, Owners)}.
