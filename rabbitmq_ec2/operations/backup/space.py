"""Compares a restore's messages with the free space on the nodes' volumes."""

import math
from collections.abc import Callable

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.operations.backup.plan import Plan
from rabbitmq_ec2.operations.backup.replay import Replay
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

GIB = 1024**3

ENTRY_BYTES = 200
"""An allowance for what a queue stores with each message: its Raft command and its index entry."""

LOG_BYTES = GIB
"""So much can be on disk twice: a write-ahead log of 512 MB is still being copied to segments while the next fills."""

FILE_SYSTEM_SHARE = 0.9
"""Of the space that is added to a volume, at least this much is left for files."""


def needed_bytes(replay: Replay) -> int:
    """The bytes that the restore needs on each node. A classic queue is on only one, but it may be any."""
    counts = {job.source: left for job, left in replay.jobs}
    size = replay.backup.message_bytes(counts) + ENTRY_BYTES * sum(counts.values())
    return size + min(size, LOG_BYTES)


def check_space(plan: Plan, broker: Broker, say: Callable[[str], None]) -> None:
    """Raises OperationError if a new cluster has no room above RabbitMQ's free disk limit.

    A running cluster gets a warning instead: its queues' limits and its consumers may keep the backlog smaller.
    """
    if not (plan.replay and plan.replay.jobs):
        return
    needed, free = needed_bytes(plan.replay), {}
    for node in broker.get("nodes?columns=name,running,disk_free,disk_free_limit", list):
        if node.get("running"):
            is_known = all(isinstance(node.get(field), int) for field in ("disk_free", "disk_free_limit"))
            free[node["name"]] = node["disk_free"] - node["disk_free_limit"] if is_known else None
    say(f"Disk space:  about {needed / GIB:,.1f} GiB on each node")
    known = {name: room for name, room in free.items() if room is not None}
    if unknown := sorted(free.keys() - known.keys()):
        problem, remedy = f"{unknown[0]} does not report its free disk space", "Check `status`, and retry in a minute."
    elif short := sorted((room, name) for name, room in known.items() if room < needed):
        room, name = short[0]
        problem = f"the messages do not fit: {name} has {max(0, room) / GIB:,.1f} GiB free above its free disk limit"
        more = math.ceil((needed - room) / FILE_SYSTEM_SHARE / GIB)
        remedy = f"Set ebs.size_gib to {more:,} GiB more than the volumes have now, deploy, and repeat the command."
    else:
        return
    if not plan.replay.running:
        raise OperationError(problem, f"Nothing was changed. {remedy}", ExitCode.REFUSED)
    say(f"warning: {problem}. The restore stops at a disk alarm, which also blocks publishers. {remedy}")
