%% Interceptors that make quorum queues behave as AMQP 0-9-1 applications written for classic queues expect.
%% They run in the channel's process, before RabbitMQ authorizes and handles the method. docs/queues.md lists the behavior.
-module(quorum_compat).
-behaviour(rabbit_channel_interceptor).
-behaviour(rabbit_msg_interceptor).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbit_common/include/rabbit_framing.hrl").
-export([register/0, unregister/0, description/0, applies_to/0, init/1, intercept/3, intercept/4, declare/2, hints/0]).

-rabbit_boot_step({?MODULE, [{description, "classic queue semantics for quorum queues"},
                             {mfa, {?MODULE, register, []}},
                             {cleanup, {?MODULE, unregister, []}},
                             {requires, rabbit_registry},
                             {enables, recovery}]}).

%% Storage and placement hints for classic queues. Quorum queues refuse them, and no client can observe their effect.
-define(HINTS, [<<"x-queue-mode">>, <<"x-queue-version">>, <<"x-queue-master-locator">>]).
-define(DAY, 86400000).

register() ->
    case plugin_parts:runs(?MODULE) of
        true ->
            ok = rabbit_registry:register(channel_interceptor, atom_to_binary(?MODULE), ?MODULE),
            rabbit_msg_interceptor:add([{?MODULE, #{}}]);
        false -> ok
    end.

unregister() ->
    ok = rabbit_msg_interceptor:remove([{?MODULE, #{}}]),
    rabbit_registry:unregister(channel_interceptor, atom_to_binary(?MODULE)).

description() -> [{description, <<"Classic queue semantics for quorum queues">>}].

%% RabbitMQ calls an interceptor for every method regardless of this list, and opens no channel if two lists overlap
%% (rabbitmq_sharding claims queue.declare and basic.consume).
applies_to() -> [].

init(Channel) ->
    User = rabbit_channel:get_user(Channel),
    follow_refresh(rabbit_access_control:expiry_timestamp(User)),
    {rabbit_channel:get_vhost(Channel), User}.

%% RabbitMQ does not tell interceptors when a client refreshes its token. Shortly before the token expires, the channel
%% calls init/1 again. It is closed if there is no new one.
follow_refresh(never) -> ok;
follow_refresh(Expiry) ->
    Channel = self(),
    Milliseconds = min(?DAY, max(500, (Expiry - 2) * 1000 - os:system_time(millisecond))),
    spawn(fun() ->
                  Ref = monitor(process, Channel),
                  receive {'DOWN', Ref, _, _, _} -> ok
                  after Milliseconds -> gen_server2:call(Channel, refresh_interceptors, infinity)
                  end
          end).

intercept(Method, Content, {VHost, User}) ->
    {method(Method, VHost, User), Content}.

intercept(Msg, #{protocol := amqp091, vhost := VHost}, incoming, _) ->
    plugin_heaps:fit(Msg),
    quorum_compat_tx:published(Msg, VHost),
    Msg;
intercept(Msg, #{protocol := amqp091}, outgoing, _) -> plugin_heaps:fit(Msg), quorum_compat_priority:published(Msg);
intercept(Msg, _, outgoing, _) -> quorum_compat_priority:published(Msg);
intercept(Msg, _, _, _) -> Msg.

method(#'queue.declare'{queue = Name, passive = Passive} = Declare, VHost, User) ->
    QName = queue(VHost, Name),
    %% RabbitMQ authorizes a server-named queue under the name that it generates. Nothing is stored for it here.
    Permitted = Name =:= <<>> orelse permits(User, QName, [configure] ++ [P || Passive, P <- [read, write]]),
    case Permitted of true -> declare(Declare, QName); false -> Declare end;
method(#'basic.consume'{queue = Name, exclusive = Exclusive, arguments = Args} = Consume, VHost, User) ->
    QName = queue(VHost, Name),
    case permits(User, QName, [read]) of
        true -> Consume#'basic.consume'{arguments = quorum_compat_consumers:admit(QName, Exclusive, Args)};
        false -> Consume
    end;
method(#'queue.delete'{queue = Name, if_unused = IfUnused, if_empty = IfEmpty} = Delete, VHost, User) when IfUnused; IfEmpty ->
    QName = queue(VHost, Name),
    case permits(User, QName, [configure]) andalso quorum_compat_queue:lookup(QName) of
        {ok, _} -> check_deletion(QName, IfEmpty), Delete#'queue.delete'{if_unused = false};
        _ -> Delete
    end;
method(#'basic.qos'{global = true, prefetch_count = Count} = Qos, _, _) ->
    quorum_compat_consumers:set_prefetch(Count),
    Qos;
method(#'tx.select'{} = Select, _, _) -> quorum_compat_tx:select(), Select;
method(#'tx.rollback'{} = Rollback, _, _) -> quorum_compat_tx:rollback(), Rollback;
method(#'tx.commit'{} = Commit, _, _) -> quorum_compat_tx:commit(), Commit;
method(Method, _, _) -> Method.

%% RabbitMQ closes the connection for either condition. A quorum queue cannot check that it is empty and delete itself in
%% one step, so a message that it confirmed in between would be lost. The name comes last, because AMQP cuts a reply.
check_deletion(QName, true) ->
    rabbit_misc:precondition_failed("a quorum queue cannot be deleted with if-empty; stop its publishers and consumers, check its "
                                    "message count and delete it with if_empty=False: ~ts", [rabbit_misc:rs(QName)]);
check_deletion(QName, false) ->
    quorum_compat_consumers:is_used(QName) andalso rabbit_misc:precondition_failed("~ts in use", [rabbit_misc:rs(QName)]).

%% Prepares a declaration that the user is permitted to make, and returns it with the arguments to use.
declare(Declare, QName) ->
    quorum_compat_delayed:check(Declare, QName),
    quorum_compat_lease:renew(QName),
    case creates_quorum_queue(Declare, QName) of
        true -> Declare#'queue.declare'{arguments = arguments(QName, Declare#'queue.declare'.arguments)};
        false -> Declare
    end.

%% RabbitMQ strips line breaks from names after the interceptors have run.
queue(VHost, Name) -> rabbit_misc:r(VHost, queue, binary:replace(Name, [<<"\r">>, <<"\n">>], <<>>, [global])).

%% Whether the user has any of these permissions. If not, the method goes on unchanged and RabbitMQ refuses it.
permits(User, QName, Permissions) ->
    lists:any(fun(Permission) ->
                      try rabbit_access_control:check_resource_access(User, QName, Permission, #{}) =:= ok
                      catch exit:#amqp_error{} -> false
                      end
              end, Permissions).

creates_quorum_queue(#'queue.declare'{passive = false, durable = true, exclusive = false, auto_delete = false,
                                      arguments = Args}, #resource{virtual_host = VHost} = QName) ->
    not rabbit_amqqueue:exists(QName) andalso
        type(rabbit_amqqueue:augment_declare_args(VHost, true, false, false, Args)) =:= {longstr, <<"quorum">>};
creates_quorum_queue(_, _) -> false.

%% A server-named queue cannot be a quorum queue. Unless the client insists, it falls back to classic, as RabbitMQ does
%% for exclusive and auto-delete queues.
arguments(#resource{name = <<>>}, Args) ->
    [{<<"x-queue-type">>, longstr, <<"classic">>} || type(Args) =:= undefined] ++ Args;
arguments(QName, Args) ->
    quorum_compat_overflow:prepare(QName, Args),
    [Arg || {Key, _, _} = Arg <- Args, not lists:member(Key, ?HINTS)].

hints() -> ?HINTS.

type(Args) -> rabbit_misc:table_lookup(Args, <<"x-queue-type">>).
