"""Restarts a broker that remains partitioned from the majority of a Mnesia cluster.

A node that was frozen, or briefly cut off, can return before any peer has seen it go down, so `pause_minority` does not
act. Both sides then run separately behind the same load balancer indefinitely. A one-minute freeze has caused this.
With Khepri, a minority commits nothing and catches up by itself.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.health import has_majority
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.tasks.broker_restart import BrokerRestart

STEADY_SECONDS = 15.0
"""How long RabbitMQ gets to rejoin by itself."""

PAUSE_SECONDS = 180.0
"""The least time between restarts, so that the broker can finish starting."""


class HealPartition:
    """Acts only on the minority side."""

    def __init__(self, host: Host) -> None:
        self._host, self._alone = host, Steady(host.clock, STEADY_SECONDS, PAUSE_SECONDS)
        self._restart = BrokerRestart(host)
        # The lock's holder may be waiting for this node. But all three may be alone, and each still has clients, so
        # each node gives up on the lock after a different time.
        self._lock_seconds = PAUSE_SECONDS * (1 + host.cluster.node_names.index(host.node))

    def __call__(self) -> None:
        if not self._host.cluster.may_have_mnesia:
            return
        self._restart.settle()
        split_from = self._split_from()
        if self._alone.note(bool(split_from)):
            why = f"the broker is partitioned from {', '.join(split_from)} and in a minority"
            if self._restart.begin(why, serves_nobody=False, needs_lock=self._alone.lasted < self._lock_seconds):
                self._alone.acted()

    def _split_from(self) -> list[str]:
        """The nodes on the majority's side, if this one is not there."""
        try:
            broker = self._host.broker()
            running, partitioned = broker.running_nodes(), broker.partitions(self._host.member)
        except Unreachable:  # starting or paused, which resolves itself
            return []
        return [] if has_majority(sum(running.values()), len(self._host.cluster.nodes)) else partitioned
