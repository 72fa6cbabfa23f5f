%% Completes interrupted queue declarations, and restarts replicas that Ra has given up on after three crashes in 5 s.
%% It also ends elections that repeat forever.
%%
%% RabbitMQ records a quorum queue, starts its replicas and then triggers the first election. After a node loss or
%% partition in between, the queue lacks replicas or a leader. Nothing retries, and the queue blocks every roll.
%% An interrupted deletion looks the same: that queue returns empty, as it would after a broker restart.
-module(quorum_repair).
-behaviour(gen_server).
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2, replica/1, complete/1]).

%% Milliseconds between checks, and the consecutive checks that a replica must fail. Together they exceed the 60 s
%% that RabbitMQ allows a declaration.
-define(EVERY, 10000).
-define(CHECKS, 8).
%% The checks at which a stopped replica is started. After the last they count anew, so no pause exceeds 2 minutes.
-define(RESTARTS, [3, 6, 12, 24]).
%% Milliseconds for a call.
-define(TIMEOUT, 5000).

start_link() -> gen_server:start_link({local, ?MODULE}, ?MODULE, [], []).

init([]) -> {ok, #{}, ?EVERY}.

handle_call(_, _, Failed) -> {reply, ok, Failed, ?EVERY}.
handle_cast(_, Failed) -> {noreply, Failed, ?EVERY}.

%% The state maps each incomplete queue to its failed checks. The ID distinguishes a queue that was declared again.
%% Two queues with one internal name are left alone, because their replicas may belong to either.
handle_info(timeout, Failed) ->
    quorum_votes:prioritize(),
    try {noreply, check_all(Failed), ?EVERY}
    catch Class:Reason -> % Ra's tables are gone while it restarts, as it does on a full disk
        logger:warning("Could not check the replicas: ~0P", [{Class, Reason}, 10]),
        {noreply, #{}, ?EVERY}
    end;
handle_info(_, Failed) -> {noreply, Failed, ?EVERY}.

check_all(Failed) ->
    Counts = [{Key, check(Queue, Replica, maps:get(Key, Failed, 0) + 1)}
              || plugin_parts:runs(?MODULE), Queue <- rabbit_amqqueue:list_local_quorum_queues(),
                 {Name, _} <- [amqqueue:get_pid(Queue)], Replica <- [replica(Name)],
                 Replica =:= stopped orelse Replica =:= candidate orelse is_blank(Replica),
                 not quorum_names:is_shared(amqqueue:get_name(Queue)),
                 Key <- [{Name, id(Queue), is_blank(Replica) orelse Replica}]],
    quorum_candidates:note(length([Key || {{_, _, candidate} = Key, _} <- Counts])),
    maps:from_list(Counts).

check(Queue, stopped, Count) ->
    lists:member(Count, ?RESTARTS) andalso spawn(fun() -> try restart(Queue) catch _:_ -> ok end end),
    Count rem lists:last(?RESTARTS);
check(Queue, candidate, Count) ->
    Count > 1 andalso not quorum_candidates:is_storm() andalso spawn(fun() -> try withdraw(Queue) catch _:_ -> ok end end),
    Count;
check(_, _, Count) when Count < ?CHECKS -> Count;
check(Queue, _, Count) ->
    try repair(Queue, abandoned) catch _:_ -> ok end,  % such as an unreachable peer: the next check retries
    Count.

%% Maintenance mode and a stopping virtual host stop replicas on purpose. One with another ID is an earlier queue's.
restart(Queue) ->
    {Name, _} = amqqueue:get_pid(Queue),
    maybe
        true ?= lists:member(id(Queue), [undefined, ra_directory:uid_of(quorum_queues, Name)]),
        true ?= rabbit:is_serving() andalso rabbit_vhost_sup_sup:is_vhost_alive(amqqueue:get_vhost(Queue)),
        logger:warning("Restarting the stopped replica of ~ts", [rabbit_misc:rs(amqqueue:get_name(Queue))]),
        rabbit_quorum_queue:restart_server({Name, node()})
    end.

%% A candidate on a quiet node, such as one that has just returned, starts new terms faster than busy voters can store
%% their votes, and their backlog only grows. Without it they elect one of themselves. It is then started like any other.
%% In a storm, so many restarts would load the node more than the elections do.
withdraw(Queue) ->
    {Name, _} = amqqueue:get_pid(Queue),
    Others = [erpc:call(Node, ?MODULE, replica, [Name], ?TIMEOUT) || Node <- rabbit_queue_type:get_nodes(Queue) -- [node()]],
    maybe
        [_, _ | _] ?= Others,
        [] ?= [State || State <- Others, State =/= follower, State =/= pre_vote],
        candidate ?= replica(Name),
        logger:warning("Stopping the candidate of ~ts, whose election keeps failing", [rabbit_misc:rs(amqqueue:get_name(Queue))]),
        ra:stop_server(quorum_queues, {Name, node()})
    end.

%% Creates this node's replica now, if it is missing and the queue has a leader. Its declaration then starts no more replicas.
-spec complete(amqqueue:amqqueue()) -> term().
complete(Queue) ->
    {Name, _} = amqqueue:get_pid(Queue),
    case replica(Name) =:= missing andalso not quorum_names:is_shared(amqqueue:get_name(Queue)) of
        true -> repair(Queue, perhaps_in_progress);
        false -> ok
    end.

%% A second process would record another ID for the replica that the first is starting.
repair(Queue, Declaration) ->
    {Name, _} = amqqueue:get_pid(Queue),
    global:trans({{?MODULE, Name}, self()}, fun() -> repair(Queue, Name, Declaration) end, [node()], 0).

%% Blank replicas could outvote one that holds messages. So all must be blank, or the others a working majority.
repair(Queue, Name, Declaration) ->
    Replicas = [erpc:call(Node, ?MODULE, replica, [Name], ?TIMEOUT) || Node <- rabbit_queue_type:get_nodes(Queue)],
    Working = [State || State <- Replicas, State =:= leader orelse State =:= follower],
    HasMajority = lists:member(leader, Working) andalso 2 * length(Working) > length(Replicas),
    IsAbandoned = Declaration =:= abandoned andalso lists:all(fun is_blank/1, Replicas),
    case rabbit:is_serving() andalso {replica(Name), IsAbandoned} of
        {missing, _} when IsAbandoned; HasMajority -> rabbit_quorum_queue:recover(<<>>, [with_new_id(Queue)]);
        {empty, true} ->
            logger:warning("Starting the first election of ~ts", [rabbit_misc:rs(amqqueue:get_name(Queue))]),
            ra:trigger_election({Name, node()}, ?TIMEOUT);
        _ -> ok
    end.

%% Ra may still hold log entries of a deleted replica under the recorded ID. Fails if the queue was replaced meanwhile.
with_new_id(Queue) ->
    rabbit_amqqueue:update(amqqueue:get_name(Queue), fun(Current) ->
        true = id(Current) =:= id(Queue),
        {Name, _} = amqqueue:get_pid(Current),
        case amqqueue:get_type_state(Current) of
            #{nodes := #{} = Ids} = State ->
                amqqueue:set_type_state(Current, State#{nodes := Ids#{node() := ra:new_uid(atom_to_binary(Name))}});
            _ -> Current
        end
    end).

%% Recorded only with the feature flag track_qq_members_uids.
id(Queue) -> case amqqueue:get_type_state(Queue) of #{nodes := #{node() := Id}} -> Id; _ -> undefined end.

%% This node's replica: `missing` (it has no files either), `stopped`, `empty`, or its Raft state.
replica(Name) ->
    case ra:key_metrics({Name, node()}) of
        #{state := noproc} ->
            case ra_directory:uid_of(quorum_queues, Name) of undefined -> missing; _ -> stopped end;
        #{state := State, last_index := 0} when State =:= follower; State =:= pre_vote -> empty;
        #{state := State} -> State
    end.

is_blank(Replica) -> Replica =:= missing orelse Replica =:= empty.
