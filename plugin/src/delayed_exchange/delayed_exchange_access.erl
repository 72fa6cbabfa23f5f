%% An authorization backend that is consulted after each configured one, and so on every protocol and in the HTTP API.
%% It denies access to delay queues. It also applies topic permissions to delayed topic exchanges,
%% which RabbitMQ checks only for the type `topic`.
-module(delayed_exchange_access).
-behaviour(rabbit_authz_backend).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([register/0, unregister/0, chained/1, unchained/1, check_publish/3, check_binding/1]).
-export([user_login_authorization/2, check_vhost_access/3, check_resource_access/4, check_topic_access/4,
         update_state/2, expiry_timestamp/1]).

%% Milliseconds for which a publisher caches lookups in the metadata store, which all virtual hosts share.
-define(CACHED, 1000).

register() -> change_backends(fun chained/1).
unregister() -> change_backends(fun unchained/1).

%% The HTTP API can have backends of its own.
change_backends(Change) ->
    [application:set_env(Application, auth_backends, lists:map(Change, Backends))
     || Application <- [rabbit, rabbitmq_web_dispatch], {ok, Backends} <- [application:get_env(Application, auth_backends)]],
    ok.

%% An entry of `auth_backends` names a module for authentication and one or more for authorization. All must agree.
chained(Backend) -> {Authn, Authz} = unchained(Backend), {Authn, Authz ++ [?MODULE]}.

unchained({Authn, Authz}) -> {Authn, lists:flatten([Authz]) -- [?MODULE]};
unchained(Module) -> {Module, [Module]}.

user_login_authorization(_, _) -> {ok, none}.
check_vhost_access(_, _, _) -> true.
check_topic_access(_, _, _, _) -> true.
update_state(User, _) -> {ok, User}.
expiry_timestamp(_) -> never.

%% `configure` stays allowed for passive declarations. RabbitMQ itself refuses to declare or delete such a queue.
check_resource_access(#auth_user{username = Username}, Resource, Permission, _) ->
    put({?MODULE, username}, Username),
    case Permission =/= configure andalso delayed_exchange_queue:is_delay_queue(Resource) of
        true -> {false, "the queue belongs to its delayed exchange"};
        false -> true
    end.

%% Authorizes a binding from a delayed topic exchange. RabbitMQ does not tell an exchange who binds, but it has checked
%% that user's `read` permission in this process. A definition import has no user.
check_binding(#binding{source = XName, key = Key}) ->
    case get({?MODULE, username}) of
        undefined -> ok;
        Username -> check_topic(XName, read, Key, #{username => Username})
    end.

%% Authorizes a publish to a delayed topic exchange. Context is that of a message interceptor.
check_publish(#resource{virtual_host = VHost, name = Name} = XName, Keys, #{username := Username} = Context) ->
    Refusals = [Refusal
                || cached(XName, fun() -> rabbit_db_user:get_topic_permissions(Username, VHost, Name) end) =/= undefined,
                   Key <- Keys, {error, _} = Refusal <- [cached({XName, Key}, fun() -> check_topic(XName, write, Key, Context) end)]],
    hd(Refusals ++ [ok]).

cached(Key, Ask) ->
    Now = erlang:monotonic_time(millisecond),
    {Until, Answers} = case get({?MODULE, cache}) of
                           {Valid, _} = Cache when Now < Valid -> Cache;
                           _ -> {Now + ?CACHED, #{}}
                       end,
    case Answers of
        #{Key := Answer} -> Answer;
        _ -> Answer = Ask(), put({?MODULE, cache}, {Until, Answers#{Key => Answer}}), Answer
    end.

check_topic(#resource{virtual_host = VHost} = XName, Permission, Key, #{username := Username} = Context) ->
    Variables = #{atom_to_binary(Name) => Value
                  || Name := Value <- maps:with([username, vhost, client_id], Context#{vhost => VHost})},
    case rabbit_auth_backend_internal:check_topic_access(#auth_user{username = Username}, XName#resource{kind = topic},
                                                         Permission, #{routing_key => Key, variable_map => Variables}) of
        true -> ok;
        _ -> {error, rabbit_misc:amqp_error(access_refused, "~s access to topic '~ts' in ~ts refused for user '~ts'",
                                            [Permission, Key, rabbit_misc:rs(XName), Username], none)}
    end.
