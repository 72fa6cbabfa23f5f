"""Spreads a ledger over several global parameters once it outgrows one. All functions raise Unreachable.

The first part has the ledger's own name and format, so a ledger that fits is stored as earlier releases stored it.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any

from rabbitmq_ec2.migration.clusters.global_parameters import load, store
from rabbitmq_ec2.migration.clusters.sides import Side

PART_BYTES = 96 * 1024
"""Of JSON in one parameter. RabbitMQ 4.4 allows 128 KiB (`runtime_parameters.global.max_value_size`), and its own
encoding takes a few more bytes for each entry."""

Part = dict[str, Any]


def load_parts(side: Side, name: str, first: Part) -> list[Part]:
    """The parameter's value `first`, and the parts that follow it."""
    parts = [first]
    while first and (value := load(side, _name(name, len(parts)))):
        parts.append(value["entries"])
    return parts


def store_parts(side: Side, name: str, old: Sequence[Part], header: Part, entries: Part) -> None:
    """Replace what `load_parts` has returned. `header` stays in the first part.

    An interruption can leave entries that were to be removed, or leave out new ones, but it loses no other.
    """
    new = _arrange(old, header, entries)
    indexes = range(max(len(old), len(new)))

    # The parts that gain come first, unless they also hand entries on. The header is the last to go.
    fitting = (index for index in indexes if _size(_part(old, index)) <= PART_BYTES)
    gaining = [index for index in fitting if _part(new, index).keys() - _part(old, index).keys()]
    for index in [*gaining, *(index for index in reversed(indexes) if index not in gaining)]:
        store(side, _name(name, index), _value(old, index), _value(new, index))


def _arrange(old: Sequence[Part], header: Part, entries: Part) -> list[Part]:
    """An entry stays in its part, unless that was written without a limit and is too large."""
    parts = [dict(header), *({} for _ in old[1:])]
    sizes = [_size(part) for part in parts]
    unplaced = dict(entries)

    for index, stored in enumerate(old):
        for key in (key for key in stored if key in unplaced):
            sizes[index] += _size({key: unplaced[key]})
            if sizes[index] <= PART_BYTES:
                parts[index][key] = unplaced.pop(key)

    for key, value in unplaced.items():
        size = _size({key: value})
        index = next((index for index, used in enumerate(sizes) if used + size <= PART_BYTES), len(parts))
        if index == len(parts):
            parts.append({})
            sizes.append(0)
        parts[index][key] = value
        sizes[index] += size

    while parts and not parts[-1]:
        parts.pop()
    return parts


def _size(part: Mapping[str, Any]) -> int:
    return len(json.dumps(part))


def _part(parts: Sequence[Part], index: int) -> Part:
    return parts[index] if index < len(parts) else {}


def _value(parts: Sequence[Part], index: int) -> dict[str, Any]:
    """A later part is wrapped, so that an empty one still leads to the next."""
    return {"entries": parts[index]} if 0 < index < len(parts) else _part(parts, index)


def _name(name: str, index: int) -> str:
    return f"{name} part {index + 1}" if index else name
