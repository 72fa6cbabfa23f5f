"""How many replayed messages a queue takes without dropping any or letting them expire, as far as AMQP 0-9-1 tells."""

import math
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from enum import Enum
from typing import Any

from pika import spec
from pika.exceptions import ChannelClosedByBroker

from messaging.queue_probe import POLL_SECONDS, QueueProbe

PATIENCE_SECONDS = 5.0
"""For consumers to empty their queue."""
SHORTEST_TTL_SECONDS = 1.0
"""Below this, a delivery cannot be told from an expiry."""

PACED = "queue {} gets one message at a time; if its consumers fall behind, the rest stay dead letters"


class Obstacle(Enum):
    """Why a selected letter stays. The text takes the name of the letter's queue."""

    NO_ORIGIN = "it names no queue that it came from"
    NO_ROUTE = "its delayed exchange routes it to no queue: bind one, and repeat the replay"
    MISSING = "there is no queue {} any more"
    FULL = "queue {} refuses: it is full"
    UNAVAILABLE = "queue {} does not answer"
    ALARM = "the broker has a memory or disk alarm"
    ELSEWHERE = "another consumer of the dead-letter queue has it, or it waits there for a retry or its delivery time"
    EXPIRING = (
        "it could expire in queue {}: start that queue's usual consumer, or accept the loss with --force. If it is a "
        "retry loop's wait queue, check that the queues behind it have room, and force only its messages"
    )
    BUSY = "the consumers of queue {} are busy, so it could expire: repeat later, or accept that with --force"
    BACKLOG = "queue {} is busy: repeat later, or add --force if no policy gives it a TTL or a drop-head limit"
    UNMEASURED = "queue {} has a limit in bytes, and AMQP does not tell how much is free: repeat when it is empty"
    UNCERTAIN = "queue {} or its consumers did not take a message in time; what was sent last can arrive twice"
    UNKNOWN = (
        "queue {} has no consumer, and a policy that this command cannot see may drop messages there: start its "
        "consumer, or add --force if no policy gives it a TTL, an expiry or a drop-head limit"
    )
    UNREADABLE = "the limits of queue {} cannot be read: check your permissions, or add --force if it has none"
    RETRIED = (
        "Symfony Messenger rejected it in queue {}, and may have retried the job with success. If that queue is its "
        "failure transport, select only its messages and add --force (docs/frameworks.md#symfony-messenger)"
    )


@dataclass(frozen=True)
class Limits:
    """What can remove a message from a queue before a consumer gets it."""

    length: float = math.inf
    size: float = math.inf
    ttl_seconds: float = math.inf
    expires: bool = False
    overflow: str = ""
    is_complete: bool = False
    """Whether policies were taken into account."""
    dead_letter_exchange: str | None = None
    dead_letter_key: str | None = None

    @classmethod
    def of(cls, arguments: Mapping[str, Any], policy: Mapping[str, Any] | None = None) -> Limits:
        """The stricter value wins. `policy` is the queue's effective definition, if that is known."""

        def values(name: str) -> list[Any]:
            return [each for each in (arguments.get(f"x-{name}"), (policy or {}).get(name)) if each is not None]

        def lowest(name: str) -> float:
            return min((each for each in values(name) if isinstance(each, int)), default=math.inf)

        # Such a queue may drop its oldest messages, although the cluster's policy says reject-publish.
        has_only_a_limit = "x-max-length-bytes" in arguments and "x-overflow" not in arguments
        drops_head = "drop-head" in values("overflow") or has_only_a_limit

        return cls(
            length=lowest("max-length"),
            size=lowest("max-length-bytes"),
            ttl_seconds=lowest("message-ttl") / 1000,
            expires=bool(values("expires")),
            overflow="drop-head" if drops_head else str(next(iter(values("overflow")), "")),
            is_complete=policy is not None,
            dead_letter_exchange=next(map(str, values("dead-letter-exchange")), None),
            dead_letter_key=next(map(str, values("dead-letter-routing-key")), None),
        )


