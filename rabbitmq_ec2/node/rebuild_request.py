"""Whether an operator's rebuild request may discard the data that a node has served with.

A request can outlast its reason. So a boot starts on such data in spite of one, unless this host's agent has accepted
the request on seeing the broker fail. The acceptance is in /run, where no reboot or replacement finds it.
"""

from __future__ import annotations

from pathlib import Path

from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import write
from rabbitmq_ec2.node.machine.services import RABBITMQ


def accept(host: Host, request: str) -> None:
    write(_acceptance(host), request)


def may_discard_data(host: Host, record: Ownership) -> bool:
    path = _acceptance(host)
    is_accepted = path.exists() and path.read_text() == record.rebuild
    return is_accepted and record.has_recent_rebuild_request(host.clock.now()) and not broker_runs(host)


def broker_runs(host: Host) -> bool:
    """Whether RabbitMQ has finished its start, and says that it runs."""
    try:
        return host.services.state(RABBITMQ) == "active" and host.broker().running_nodes().get(host.member, False)
    except NotYet:
        return False


def _acceptance(host: Host) -> Path:
    return host.paths.run / "accepted-rebuild"
