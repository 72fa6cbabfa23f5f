%% Stops the replicas of quorum queues that were deleted while their node was away, and gives a node that has returned the
%% replicas of the queues that were declared meanwhile. Its consumers get their messages from those.
%%
%% A queue is recorded, with its internal name and the IDs of its replicas, before they start. So a process that runs both
%% before and after a consistent read that finds neither its name nor its ID belongs to no queue.
-module(safeguard_leftovers).
-behaviour(gen_server).
-include_lib("khepri/include/khepri.hrl").
-export([start_link/0, init/1, handle_call/3, handle_cast/2, handle_info/2]).
%% For safeguard_leftover_files
-export([unrecorded/2, read_consistently/0]).
-calls([{ra_directory, list_registered, 1}, {ra_directory, pid_of, 2}, {ra_counters, delete, 1}]).

%% With an underscore, it could be a quorum queue's internal name.
-define(SERVER, 'leftover-replicas').

%% Milliseconds between two checks. A returning node has to catch up with the metadata store, so for a while there are more.
-define(EVERY, 10000).
-define(SOON, 1000).
-define(CHECKS_AFTER_RETURN, 60).
%% Milliseconds for a call.
-define(TIMEOUT, 5000).

-type state() :: {Timer :: reference(), ChecksLeft :: non_neg_integer()}.

-spec start_link() -> {ok, pid()}.
start_link() -> gen_server:start_link({local, ?SERVER}, ?MODULE, [], []).

-spec init([]) -> {ok, state()}.
init([]) ->
    ok = net_kernel:monitor_nodes(true),
    {ok, next(0)}.

-spec handle_call(term(), term(), state()) -> {reply, ok, state()}.
handle_call(_, _, State) -> {reply, ok, State}.

-spec handle_cast(term(), state()) -> {noreply, state()}.
handle_cast(_, State) -> {noreply, State}.

-spec handle_info(term(), state()) -> {noreply, state()}.
handle_info({nodeup, _}, _) ->
    {noreply, next(?CHECKS_AFTER_RETURN)};
handle_info({timeout, Timer, check}, {Timer, Left}) ->
    attempt(fun() -> check(Left > 0) end),
    {noreply, next(max(0, Left - 1))};
handle_info(_, State) ->
    {noreply, State}.

next(0) -> {erlang:start_timer(?EVERY, self(), check), 0};
next(Left) -> {erlang:start_timer(?SOON, self(), check), Left}.

check(HasReturned) ->
    true = rabbit:is_booted(),
    attempt(fun() -> stop_leftovers(node()) end),

    Missing = [Q || HasReturned, plugin_parts:runs(quorum_repair), Q <- rabbit_amqqueue:list_local_quorum_queues(),
                    whereis(name(Q)) =:= undefined],
    lists:foreach(fun(Q) -> attempt(fun() -> quorum_repair:complete(Q) end) end, Missing),

    %% A peer of an earlier release would let its leftover overwrite the new queue's record.
    %% A connected node that is no member has another metadata store, as when a rebuilt node has started alone.
    Members = rabbit_nodes:list_members(),
    Peers = [Peer || Peer <- nodes(), lists:member(Peer, Members)],
    Unguarded = [Peer || {Peer, {ok, undefined}} <- lists:zip(Peers, erpc:multicall(Peers, erlang, whereis, [?SERVER], ?SOON))],
    lists:foreach(fun(Peer) -> attempt(fun() -> stop_leftovers(Peer) end) end, Unguarded),

    safeguard_leftover_files:look().

%% A peer, the storage or the metadata store may not answer. The next check tries again.
attempt(Fun) ->
    try Fun()
    catch Class:Reason -> logger:debug("Could not check for leftover replicas: ~0P", [{Class, Reason}, 10])
    end.

%% Without the feature flag, records have no IDs.
stop_leftovers(Node) ->
    maybe
        true ?= rabbit_feature_flags:is_enabled(track_qq_members_uids, non_blocking),
        Registered = erpc:call(Node, ra_directory, list_registered, [quorum_queues], ?TIMEOUT),
        Cached = rabbit_amqqueue:list_by_type(rabbit_quorum_queue),
        Suspects = [{Replica, Pid} || Replica <- unrecorded(Registered, Cached), Pid <- process(Node, Replica)],
        [_ | _] ?= Suspects,

        {ok, Queues} ?= read_consistently(),
        Unrecorded = unrecorded([Replica || {Replica, _} <- Suspects], Queues),
        ByName = maps:groups_from_list(fun name/1, Queues),
        [stop(Node, Replica, maps:get(Name, ByName, []))
         || {{Name, _} = Replica, Pid} <- Suspects, lists:member(Replica, Unrecorded), process(Node, Replica) =:= [Pid]]
    end.

