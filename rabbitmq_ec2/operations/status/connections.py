"""How client connections are spread over the nodes. After an outage, they stay on the node that returned first."""

import math
from collections.abc import Iterable, Mapping

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Unreachable

TOLERANCE = 0.2
"""Of the average: a difference between nodes that is not worth a reconnection."""


def client_connections(broker: Broker, members: Iterable[str]) -> dict[str, dict[str, str]]:
    """Users by member and connection name, without the broker's own (shovels, federation). Raises Unreachable."""
    listed = broker.get("connections?columns=name,node,type,user,vhost", list)
    found: dict[str, dict[str, str]] = {member: {} for member in members}
    for item in listed:
        if item.get("node") in found and item.get("type") != "direct":
            found[item["node"]][item["name"]] = item.get("user", "")
    return found


def connection_status(broker: Broker, running: Mapping[str, bool]) -> tuple[dict[str, int], list[str]]:
    """The number of connections on each running member, and warnings."""
    try:
        found = client_connections(broker, filter(running.get, running))
    except Unreachable as error:
        return {}, [f"connections are unavailable: {error}"]
    counts = {member: len(names) for member, names in found.items()}
    warning = "connections are skewed; `rabbitmq-ec2 rebalance --env ENV --yes` spreads them"
    return counts, [warning] if is_skewed(counts) else []


def is_skewed(counts: Mapping[str, int]) -> bool:
    """Whether nodes differ by more than the tolerance, and by more than a load balancer's random choice explains."""
    total = sum(counts.values())
    return total > 0 and spread(counts) > max(2 * math.sqrt(total), TOLERANCE * total / len(counts))


def spread(counts: Mapping[str, int]) -> int:
    """The difference between the busiest node and the least busy."""
    return max(counts.values()) - min(counts.values())


def describe(counts: Mapping[str, int]) -> str:
    """Describes the connections as text."""
    return ", ".join(f"{count} on {member.removeprefix('rabbit@')}" for member, count in sorted(counts.items()))
