%% Lets no client delete a quorum queue with messages that it has assigned to a consumer but not sent (safeguard_deliveries).
%%
%% They no longer count as ready, so an application takes them for delivered. Each consumer's process first reads them into
%% memory, as stock RabbitMQ would have done long before. If they do not fit there, the deletion is refused.
-module(safeguard_handovers).
-include_lib("rabbit_common/include/rabbit.hrl").
-export([delete_with/7, hand_over_own/2, ask_local/4, set_waiting/2, fits/1]).

%% Milliseconds for a node's consumers to read their messages. A gigabyte takes 8 s at 128 MiB/s.
-define(TIMEOUT, 10000).
%% Milliseconds for a lagging replica, and for a busy process that has no waiting message yet, to see the latest deliveries.
-define(GRACE, 1000).
%% Milliseconds for the queue's leader, as for RabbitMQ's own queries.
-define(QUERY, 5000).
%% Milliseconds between two looks at a replica or process.
-define(POLL, 20).
%% The share of the memory alarm's threshold up to which messages are read. The rest is for other teams' publishers.
-define(MEMORY_SHARE, 0.75).

-type queue_name() :: {resource, binary(), queue, binary()}.

%% Every protocol and the command line come through here, but not the deletion of a virtual host, which must not fail.
%% A quorum queue refuses both conditions anyway. `rabbitmqctl delete_queue --force` acts as the internal user.
-spec delete_with(fun(), term(), pid() | undefined, boolean(), boolean(), binary(), boolean()) -> term().
delete_with(Delete, {resource, _, queue, _} = QName, Connection, false, false, User, ChecksOwner) when User =/= ?INTERNAL_USER ->
    case is_waiting(self(), QName) orelse keeps_unsent(QName) of
        true ->
            rabbit_misc:precondition_failed(
              "a slow consumer has yet to read messages of ~ts; delete it later, or close that consumer's connection",
              [rabbit_misc:rs(QName)]);
        false ->
            safeguard_declarations:once_gone(QName, Delete(QName, Connection, false, false, User, ChecksOwner))
    end;
delete_with(Delete, Queue, Connection, IfUnused, IfEmpty, User, ChecksOwner) ->
    safeguard_declarations:once_gone(Queue, Delete(Queue, Connection, IfUnused, IfEmpty, User, ChecksOwner)).

%% For a channel that is about to delete a queue, and could not answer its own request.
-spec hand_over_own(binary(), Channel) -> Channel.
hand_over_own(Name, Channel) ->
    case [QName || {?MODULE, {resource, _, queue, Own} = QName} <- get_keys(), Own =:= Name] of
        [QName] -> element(2, rabbit_channel:handle_cast(request(QName, now_ms() + ?TIMEOUT, fun(_) -> ok end), Channel));
        [] -> Channel
    end.

