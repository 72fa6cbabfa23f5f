"""Sends a backup's definitions and messages to a cluster. The cluster records the progress, so repeating resumes."""

import base64
import json
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote, urlencode

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.cluster.backup.definitions import (
    DEFINITIONS_API,
    IDENTITY,
    RESTORE_API,
    Definitions,
    Item,
    cluster_id,
    export,
)
from rabbitmq_ec2.cluster.backup.findings import printable
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.operations.backup.stored import Backup
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

TIMEOUT_SECONDS = 60
"""The load balancer's idle timeout."""

BATCH_DEFINITIONS = 20
"""So many queues are declared well within the timeout."""

BATCH_MESSAGES, BATCH_BYTES = 2000, 2 * 1024**2
"""A request ends at the first of these. It bounds memory, and the duplicates after a node failure."""

_REASONS = {
    "queue_is_full": "the queue is full; let its consumers empty it",
    "queue_is_full_or_unavailable": "the queue is full or unavailable",
    "queue_not_found": "the queue does not exist",
    "resource_alarm": "a node has a memory or disk alarm",
    "over_budget": "the virtual host is over its budget; let its consumers catch up",
    "failed": "an error in RabbitMQ; see `rabbitmq-ec2 logs --service rabbitmq --env ENV`",
    "older_plugin": "a node runs an earlier release; finish the deployment first",
}

Entry = tuple[str, Item]
"""A definition with its section."""


def describe(section: str, item: Item) -> str:
    """An object by its identifying fields only: the others can hold secrets."""
    return printable(f"{section}: {' '.join(str(item[name]) for name in IDENTITY[section] if item[name])}")


def restore_definitions(
    broker: Broker,
    definitions: Definitions,
    progress: Callable[[int], None],
    failed: Callable[[Entry], None] = lambda _: None,
) -> list[str]:
    """Returns a line for each object that the broker refused, and passes the object to `failed`.

    A refused batch is repeated object by object, to find the cause.
    """
    refused, path = [], DEFINITIONS_API if broker.has(RESTORE_API) else "definitions"
    for section, items in definitions.items():
        for first in range(0, len(items), BATCH_DEFINITIONS):
            batch = items[first : first + BATCH_DEFINITIONS]
            for item in batch if _refusal(broker, "POST", path, {section: batch}) else ():
                reason = _refusal(broker, "POST", path, {section: [item]})
                if path == DEFINITIONS_API and item.get("type") == "x-delayed-message":
                    undone = _undo_half_declared(broker, item)
                    reason = reason or undone
                if reason:
                    # RabbitMQ quotes an invalid parameter, and a shovel's has passwords.
                    why = "invalid, or its plugin is not enabled" if section == "parameters" else reason
                    refused.append(f"{describe(section, item)} ({why})")
                    failed((section, item))
            progress(len(batch))
    return refused


def _undo_half_declared(broker: Broker, exchange: Item) -> str:
    """Up to release 0.6, a refused delayed exchange stays without its queue, and its virtual host cannot start again.

    Returns the reason for the refusal, if the queue is missing.
    """
    vhost, name = exchange["vhost"], exchange["name"]
    if state_of(broker, (vhost, DELAYED + name)):
        return ""
    if name not in (".", ".."):  # in a path, these would name something else
        _refusal(broker, "DELETE", f"exchanges/{quoted(vhost)}/{quoted(name)}?if-unused=true", {})
    return "its queue for delayed messages was refused; check the virtual host's max_queues"


def filled_queues(broker: Broker, vhost: str) -> list[str]:
    """The names of those that may hold messages: all, if RabbitMQ cannot list them."""
    path = f"queues/{quoted(vhost)}?disable_stats=true&enable_queue_totals=true&columns=name,messages"
    try:
        return [queue["name"] for queue in broker.get(path, list) if queue.get("messages")]
    except Unreachable:
        return [queue["name"] for queue in export(broker)[1]["queues"] if queue["vhost"] == vhost]


