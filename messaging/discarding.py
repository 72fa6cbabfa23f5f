"""Selects parked events that can never be published, so that an operator can delete them."""

import base64
import json
import os
from collections.abc import Sequence
from functools import partial
from itertools import chain

from messaging import schema
from messaging.parking import events
from messaging.store import Store, Stored


def select(outbox: Store, event_id: str, key: str | None, *, allow_several: bool) -> list[Stored]:
    """The parked events with this ID. Raises ValueError if there is none, or if deleting them may be a mistake."""
    found = [
        item for item in events(outbox, schema.parked) if item["id"] == event_id and key in (None, item.get("key"))
    ]
    if not found:
        with_key = "" if key is None else f" and the key {key!r}"
        raise ValueError(
            f"no parked event has the ID {event_id!r}{with_key}: list them with `parked`. If it is pending, `park` it"
        )
    if len(found) > 1 and not allow_several:
        raise ValueError(f"{len(found)} parked events have the ID {event_id!r}: choose one with --key, or pass --all")

    _require_first_of_key(outbox, found)
    return found


def _require_first_of_key(outbox: Store, chosen: Sequence[Stored]) -> None:
    """A later event was never tried. It is also the link by which the next one waits for those ahead."""
    positions = {item["sk"] for item in chosen}
    last_of_key = {item["key"]: item for item in chosen if "key" in item}
    if not last_of_key:
        return

    for other in chain(events(outbox, schema.pending), events(outbox, schema.parked)):
        item = last_of_key.get(other.get("key"))
        if item and other["sk"] < item["sk"] and other["sk"] not in positions:
            raise ValueError(
                f"event {item['id']!r} only waits behind {other['id']!r}, which must be published or discarded first"
            )


def save(items: Sequence[Stored], path: str) -> None:
    """Write events as JSON to a new file that only its owner can read. Raises OSError."""
    documents = [{**item, "body": base64.b64encode(bytes(item["body"])).decode()} for item in items]

    with open(path, "x", encoding="utf-8", opener=partial(os.open, mode=0o600)) as file:
        json.dump(documents, file, indent=2, default=int)  # DynamoDB's numbers are Decimals
        file.flush()
        os.fsync(file.fileno())
