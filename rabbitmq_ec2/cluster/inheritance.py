"""The dead-lettering that a quorum queue inherits when a team's policy replaces the cluster's.

The plugin supplies it (plugin/src/safeguards/safeguard_inheritance.erl), so the management API does not show it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.limits import DELAYED, DISCARD, FILTER, HOLDING_QUEUES

_KEYS = ("dead-letter-exchange", "dead-letter-strategy")


def inheriting_nodes(broker: Broker) -> list[bool]:
    """For each running node with the plugin, whether its queues inherit. Raises Unreachable.

    They do not before release 0.13, or without the plugin's `safeguards` part.
    """
    return [bool(node.get("inherits_dead_lettering")) for node in broker.plugin_status()]


def is_inherited(broker: Broker) -> bool:
    """Whether queues inherit on all running nodes. Raises Unreachable."""
    return set(inheriting_nodes(broker)) == {True}


def with_inherited(queue: str, definition: Mapping[str, Any], default: Mapping[str, Any]) -> dict[str, Any]:
    """The definition of a quorum queue's policy, with what it inherits from that of the policy `quorum-queues`."""
    is_of_cluster = queue in (*HOLDING_QUEUES, DISCARD) or queue.startswith(DELAYED)
    keeps_dead_letters = default.get("dead-letter-exchange") == FILTER
    if is_of_cluster or not keeps_dead_letters or "dead-letter-exchange" in definition:
        return dict(definition)

    return {key: default[key] for key in _KEYS if key in default} | dict(definition)