@dataclass(frozen=True)
class QueueState:
    """A live queue, as a target of restores."""

    restores: Mapping[str, int]
    """By `Job.key`: how many of the job's messages have been dealt with."""
    occupied: bool
    """Whether it has live messages, and drops the oldest when it is full."""
    is_stream: bool = False
    tallies: Mapping[str, Mapping[str, int]] = field(default_factory=dict)
    messages: int | None = None
    """Including unacknowledged ones. None if the queue or the plugin does not say."""


def state_of(broker: Broker, queue: Queue) -> QueueState | None:
    """None if there is no such queue."""
    if not broker.has(path := _path(queue, is_current=broker.has(RESTORE_API))):
        return None
    found = broker.get(path, dict)
    if "restores" not in found:
        return QueueState({found["backup"]: found["restored"]} if found["backup"] else {}, found["occupied"])
    positions = {key: tally["position"] for key, tally in found["restores"].items()}
    return QueueState(positions, found["occupied"], found["is_stream"], found["restores"], found.get("messages"))


@dataclass(frozen=True)
class Job:
    """The messages of one queue of a backup, and where they go."""

    backup: Backup
    source: Queue
    target: Queue | None = None
    """Default: the source."""
    only: str | None = None
    """For a delay queue: restore what the live bindings route to this queue, and deliver it only there."""
    attempt: str = ""
    """A job with another text starts again."""

    @property
    def queue(self) -> Queue:
        """The live queue that gets the messages, and records the progress."""
        vhost, name = self.target or self.source
        return vhost, name if self.only is None else self.only

    @property
    def saved_queue(self) -> Queue:
        """`queue` under the virtual host that it has in the backup."""
        return self.source[0], self.queue[1]

    @property
    def key(self) -> str:
        """Identifies the job in its queue."""
        return self._key(is_moved=self.source != self.queue)

    @property
    def share_key(self) -> str:
        """The key of the jobs that restore one queue's share of the same delayed messages."""
        return self._key(is_moved=True)

    def _key(self, *, is_moved: bool) -> str:
        origin = f" from {json.dumps(self.source)}" if is_moved else ""
        return f"{self.backup}{origin}{self.attempt and f' ({self.attempt})'}"

    @property
    def exchange(self) -> str | None:
        """The delayed exchange in which the messages were waiting, if any."""
        return self.source[1].removeprefix(DELAYED) if self.source[1].startswith(DELAYED) else None

    @property
    def total(self) -> int:
        """The messages to go through."""
        return self.backup.count(self.source)


@dataclass(frozen=True)
class Outcome:
    """What one call did for a job."""

    job: Job
    added: int
    waiting: int
    """Delayed messages that were skipped because the live delay queue still holds them."""
    left: int
    """Messages that a repetition would still go through."""
    uncertain: int
    """Messages that may have been added twice, in any call, because a node failed before it had counted them."""
    reason: str
    """Why some are left."""
    unrouted: int = 0
    """Delayed messages that were skipped because no queue would get them. A repetition looks at them again."""


