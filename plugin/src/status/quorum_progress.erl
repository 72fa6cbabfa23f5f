%% Measures for how long a running replica has made no progress, which its Raft state does not show. It changes nothing.
%%
%% A replica is stalled while it neither answers nor applies an entry, and a leader also while nobody stores or commits
%% its entries. Every node watches all replicas and calls only Ra and OTP, because a peer may run an earlier release.
-module(quorum_progress).
-behaviour(gen_server).
-export([queues/0, metrics/1, stalled_seconds/0]).
-export([init/1, handle_call/3, handle_cast/2, handle_info/2]).
-calls([{ra, key_metrics, 1}]).

%% Milliseconds between checks.
-define(EVERY, 10000).
%% Milliseconds for each node. Both peers may be silent within the agent's 10 s.
-define(TIMEOUT, 4000).

-type replica() :: {atom(), node()}.
-type state() :: {Pings :: #{replica() => pid()}, Stalls :: #{{replica(), term()} => integer()}}.
-type queue() :: {rabbit_amqqueue:name(), [replica()]}.

-spec queues() -> [queue()].
queues() ->
    [{amqqueue:get_name(Queue), [{Name, Node} || Node <- rabbit_queue_type:get_nodes(Queue)]}
     || Queue <- rabbit_amqqueue:list(), amqqueue:get_type(Queue) =:= rabbit_quorum_queue,
        {Name, _} <- [amqqueue:get_pid(Queue)]].

%% Ra's counters, which need no answer from the replica. Leaves out the nodes that do not answer.
-spec metrics([queue()]) -> #{replica() => map()}.
metrics(Queues) ->
    Read = fun(Node, Ids) -> lists:zip(Ids, erpc:call(Node, lists, map, [fun ra:key_metrics/1, Ids], ?TIMEOUT)) end,
    by_node(Read, [Id || {_, Ids} <- Queues, Id <- Ids]).

%% As of the last check. The first call starts the checks, so they run whichever parts of the plugin are off.
-spec stalled_seconds() -> #{replica() => non_neg_integer()}.
stalled_seconds() ->
    _ = gen_server:start({local, 'quorum-progress'}, ?MODULE, [], []),
    try ets:lookup_element(?MODULE, seconds, 2) catch error:badarg -> #{} end.

-spec init([]) -> {ok, state(), timeout()}.
init([]) ->
    _ = ets:new(?MODULE, [named_table]),
    {ok, {#{}, #{}}, 0}.

-spec handle_call(term(), term(), state()) -> {reply, ok, state(), timeout()}.
handle_call(_, _, State) -> {reply, ok, State, ?EVERY}.

-spec handle_cast(term(), state()) -> {noreply, state(), timeout()}.
handle_cast(_, State) -> {noreply, State, ?EVERY}.

%% A stall is a replica with its signs of progress. When one of them changes, it is another stall, whose time starts anew.
-spec handle_info(term(), state()) -> {noreply, state(), timeout()}.
handle_info(_, {OldPings, OldStalls}) ->
    Queues = try queues() catch _:_ -> [] end, % the metadata store may be restarting
    Metrics = metrics(Queues),
    Busy = by_node(fun with_mail/2, [Id || Id := #{state := State} <- Metrics, has_started(State)]),
    Pings = #{Id => ping(Id, OldPings) || Id := _ <- Busy},

    Silent = [{Id, {map_get(Id, Pings), position(Id, Metrics), file_activity(Info)}} || Id := Info <- Busy],
    Blocked = lists:append([uncommitted(Ids, Metrics) || {_, Ids} <- Queues]),
    Now = erlang:monotonic_time(second),
    Stalls = #{Stall => maps:get(Stall, OldStalls, Now) || Stall <- Silent ++ Blocked},

    LongestLast = lists:sort([{Id, Now - Since} || {Id, _} := Since <- Stalls]),
    ets:insert(?MODULE, {seconds, maps:from_list(LongestLast)}),
    {noreply, {Pings, Stalls}, ?EVERY}.

%% A replica that still opens its log has no counters yet.
has_started(State) -> not lists:member(State, [noproc, unknown, post_init]).

%% Only these are pinged. A replica that hangs soon has unread messages, if only from its own timer.
with_mail(Node, Ids) ->
    Found = erpc:call(Node, lists, map, [fun erlang:whereis/1, [Name || {Name, _} <- Ids]], ?TIMEOUT),
    {Running, Pids} = lists:unzip([{Id, Pid} || {Id, Pid} <- lists:zip(Ids, Found), is_pid(Pid)]),

    Items = lists:duplicate(length(Pids), [message_queue_len, current_function, reductions]),
    Infos = erpc:call(Node, lists, zipwith, [fun erlang:process_info/2, Pids, Items], ?TIMEOUT),
    [{Id, maps:from_list(Info)} || {Id, [{message_queue_len, Count} | _] = Info} <- lists:zip(Running, Infos), Count > 0].

%% A process that lives until the replica answers or ends. A replica has at most one.
ping(Id, Pings) ->
    maybe
        #{Id := Pid} ?= Pings,
        true ?= is_process_alive(Pid),
        Pid
    else
        _ -> spawn(fun() -> try ra:ping(Id, infinity) catch exit:_ -> ok end end)
    end.

%% On slow storage one step can read for minutes, and Ra's counters change only at its end.
file_activity(#{current_function := {prim_file, _, _}, reductions := Reductions}) -> Reductions;
file_activity(_) -> none.

%% A leader has a reason to wait while a node is down, a replica is still loading, or the others have crashed.
uncommitted(Ids, Metrics) ->
    States = [maps:get(state, maps:get(Id, Metrics, #{}), unknown) || Id <- Ids],
    Running = [State || State <- States, State =/= noproc],

    case States -- [unknown, post_init, recover, receive_snapshot] of
        States when 2 * length(Running) > length(States) ->
            [{Id, {Committed, [position(Other, Metrics) || Other <- Ids -- [Id]]}}
             || Id <- Ids, #{state := leader, commit_index := Committed, last_index := Last} <- [map_get(Id, Metrics)],
                Last > Committed];
        _ -> []
    end.

position(Id, Metrics) -> maps:with([last_applied, last_written_index, snapshot_index], map_get(Id, Metrics)).

by_node(Read, Ids) ->
    ByNode = maps:groups_from_list(fun({_, Node}) -> Node end, Ids),
    maps:from_list([Pair || Node := Own <- ByNode, Pair <- try Read(Node, Own) catch _:_ -> [] end]).
