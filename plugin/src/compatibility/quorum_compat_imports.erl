%% Keeps an import of definitions from lowering the cluster's length limits, which would trim streams and queues before
%% the agent sets them back. Only a deployment lowers them, and checks first (rabbitmq_ec2/node/reconcile/trimming.py).
%%
%% RabbitMQ stores the definition of an imported operator policy as a map, and any other as a list. Each node remembers
%% the limits in the last list.
-module(quorum_compat_imports).
-export([remember/1, is_imported/1, definition/1]).

-define(LIMITS, [<<"max-length">>, <<"max-length-bytes">>]).

-type policy() :: proplists:proplist().

%% Takes all operator policies that the cluster maintains. Storing an unchanged term costs nothing.
-spec remember([policy()]) -> ok.
remember(Policies) ->
    Limits = fun(Policy) -> maps:with(?LIMITS, maps:from_list(definition(Policy))) end,
    persistent_term:put(?MODULE, #{key(Policy) => Limits(Policy) || Policy <- Policies}).

-spec is_imported(policy()) -> boolean().
is_imported(Policy) -> is_map(proplists:get_value(definition, Policy)).

%% The policy's definition, in which no imported limit is lower than the one that it has replaced.
-spec definition(policy()) -> proplists:proplist().
definition(Policy) ->
    case proplists:get_value(definition, Policy) of
        #{} = Imported ->
            Before = maps:get(key(Policy), persistent_term:get(?MODULE, #{}), #{}),
            maps:to_list(maps:merge_with(fun(_, One, Other) -> max(One, Other) end, Imported, Before));
        Definition -> Definition
    end.

key(Policy) -> {proplists:get_value(vhost, Policy), proplists:get_value(name, Policy)}.