%% The effects of a deletion name all clients, also those of canceled consumers. A queue that does not answer can be
%% deleted, and so can one whose consumer is on a node that is lost, or of a release that holds nothing back.
keeps_unsent(QName) ->
    maybe
        {ok, Q} ?= quorum_compat_queue:lookup(QName),
        {Name, _} = Leader ?= quorum_compat_queue:leader(Q),
        {ok, _, #{num_checked_out := Assigned}} ?= quorum_compat_queue:ask(Leader, overview, [], ?QUERY),
        true ?= Assigned > 0,
        {ok, Index, Effects} ?= quorum_compat_queue:ask(Leader, state_enter, [eol], ?QUERY),
        {ok, _, Consumers} ?= quorum_compat_queue:ask(Leader, query_consumers, [], ?QUERY),

        Clients = [Pid || {send_msg, Pid, eol, _} <- Effects, Pid =/= self()],
        Subscribers = #{element(1, Consumer) => true || _ := Consumer <- Consumers},
        Nodes = [Node || Node <- [node() | nodes()], lists:any(fun(Pid) -> node(Pid) =:= Node end, Clients)],
        Answers = erpc:multicall(Nodes, ?MODULE, ask_local, [QName, {Name, Index}, Clients, Subscribers], ?TIMEOUT + 3 * ?GRACE),
        lists:member({ok, unsent}, Answers)
    else _ -> false
    end.

%% Runs in a process of its own, which takes late answers with it.
-spec ask_local(queue_name(), {atom(), non_neg_integer()}, [pid()], #{pid() => true}) -> sent | unsent.
ask_local(QName, {Name, Index}, Clients, Subscribers) ->
    case [Pid || Pid <- Clients, node(Pid) =:= node(), may_hold(safeguard_checkouts:outlet(Pid), Pid, Subscribers)] of
        [] ->
            sent;
        Consumers ->
            await_replica({Name, node()}, Index, now_ms() + ?GRACE),

            Self = self(),
            Start = now_ms(),
            Ask = fun(Pid) -> gen_server:cast(Pid, request(QName, Start + ?TIMEOUT, fun(Answer) -> Self ! {Pid, Answer} end)) end,
            lists:foreach(Ask, Consumers),
            await_answers(QName, Consumers, Start)
    end.

%% The clients include publishers. A STOMP connection that another queue's messages block would count as behind.
may_hold(stomp, Pid, Subscribers) -> is_map_key(Pid, Subscribers);
may_hold(Outlet, _, _) -> Outlet =/= none.

request(QName, Deadline, Answer) -> {queue_event, QName, {?MODULE, {Deadline, Answer}}}.

%% The local replica sends the deliveries, and may be behind the leader that has counted them.
await_replica(Server, Index, Deadline) ->
    try quorum_compat_queue:applied(Server, ?GRACE) < Index andalso now_ms() < Deadline of
        true ->
            timer:sleep(?POLL),
            await_replica(Server, Index, Deadline);
        false ->
            ok
    catch _:_ -> ok % This node has no replica, or that does not answer.
    end.

await_answers(_, [], _) ->
    sent;
await_answers(QName, [Pid | Others] = Consumers, Start) ->
    receive
        {Pid, sent} -> await_answers(QName, Others, Start);
        {_, unsent} -> unsent
    after ?POLL ->
        Elapsed = now_ms() - Start,
        case is_behind(Pid, QName) of
            true when Elapsed >= ?TIMEOUT -> unsent;
            true -> await_answers(QName, Consumers, Start);
            false -> await_answers(QName, [One || One <- Consumers, may_answer(One, QName, Elapsed)], Start)
        end
    end.

may_answer(Pid, QName, Elapsed) -> is_behind(Pid, QName) orelse (Elapsed < ?GRACE andalso is_process_alive(Pid)).

%% A process that writes to its socket itself can be blocked there, before it has seen the deliveries that would wait.
is_behind(Pid, QName) ->
    is_waiting(Pid, QName) orelse (safeguard_checkouts:outlet(Pid) =:= stomp andalso safeguard_deliveries:is_counting(Pid)).

%% Whether the calling process has waiting messages of this queue. Others can read that while it is blocked.
-spec set_waiting(queue_name(), boolean()) -> ok.
set_waiting(QName, true) -> put({?MODULE, QName}, true), ok;
set_waiting(QName, false) -> erase({?MODULE, QName}), ok.

is_waiting(Pid, QName) ->
    Item = {dictionary, {?MODULE, QName}},
    process_info(Pid, Item) =:= {Item, true}.

%% RabbitMQ's own measurement includes more than Erlang's, but is up to a second old.
-spec fits(non_neg_integer()) -> boolean().
fits(0) ->
    true;
fits(Bytes) ->
    case vm_memory_monitor:get_memory_use(bytes) of
        {_, infinity} -> true;
        {Measured, Threshold} -> max(Measured, erlang:memory(total)) + Bytes =< ?MEMORY_SHARE * Threshold
    end.

now_ms() -> erlang:monotonic_time(millisecond).
