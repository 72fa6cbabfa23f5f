"""Records which deleted virtual hosts an agent has created again.

That takes at most a minute, so a restore finds the virtual host, and would take its missing permissions for revoked.
"""

from __future__ import annotations

from collections.abc import Mapping

from rabbitmq_ec2.cluster.broker import Broker

RECREATED = "global-parameters/internal_recreated_vhosts"
"""In the management API. It is not exported."""


def read_recreated(broker: Broker) -> dict[str, str]:
    """When each was created again, until a restore has brought its permissions back."""
    return dict(broker.get(RECREATED, dict)["value"]["vhosts"]) if broker.has(RECREATED) else {}


def write_recreated(broker: Broker, times: Mapping[str, str]) -> None:
    """As pairs, because RabbitMQ does not return an empty object as it was stored."""
    broker.change("PUT", RECREATED, {"value": {"vhosts": sorted(times.items())}})
