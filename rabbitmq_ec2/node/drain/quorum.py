"""Whether the cluster keeps its quorum without this node."""

from __future__ import annotations

import contextlib

from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.health import CatchUp, missing_nodes, named
from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.node.drain.broken_queues import BrokenQueues
from rabbitmq_ec2.node.host import Host

COMMAND_SECONDS = 20


class Quorum:
    """Asked again and again by a node that wants to leave."""

    def __init__(self, host: Host) -> None:
        self._host, self._catch_up = host, CatchUp(without=host.member)
        self._broken = BrokenQueues(host, host.peers)

    def missing(self) -> str | None:
        """None if the node may leave, else why not. RabbitMQ's own check, of queues, streams and Khepri, comes last: it
        costs a start of its command line.
        """
        try:
            broker = self._host.broker("administrator")
            if reason := missing_nodes(self._host.cluster.node_names, broker.running_nodes()):
                return reason
            queues, statuses = broker.quorum_queues(), broker.quorum_statuses()
            broken = self._broken.update(statuses)
            reason = self._catch_up.behind(broker, [q for q in queues if (q.vhost, q.name) not in broken], statuses)
        except NotYet as error:
            return str(error)
        if reason:
            return reason
        command = ["rabbitmq-upgrade", "await_online_quorum_plus_one", "--timeout", str(COMMAND_SECONDS)]
        result = self._host.run(command, limit=COMMAND_SECONDS + 30)
        if result.ok:
            return None
        with contextlib.suppress(NotYet):
            if critical := broker.quorum_critical():
                # Waiting for a stream that was declared with too few replicas would let one team block every update.
                size, streams = len(self._host.cluster.node_names), broker.replicated_queues()[1]
                short = {(stream.vhost, stream.name) for stream in streams if 0 < len(stream.members) < size}
                short |= broken
                keys = {(item["virtual_host"], item["name"]) for item in critical} - short
                names = sorted(name for vhost, name in keys if vhost != PROBE_VHOST)  # its queues have one replica
                return f"without this node, these would lose their majority: {named(names)}" if names else None
        return f"await_online_quorum_plus_one: {result.output[-200:] or 'no answer'}"
