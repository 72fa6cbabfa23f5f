%% Deletes the files of a quorum queue that was deleted while this node was away. They hold its deleted messages.
%%
%% A missing record alone proves nothing, because a metadata store can be lost. So the queue's other members, which were its
%% majority, must be gone too. Where that cannot be shown, the files stay, and `status` names them for the operator.
-module(safeguard_leftover_files).
-export([sweep/0, kept/0, delete/1, discard/1]).
-calls([{ra_directory, uid_of, 2}]).

%% Milliseconds for a peer, and between two looks at the same replicas, each of which reads all queues' records.
-define(TIMEOUT, 5000).
-define(AGAIN, 60000).
%% A key of the process dictionary: the replicas of the last look, and its time.
-define(LAST, {?MODULE, last}).

-type replica() :: {InternalName :: atom(), Id :: binary()}.

%% Runs in safeguard_leftovers, which repeats it after an error.
-spec sweep() -> ok.
sweep() ->
    Suspects = lists:sort(unowned(stopped(), rabbit_amqqueue:list_by_type(rabbit_quorum_queue))),
    Now = erlang:monotonic_time(millisecond),

    case get(?LAST) of
        {Suspects, At} when Now - At < ?AGAIN ->
            ok;
        _ ->
            {Outlived, Kept} = lists:partition(fun has_outlived_its_majority/1, confirmed(Suspects)),
            lists:foreach(fun discard/1, Outlived),
            put(?LAST, {Suspects, Now}),
            persistent_term:put(?MODULE, [atom_to_binary(Name) || {Name, _} <- Kept])
    end.

%% The internal names of the replicas whose files the last sweep has left.
-spec kept() -> [binary()].
kept() -> persistent_term:get(?MODULE, []).

%% For the operator (docs/runbook.md). It needs no peer's answer, but refuses the replica of an existing queue.
-spec delete(InternalName :: binary()) -> ok | {error, string()}.
delete(InternalName) ->
    case confirmed([Replica || {Name, _} = Replica <- stopped(), atom_to_binary(Name) =:= InternalName]) of
        [Replica] -> discard(Replica);
        [] -> {error, "this node has no leftover replica of that name; take the node and the name from status"}
    end.

%% Deletes a stopped replica by its ID. ra:force_delete_server/2 would take whichever has the name by then.
-spec discard(replica()) -> ok.
discard({Name, Id}) ->
    logger:warning("Deleting the files of the replica ~ts, whose queue was deleted", [Name]),
    {ok, Votes} = ra_system:lookup_name(quorum_queues, log_meta),

    try
        ra_log_meta:delete(Votes, Id),
        ra_lib:recursive_delete(ra_env:server_data_dir(quorum_queues, Id))
    after
        ra_directory:unregister_name(quorum_queues, Id)
    end.

stopped() -> [Replica || {Name, _} = Replica <- ra_directory:list_registered(quorum_queues), whereis(Name) =:= undefined].

%% A queue is recorded before its replicas exist, so these must have been listed before the call.
confirmed([]) ->
    [];
confirmed(Replicas) ->
    {ok, Queues} = safeguard_leftovers:read_consistently(),
    unowned(Replicas, Queues).

unowned(Replicas, Queues) ->
    Names = #{element(1, amqqueue:get_pid(Q)) => true || Q <- Queues},
    [Replica || {Name, _} = Replica <- safeguard_leftovers:unrecorded(Replicas, Queues), not is_map_key(Name, Names)].

%% Raises an error while one of those members' nodes is away.
has_outlived_its_majority({Name, Id}) ->
    IsGone = fun(Node) -> erpc:call(Node, ra_directory, uid_of, [quorum_queues, Name], ?TIMEOUT) =:= undefined end,

    maybe
        {ok, #{initial_members := Members}} ?= ra_log:read_config(ra_env:server_data_dir(quorum_queues, Id)),
        Others = [Node || {_, Node} <- Members, Node =/= node()],
        [_, _ | _] ?= Others,
        [] ?= Others -- rabbit_nodes:list_members(),
        lists:all(IsGone, Others)
    else
        _ -> false
    end.
