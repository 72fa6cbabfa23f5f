"""A dead letter: where it came from, why, and the message that it was before."""

import copy
import math
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from messaging import delayed_retries
from messaging.properties import text
from messaging.terminal import printable
from messaging.worker import PREFIX

PAYLOAD_START = 100
"""Bytes of a payload that are shown."""

DEATH_HEADERS = ("x-death", "x-first-death-", "x-last-death-", "x-delivery-count", "x-acquired-count")
"""What brokers note down of a message's fate. A replayed one begins anew."""

ROUTING_HEADERS = ("CC", "BCC")
"""More routing keys of the sender. A replayed message is for one queue; the others have their copies."""

IMMEDIATE_NACK = ("immediateNack", "xDeath")
"""Rascal rejects a message with this mark unhandled. It removes the mark only if `x-death` shows that rejection."""


@dataclass(frozen=True)
class DeadLetter:
    """One message of a dead-letter queue, by its last death: the broker's `x-death`, or a worker's `x-failed-*`."""

    queue: str
    """Where it came from; empty for a message that was published here directly."""
    reason: str
    """`rejected`, `expired`, `maxlen` or `delivery_limit` from the broker; a sentence from a worker."""
    since: datetime | None
    exchange: str
    routing_keys: tuple[str, ...]
    """Where it was published first."""
    message_id: str
    headers: dict[str, Any]
    """The sender's own."""
    payload_start: str

    def as_dict(self) -> dict[str, Any]:
        """For JSON."""
        return {**vars(self), "headers": _for_json(self.headers), "since": self.since and self.since.isoformat()}


def read(properties: Any, body: bytes) -> DeadLetter:
    """The dead letter that a delivery holds."""
    headers = properties.headers or {}
    death = _death(headers)
    time, keys = death.get("time"), death.get("routing-keys")
    return DeadLetter(
        queue=text(death.get("queue")),
        reason=text(death.get("reason", getattr(properties, "decode_error", ""))),
        since=time.replace(tzinfo=time.tzinfo or UTC) if isinstance(time, datetime) else None,
        exchange=text(death.get("exchange")),
        routing_keys=tuple(map(text, keys)) if isinstance(keys, list) else (),
        message_id=text(properties.message_id),
        headers=_own(headers),
        payload_start=body[:PAYLOAD_START].decode("utf-8", "backslashreplace"),
    )


def revived(properties: Any) -> Any:
    """The properties with which a message goes back to its queue: as they were, without the marks of its death.

    Nor with its user: RabbitMQ refuses a message whose `user_id` is not the one who publishes it.
    """
    fresh = copy.copy(properties)
    fresh.headers = {key: value for key, value in _own(properties.headers or {}).items() if key not in ROUTING_HEADERS}
    fresh.headers = _without_immediate_nack(fresh.headers)
    fresh.user_id = None
    return fresh


def with_route(properties: Any, letter: DeadLetter) -> Any:
    """Adds the original route as a delayed retry carries it, so that a `Worker` gives it to the handler.

    Over AMQP, only the default exchange reaches a single queue, and that replaces the route.
    """
    key = next(iter(letter.routing_keys), "")
    if not letter.exchange and key in ("", letter.queue):
        return properties

    fields = {"count": 0, "exchange": letter.exchange, "routing-key": key}
    routed = copy.copy(properties)
    routed.headers = {delayed_retries.PREFIX + name: value for name, value in fields.items()} | properties.headers
    return routed


def is_scheduled(properties: Any) -> bool:
    """Whether a quorum queue of RabbitMQ 4.4 may hold the message back."""
    due = (properties.headers or {}).get("x-opt-delivery-time")
    if isinstance(due, datetime):  # AMQP 0-9-1 timestamps are in seconds
        return due.replace(tzinfo=due.tzinfo or UTC) > datetime.now(UTC)
    return isinstance(due, int) and due > 1000 * datetime.now(UTC).timestamp()


def origin(queue: str, reason: str) -> str:
    """In words."""
    return f"from {queue}, {reason}" if queue else "published here directly"


def described(letter: DeadLetter) -> list[str]:
    """All that is known of it, in lines for people."""
    facts = {
        "since": letter.since and letter.since.isoformat(),
        "published to": route(letter.exchange, letter.routing_keys) if letter.queue else "",
        "message id": letter.message_id,
        "headers": letter.headers,
        "payload": repr(letter.payload_start),
    }
    return block(origin(letter.queue, letter.reason), facts)


def route(exchange: str, routing_keys: Iterable[str]) -> str:
    """In words."""
    return f"{exchange or 'the default exchange'}, routing key {', '.join(routing_keys)}"


def block(heading: str, facts: Mapping[str, object]) -> list[str]:
    """Lines that are safe to print: the heading, and below it the facts that are not empty."""
    lines = [heading, *(f"  {name:<13} {value}" for name, value in facts.items() if value)]
    return [printable(line) for line in lines]


def _for_json(value: Any) -> Any:
    if isinstance(value, dict):
        return {text(name): _for_json(each) for name, each in value.items()}
    if isinstance(value, list):
        return [_for_json(each) for each in value]
    is_json = math.isfinite(value) if isinstance(value, float) else isinstance(value, str | int | None)
    return value if is_json else str(value)


def _own(headers: dict[str, Any]) -> dict[str, Any]:
    # A worker's dead letter that died once more: the broker's marks are the last, the worker's are still content.
    marks = DEATH_HEADERS if headers.get("x-death") else (*DEATH_HEADERS, PREFIX)
    return {key: value for key, value in headers.items() if not text(key).startswith(marks)}


def _without_immediate_nack(headers: dict[str, Any]) -> dict[str, Any]:
    def unmarked(recovery: Any) -> Any:
        if not isinstance(recovery, dict):
            return recovery
        return {name: value for name, value in recovery.items() if name not in IMMEDIATE_NACK}

    match headers.get("rascal"):
        case {"recovery": dict() as by_queue, **others}:
            recoveries = {queue: unmarked(recovery) for queue, recovery in by_queue.items()}
            return {**headers, "rascal": {**others, "recovery": recoveries}}
    return headers


def _death(headers: dict[str, Any]) -> dict[str, Any]:
    """As an entry of `x-death`."""
    match headers.get("x-death"):
        case [dict() as last, *_]:
            return last
    if f"{PREFIX}queue" not in headers:
        return {}
    failed = {key.removeprefix(PREFIX): value for key, value in headers.items() if text(key).startswith(PREFIX)}
    at = failed.get("at")
    return {
        "queue": failed["queue"],
        "reason": failed.get("reason", ""),
        "time": datetime.fromtimestamp(at, UTC) if isinstance(at, int) and 0 <= at < 2**33 else None,
        "exchange": failed.get("exchange", ""),
        "routing-keys": [failed.get("routing-key", "")],
    }
