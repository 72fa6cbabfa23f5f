%% Gives a quorum queue the cluster's dead-lettering when a team's policy replaces the cluster's and names no exchange.
%% Compare rabbitmq_ec2/cluster/inheritance.py.
%%
%% Nothing is stored. A queue's leader compares its settings with its own node's lookups every few seconds, and writes any
%% difference to the log, so the replicas agree even if only some nodes inherit.
-module(safeguard_inheritance).
-behaviour(gen_server).
-include_lib("rabbit_common/include/resource.hrl").
-export([setting/2, has_sent_all/2, is_active/0]).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).
-calls([{rabbit, is_booted, 0}]).

%% QUORUM_QUEUES, FILTER, DEAD_LETTER, UNROUTABLE, DISCARD and DELAYED, rabbitmq_ec2/cluster/limits.py
-define(DEFAULT_POLICY, <<"quorum-queues">>).
-define(FILTER, <<"dead-letter.filter">>).
-define(CLUSTERS_QUEUES, [<<"dead-letter">>, <<"unroutable">>, <<"dead-letter.discard">>]).
-define(DELAYED, "amq.delayed.").

-define(EXCHANGE, <<"dead-letter-exchange">>).
%% Milliseconds between two surveys of the nodes, which is how often a leader compares its settings.
-define(EVERY, 5000).
%% Milliseconds for the answer of a node or queue. A policy change waits this long for each queue that has none.
-define(TIMEOUT, 2000).

-type nodes() :: all | not_all | unknown.

%% The value of `dead-letter-exchange` or `dead-letter-strategy` for a queue whose arguments and policies have none.
-spec setting(binary(), amqqueue:amqqueue()) -> binary() | undefined.
setting(Name, Q) ->
    maybe
        true ?= plugin_parts:runs(?MODULE),
        rabbit_quorum_queue ?= amqqueue:get_type(Q),
        false ?= is_of_cluster(amqqueue:get_name(Q)),
        undefined ?= rabbit_policy:get(?EXCHANGE, Q),

        %% With `dead_lettering: false`, the cluster's policy has another exchange.
        [_ | _] = Default ?= rabbit_policy:lookup(amqqueue:get_vhost(Q), ?DEFAULT_POLICY),
        #{?EXCHANGE := ?FILTER} = Definition ?= rabbit_data_coercion:to_map(proplists:get_value(definition, Default)),

        true ?= rabbit_misc:table_lookup(amqqueue:get_arguments(Q), <<"x-dead-letter-exchange">>) =:= undefined
            orelse may_hold(persistent_term:get(?MODULE, unknown), Q),
        maps:get(Name, Definition, undefined)
    else
        _ -> undefined
    end.

is_of_cluster(#resource{name = <<?DELAYED, _/binary>>}) -> true;
is_of_cluster(#resource{name = Name}) -> lists:member(Name, ?CLUSTERS_QUEUES).

%% Whether a queue with an exchange in its arguments dead-letters at least once.
%%
%% A leader that does not inherit forwards that queue's letters at most once, and the switch deletes those that have
%% not been sent yet. So the queue begins only when all nodes inherit. In a rollback it stops when it has sent them all.
%%
%% A queue from before release 0.13 begins when it is adopted. It may have letters without a route, and under a leader of
%% 0.13, 32 of those would stop all its dead-lettering.
may_hold(Nodes, Q) -> (Nodes =:= all andalso quorum_compat_marks:is_marked(Q)) orelse keeps_holding(Nodes, Q).

keeps_holding(Nodes, Q) ->
    Leader = quorum_compat_queue:leader(Q),
    case quorum_compat_queue:ask(Leader, overview, [], ?TIMEOUT) of
        {ok, _, #{config := #{dead_letter_handler := Handler}}} when Handler =/= at_least_once -> false;
        {ok, _, Overview} when Nodes =:= not_all -> not has_sent_all(Leader, Overview);
        _ -> true
    end.

%% A busy queue always holds some letters that only await their confirms.
-spec has_sent_all({atom(), node()}, map()) -> boolean().
has_sent_all(_, #{num_discarded := 0, num_discard_checked_out := 0}) -> true;
has_sent_all({Ra, Node}, #{num_discarded := 0}) ->
    try erpc:call(Node, held_dead_letters_api, forwarding, [Ra], ?TIMEOUT) of
        {_, SentAt} -> is_integer(SentAt)
    catch _:_ -> false
    end;
has_sent_all(_, _) -> false.

%% Whether this node's queues inherit.
-spec is_active() -> boolean().
is_active() -> plugin_parts:runs(?MODULE) andalso safeguard_code:is_guarded(rabbit_queue_type_util).

-spec start_link() -> gen_server:start_ret().
start_link() -> gen_server:start_link(?MODULE, [], []).

-spec init([]) -> {ok, []}.
init([]) ->
    self() ! survey,
    {ok, []}.

-spec handle_call(term(), gen_server:from(), []) -> {reply, ok, []}.
handle_call(_, _, State) -> {reply, ok, State}.

-spec handle_cast(term(), []) -> {noreply, []}.
handle_cast(_, State) -> {noreply, State}.

-spec handle_info(term(), []) -> {noreply, []}.
handle_info(survey, State) ->
    persistent_term:put(?MODULE, survey(rabbit_nodes:list_members())),
    _ = erlang:send_after(?EVERY, self(), survey),
    {noreply, State};
handle_info(_, State) -> {noreply, State}.

%% Which nodes inherit. There are no members while the metadata store cannot list them.
-spec survey([node()]) -> nodes().
survey([]) -> unknown;
survey(Members) ->
    Answers = [inherits(Node) || Node <- Members, Node =/= node()],
    case {lists:member(false, Answers), lists:member(unknown, Answers)} of
        {true, _} -> not_all;
        {false, true} -> unknown;
        {false, false} -> all
    end.

%% A node that is starting may not have loaded its plugin yet.
inherits(Node) ->
    try erpc:call(Node, rabbit, is_booted, [], ?TIMEOUT) of
        true -> ask(Node);
        false -> unknown
    catch _:_ -> unknown
    end.

ask(Node) ->
    try erpc:call(Node, ?MODULE, is_active, [], ?TIMEOUT)
    catch
        error:{exception, undef, _} -> false; % release 0.12 or earlier, or RabbitMQ 4.2
        _:_ -> unknown
    end.