class Target:
    """One queue during one replay. After the first letter that stays, all later ones stay too, which keeps their order.

    Without `limits`, the queue's arguments are read. `force` accepts expiry, and limits that cannot be seen.
    """

    def __init__(self, probe: QueueProbe, queue: str, limits: Limits | None, *, force: bool) -> None:
        self.obstacle: Obstacle | None = None
        self.is_paced = False
        """Whether a message is sent only into the empty queue, and counts once a consumer has it."""
        self.unconsumed: Limits | None = None
        """The limits of a queue that has no consumer, and so may be a retry loop's wait queue."""

        self._probe = probe
        self._queue = queue
        self._limits = Limits()
        self._ready = self._delayed = 0
        self._free_messages = self._free_bytes = math.inf

        try:
            self._inspect(limits, force=force)
        except ChannelClosedByBroker as refusal:
            if refusal.reply_code == spec.NOT_FOUND:
                self.obstacle = Obstacle.MISSING
            elif not force:
                self.obstacle = Obstacle.UNREADABLE

    def admit(self, size: int, *, is_scheduled: bool = False) -> None:
        """Reserve space for a message of so many bytes, or set `obstacle`. No consumer takes a scheduled one yet."""
        if self._free_messages < 1 or self._free_bytes < size:
            self.obstacle = self.obstacle or Obstacle.FULL
        elif is_scheduled or not self.is_paced:
            self._free_messages -= 1
            self._free_bytes -= size

    def send(self, publish: Callable[[], Obstacle | None], take_back: Callable[[], bool]) -> None:
        """Publish an admitted message when the queue can take it, or set `obstacle`."""
        try:
            if not self.is_paced:
                self.obstacle = self._append(publish)
            elif self._limits.is_complete:
                self.obstacle = self._hand_over(publish)
            else:
                self.obstacle = self._offer(publish, take_back)
        except ChannelClosedByBroker as refusal:
            if refusal.reply_code != spec.NOT_FOUND:
                raise
            self.obstacle = Obstacle.MISSING

    def _inspect(self, limits: Limits | None, *, force: bool) -> None:
        self._ready, consumers = self._probe.counts(self._queue)
        if limits is None:
            limits = Limits.of(self._probe.arguments(self._queue) or {})

        if force:
            limits = replace(limits, ttl_seconds=math.inf, expires=False, is_complete=True)
        has_ttl = limits.ttl_seconds < math.inf
        if limits.ttl_seconds < SHORTEST_TTL_SECONDS or ((has_ttl or limits.expires) and not consumers):
            self.obstacle = Obstacle.EXPIRING
        elif not (limits.is_complete or consumers):
            self.obstacle = Obstacle.UNKNOWN

        self._limits = limits
        self.unconsumed = None if consumers else limits
        self.is_paced = bool(consumers) and (has_ttl or not limits.is_complete)

        # Delayed messages count toward a queue's limits, but not as ready.
        if min(limits.length, limits.size) < math.inf:
            self._delayed = self._probe.delayed(self._queue)

        waiting = self._delayed + (0 if self.is_paced else self._ready)
        self._free_messages = limits.length - waiting
        if limits.size < math.inf and not limits.overflow.startswith("reject-publish"):
            self._free_bytes = limits.size
            if waiting:
                self.obstacle = self.obstacle or Obstacle.UNMEASURED

    def _hand_over(self, publish: Callable[[], Obstacle | None]) -> Obstacle | None:
        if not self._is_empty_by(time.monotonic() + PATIENCE_SECONDS):
            return Obstacle.BUSY

        # If the queue is empty before the TTL is over, the message has not expired.
        deadline = time.monotonic() + min(PATIENCE_SECONDS, self._limits.ttl_seconds)
        return publish() or (None if self._is_empty_by(deadline) else Obstacle.UNCERTAIN)

    def _offer(self, publish: Callable[[], Obstacle | None], take_back: Callable[[], bool]) -> Obstacle | None:
        """A policy may set any TTL, so a message that waits is taken back before it can expire, and sent again."""
        deadline = time.monotonic() + PATIENCE_SECONDS
        while self._is_empty_by(deadline):
            sent = time.monotonic()
            if obstacle := publish():
                return obstacle

            if not self._probe.counts(self._queue)[0]:
                is_in_time = time.monotonic() - sent < min(PATIENCE_SECONDS, self._limits.ttl_seconds)
                return None if is_in_time else Obstacle.UNCERTAIN
            if self._is_empty_by(sent + SHORTEST_TTL_SECONDS / 2):
                return None
            if not take_back():
                return None if self._is_empty_by(sent + SHORTEST_TTL_SECONDS) else Obstacle.UNCERTAIN
        return Obstacle.BACKLOG

    def _append(self, publish: Callable[[], Obstacle | None]) -> Obstacle | None:
        if self._limits.length == math.inf:
            return publish()

        ready, _ = self._probe.counts(self._queue)
        return Obstacle.FULL if ready + self._delayed >= self._limits.length else publish()

    def _is_empty_by(self, deadline: float) -> bool:
        while self._probe.counts(self._queue)[0] and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        return time.monotonic() < deadline
