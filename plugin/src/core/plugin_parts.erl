%% The plugin's parts: which are on, their supervisors, and their status. A part that keeps crashing pauses alone.
%%
%% The application's `off` setting lists parts (broker.plugin_parts), or single failover modules (benchmarks/failover.py).
-module(plugin_parts).
-behaviour(supervisor2).
-export([start_link/0, init/1, is_on/1, runs/1, is_reserved/1, report/2, status/0]).

-define(APPLICATION, rabbitmq_quorum_delayed_exchange).
-define(PARTS, [delayed_exchange, compatibility, backup, failover, budgets, safeguards, temporary_queues]).
%% A part fails with more crashes than this in a minute. After any but the first failure, it pauses for PAUSE seconds.
-define(CRASHES, 3).
-define(PAUSE, 10).
%% Seconds for which a problem stays in the status, and between two log lines about problems.
-define(SHOWN, 300).
-define(QUIET, 60).

start_link() -> supervisor2:start_link({local, ?MODULE}, ?MODULE, all).

init(all) ->
    _ = ets:new(?MODULE, [named_table, public]),
    {ok, {#{intensity => 1, period => 600},
          [#{id => Part, start => {supervisor2, start_link, [{local, name(Part)}, ?MODULE, Part]},
             type => supervisor, restart => {permanent, ?PAUSE}}
           || Part <- ?PARTS, is_on(Part), processes(Part) =/= []]}};
init(Part) ->
    {ok, {#{intensity => ?CRASHES, period => 60},
          [#{id => Module, start => {Module, start_link, Args}, shutdown => 10000}
           || {Module, Args} <- processes(Part), not plugin_optional:is_left_out(Module)]}}.

processes(delayed_exchange) ->
    [{audit_log, []}, {delayed_exchange_manager, []}, {plugin_sweeper, [bindings]}, {migration_shovels, []},
     {migration_renewal, []}];
processes(compatibility) -> [{plugin_sweeper, [policies]}];
processes(backup) -> []; % Each request runs in processes of its own, which are linked to no other part.
processes(budgets) -> [{vhost_budget, []}, {vhost_growth, []}];
processes(safeguards) ->
    [{safeguard_dead_letters, []}, {safeguard_watchdog, []}, {safeguard_reconnects, []}, {safeguard_inheritance, []},
     {safeguard_leftovers, []}, {safeguard_flow_turns, []}];
processes(temporary_queues) -> [{temporary_queues_returned, []}, {temporary_queues_absent, []}];
processes(failover) -> [{quorum_failover, []}, {quorum_repair, []}].

name(Part) -> list_to_atom("plugin_part_" ++ atom_to_list(Part)).

%% Whether a process of the plugin may register this name, even if its part is off or paused now. A process that is not
%% named after its module or part must have a name without an underscore, which no quorum queue asks for.
-spec is_reserved(atom()) -> boolean().
is_reserved(Name) ->
    {ok, Modules} = application:get_key(?APPLICATION, modules),
    lists:member(Name, Modules ++ lists:map(fun name/1, ?PARTS)).

is_on(Part) -> not lists:member(Part, application:get_env(?APPLICATION, off, [])).

runs(Module) -> is_on(part_of(atom_to_list(Module))) andalso is_on(Module) andalso not plugin_optional:is_left_out(Module).

part_of("quorum_compat_queue") -> delayed_exchange; % all parts use it
part_of("quorum_compat" ++ _) -> compatibility;
part_of("vhost_" ++ _) -> budgets;
part_of("safeguard_" ++ _) -> safeguards;
part_of("temporary_queues_" ++ _) -> temporary_queues;
part_of("dead_letters_" ++ _) -> backup;
part_of("inspect_" ++ _) -> backup;
part_of("message_backup" ++ _) -> backup;
part_of(Name) when Name =:= "quorum_failover"; Name =:= "quorum_recovery"; Name =:= "quorum_repair";
                   Name =:= "quorum_votes"; Name =:= "quorum_candidates" -> failover;
part_of(_) -> delayed_exchange.

%% Logs a problem that crashes nothing, and shows it in the status. Rate-limited: it may occur many times a second.
report(Format, Arguments) ->
    Now = erlang:monotonic_time(second),
    case problem(?QUIET) of
        null ->
            Text = unicode:characters_to_binary(io_lib:format(Format, Arguments)),
            logger:error("Plugin ~ts: ~ts", [?APPLICATION, Text]),
            try ets:insert(?MODULE, {problem, Now, Text}) catch error:badarg -> false end;
        _ -> false
    end.

problem(Seconds) ->
    Since = erlang:monotonic_time(second) - Seconds,
    try ets:lookup(?MODULE, problem) of
        [{_, At, Text}] when At > Since -> Text;
        _ -> null
    catch error:badarg -> null % the application is not running
    end.

%% Null while the broker starts or stops.
status() ->
    case rabbit:is_booted() of
        true -> #{node => node(), parts => #{Part => state(Part) || Part <- ?PARTS}, problem => problem(?SHOWN),
                  near_delivery_limit => safeguard_redeliveries:recent(), consumer_timeouts => safeguard_timeout_reports:recent(),
                  dropped_messages => safeguard_dropped:recent(), leftover_replicas => safeguard_leftover_files:kept(),
                  left_out => plugin_optional:left_out(), migration_inlets => runs(migration_inlet),
                  inherits_dead_lettering => safeguard_inheritance:is_active(), shovels_wait => safeguard_shovels:is_active()};
        false -> null
    end.

state(Part) ->
    case {is_on(Part), processes(Part) =:= [] orelse is_pid(whereis(name(Part)))} of
        {false, _} -> off;
        {true, true} -> on;
        {true, false} -> failed
    end.
