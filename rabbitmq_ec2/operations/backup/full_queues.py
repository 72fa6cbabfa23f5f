"""Finds the queues that a restore leaves full, and the expiring delay queues whose messages they would refuse."""

import math
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import cache

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.cluster.backup.definitions import Definitions, Item
from rabbitmq_ec2.operations.backup.policies import Policies
from rabbitmq_ec2.operations.backup.replay import Replay
from rabbitmq_ec2.operations.backup.routes import downstream, with_policy_routes
from rabbitmq_ec2.operations.backup.scope import of_vhost
from rabbitmq_ec2.operations.backup.target import Target, named
from rabbitmq_ec2.operations.backup.transfer import Job, QueueState


@dataclass(frozen=True)
class FullQueue:
    """A queue that refuses messages above a limit which it has reached, or will reach through its feeders."""

    queue: Queue
    feeders: Sequence[Job]
    """The jobs of the expiring queues that may dead-letter into it."""

    @property
    def warning(self) -> str:
        """What the operator must do."""
        return (
            f"the restored messages can fill the queue {named(*self.queue)} beyond its limit. Its consumers must run, "
            "or it refuses publishers, and the messages of delay queues that feed it can be lost"
        )


def full_queues(replay: Replay, target: Target, definitions: Definitions, *, is_sent: bool) -> list[FullQueue]:
    """As of now if the messages are sent, and otherwise once they are, assuming that nothing is consumed.

    Sizes are the backup's averages, which include the properties, so a limit in bytes is reported early.
    """
    if not (replay.jobs or replay.temporary):
        return []

    policies = Policies(definitions)
    items = {(item["vhost"], item["name"]): item for item in definitions["queues"]}
    added = {job.queue: left for job, left in replay.jobs if not job.exchange}
    sizes = {replay.scope.destination(queue): size for queue, size in replay.backup.average_sizes.items()}
    feeders = _feeders(replay, definitions, items, policies)

    @cache
    def depth(queue: Queue) -> int:
        state = target.queue(queue)
        if isinstance(state, QueueState) and state.messages is not None:
            return state.messages + (0 if is_sent else added.get(queue, 0))
        return added.get(queue, 0)

    found = []
    for queue in sorted((added.keys() | feeders.keys()) & items.keys()):
        settings = policies.settings(items[queue])
        jobs = feeders.get(queue, [])
        may_fill = bool(jobs) or _exceeds(settings, {queue: added[queue]}, sizes)
        if not (may_fill and _refuses_when_full(settings)):
            continue

        # An empty feeder counts too: at-most-once dead-lettering drops what a full queue refuses.
        counts = {job.queue: max(1, depth(job.queue)) for job in jobs} | {queue: depth(queue)}
        if _exceeds(settings, counts, sizes):
            found.append(FullQueue(queue, jobs))
    return found


def _feeders(
    replay: Replay, definitions: Definitions, items: Mapping[Queue, Item], policies: Policies
) -> dict[Queue, list[Job]]:
    routes = cache(lambda vhost: with_policy_routes(of_vhost(definitions, vhost)))
    jobs = {job.queue: job for job in replay.temporary if job.saved_queue in replay.forwarding}

    found = defaultdict(list)
    for (vhost, name), job in jobs.items():
        settings = policies.settings(items[vhost, name])
        keys = _values(settings, "dead-letter-routing-key")
        exchanges = _values(settings, "dead-letter-exchange")
        for destination in downstream(routes(vhost), exchanges, keys) - {name}:
            found[vhost, destination].append(job)
    return found


def _values(settings: Sequence[Item], key: str) -> Collection[str]:
    """The queue's argument, or else the value of each policy that may apply."""
    arguments, *policies = settings
    return [arguments[key]] if key in arguments else [policy[key] for policy in policies if key in policy]


def _refuses_when_full(settings: Sequence[Item]) -> bool:
    return any(overflow != "drop-head" for overflow in _values(settings, "overflow"))


def _exceeds(settings: Sequence[Item], counts: Mapping[Queue, int], sizes: Mapping[Queue, float]) -> bool:
    """Whether one queue's limits are too low for so many messages of each of these queues."""
    # A queue that was empty in the backup probably holds messages like those of its feeders.
    typical = max(sizes.get(queue, 0) for queue in counts)
    size = sum(count * sizes.get(queue, typical) for queue, count in counts.items())

    return sum(counts.values()) > _limit(settings, "max-length") or size > _limit(settings, "max-length-bytes")


def _limit(settings: Sequence[Item], key: str) -> float:
    return min((one[key] for one in settings if isinstance(one.get(key), int)), default=math.inf)
