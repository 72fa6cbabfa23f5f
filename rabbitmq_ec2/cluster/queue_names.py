"""RabbitMQ's internal name of a quorum queue, which is not unique (`name_concat`, rabbit_queue_type_util.erl)."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from rabbitmq_ec2.cluster.broker import QuorumQueue
from rabbitmq_ec2.cluster.health import NAMED_QUEUES

MAX_BYTES = 255
"""RabbitMQ replaces a longer internal name with a unique one."""

RUNBOOK = "docs/recovery.md#queues-that-share-a-name"


def internal_name(vhost: str, queue: str = "") -> str:
    """Without `queue`, the beginning of all internal names in the virtual host."""
    return f"{'%2F' if vhost == '/' else vhost}_{queue}"


def shared_names(queues: Iterable[QuorumQueue]) -> list[str]:
    """One line for each internal name that several queues have. Such queues use the same replicas."""
    found: dict[str, list[str]] = defaultdict(list)
    for queue in queues:
        found[internal_name(queue.vhost, queue.name)].append(f"{queue.name} in {queue.vhost}")
    return [
        f"quorum queues {' and '.join(sorted(same))} share the internal name {name}, so deleting one or restarting a "
        f"node loses their messages: see {RUNBOOK}"
        for name, same in sorted(found.items())
        if len(same) > 1 and len(name.encode()) <= MAX_BYTES
    ]


def with_shared_names(reason: str | None, queues: Iterable[QuorumQueue]) -> str | None:
    """The reason for a wait, followed by the shared names, which stop replicas for good. None stays None."""
    return reason and "; ".join([reason, *shared_names(queues)[:NAMED_QUEUES]])
