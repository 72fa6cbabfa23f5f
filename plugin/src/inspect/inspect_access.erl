%% Decides who may ask the plugin about a virtual host. A team's user needs no tag, and gets no more than AMQP would give it.
%%
%% A read-only user has a tag that names its virtual host, and no permissions. Only this module knows the tag, so RabbitMQ
%% refuses that user on every protocol, also on a node without this code.
-module(inspect_access).
-include_lib("rabbit_common/include/rabbit.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([authenticate/2, check/4, refuse/3]).

%% MANAGED and READ_ONLY, rabbitmq_ec2/cluster/declarations.py
-define(MANAGED, "managed:").
-define(READ_ONLY, "read-only:").

-type right() :: observe | look | change | publish | cancel.
-export_type([right/0]).

%% For a handler's is_authorized/2. RabbitMQ handles tokens, and logs and answers every failure.
-spec authenticate(map(), #context{}) -> {term(), map(), #context{}}.
authenticate(Req, Context) ->
    {Address, _} = cowboy_req:peer(Req),
    maybe
        false ?= application:get_env(rabbitmq_management, disable_basic_auth, false),
        {basic, Login, Password} ?= cowboy_req:parse_header(<<"authorization">>, Req),
        Properties = [{password, Password}, {is_loopback, rabbit_net:is_loopback(Address)}],
        {ok, #user{username = Name} = User} ?= rabbit_access_control:check_user_login(Login, Properties, backends()),
        ok ?= rabbit_access_control:check_user_loopback(Name, Address),

        rabbit_core_metrics:auth_attempt_succeeded(Address, Name, http),
        {true, named_in_access_log(Name, Req), Context#context{user = User, password = Password}}
    else
        _ -> rabbit_mgmt_util:is_authorized(Req, Context)
    end.

%% The HTTP API can have backends of its own.
backends() -> application:get_env(rabbitmq_web_dispatch, auth_backends, application:get_env(rabbit, auth_backends, [])).

%% The first patches of RabbitMQ 4.3 lack this function, so plugin_check must not find a call of it.
named_in_access_log(Name, Req) ->
    Module = list_to_existing_atom("rabbit_cowboy_stream_h"),
    case erlang:function_exported(Module, set_authenticated_username, 2) of
        true -> Module:set_authenticated_username(Name, Req);
        false -> Req
    end.

%% `observe` takes a virtual host, and covers its names and counts. `look` reads the messages of a queue or a delayed exchange,
%% `change` removes a queue's messages, and `publish` sends to an exchange. `cancel` removes an exchange's delayed messages.
%%
%% The answer does not depend on whether the object exists, nor on whether somebody else's virtual host does.
-spec check(right(), binary() | #resource{}, map(), #context{}) -> ok | {refused, binary()}.
check(Right, Object, Req, #context{user = #user{username = Name} = User}) ->
    {Address, _} = cowboy_req:peer(Req),
    case may(Right, Object, User, Address) of
        true -> ok;
        false -> {refused, iolist_to_binary(["user '", Name, "' may not ", verb(Right), " ", described(Object)])}
    end.

may(observe, VHost, #user{tags = Tags} = User, Address) ->
    rabbit_web_dispatch_access_control:is_monitor(Tags) orelse is_read_only(User, VHost) orelse may_enter(User, VHost, Address);
may(look, #resource{virtual_host = VHost} = Resource, User, Address) ->
    is_read_only(User, VHost) orelse (is_permitted(User, Resource, read, Address) andalso has_all_topics(User, Resource, read));
may(change, #resource{kind = queue} = Queue, User, Address) ->
    is_permitted(User, Queue, read, Address);
may(publish, #resource{kind = exchange} = Exchange, User, Address) ->
    is_permitted(User, Exchange, write, Address);
may(cancel, #resource{kind = exchange} = Exchange, User, Address) ->
    lists:all(fun(Permission) -> is_permitted(User, Exchange, Permission, Address) andalso has_all_topics(User, Exchange, Permission) end,
              [read, write]).

%% The tag counts only for a declared user. A migration copies any tag from a team's own broker, except the `managed:` ones.
is_read_only(#user{tags = Tags}, VHost) ->
    Texts = lists:map(fun rabbit_data_coercion:to_binary/1, Tags),
    IsDeclared = [Text || <<?MANAGED, _/binary>> = Text <- Texts] =/= [],
    Encoded = << <<(encoded(Byte))/binary>> || <<Byte>> <= VHost >>,
    IsDeclared andalso lists:member(<<?READ_ONLY, Encoded/binary>>, Texts).

%% Percent-encoding, because RabbitMQ splits tags at commas and strips spaces. A request's name need not be UTF-8.
encoded(Byte) when Byte >= $a, Byte =< $z; Byte >= $A, Byte =< $Z; Byte >= $0, Byte =< $9 -> <<Byte>>;
encoded(Byte) when Byte =:= $-; Byte =:= $.; Byte =:= $_; Byte =:= $~ -> <<Byte>>;
encoded(Byte) -> <<$%, (binary:encode_hex(<<Byte>>))/binary>>.

may_enter(User, VHost, Address) ->
    passes(fun() -> rabbit_access_control:check_vhost_access(User, VHost, {ip, Address}, #{}) end).

is_permitted(User, #resource{virtual_host = VHost} = Resource, Permission, Address) ->
    may_enter(User, VHost, Address)
        andalso passes(fun() -> rabbit_access_control:check_resource_access(User, Resource, Permission, #{}) end).

%% A topic permission lets a user bind or publish only some keys, while a look or a cancellation covers the messages of all.
has_all_topics(#user{username = Name}, #resource{kind = exchange, virtual_host = VHost, name = Exchange}, Permission) ->
    case rabbit_db_user:get_topic_permissions(Name, VHost, Exchange) of
        undefined -> true;
        #topic_permission{permission = #permission{read = Pattern}} when Permission =:= read -> Pattern =:= <<".*">>;
        #topic_permission{permission = #permission{write = Pattern}} -> Pattern =:= <<".*">>;
        _Unreadable -> false
    end;
has_all_topics(_, _, _) -> true.

%% RabbitMQ fails to word its refusal of a name that is not UTF-8.
passes(Check) ->
    try Check() =:= ok
    catch
        exit:#amqp_error{} -> false;
        error:badarg -> false
    end.

verb(observe) -> "inspect";
verb(look) -> "look at the messages of";
verb(change) -> "remove messages from";
verb(cancel) -> "cancel the messages of";
verb(publish) -> "publish to".

described(#resource{kind = exchange, name = <<>>, virtual_host = VHost}) -> ["the default exchange in ", described(VHost)];
described(#resource{kind = Kind, name = Name, virtual_host = VHost}) -> [atom_to_list(Kind), " '", Name, "' in ", described(VHost)];
described(VHost) -> ["virtual host '", VHost, "'"].

%% Answers 403, which a client can tell from the 401 for a wrong password.
-spec refuse(binary(), map(), #context{}) -> {stop, map(), #context{}}.
refuse(Why, Req, Context) ->
    Body = rabbit_json:encode(message_backup_text:escape(#{error => access_refused, reason => Why})),
    {stop, cowboy_req:reply(403, #{<<"content-type">> => <<"application/json">>}, Body, Req), Context}.
