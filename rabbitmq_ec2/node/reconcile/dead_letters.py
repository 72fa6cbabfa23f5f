"""Gives every virtual host the exchanges, queues and policies for its dead letters."""

from __future__ import annotations

from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.limits import (
    DEAD_LETTER,
    DISCARD,
    DISCARD_REASONS,
    FILTER,
    HOLDING_QUEUES,
    Policies,
    policies,
)
from rabbitmq_ec2.node.reconcile.policies import missing_policies, set_policy
from rabbitmq_ec2.node.reconcile.run import Run


class DeadLetters:
    """Remembers between passes which virtual hosts are verified."""

    def __init__(self) -> None:
        self._proven: set[str] = set()
        """Virtual hosts whose dead-letter exchanges are known to be correct."""

    def forget(self, vhosts: set[str]) -> set[str]:
        """Have these virtual hosts verified again. Returns those of them that had been verified."""
        forgotten = vhosts & self._proven
        self._proven -= forgotten
        return forgotten

    def ensure(self, run: Run, vhost: str, found: Policies, *, keep: bool) -> None:
        """Declare what is missing. Raises Unreachable, and keeps a team's object, if that has one of the names."""
        broker = run.broker
        routes = {(vhost, name, name) for name in HOLDING_QUEUES} | {(vhost, FILTER, DISCARD)}
        unseen = routes - run.listed_routes
        if vhost not in self._proven or not all(broker.is_bound(*route) for route in unseen):
            self._proven.discard(vhost)
            for name, arguments in {**HOLDING_QUEUES, DISCARD: {}}.items():
                broker.declare_fanout(vhost, name, arguments)
                broker.declare_queue(vhost, name)
                broker.bind(vhost, name, name)
            _declare_filter(broker, vhost)
            self._proven.add(vhost)
        # The policies come last: without a target, dead letters would stay in their queues and fill them.
        for name, policy in missing_policies(found, vhost, policies(keep=keep)):
            set_policy(broker, "policies", vhost, name, policy)


def _declare_filter(broker: Broker, vhost: str) -> None:
    exchange = {"type": "headers", "durable": True, "arguments": {"alternate-exchange": DEAD_LETTER}}
    broker.change("PUT", f"exchanges/{quoted(vhost)}/{FILTER}", exchange)
    for reason in DISCARD_REASONS:
        binding = {"routing_key": "", "arguments": {"x-match": "all-with-x", "x-last-death-reason": reason}}
        broker.change("POST", f"bindings/{quoted(vhost)}/e/{FILTER}/q/{DISCARD}", binding)
