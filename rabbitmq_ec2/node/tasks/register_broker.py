"""Restores RabbitMQ's service registration if Consul has lost it.

RabbitMQ registers only at startup. If the registration is lost, its TTL updates get a 404 and it never registers again
(rabbitmq-server #17211). This task registers the same service and check, which the next update then finds. That costs
one request, whereas asking the broker to register would cost a CLI call.
"""

from __future__ import annotations

from typing import Any

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.host import Host

TTL_SECONDS = 30
DEREGISTER_AFTER_SECONDS = 90
"""These match cluster_formation.consul.svc_ttl and .deregister_after in rabbitmq.conf."""

AMQP_PORT = 5672
"""What RabbitMQ registers whatever its listeners are: cluster_formation.consul.svc_port's default."""


class RegisterBroker:
    def __init__(self, host: Host) -> None:
        self._host, self._wanted = host, service(host.node)

    def __call__(self) -> None:
        consul, identifier = self._host.consul, self._wanted["ID"]
        serves = self._host.broker().serves
        try:
            if consul.service(identifier) is None and serves(self._host.cluster.health_check_path):
                log.warning("Consul has lost the registration of %s: registering it again", identifier)
                consul.register(self._wanted)
        except Unreachable as error:  # Consul may be starting
            self._host.task_failures.tolerate(error)


def service(node: str) -> dict[str, Any]:
    """The registration as RabbitMQ makes it."""
    return {
        "ID": f"rabbitmq:{node}",
        "Name": "rabbitmq",
        "Address": node,
        "Port": AMQP_PORT,
        "Meta": {"erlang-node-name": f"rabbit@{node}"},
        "Check": {
            "Notes": "RabbitMQ Consul-based peer discovery plugin TTL check",
            "TTL": f"{TTL_SECONDS}s",
            "Status": "passing",
            "DeregisterCriticalServiceAfter": f"{DEREGISTER_AFTER_SECONDS}s",
        },
    }