%% The replicas, each an internal name and an ID, whose ID none of these queues has.
-spec unrecorded([{atom(), binary()}], [amqqueue:amqqueue()]) -> [{atom(), binary()}].
unrecorded(Replicas, Queues) ->
    Recorded = #{Id => true || Q <- Queues, _ := Id <- quorum_names:recorded_ids(Q)},
    [Replica || {_, Id} = Replica <- Replicas, not is_map_key(Id, Recorded)].

%% The process that has both the name and the ID, in a list.
process(Node, {Name, Id}) ->
    [Pid || Pid <- [erpc:call(Node, erlang, whereis, [Name], ?TIMEOUT)], is_pid(Pid),
            Pid =:= erpc:call(Node, ra_directory, pid_of, [quorum_queues, Id], ?TIMEOUT)].

%% The last argument has the queues with the replica's internal name.
stop(Node, {Name, _}, []) ->
    Told = case Node =:= node() of true -> clients(Name); false -> none end,
    logger:warning("Stopping the replica ~ts on ~ts, which belongs to no queue", [Name, Node]),
    ok = ra:stop_server(quorum_queues, {Name, Node}),
    tell(Told, Name),
    %% Its Raft metrics have the same labels as the new queue's, and would hide them.
    erpc:call(Node, ra_counters, delete, [{Name, Node}], ?TIMEOUT);
%% RabbitMQ deletes such a replica too, but only at its next start.
stop(Node, {Name, Id}, [Q]) when Node =:= node() ->
    case plugin_parts:runs(quorum_repair) andalso can_spare_this_node(Q) of
        true ->
            logger:warning("Replacing a deleted queue's replica in ~ts", [rabbit_misc:rs(amqqueue:get_name(Q))]),
            ok = ra:stop_server(quorum_queues, {Name, Node}),
            safeguard_leftover_files:discard({Name, Id});
        false ->
            ok
    end;
stop(_, _, _) ->
    ok.

%% A node of an earlier release gives a new queue the leftover's name. A replica that is being added has no recorded ID yet.
can_spare_this_node(Q) ->
    case maps:take(node(), quorum_names:recorded_ids(Q)) of
        {_, Others} when map_size(Others) >= 2 ->
            lists:all(fun({Node, Id}) -> process(Node, {name(Q), Id}) =/= [] end, maps:to_list(Others));
        _ ->
            false
    end.

%% The queue's name, and this node's channels and sessions among those that a deletion would have told.
clients(Name) ->
    maybe
        {ok, _, #{config := #{resource := QName}}} ?= quorum_compat_queue:ask({Name, node()}, overview, [], ?TIMEOUT),
        {ok, _, Effects} ?= quorum_compat_queue:ask({Name, node()}, state_enter, [eol], ?TIMEOUT),
        {QName, [Pid || {send_msg, Pid, eol, _} <- Effects, node(Pid) =:= node()]}
    else
        _ -> none
    end.

%% If the replica led its queue, its last message counts would be added to those of the new queue.
tell({QName, Clients}, Name) ->
    lists:foreach(fun(Client) -> safeguard_client_state:tell_deleted(Client, QName, Name) end, Clients),
    rabbit_quorum_queue:rpc_delete_metrics(QName);
tell(none, _) ->
    ok.

%% From the store itself. RabbitMQ's cache of it is incomplete while the store restarts or receives a snapshot.
-spec read_consistently() -> {ok, [amqqueue:amqqueue()]} | {error, term()}.
read_consistently() ->
    Path = rabbit_db_queue:khepri_queue_path(?KHEPRI_WILDCARD_STAR, ?KHEPRI_WILDCARD_STAR),
    maybe
        ok ?= plugin_metadata:catch_up(?TIMEOUT),
        {ok, Records} ?= rabbit_khepri:get_many(Path, #{timeout => ?TIMEOUT}),
        {ok, [Q || _ := Q <- Records, is_tuple(amqqueue:get_pid(Q))]} % of any type that uses Ra
    end.

name(Q) -> element(1, amqqueue:get_pid(Q)).
