"""Virtual hosts that are stopped on a running node, which then refuses their clients."""

import time
from collections.abc import Collection
from contextlib import suppress

from botocore.exceptions import BotoCoreError, ClientError

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.preflight.background import in_background

STARTING_SECONDS = 15
"""RabbitMQ also lists a virtual host as stopped while it is being created or deleted, usually for under a second."""

ROUTE_SECONDS = 5.0
"""For the management API to show that this machine can reach it. A deployment needs no route to it."""


def stopped_virtual_hosts(broker: Broker) -> list[str]:
    """One line for each that stays stopped for STARTING_SECONDS. Raises Unreachable."""
    stopped = broker.stopped_virtual_hosts()
    for _ in range(STARTING_SECONDS):
        if stopped:
            time.sleep(1)
            stopped &= broker.stopped_virtual_hosts()
    return _lines(stopped)


def closing_warnings(deployment: Deployment) -> list[str]:
    """For the end of a command that has succeeded. Without the management API, it uses the nodes' last reports."""
    try:
        with suppress(Unreachable, TimeoutError, OperationError, ClientError):
            broker = broker_of(deployment)
            in_background(broker.get, "whoami").result(ROUTE_SECONDS)
            return stopped_virtual_hosts(broker)
        reports = NodeTable(deployment).items([f"queues/{node.name}" for node in deployment.environment.nodes])
    except (OperationError, BotoCoreError, ClientError) as error:
        return [f"stopped virtual hosts could not be checked: {error}"]
    by_node = {key.removeprefix("queues/"): item.get("stopped_virtual_hosts", ()) for key, item in reports.items()}
    return _lines({(vhost, node) for node, vhosts in by_node.items() for vhost in vhosts})


def _lines(stopped: Collection[tuple[str, str]]) -> list[str]:
    return [
        f"virtual host {vhost} is stopped on {', '.join(sorted(node for one, node in stopped if one == vhost))}, "
        "where its clients are refused (docs/runbook.md#stopped-virtual-host)"
        for vhost in sorted(dict(stopped))
    ]
