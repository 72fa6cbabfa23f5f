%% Makes a declaration on any protocol fit the cluster's defaults: its default queue type, and its limits.
-module(safeguard_declarations).
-export([declare/3, restore/2, once_gone/2, check_vhost_queue_limit/2, would_exceed_queue_limit/3]).

%% Exclusive queues of one connection that do not count toward `max-queues`, because `max-connections` bounds them.
%% A clean MQTT session has one for each QoS. FREE_QUEUES in rabbitmq_ec2/cluster/limits.py is the same.
-define(FREE, 2).
%% A key of the process dictionary, because RabbitMQ's declaration takes no options.
-define(RESTORED, {?MODULE, restored}).
%% Milliseconds, as for RabbitMQ's own operations on the metadata store.
-define(CATCH_UP, 30000).

%% The caller has authorized the declaration. A publish may also declare a delay queue, which is internal.
declare(Declare, Asked, Node) ->
    Q = case safeguard_stomp:is_stomp() andalso not amqqueue:is_internal(Asked) of
            true -> safeguard_stomp:as_by_channel(Asked);
            false -> typed(Asked)
        end,
    case admit(Q) of
        {ok, Admitted} -> create(Declare, Admitted, Node);
        Refusal -> for_import(Refusal)
    end.

%% Runs Declare() for a queue from a backup. That keeps the overflow that it had, and no limit refuses it.
-spec restore(quorum_compat_marks:saved(), fun(() -> Result)) -> Result.
restore(Marks, Declare) ->
    put(?RESTORED, Marks),
    try Declare() after erase(?RESTORED) end.

admit(Q) ->
    IsNew = not rabbit_amqqueue:exists(amqqueue:get_name(Q)),
    case IsNew andalso plugin_parts:runs(quorum_compat) of
        true -> admit_new(rabbit_policy:set(Q), get(?RESTORED));
        false -> {ok, Q}
    end.

admit_new(Q, undefined) ->
    maybe
        ok ?= quorum_compat_maxlen:check(Q),
        ok ?= quorum_compat_stream:check(Q),
        ok ?= quorum_compat_overflow:prepare(Q),
        {ok, quorum_compat_marks:declared(Q)}
    end;
admit_new(Q, Marks) ->
    _ = quorum_compat_overflow:prepare(Q),
    {ok, quorum_compat_marks:restored(Marks, Q)}.

create(Declare, Q, Node) ->
    Create = fun() -> Declare(Q, Node) end,
    Result = case amqqueue:get_type(Q) of
                 rabbit_quorum_queue -> quorum_names:declare(amqqueue:get_name(Q), fun() -> quorum_compat_maxlen:declaring(Create) end);
                 _ -> Create()
             end,
    case quorum_names:is_taken(Result) of
        true -> for_import(Result);
        false -> once_known(Result)
    end.

%% A classic queue on another node stores its record from there. Until this node has that too, a publish to the queue
%% would be confirmed as unroutable, and a consumer refused. `amq.rabbitmq.reply-to` never has a record.
once_known({Outcome, Q} = Result) when Outcome =:= new; Outcome =:= existing ->
    QName = amqqueue:get_name(Q),
    case not amqqueue:is_classic(Q) orelse rabbit_amqqueue:exists(QName) orelse plugin_metadata:catch_up(?CATCH_UP) =:= ok of
        true -> Result;
        false -> {protocol_error, internal_error, "~ts was declared, but this node's metadata store is behind: declare it again",
                  [rabbit_misc:rs(QName)]}
    end;
once_known(Result) ->
    Result.

%% It deletes its record from there too. Until this node has seen that, a declaration with other arguments would be
%% refused, and one with `nowait` or from an import skipped. The queue is deleted even if the wait fails.
-spec once_gone(term(), Result) -> Result.
once_gone(Name, Result) ->
    _ = maybe
            {{resource, _, queue, _}, {ok, _}} ?= {Name, Result},
            {ok, Q} ?= rabbit_amqqueue:lookup(Name),
            amqqueue:is_classic(Q) andalso plugin_metadata:catch_up(?CATCH_UP)
        end,
    Result.

%% An import of definitions, which runs in a worker pool, ignores a refusal unless it is raised.
for_import({protocol_error, precondition_failed, Format, Args} = Refusal) ->
    case get(worker_pool_worker) of true -> rabbit_misc:precondition_failed(Format, Args); _ -> Refusal end.

%% MQTT gives the exclusive queue of a clean session the node's default type, and a quorum queue cannot be exclusive.
typed(Q) ->
    case {amqqueue:get_type(Q), amqqueue:get_exclusive_owner(Q), amqqueue:get_arguments(Q)} of
        {rabbit_quorum_queue, Owner, []} when is_pid(Owner) ->
            amqqueue:new(amqqueue:get_name(Q), none, amqqueue:is_durable(Q), amqqueue:is_auto_delete(Q), Owner, [],
                         amqqueue:get_vhost(Q), amqqueue:get_options(Q), rabbit_classic_queue);
        _ -> Q
    end.

check_vhost_queue_limit(Check, Q) ->
    case Check(Q) of
        {error, queue_limit_exceeded, _, _} = Refusal ->
            Owner = amqqueue:get_exclusive_owner(Q),
            case is_pid(Owner) andalso maps:get(Owner, owned(amqqueue:get_vhost(Q)), 0) < ?FREE of
                true -> ok;
                false -> Refusal
            end;
        Result -> Result
    end.

would_exceed_queue_limit(Exceeds, More, VHost) ->
    case Exceeds(More, VHost) of
        Answer when element(1, Answer) =:= true -> Exceeds(More - lists:sum([min(N, ?FREE) || _ := N <- owned(VHost)]), VHost);
        Answer -> Answer
    end.

%% The number of exclusive queues by connection.
owned(VHost) ->
    Owners = [Owner || Q <- rabbit_amqqueue:list(VHost), Owner <- [amqqueue:get_exclusive_owner(Q)], is_pid(Owner)],
    #{Owner => length(Same) || Owner := Same <- maps:groups_from_list(fun(Owner) -> Owner end, Owners)}.
