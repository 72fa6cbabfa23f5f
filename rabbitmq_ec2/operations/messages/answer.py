"""What the plugin says about messages (plugin/src/inspect/inspect_messages.erl)."""

from base64 import b64decode
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from rabbitmq_ec2.cluster.limits import DELAYED, HOLDING_QUEUES
from rabbitmq_ec2.operations.dead_letters.sweeps import letter_of

CELERY_ARGUMENTS = ("argsrepr", "kwargsrepr")
"""Headers in which Celery repeats the body."""

LATEST = datetime(9999, 12, 31, tzinfo=UTC)
"""Stands for a due time that `datetime` cannot hold."""


@dataclass(frozen=True)
class Message:
    """One stored message. A delayed exchange's messages are in the queue `amq.delayed.EXCHANGE`."""

    vhost: str
    queue: str
    state: str
    """`ready`, `expired`, `unacknowledged`, `delayed`, or `held`: a dead letter that no target has confirmed yet."""
    received: datetime | None
    due: datetime | None
    expires: datetime | None
    """When the TTL of a ready or expired message ends."""
    expires_to: str | None
    """The dead-letter exchange that gets it then, if its queue has one."""
    message_id: str
    correlation_id: str
    exchange: str
    routing_keys: list[str]
    source_queue: str
    reason: str
    """Of the last time that it was dead-lettered. Like `source_queue`, it is empty if it never was."""
    dead_lettered: datetime | None
    size: int
    """Bytes of the whole body."""
    headers: dict[str, Any] | None
    """None if they are too large or cannot be decoded."""
    body: str | None
    """The first 4,096 bytes, or None unless they were requested."""

    @property
    def is_dead_letter(self) -> bool:
        return self.queue in HOLDING_QUEUES


@dataclass(frozen=True)
class Queue:
    """How much of a queue was read."""

    vhost: str
    name: str
    counts: dict[str, int] = field(default_factory=dict)
    """Its messages by state, with the expired among the ready. Empty if it could not be counted."""
    read: int = 0
    lost: int = 0
    """Messages that were counted and could not be read, usually because they were consumed meanwhile."""
    current: bool = True
    """False if no majority confirmed that the replica is up to date."""
    stopped: str | None = None
    """Why the rest was not read: a key of `STOPPED` in screen.py."""
    indexing: bool = False
    """Whether the broker is still reading a delayed exchange's IDs, so that a later search can cover them all."""

    @property
    def total(self) -> int:
        return sum(self.counts.values())

    @property
    def is_complete(self) -> bool:
        return self.current and not self.stopped and not self.lost


@dataclass(frozen=True)
class Answer:
    """`refused` counts the queues that the user may not read."""

    messages: list[Message]
    queues: list[Queue]
    refused: int

    @property
    def is_complete(self) -> bool:
        return not self.refused and all(queue.is_complete for queue in self.queues)

    @property
    def awaits_index(self) -> bool:
        return not self.messages and any(queue.indexing for queue in self.queues)


def answer_of(document: dict[str, Any], *, bodies: bool) -> Answer:
    """Takes the response to `POST /api/messages`."""
    queues = sorted(map(_queue, document["queues"]), key=lambda queue: (queue.vhost, queue.name))
    return Answer([_message(item, bodies=bodies) for item in document["messages"]], queues, document["refused"])


def _queue(item: dict[str, Any]) -> Queue:
    counts = item["counts"]
    if counts and item["name"].startswith(DELAYED):  # its only consumer is the exchange's worker
        counts = dict.fromkeys(counts, 0) | {"delayed": sum(counts.values())}

    progress = {name: item[name] for name in ("read", "lost", "current", "stopped")}
    return Queue(item["vhost"], item["name"], counts, **progress, indexing=item.get("index") == "incomplete")


def _message(item: dict[str, Any], *, bodies: bool) -> Message:
    headers, since = None, None
    if item["properties"]:
        letter = letter_of({"properties": item["properties"], "payload": ""})
        since = letter.since
        headers = letter.as_dict()["headers"]
        headers = {name: value for name, value in headers.items() if bodies or name not in CELERY_ARGUMENTS}

    expiry = item.get("expiry", {})
    return Message(
        vhost=item["vhost"],
        queue=item["queue"],
        state="expired" if expiry.get("has_passed") else item["state"],
        received=_time(item["received"]),
        due=_time(item["due"]),
        expires=_time(expiry.get("time")),
        expires_to=expiry.get("exchange"),
        message_id=item["message_id"],
        correlation_id=item["correlation_id"],
        exchange=item["exchange"],
        routing_keys=item["routing_keys"],
        source_queue=item["source_queue"],
        reason=item["reason"],
        dead_lettered=since,
        size=item["size"],
        headers=headers,
        body=b64decode(item["payload"]).decode("utf-8", "backslashreplace") if bodies else None,
    )


def _time(milliseconds: int | None) -> datetime | None:
    if milliseconds is None:
        return None
    return datetime.fromtimestamp(min(milliseconds // 1000, LATEST.timestamp()), UTC)
