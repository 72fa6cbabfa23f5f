%% Makes the purge of a delay queue include the messages that its worker or a cancellation holds.
%%
%% RabbitMQ purges no message that it has delivered. So the consumers end first, and a lock on the leader's node keeps the
%% next worker out until the purge is over.
-module(delayed_exchange_purge).
-export([purge/2, unless_purging/2]).

%% Milliseconds: for an answer of the queue, and for a killed consumer to end, whose node may be frozen.
-define(TIMEOUT, 5000).
-define(ENDING, 1500).
%% Further attempts to get the lock, which take up to 8 s together.
-define(RETRIES, 5).
%% A round misses messages if a consumer ignores the lock: a cancellation, or the worker of a new leader or of release 0.13.
-define(ROUNDS, 5).

-define(INCOMPLETE, {error, <<"the purge may be incomplete, because the queue is busy or has no leader; run it again">>}).

-spec purge(fun(), amqqueue:amqqueue()) -> {ok, non_neg_integer()} | {error, term()}.
purge(Purge, Q) ->
    case delayed_exchange_queue:is_delay_queue(amqqueue:get_name(Q)) of
        true -> purge_all(Purge, Q);
        false -> Purge(Q)
    end.

%% For a worker's start.
-spec unless_purging(rabbit_amqqueue:name(), fun(() -> Result)) -> Result | aborted.
unless_purging(QName, Start) -> global:trans(lock(QName), Start, [node()], 0).

lock(QName) -> {{?MODULE, QName}, self()}.

purge_all(Purge, Q) ->
    maybe
        {ok, Node, Last} ?= leader(Q),
        {complete, Count} ?= global:trans(lock(amqqueue:get_name(Q)), fun() -> rounds(Purge, Q, Last, 0, ?ROUNDS) end,
                                          [Node], ?RETRIES),
        {ok, Count}
    else
        {incomplete, Removed} when Removed > 0 ->
            _ = audit_queues:purge(fun(_) -> {ok, Removed} end, Q), % its guard records only a success
            ?INCOMPLETE;
        _ ->
            ?INCOMPLETE
    end.

%% Its node, and the Raft index up to which messages must go.
leader(Q) ->
    try
        {ok, {_, Node} = Leader} = quorum_compat_queue:confirm_leader(quorum_compat_queue:leader(Q), ?TIMEOUT),
        {ok, Node, quorum_compat_queue:applied(Leader, ?TIMEOUT)}
    catch _:_ -> unavailable
    end.

rounds(_, _, _, Count, 0) ->
    {incomplete, Count};
rounds(Purge, Q, Last, Count, Left) ->
    maybe
        {ok, Consumers} ?= delayed_exchange_client:evict(Q),
        lists:foreach(fun kill/1, Consumers),
        {ok, More} ?= Purge(Q),

        case has_only_newer(Q, Last) of
            true -> {complete, Count + More};
            false -> rounds(Purge, Q, Last, Count + More, Left - 1)
        end
    else
        _ -> {incomplete, Count}
    end.

%% A worker that did not leave in time still has due messages in its memory.
kill(Pid) ->
    Ref = monitor(process, Pid),
    exit(Pid, kill),
    receive {'DOWN', Ref, _, _, _} -> true
    after ?ENDING -> demonitor(Ref, [flush])
    end.

%% A delivered message can be the copy of an older one.
has_only_newer(Q, Last) ->
    case quorum_compat_queue:query(Q, overview) of
        {ok, #{num_checked_out := 0, smallest_raft_index := Oldest}} -> Oldest =:= undefined orelse Oldest > Last;
        _ -> false
    end.
