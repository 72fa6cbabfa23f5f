"""Rebalances queue leaders after a fault that no boot followed.

A boot ends with a rebalance. After a partition, a killed broker or a frozen host, one node could lead every queue.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.errors import ServerError, Unreachable
from rabbitmq_ec2.cluster.health import CatchUp, missing_nodes, short_of_members, uneven_leaders
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.leaders import spread_leaders

STEADY_SECONDS = 15.0
"""How long the cluster must be healthy with unbalanced leaders before a rebalance."""

IN_ORDER_SECONDS = 60.0
"""How long balanced leaders go unchecked while all nodes run. Listing all queues is the agent's costliest request."""

PAUSE_SECONDS = 120.0
"""The least time between rebalances, which may not reach a balance."""


class SpreadLeaders:
    """The first node by name acts."""

    def __init__(self, host: Host) -> None:
        self._host, self._catch_up = host, CatchUp()
        self._uneven = Steady(host.clock, STEADY_SECONDS, PAUSE_SECONDS)
        self._in_order_at = float("-inf")

    def __call__(self) -> None:
        nodes, now = self._host.cluster.node_names, self._host.clock.monotonic()
        if self._host.node != min(nodes):
            return
        try:
            broker = self._host.broker("administrator")
            if missing_nodes(nodes, broker.running_nodes()):
                self._in_order_at = float("-inf")
                self._uneven.note(False)
                return
            if now - self._in_order_at < IN_ORDER_SECONDS:
                return
            queues = broker.quorum_queues()
            is_uneven = uneven_leaders(queues, len(nodes)) is not None
            if not is_uneven:
                self._in_order_at = now
            if not self._uneven.note(is_uneven and not short_of_members(broker, queues, len(nodes))):
                return
            # A node that is being replaced ends with a rebalance of its own.
            if self._host.lock.read() or self._catch_up.behind(broker, queues):
                return
            log.info("queue leaders are unbalanced: rebalancing")
            self._uneven.acted()
            spread_leaders(self._host)
        except Unreachable as error:
            self._uneven.note(False)
            if isinstance(error, ServerError):
                raise
            self._host.task_failures.tolerate(error)
