"""Numbers, times and settings in the sentences of a plan."""

import json
from collections.abc import Mapping
from typing import Any

_UNITS = (("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1000))


def counted(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"


def duration(milliseconds: float) -> str:
    """In the largest unit that needs no rounding."""
    for unit, size in _UNITS:
        if milliseconds >= size and milliseconds % size == 0:
            return f"{milliseconds // size:,.0f} {unit}"
    return f"{milliseconds:,.0f} ms"


def value(setting: Any) -> str:
    """As JSON, so that an empty pattern and a number in quotes are recognized."""
    return "none" if setting is None else json.dumps(setting, ensure_ascii=False)


def settings(fields: Mapping[str, Any]) -> str:
    return ", ".join(f"{name} {value(setting)}" for name, setting in fields.items())


def differences(before: Mapping[str, Any], after: Mapping[str, Any]) -> str:
    """Empty if there is none."""
    changed = [name for name in {**before, **after} if before.get(name) != after.get(name)]
    return ", ".join(f"{name} {value(before.get(name))} -> {value(after.get(name))}" for name in changed)
