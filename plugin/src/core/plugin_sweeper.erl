%% Corrects what no interceptor or guard has covered: imported bindings, changed caps, deleted queues and older nodes.
%% One process sweeps `bindings` to delay queues, another the `policies` of quorum_compat_overflow, the marks of older
%% queues, and the effect of both on refused publishers.
-module(plugin_sweeper).
-behaviour(gen_server).
-export([start_link/1, init/1, handle_call/3, handle_cast/2, handle_info/2]).

%% Milliseconds. A sweep that finds nothing only reads local metadata.
-define(EVERY, 10000).

start_link(What) -> gen_server:start_link(?MODULE, What, []).

init(What) ->
    What =:= policies andalso
        logger:add_primary_filter(quorum_compat_overflow, {fun quorum_compat_overflow:filter_log/2, []}),
    {ok, _} = timer:send_interval(?EVERY, {sweep, What}),
    {ok, []}.

handle_call(_, _, Orphans) -> {reply, ok, Orphans}.
handle_cast(_, Orphans) -> {noreply, Orphans}.

%% One node sweeps. It is normal for that to fail while the metadata store has no leader.
handle_info({sweep, What}, Orphans) ->
    try
        case lists:sort(rabbit_nodes:list_running()) of
            [First | _] when First =:= node() -> {noreply, sweep(What, Orphans)};
            _ -> {noreply, []}
        end
    catch Class:Reason ->
        logger:warning("Could not sweep ~ts: ~0p", [What, {Class, Reason}]),
        {noreply, []}
    end;
handle_info(_, Orphans) -> {noreply, Orphans}.

sweep(bindings, _) -> delayed_exchange_guard:remove_bindings(), [];
sweep(policies, []) -> sweep(policies, {[], #{}});
sweep(policies, {Seen, Versions}) ->
    Orphans = quorum_compat_overflow:reconcile(Seen),
    quorum_compat_marks:adopt(),
    {Orphans, quorum_compat_publishers:release(Versions)}.