def restore_messages(
    broker: Broker,
    jobs: Sequence[Job],
    progress: Callable[[int], None],
    *,
    running: bool = False,
    mibps: float | None = None,
    sending: Callable[[list[Queue]], None] = lambda _: None,
    sent: Callable[[Job], None] = lambda _: None,
) -> list[Outcome]:
    """Carry out or resume jobs of one backup. A queue that refuses stops no other.

    With `running`, a queue is filled only up to its limits, and may have been restored from another backup before.
    The exception is a quorum queue that is empty and rejects publishes: its backup may well exceed its limits.
    `sending` gets the queues that have accepted their jobs, before any of them gets a message.
    `sent` gets each job as soon as its last message is accepted.
    """
    is_current = broker.has(RESTORE_API)
    if not is_current and (running or any(job.only is not None for job in jobs)):
        raise OperationError(
            "the cluster's plugin cannot restore messages into a running cluster",
            "Deploy this release first, with broker.plugin_parts.backup on.",
            ExitCode.REFUSED,
        )
    refused: dict[Job, str] = {}

    def append(job: Job, first: int, data: bytes, *, was_empty: bool = False) -> None:
        body = {"backup": job.key, "first": first, "messages": base64.b64encode(data).decode(), "running": running}
        body["origins"] = [str(job.backup), *job.backup.marks(job.source)]
        body["skip_unrouted"] = True
        body["was_empty"] = was_empty
        if job.only is not None:
            body["via"] = (job.target or job.source)[1]
        elif job.exchange:
            body["shares"] = job.share_key
        if reason := _refusal(broker, "PUT", _path(job.queue, is_current=is_current), body):
            refused[job] = _REASONS.get(reason, reason)

    def tally(job: Job, last: Counter[str]) -> Counter[str]:
        try:
            return _tally(broker, job)
        except Unreachable as error:
            refused.setdefault(job, _own_failure(broker, error))
            return last

    for job in jobs:  # claimed first, so that a concurrent restore from another backup is refused
        append(job, 0, b"")
    sending([job.queue for job in jobs if job not in refused])
    before = {job: tally(job, Counter()) for job in jobs}
    takers: dict[Queue, list[Job]] = defaultdict(list)
    for job in jobs:
        if job not in refused and (before[job]["position"] < job.total or before[job]["skipped"]):
            takers[job.source].append(job)
    for source, first, end, data in _joined(jobs[0].backup, takers) if takers else ():
        for job in takers[source]:
            if job not in refused and (end > (done := before[job]["position"]) or before[job]["skipped"]):
                began = time.monotonic()
                append(job, first, data, was_empty=bool(before[job]["is_empty"]))
                if end == job.total and job not in refused:
                    sent(job)
                again = before[job]["skipped"] if end == job.total else 0
                progress(0 if job in refused else max(0, end - max(first, done)) + again)
                time.sleep(max(0.0, len(data) / (mibps * 1024**2) - (time.monotonic() - began)) if mibps else 0)
    return [_outcome(job, before[job], tally(job, before[job]), refused.get(job, "")) for job in jobs]


def _tally(broker: Broker, job: Job) -> Counter[str]:
    state = state_of(broker, job.queue) or QueueState({}, occupied=False)
    position = state.restores.get(job.key, 0)
    return Counter(
        {"position": position, "added": position, "is_empty": state.messages == 0, **state.tallies.get(job.key, {})}
    )


def _outcome(job: Job, before: Counter[str], after: Counter[str], reason: str) -> Outcome:
    new, left = after - before, job.total - after["position"] + (after["skipped"] if reason else 0)
    reason = (reason or "the queue was deleted meanwhile") if left else ""
    return Outcome(
        job, new["added"], new["waiting"], left, after["uncertain"], reason, 0 if left else after["unrouted"]
    )


def _joined(backup: Backup, queues: Collection[Queue]) -> Iterator[tuple[Queue, int, int, bytes]]:
    """Queue, position of the first message, position after the last, and the messages of one request."""
    position: Counter[Queue] = Counter()
    current, total, joined = ("", ""), 0, bytearray()
    for queue, count, data in backup.batches(queues):
        if total and (queue != current or total + count > BATCH_MESSAGES or len(joined) >= BATCH_BYTES):
            yield current, position[current] - total, position[current], bytes(joined)
            total, joined = 0, bytearray()
        current, total = queue, total + count
        position[queue] += count
        joined += data
    yield current, position[current] - total, position[current], bytes(joined)


def _path(queue: Queue, *, is_current: bool) -> str:
    """A path cannot carry every name, such as `..`. Release 0.3 has only that form."""
    if is_current:
        return f"{RESTORE_API}?{urlencode({'vhost': queue[0], 'queue': queue[1]}, quote_via=quote)}"
    return f"message-backup/{quoted(queue[0])}/{quoted(queue[1])}"


def _refusal(broker: Broker, method: str, path: str, body: Mapping[str, Any]) -> str:
    """Why a change failed, if it did. Raises Unreachable if the whole cluster does not answer."""
    try:
        broker.change(method, path, body, timeout=TIMEOUT_SECONDS)
    except Unreachable as error:
        return printable(error.reason[:400]) if error.status == 400 and error.reason else _own_failure(broker, error)
    return ""


def _own_failure(broker: Broker, error: Unreachable) -> str:
    """One object's error or timeout must not end the restore of the others. Raises Unreachable if it is not alone."""
    cluster_id(broker)
    return printable(str(error))
