%% GET /api/all-objects/vhosts, /queues and /bindings: RabbitMQ's listings of all virtual hosts, for administrators.
%%
%% RabbitMQ's own ask every node, or scan every queue, once for each virtual host. These read the local metadata once.
%% The items have only what was declared, in RabbitMQ's format and in no order. The default exchange has no bindings.
-module(inspect_objects_api).
-behaviour(rabbit_mgmt_extension).
-include_lib("rabbit_common/include/resource.hrl").
-include_lib("rabbitmq_management_agent/include/rabbit_mgmt_records.hrl").
-export([dispatcher/0, web_ui/0, init/2, is_authorized/2, content_types_provided/2, read/2]).

-spec dispatcher() -> [{string(), module(), atom()}].
dispatcher() ->
    [{"/all-objects/" ++ atom_to_list(Kind), ?MODULE, Kind} || plugin_parts:runs(?MODULE), Kind <- [vhosts, queues, bindings]].

-spec web_ui() -> [{javascript, list()}].
web_ui() -> [{javascript, []}].

-spec init(map(), atom()) -> {cowboy_rest, map(), #context{}}.
init(Req, Kind) -> {cowboy_rest, Req#{?MODULE => Kind}, #context{}}.

-spec is_authorized(map(), #context{}) -> {term(), map(), #context{}}.
is_authorized(Req, Context) -> rabbit_mgmt_util:is_authorized_admin(Req, Context).

-spec content_types_provided(map(), #context{}) -> {list(), map(), #context{}}.
content_types_provided(Req, Context) -> {rabbit_mgmt_util:responder_map(read), Req, Context}.

-spec read(map(), #context{}) -> {term(), map(), #context{}}.
read(#{?MODULE := Kind} = Req, Context) -> rabbit_mgmt_util:reply(items(Kind), Req, Context).

items(vhosts) ->
    rabbit_vhost:info_all(vhost:info_keys() -- [cluster_state]);
items(queues) ->
    %% Looking a type's name up scans RabbitMQ's registry.
    ByType = maps:groups_from_list(fun amqqueue:get_type/1, rabbit_db_queue:get_all()),
    [queue(Q, Alias) || Type := Queues <- ByType, Alias <- [rabbit_queue_type:short_alias_of(Type)], Q <- Queues];
items(bindings) ->
    lists:map(fun rabbit_mgmt_format:binding/1, rabbit_binding:list_explicit()).

queue(Q, Type) ->
    #resource{virtual_host = VHost, name = Name} = amqqueue:get_name(Q),
    [{vhost, VHost}, {name, Name}, {type, Type}, {durable, amqqueue:is_durable(Q)},
     {auto_delete, amqqueue:is_auto_delete(Q)}, {exclusive, is_pid(amqqueue:get_exclusive_owner(Q))},
     {arguments, rabbit_mgmt_format:amqp_table(amqqueue:get_arguments(Q))}].
