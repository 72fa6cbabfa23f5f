%% Keeps a replay within its user's `write` and topic permissions.
%%
%% Consumers see a replayed message as published to its exchange, and a client can publish a letter that claims any route.
%% So the user must be allowed to publish the message there. An administrator could give itself that permission.
-module(dead_letters_access).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([may_replay/4]).

%% Answers that the calling process remembers. Each question is a query to the metadata store, which all teams share.
-define(REMEMBERED, 1000).

%% Takes the letter's origin, and the message as it would be sent.
-spec may_replay(#user{}, VHost :: binary(), Origin :: {binary(), binary()}, mc:state()) -> boolean().
may_replay(#user{tags = Tags} = User, VHost, Origin, Msg) ->
    Exchanges = [rabbit_misc:r(VHost, exchange, mc:exchange(Msg)) | routed_by(VHost, Origin)],
    Questions = [{User, XName, Key} || XName <- Exchanges, Key <- message_backup_terms:routing_keys(mc:routing_keys(Msg))],
    rabbit_web_dispatch_access_control:is_admin(Tags) orelse lists:all(fun remembered/1, Questions).

routed_by(VHost, {Queue, _} = Origin) ->
    case delayed_exchange_unroutable:is_origin(Origin) of
        true -> [delayed_exchange_queue:exchange_of(rabbit_misc:r(VHost, queue, Queue))];
        false -> []
    end.

remembered(Question) ->
    case get(?MODULE) of
        #{Question := Answer} ->
            Answer;
        Known ->
            Answer = may_publish(Question),
            Kept = if is_map(Known), map_size(Known) < ?REMEMBERED -> Known; true -> #{} end,
            put(?MODULE, Kept#{Question => Answer}),
            Answer
    end.

%% RabbitMQ fails to word its refusal of a name that is not UTF-8.
may_publish({#user{username = Username} = User, #resource{virtual_host = VHost} = XName, Key}) ->
    Topic = #{routing_key => Key, variable_map => #{<<"username">> => Username, <<"vhost">> => VHost}},
    try
        ok = rabbit_access_control:check_resource_access(User, XName, write, #{}),
        ok = rabbit_access_control:check_topic_access(User, XName#resource{kind = topic}, write, Topic),
        true
    catch
        exit:#amqp_error{} -> false;
        error:badarg -> false
    end.
