"""How close queues are to their virtual host's limits. The alarm `full-queue` and `status` both rely on it."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import Any

from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.node.metrics.prometheus import QueueSize

MAX_QUEUES = 10
"""For each node. It bounds the size of the report, and the lines in `status`."""


def fullest_queues(queues: Sequence[QueueSize], declared: Declarations) -> list[dict[str, Any]]:
    """See `QueueReport.fullest`. Streams are left out, because they delete old messages at their limit."""
    found = [_closest_limit(queue, declared) for queue in queues if not queue.is_stream]
    return sorted((one for one in found if one["percent"]), key=itemgetter("percent"), reverse=True)[:MAX_QUEUES]


def _closest_limit(queue: QueueSize, declared: Declarations) -> dict[str, Any]:
    caps = declared.caps(queue.vhost)
    length = "max_delayed_messages" if queue.name.startswith(DELAYED) else "max_length"
    used = {length: queue.messages, "max_length_bytes": queue.size}

    share, setting = max((amount / getattr(caps, setting), setting) for setting, amount in used.items())
    limit = getattr(caps, setting)
    return {"vhost": queue.vhost, "name": queue.name, "setting": setting, "limit": limit, "percent": 100 * share}
