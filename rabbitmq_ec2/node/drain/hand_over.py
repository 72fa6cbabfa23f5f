"""What leaving does to this host: clients go, services stop, the directory is unmounted."""

from __future__ import annotations

from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.loopback import listens
from rabbitmq_ec2.cluster.protocols import PORTS
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import CONSUL, RABBITMQ

DRAIN_LIMIT_SECONDS = 180.0

CLIENT_PORTS = (*PORTS, 15671, 15672)

TRANSFER_LIMIT_SECONDS = 60.0

TRANSFER_LEADERS = """
Peers = [{erpc:call(Node, rabbit_fifo, version, [], 5000), Node}
         || Node <- rabbit_maintenance:primary_replica_transfer_candidate_nodes()],
Deadline = erlang:monotonic_time(second) + 45,
Await = fun
    Await({Name, _} = Leader, 0) ->
        [catch ra:ping({Name, Node}, 4000) || Node <- [Peer || {_, Peer} <- Peers] ++ [node()]],
        maps:get(state, ra:key_metrics(Leader)) =:= await_condition
            andalso {ra:stop_server(quorum_queues, Leader), ra:restart_server(quorum_queues, Leader)};
    Await({Name, _} = Leader, Tries) ->
        timer:sleep(20),
        lists:member(ra_leaderboard:lookup_leader(Name), [Leader, undefined]) andalso Await(Leader, Tries - 1)
end,
Transfer = fun(Queue, Nodes) ->
    {Name, _} = Leader = amqqueue:get_pid(Queue),
    erlang:monotonic_time(second) < Deadline
        andalso lists:any(fun(Node) -> ra:transfer_leadership(Leader, {Name, Node}) =:= ok end, Nodes)
        andalso Await(Leader, 50)
end,
Oldest = [Node || {Version, Node} <- Peers, Version =:= element(1, lists:min(Peers))],
Shares = maps:groups_from_list(fun({N, _}) -> N rem 8 end, lists:enumerate(rabbit_amqqueue:list_local_leaders())),
Workers = [spawn_monitor(fun() ->
    [catch Transfer(Queue, case N rem 2 of 0 -> Oldest; 1 -> lists:reverse(Oldest) end) || {N, Queue} <- Share]
end) || Share <- maps:values(Shares)],
[receive {'DOWN', Monitor, _, _, _} -> ok end || {_, Monitor} <- Workers],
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
[Stream || Stream <- rabbit_amqqueue:list_by_type(rabbit_stream_queue),
           is_pid(amqqueue:get_pid(Stream)), node(amqqueue:get_pid(Stream)) =:= node()]).
"""
"""RabbitMQ's drain stops all leaders at once. The elections then wait for each other's fsyncs and can split the vote.

This names one candidate for each queue, and transfers eight at a time, whose votes share an fsync. If a transfer hangs
for a second, the leader restarts as a follower and the others hold an election; Ra would wait for 30 s. The pings first
let busy replicas get to the transfer. Left stopped, the replica would stall this node's consumers. During an upgrade it
chooses an old node: replicas do not vote for a newer one.

RabbitMQ's drain leaves a stream's leader in place, and hides it from clients until the broker stops. So each stream
holds an election here. The longest log wins over the preferred node, so a busy leader can win again; after three
attempts it is left to the election that follows the stop.
"""


def transfer_leaders(host: Host) -> None:
    """Move the leaders of this node's quorum queues and streams to its peers. The node keeps serving."""
    transfer = host.run(["rabbitmqctl", "eval", TRANSFER_LEADERS], limit=TRANSFER_LIMIT_SECONDS)
    if not transfer.ok:
        log.warning("leader transfer failed, so the remaining queues hold elections: %s", transfer.output[-300:])


def drain(host: Host, *, transfer: bool = True) -> bool:
    """Close listeners and connections, move leaders away. Returns whether the node is drained.

    The command has been seen to fail on a node that it did drain: the listeners tell.
    """
    if transfer:
        transfer_leaders(host)
    result = host.run(["rabbitmq-upgrade", "drain"], limit=DRAIN_LIMIT_SECONDS)
    if result.ok:
        return True
    log.warning("rabbitmq-upgrade drain: %s", result.output[-300:])
    return not any(listens(port) for port in CLIENT_PORTS)


def let_go(host: Host) -> bool:
    """Stop RabbitMQ and Consul, unmount and detach. Returns whether the directory is free of this host.

    Consul stays a raft peer: its successor is the same server.
    """
    down = [host.services.stop(unit) for unit in (RABBITMQ, CONSUL)]
    return all(down) and host.mount.release()
