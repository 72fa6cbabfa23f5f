%% Keeps the replica of a deleted quorum queue out of a new queue of the same name.
%%
%% Ra knows a peer only by its name and node. A node that was cut off during a deletion still runs its replica, which would
%% join the new queue with the old messages. So a new queue gets an internal name under which no node has a replica.
%% RabbitMQ stores that name in the queue's record, as it does the random one of a queue whose own name is too long.
-module(safeguard_incarnations).
-export([declare/1, qname_to_internal_name/2]).
-calls([{ra_directory, uid_of, 2}]).

%% Milliseconds for the metadata store, as RabbitMQ allows it, and for the peers.
-define(FENCE, 30000).
-define(TIMEOUT, 1000).
-define(ATTEMPTS, 5).
%% Characters of the usual name that another one begins with, for those who read logs.
-define(READABLE, 100).
%% A key of the process dictionary. RabbitMQ before 4.4 also asks for the name of a queue that it is about to grow.
-define(DECLARING, {?MODULE, declaring}).

%% Runs a declaration, in a process that does nothing else.
-spec declare(fun(() -> term())) -> term().
declare(Declare) ->
    put(?DECLARING, true),
    try Declare() catch throw:{?MODULE, Result} -> Result end.

-spec qname_to_internal_name(fun(), tuple()) -> {ok, atom()} | {error, term()}.
qname_to_internal_name(Convert, QName) ->
    case {get(?DECLARING), quorum_compat_queue:lookup(QName)} of
        {true, none} -> for_new_queue(Convert, QName);
        {true, {ok, _}} -> unless_declared(Convert, QName);
        {undefined, none} -> Convert(QName);
        {undefined, {ok, Q}} -> {ok, element(1, amqqueue:get_pid(Q))}
    end.

%% The record may be a deleted queue's, so its name must not be used again. And a new name for each repeated declaration
%% would fill the atom table.
unless_declared(Convert, QName) ->
    case plugin_metadata:catch_up(?FENCE) =:= ok andalso quorum_compat_queue:lookup(QName) of
        none ->
            for_new_queue(Convert, QName);
        {ok, Q} ->
            throw({?MODULE, {existing, Q}});
        false ->
            Text = "the metadata store timed out; declare ~ts again",
            throw({?MODULE, {protocol_error, internal_error, Text, [rabbit_misc:rs(QName)]}})
    end.

for_new_queue(Convert, QName) ->
    case Convert(QName) of
        {ok, Usual} -> {ok, first_free(Usual, Usual, 1)};
        TooLong -> TooLong
    end.

%% While all nodes answer, the candidates are always the same, so a queue that is declared again and again needs no new atoms.
first_free(Usual, Candidate, Number) ->
    case use_of(Candidate) of
        free -> Candidate;
        taken -> first_free(Usual, other_name(Usual, Number), Number + 1);
        unknown -> other_name(Usual, crypto:strong_rand_bytes(16))
    end.

%% A stopped replica counts too, because its node may be about to start it. So does a stopped process of the plugin.
use_of(Name) ->
    Members = rabbit_nodes:list_members(),
    AreConnected = Members =/= [] andalso Members -- [node() | nodes()] =:= [],

    case {plugin_parts:is_reserved(Name), AreConnected} of
        {true, _} -> taken;
        {false, true} -> ask(Members, Name, ?ATTEMPTS);
        {false, false} -> unknown
    end.

%% A node that is only busy gets more time than one that has fallen silent.
ask(Nodes, Name, Attempts) ->
    Answers = lists:zip(Nodes, erpc:multicall(Nodes, ra_directory, uid_of, [quorum_queues, Name], ?TIMEOUT)),
    Late = [Node || {Node, {error, {erpc, timeout}}} <- Answers],
    Ids = [Id || {_, {ok, Id}} <- Answers],
    IsWorthWaiting = Late =/= [] andalso Attempts > 1 andalso Late -- quorum_failover:suspects(node()) =:= Late,

    case {length(Ids) =:= length(Nodes), lists:usort(Ids)} of
        {true, [undefined]} -> free;
        {true, _} -> taken;
        {false, _} when IsWorthWaiting -> ask(Nodes, Name, Attempts - 1);
        {false, _} -> unknown
    end.

%% Every usual name has an underscore, so no other queue can ask for this one.
other_name(Usual, Salt) ->
    Start = lists:sublist(atom_to_list(Usual), ?READABLE),
    Readable = [case Character of $_ -> $-; _ -> Character end || Character <- Start],

    <<Digest:8/binary, _/binary>> = crypto:hash(sha256, io_lib:format("~w", [{atom_to_binary(Usual), Salt}])),
    list_to_atom(Readable ++ "~" ++ binary_to_list(binary:encode_hex(Digest))).
