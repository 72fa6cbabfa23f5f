%% Finds the files of replicas that belong to no queue, for `status`, and deletes those that the operator names.
%%
%% Most are of a queue that was deleted while this node was away. But a node looks the same beside two peers that were restored
%% from before the queue's declaration, and then has the only copy of its messages.
-module(safeguard_leftover_files).
-export([look/0, kept/0, delete/1, discard/1]).

%% Milliseconds between two looks at the same replicas, each of which reads all queues' records.
-define(AGAIN, 60000).
%% A key of the process dictionary: the replicas of the last look, and its time.
-define(LAST, {?MODULE, last}).

-type replica() :: {InternalName :: atom(), Id :: binary()}.

%% Runs in safeguard_leftovers, which repeats it after an error.
-spec look() -> ok.
look() ->
    Suspects = lists:sort(unowned(stopped(), rabbit_amqqueue:list_by_type(rabbit_quorum_queue))),
    Now = erlang:monotonic_time(millisecond),

    case get(?LAST) of
        {Suspects, At} when Now - At < ?AGAIN ->
            ok;
        _ ->
            Kept = confirmed(Suspects),
            put(?LAST, {Suspects, Now}),
            persistent_term:put(?MODULE, [atom_to_binary(Name) || {Name, _} <- Kept])
    end.

%% The internal names of the replicas that the last look has found.
-spec kept() -> [binary()].
kept() -> persistent_term:get(?MODULE, []).

%% For the operator (docs/runbook.md). It refuses the replica of an existing queue.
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
