%% Starts elections when the leader's node falls silent.
%%
%% Ra derives both its failure detection and its election retries from one poll interval. If that is short, candidates
%% retry faster than voters can sync their votes, and hundreds of queues never elect a leader. So the interval stays
%% long (userdata/rabbitmq/from-4.3.conf), and this process starts the first election early, with a single candidate.
%% Raft still decides the outcome, and Ra's own timers remain the fallback.
-module(quorum_failover).
-behaviour(gen_server).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2, check_shapes/1, suspects/1]).
-calls([{aten_sink, get_failure_probabilities, 0}, {rabbit_fifo, version, 0}]).

%% Milliseconds between checks, and the consecutive checks that a node must fail. Nodes send 10 heartbeats a second.
-define(EVERY, 200).
-define(CHECKS, 6).
%% Aten's default threshold.
-define(SUSPECT, 0.99).
%% Milliseconds for a call, and between two elections.
-define(TIMEOUT, 1000).
-define(PACE, 3).
%% Milliseconds for reading a connection's counter. The connection to a dead node may not answer.
-define(COUNT_TIMEOUT, 50).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

init([]) -> {ok, #{}, ?EVERY}.

handle_call(_, _, Silent) -> {reply, ok, Silent, ?EVERY}.
handle_cast(_, Silent) -> {noreply, Silent, ?EVERY}.

%% The state maps each suspect to the packets received from it, and its failed checks. They count anew after each attempt.
handle_info(timeout, Silent) ->
    {noreply, maps:from_list([{Node, listen(Node, maps:get(Node, Silent, {unknown, 0}))}
                              || plugin_parts:runs(?MODULE), Node <- suspects(node())]), ?EVERY};
handle_info(_, Silent) -> {noreply, Silent, ?EVERY}.

%% A node misses its heartbeats while one scheduler copies a large queue's state, but its other schedulers keep sending.
listen(Node, {Before, Failed}) ->
    case (catch erpc:call(node(), net_kernel, node_info, [Node, in], ?COUNT_TIMEOUT)) of
        {ok, Packets} when is_integer(Before), Packets > Before -> {Packets, 1};
        {ok, Packets} -> {Packets, check(Node, Failed)};
        _ -> {unknown, check(Node, Failed)}
    end.

check(_, Failed) when Failed + 1 < ?CHECKS -> Failed + 1;
check(Node, Failed) ->
    case [Peer || Peer <- nodes() -- suspects(node()), lists:member(Node, suspects(Peer))] of
        [Peer] ->
            Names = [Name || {_, {Name, Leader}, _} <- ra_leaderboard:overview(), Leader =:= Node],
            %% The metadata store first: a queue's new leader records itself there.
            {Metadata, Queues} = lists:partition(fun(Name) -> Name =:= rabbitmq_metadata end, Names),
            Names =:= [] orelse logger:notice("Node ~ts is silent: electing ~b new leaders", [Node, length(Names)]),
            lists:foreach(fun(Name) -> spawn(fun() -> stand(Name, Node, Peer) end), timer:sleep(?PACE) end,
                          Metadata ++ Queues),
            0;
        _ -> Failed  % the fault may be this node's own
    end.

%% The nodes whose heartbeats the observer misses.
-spec suspects(node()) -> [node()].
suspects(Observer) ->
    try erpc:call(Observer, aten_sink, get_failure_probabilities, [], ?TIMEOUT) of
        Probabilities -> [Node || {Node, Probability} <- maps:to_list(Probabilities), Probability >= ?SUSPECT]
    catch _:_ -> []
    end.

%% Both survivors make the same comparison. Only the longer log can win. During an upgrade only the older node can:
%% it does not vote for a newer state machine (process_pre_vote/3, ra_server.erl). The hash spreads the ties.
stand(Name, Silent, Peer) ->
    try
        true = rank({Name, node()}) > rank({Name, Peer}),
        {_, Silent} = ra_leaderboard:lookup_leader(Name),
        ra:trigger_election({Name, node()}, ?TIMEOUT)
    catch _:_ -> ok
    end.

%% Fails if the replica is stopped, or already in an election.
rank({_, Node} = Replica) ->
    #{state := State, membership := voter, last_index := Index} = ra:key_metrics(Replica, ?TIMEOUT),
    true = lists:member(State, [follower, await_condition]),
    {Index, -erpc:call(Node, rabbit_fifo, version, [], ?TIMEOUT), erlang:phash2(Replica), Replica}.

%% For plugin_shapes: raises unless the data that this module reads is as it expects.
check_shapes(Name) ->
    [true = is_number(P) || _ := P <- aten_sink:get_failure_probabilities()],
    {Name, {Name, _}, _} = lists:keyfind(Name, 1, ra_leaderboard:overview()),
    #{membership := voter} = ra:key_metrics({Name, node()}).
