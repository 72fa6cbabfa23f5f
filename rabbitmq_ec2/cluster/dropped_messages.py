"""The messages without a confirm that full queues have refused, and that nothing has kept.

The node of each publisher counts them (plugin/src/safeguards/safeguard_dropped.erl).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple


class Dropped(NamedTuple):
    """Those of one queue."""

    vhost: str
    name: str
    last_hour: int = 0
    last_minutes: int = 0
    """In the last five."""


def dropped_messages(nodes: Iterable[Mapping[str, Any]]) -> list[Dropped]:
    """The sums over these answers of `Broker.plugin_status`, the highest first."""
    found: dict[tuple[str, str], Dropped] = {}
    for node in nodes:
        for item in node.get("dropped_messages", ()):
            key = (item["vhost"], item["name"])
            known = found.get(key, Dropped(*key))
            found[key] = Dropped(*key, known.last_hour + item["last_hour"], known.last_minutes + item["last_minutes"])
    return sorted(found.values(), key=lambda one: (-one.last_hour, one))
