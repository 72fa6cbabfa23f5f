"""Moves the leaders of quorum queues and streams: away from a node that drains, and back to an even spread."""

from __future__ import annotations

from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.host import Host

LIMIT_SECONDS = 60.0

_TRANSFER = """
Peers = [{erpc:call(Node, rabbit_fifo, version, [], 5000), Node}
         || Node <- rabbit_maintenance:primary_replica_transfer_candidate_nodes()],
Deadline = erlang:monotonic_time(second) + 45,
HasMoved = fun HasMoved({Name, _} = Leader, Tries) ->
    timer:sleep(20),
    not lists:member(ra_leaderboard:lookup_leader(Name), [Leader, undefined])
        orelse (Tries > 0 andalso HasMoved(Leader, Tries - 1))
end,
Await = fun Await(Leader, Target, Rounds) ->
    HasMoved(Leader, 50) orelse case [catch ra:ping(Member, 4000) || Member <- [Target, Leader]] of
        [_, {pong, State}] when State =/= await_condition -> false;
        [{pong, State}, _] when Rounds > 0 ->
            State =:= follower andalso (catch ra:trigger_election(Target)),
            Await(Leader, Target, Rounds - 1);
        _ -> maps:get(state, ra:key_metrics(Leader)) =:= await_condition
                 andalso {ra:stop_server(quorum_queues, Leader), ra:restart_server(quorum_queues, Leader)}
    end
end,
Transfer = fun({Name, _} = Leader, Nodes) ->
    erlang:monotonic_time(second) < Deadline andalso lists:any(fun(Target) ->
        ra:transfer_leadership(Leader, Target) =:= ok andalso begin Await(Leader, Target, 4), true end
    end, [{Name, Node} || Node <- Nodes])
end,
TransferAll = fun(Moves) ->
    Shares = maps:groups_from_list(fun({N, _}) -> N rem 8 end, lists:enumerate(Moves)),
    Workers = [spawn_monitor(fun() -> [catch Transfer(Leader, Nodes) || {_, {Leader, Nodes}} <- Share] end)
               || Share <- maps:values(Shares)],
    [receive {'DOWN', Monitor, _, _, _} -> ok end || {_, Monitor} <- Workers]
end,
"""
"""Names one candidate for each queue, and transfers eight at a time, whose votes share an fsync.

Ra waits 30 s for a transfer that hangs. Here a candidate that answers gets five rounds of a second, and stands again if
it gave up. Only then does the leader restart as a follower, which takes seconds on a busy node and makes the others
hold an election. Left stopped, the replica would stall its node's consumers.
"""

TRANSFER_LEADERS = (
    _TRANSFER
    + """
Oldest = [Node || {Version, Node} <- Peers, Version =:= element(1, lists:min(Peers))],
TransferAll([{amqqueue:get_pid(Queue), case N rem 2 of 0 -> Oldest; 1 -> lists:reverse(Oldest) end}
             || {N, Queue} <- lists:enumerate(rabbit_amqqueue:list_local_leaders())]),
Move = fun Move(Stream, Nodes, Tries) ->
    Tries > 0 andalso Nodes =/= [] andalso erlang:monotonic_time(second) < Deadline
        andalso (catch rabbit_stream_coordinator:restart_stream(Stream, #{preferred_leader_node => hd(Nodes)}))
            =:= {ok, node()}
        andalso Move(Stream, lists:reverse(Nodes), Tries - 1)
end,
lists:foldl(fun(Stream, Nodes) ->
    Replicas = maps:get(nodes, amqqueue:get_type_state(Stream), []),
    Move(Stream, [Node || Node <- Nodes, lists:member(Node, Replicas)], 3),
    lists:reverse(Nodes)
end, [Node || {_, Node} <- Peers],
[Stream || Stream <- rabbit_amqqueue:list_local_stream_queues(),
           is_pid(amqqueue:get_pid(Stream)), node(amqqueue:get_pid(Stream)) =:= node()]).
"""
)
"""RabbitMQ's drain stops all leaders at once. The elections then wait for each other's fsyncs and can split the vote.
During an upgrade this chooses an old node: replicas do not vote for a newer one.

RabbitMQ's drain leaves a stream's leader in place, and hides it from clients until the broker stops. So each stream
holds an election here. The longest log wins over the preferred node, so a busy leader can win again; after three
attempts it is left to the election that follows the stop.
"""

SPREAD_LEADERS = (
    _TRANSFER
    + """
All = [node() | [Node || {_, Node} <- Peers]],
spawn(fun() -> catch rabbit_amqqueue:rebalance(stream, <<".*">>, <<".*">>) end),
lists:usort([rabbit_fifo:version() | [Version || {Version, _} <- Peers]]) =:= [rabbit_fifo:version()]
andalso lists:usort(erpc:multicall(All, dets, sync, [ra_log_meta], 1000)) =:= [{ok, ok}]
andalso global:trans({spread_leaders, self()}, fun() ->
    Leaders = [Leader || Queue <- rabbit_amqqueue:list_by_type(rabbit_quorum_queue),
                         All -- rabbit_amqqueue:get_quorum_nodes(Queue) =:= [], {Name, _} <- [amqqueue:get_pid(Queue)],
                         {_, _} = Leader <- [ra_leaderboard:lookup_leader(Name)]],
    Most = ceil(length(Leaders) / length(All)),
    Led = [{Node, [Leader || {_, On} = Leader <- Leaders, On =:= Node]} || Node <- All],
    Surplus = [Leader || {_, Own} <- Led, {N, Leader} <- lists:enumerate(Own), N > Most],
    Room = lists:sort([{N, [Node]} || {Node, Own} <- Led, N <- lists:seq(1, Most), N > length(Own)]),
    length(TransferAll(lists:zip(Surplus, [Nodes || {_, Nodes} <- lists:sublist(Room, length(Surplus))])))
end, All, 3).
"""
)
"""RabbitMQ's own rebalance exits at the first queue whose leader has crashed or is being deleted. It also counts
streams and unreplicated queues into a node's share, and one transfer that hangs stalls its queue for 30 s.

Quorum queues stay where they are during an upgrade, in which a newer node cannot win their elections, and while a node
takes over a second to store a vote, because their elections would then fail.
"""


def transfer_leaders(host: Host) -> None:
    """Move the leaders of this node's quorum queues and streams to its peers. The node keeps serving."""
    _evaluate(host, TRANSFER_LEADERS, "leader transfer failed, so the remaining queues hold elections")


def spread_leaders(host: Host) -> None:
    """Give each serving node its share of the leaders. A queue that cannot move now stays where it is."""
    _evaluate(host, SPREAD_LEADERS, "rebalancing the leaders failed")


def _evaluate(host: Host, expression: str, failure: str) -> None:
    result = host.run(["rabbitmqctl", "eval", expression], limit=LIMIT_SECONDS)
    if not result.ok:
        log.warning("%s: %s", failure, result.output[-300:])
