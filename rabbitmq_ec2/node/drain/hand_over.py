"""What leaving does to this host: clients go, services stop, the directory is unmounted."""

from __future__ import annotations

from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.loopback import listens
from rabbitmq_ec2.cluster.protocols import PORTS
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.leaders import transfer_leaders
from rabbitmq_ec2.node.machine.services import CONSUL, RABBITMQ

DRAIN_LIMIT_SECONDS = 180.0

CLIENT_PORTS = (*PORTS, 15671, 15672)


def drain(host: Host, *, transfer: bool = True) -> bool:
    """Close listeners and connections, move leaders away. Returns whether the node is drained.

    The command has been seen to fail on a node that it did drain: the listeners tell.
    """
    if transfer:
        transfer_leaders(host)
    result = host.run(["rabbitmq-upgrade", "drain"], limit=DRAIN_LIMIT_SECONDS)
    if result.ok:
        return True
    log.warning("rabbitmq-upgrade drain: %s", result.output[-300:])
    return not any(listens(port) for port in CLIENT_PORTS)


def let_go(host: Host) -> bool:
    """Stop RabbitMQ and Consul, unmount and detach. Returns whether the directory is free of this host.

    Consul stays a raft peer: its successor is the same server.
    """
    down = [host.services.stop(unit) for unit in (RABBITMQ, CONSUL)]
    return all(down) and host.mount.release()
