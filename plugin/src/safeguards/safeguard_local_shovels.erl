%% Makes a `local` shovel log in again when its user's permissions change, or go with the user.
%%
%% RabbitMQ and the agent close the connections that lose access, but such a shovel has none. Each end therefore gets a
%% watcher. That reads this node's own copy of the metadata, so it also sees what changed while the node was away.
-module(safeguard_local_shovels).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([get_user_vhost_from_amqp_param/2, init_source/2]).

%% Milliseconds between two looks at the permissions.
-define(EVERY, 500).

%% The shovel's process calls this for each end when it starts.
-spec get_user_vhost_from_amqp_param(fun(), term()) -> term().
get_user_vhost_from_amqp_param(LogIn, Uri) ->
    case LogIn(Uri) of
        {#user{username = Name} = User, VHost} = Login ->
            Granted = rabbit_db_user:get_user_permissions(Name, VHost),
            %% They may have been removed between the login and that read.
            require(Name, fun() -> rabbit_access_control:check_vhost_access(User, VHost, undefined, #{}) end),
            Shovel = self(),
            _ = spawn(fun() -> watch(Shovel, monitor(process, Shovel), Name, VHost, Granted) end),
            Login;
        Other ->
            Other
    end.

%% Up to RabbitMQ 4.3.6, a start checks only the access to the virtual host.
-spec init_source(fun(), map()) -> map().
init_source(Init, #{source := #{queue_r := Queue, current := #{user := #user{username = Name} = User}}} = Shovel) ->
    require(Name, fun() -> rabbit_access_control:check_resource_access(User, Queue, read, #{}) end),
    Init(Shovel);
init_source(Init, Shovel) ->
    Init(Shovel).

%% It ends the shovel with the reason that RabbitMQ's own checks use.
require(Name, Check) ->
    try
        Check()
    catch exit:#amqp_error{explanation = Why} ->
        logger:error("A local shovel was refused: ~0p", [Why]),
        exit({shutdown, {access_refused, Name}})
    end.

watch(Shovel, Monitor, Name, VHost, Granted) ->
    receive
        {'DOWN', Monitor, _, _, _} -> ok
    after ?EVERY ->
        case has_changed(Name, VHost, Granted) of
            true -> restart(Shovel, Name, VHost);
            false -> watch(Shovel, Monitor, Name, VHost, Granted)
        end
    end.

%% Permissions that cannot be read count as changed, because the next start checks them.
has_changed(Name, VHost, Granted) ->
    try
        rabbit_db_user:get_user_permissions(Name, VHost) =/= Granted
    catch _:_ ->
        true
    end.

restart(Shovel, Name, VHost) ->
    logger:warning("A local shovel must log in again, because the permissions of user ~0p in virtual host ~0p have changed",
                   [Name, VHost]),
    try
        sys:terminate(Shovel, {shutdown, restart}, infinity)
    catch exit:_ ->
        ok % it has ended meanwhile, as for its other end
    end.
