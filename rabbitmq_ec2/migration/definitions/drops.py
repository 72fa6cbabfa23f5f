"""Whether a queue's effective settings on the target drop confirmed messages that those on the source keep."""

import math
import re
from collections.abc import Iterator, Mapping
from typing import Any

from rabbitmq_ec2.cluster.policy_choice import QUORUM, STREAM

LENGTHS = ("max-length", "max-length-bytes")
LIFETIMES = ("message-ttl", "expires")

SMALL_MESSAGE_BYTES = 64
LARGE_MESSAGE_BYTES = 1024**2
"""The range of a queue's average message size, by which a limit in messages is compared with one in bytes."""

HEADER_BYTES = 1024
"""What a message can add to a quorum queue's byte limit by moving there.

That limit includes properties and headers, unlike a classic queue's, and a shovel turns earlier deaths into headers.
"""

_AGE_SECONDS = {"s": 1, "m": 60, "h": 3600, "D": 86400, "M": 30 * 86400, "Y": 365 * 86400}

Settings = Mapping[str, Any]
"""A queue's policies and arguments combined, by policy key."""


def dropping_keys(
    before: Settings, after: Settings, kind: str, *, has_dead_lettering: bool, added_bytes: int
) -> Iterator[str]:
    """The keys whose change does that. The other arguments describe the queue and each message on the target."""
    if kind == STREAM:
        yield from _lowered(before, after, "max-length-bytes", "max-age")
        return

    # A queue that rejects publishes confirms nothing that it cannot keep.
    if after.get("overflow") == "drop-head":
        yield from _lowered(_most_held(before, added_bytes), after, *LENGTHS)
        if before.get("overflow", "drop-head") != "drop-head":
            yield "overflow"

    yield from _lowered(before, after, *LIFETIMES)
    if kind == QUORUM and not has_dead_lettering:
        yield from _lowered(before, after, "delivery-limit")


def _most_held(settings: Settings, added_bytes: int) -> Settings:
    """Each of the two length limits also bounds the other."""
    messages, size = (_limit(settings.get(key)) for key in LENGTHS)
    held = min(messages, size / SMALL_MESSAGE_BYTES)
    added = held * added_bytes if math.isfinite(held) else 0
    return {"max-length": held, "max-length-bytes": min(size + added, messages * LARGE_MESSAGE_BYTES)}


def _lowered(before: Settings, after: Settings, *keys: str) -> list[str]:
    return [key for key in keys if _limit(after.get(key)) < _limit(before.get(key))]


def _limit(value: Any) -> float:
    if isinstance(value, str) and (age := re.fullmatch(r"([0-9]{1,20})([smhDMY])", value)):
        return int(age[1]) * _AGE_SECONDS[age[2]]
    return value if isinstance(value, int | float) and value >= 0 else math.inf
