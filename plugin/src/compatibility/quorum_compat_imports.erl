%% Keeps an import of definitions from changing the cluster's defaults.
%%
%% A lower limit would trim streams and queues before the agent sets it back. Only a deployment lowers one, and checks
%% first (rabbitmq_ec2/node/reconcile/trimming.py). And RabbitMQ writes `classic` into the export of every virtual host
%% whose default type nobody has chosen.
-module(quorum_compat_imports).
-include_lib("rabbit_common/include/resource.hrl").
-export([apply_defs/4, apply_defs/5, restoring/1]).

%% operator_policies and DELIVERY_LIMIT, rabbitmq_ec2/cluster/limits.py
-define(POLICIES, [<<"quorum-queues">>, <<"classic-queues">>, <<"streams">>, <<"holding-queues">>, <<"delayed-messages">>,
                   <<"dead-letter.discard">>]).
-define(DELIVERY_LIMIT, "delivery-limit:").
%% HOLDING_QUEUES and DISCARD
-define(QUEUES, [<<"dead-letter">>, <<"unroutable">>, <<"dead-letter.discard">>]).

-spec apply_defs(fun(), map(), binary(), term()) -> term().
apply_defs(Apply, Definitions, User, Done) when is_function(Done) -> Apply(admitted(Definitions, any), User, Done);
apply_defs(Apply, Definitions, User, VHost) -> Apply(Definitions, User, VHost). % calls the next function

%% An import into one virtual host.
-spec apply_defs(fun(), map(), binary(), fun(), binary()) -> term().
apply_defs(Apply, Definitions, User, Done, VHost) -> Apply(admitted(Definitions, VHost), User, Done, VHost).

%% Runs Import() for a backup of this project, whose default types and limits were chosen.
-spec restoring(fun(() -> Result)) -> Result.
restoring(Import) ->
    put(?MODULE, true),
    try Import() after erase(?MODULE) end.

is_restoring() -> get(?MODULE) =:= true.

admitted(#{} = Definitions, Into) -> maps:map(fun(Section, Items) -> admitted(Section, Items, Into) end, Definitions);
admitted(Invalid, _) -> Invalid.

admitted(parameters, Items, Into) when is_list(Items) ->
    {Skipped, Others} = lists:partition(fun(Item) -> is_protected(Item, Into) end, Items),
    log_skipped(length(Skipped)),
    Others;
admitted(vhosts, Items, _) when is_list(Items) ->
    case is_restoring() of
        true -> Items;
        false -> lists:map(fun without_classic_default/1, Items)
    end;
admitted(_, Items, _) ->
    Items.

log_skipped(0) -> ok;
log_skipped(Count) -> logger:notice("An import left out ~b operator policies that the cluster maintains", [Count]).

%% ---- Operator policies ----

%% A restore gives a virtual host its limits back while that is empty, even if the agent was faster.
is_protected(Item, Into) ->
    maybe
        <<"operator_policy">> ?= field(component, Item),
        <<Name/binary>> ?= field(name, Item),
        <<VHost/binary>> ?= case Into of any -> field(vhost, Item); _ -> Into end,
        true ?= rabbit_vhost:exists(VHost),

        Exists = rabbit_policy:lookup_op(VHost, Name) =/= not_found,
        case owner(Name) of
            agent -> (Exists andalso not is_restoring()) orelse has_queues(VHost);
            plugin -> Exists;
            administrator -> false
        end
    else
        _ -> false
    end.

%% The plugin ignores an exemption that its queue has not asked for (quorum_compat_overflow).
owner(<<"drop-head:", _/binary>>) -> plugin;
owner(<<"stream-limit:", _/binary>>) -> plugin;
owner(<<?DELIVERY_LIMIT, _/binary>>) -> agent;
owner(Name) -> case lists:member(Name, ?POLICIES) of true -> agent; false -> administrator end.

has_queues(VHost) -> [Name || #resource{name = Name} <- rabbit_amqqueue:list_names(VHost)] -- ?QUEUES =/= [].

%% ---- The default queue type ----

without_classic_default(Item) ->
    Metadata = field(metadata, Item),
    case lists:member(field(default_queue_type, Metadata), [<<"classic">>, <<"rabbit_classic_queue">>]) of
        true -> replace(metadata, replace(default_queue_type, present_default(field(name, Item)), Metadata), Item);
        false -> Item
    end.

present_default(Name) ->
    case is_binary(Name) andalso rabbit_vhost:exists(Name) of
        true -> rabbit_queue_type:short_alias_of(rabbit_vhost:default_queue_type(Name));
        false -> rabbit_queue_type:default_alias()
    end.

%% RabbitMQ accepts both kinds of keys.
field(Key, #{} = Item) -> maps:get(Key, Item, maps:get(atom_to_binary(Key), Item, undefined));
field(_, _) -> undefined.

replace(Key, Value, Item) when is_map_key(Key, Item) -> Item#{Key := Value};
replace(Key, Value, Item) -> Item#{atom_to_binary(Key) := Value}.
