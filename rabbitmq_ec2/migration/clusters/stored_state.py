"""What a later call has to know: it stands on the target cluster, so that any machine can go on after a crash.

A global parameter holds it: times, and the waves that have moved. Where a connected service is comes from the
clusters, never from here.

Each source has its own entries. They are in the parameter `migration`, where earlier releases look for them, unless
another source's unfinished migration is using that. It also has the marks of all verified migrations.
"""

import json
from collections.abc import Collection, Iterable
from datetime import datetime
from typing import Any

from rabbitmq_ec2.migration.clusters import source_token
from rabbitmq_ec2.migration.clusters.global_parameters import load, now, store
from rabbitmq_ec2.migration.clusters.ledger_parts import Part, load_parts, store_parts
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Place

_SHARED = "migration"
_VERIFIED = "verified "

# These say whose the other entries are. Releases up to 0.11 wrote neither, and 0.12 only the cluster ID.
_SOURCE = "source "
_TWIN = "twin "  # followed by the source's token

WAVE = "battery {}"  # the entry of a wave that has moved, under its released name
ARRIVED = "arrived"  # from the end of `run` until a rollback begins


class Ledger:
    """Times by what happened in one source's migration, such as `federation`."""

    def __init__(self, sides: Sides) -> None:
        self._source = sides.source
        self._target = sides.target

    def read(self) -> dict[str, datetime]:
        """All entries."""
        _, parts = self._load(source_token.read(self._source))
        return {key: datetime.fromisoformat(value) for key, value in _entries(parts).items()}

    def note(self, *entries: str) -> None:
        """Write them down with the present time, unless they are there."""
        self.replace((), entries)

    def strike(self, *entries: str) -> None:
        """Take them out."""
        self.replace(entries, ())

    def replace(self, old: Collection[str], new: Collection[str]) -> None:
        """Strike and note, in one write unless the ledger is large. An entry that is in both keeps its time."""
        if not (old or new):
            return

        token = source_token.read(self._source)
        name, parts = self._load(token)
        kept = {key: value for key, value in _entries(parts).items() if key in new or key not in old}
        entries = {**dict.fromkeys(new, now()), **kept}
        if entries == _entries(parts):
            return

        if entries and not token:
            token = source_token.issue(self._source)
            name, parts = self._load(token)

        marks = {key: value for key, value in parts[0].items() if key.startswith(_VERIFIED)}
        owner = dict.fromkeys((_SOURCE + self._source.identity, _TWIN + token), now()) if entries else {}
        store_parts(self._target, name, parts, marks | owner, entries)

    def close(self, scope: str, *, is_verified: bool = False) -> None:
        """Remove all entries, and set or remove the mark of the migration that `scope` describes."""
        self.strike(*self.read())

        stored = load(self._target, _SHARED)
        mark = _VERIFIED + scope
        others = {key: value for key, value in stored.items() if key != mark}
        store(self._target, _SHARED, stored, {mark: now(), **stored} if is_verified else others)

    def is_verified(self, scope: str) -> bool:
        """Whether `close` has marked it, and no migration of this source has begun since."""
        return _VERIFIED + scope in load(self._target, _SHARED) and not self.read()

    def _load(self, token: str) -> tuple[str, list[Part]]:
        name, first = self._find(token)
        return name, load_parts(self._target, name, first)

    def _find(self, token: str) -> tuple[str, dict[str, Any]]:
        """The name and value of the parameter that has this source's entries, or will get them."""
        separate = f"{_SHARED}-source {self._source.identity}"
        owner = {_SOURCE + self._source.identity, _TWIN + token}

        possible = []
        for name in (_SHARED, separate, f"{separate} {token}"):
            stored = load(self._target, name)
            if _TWIN + token in stored:
                return name, stored
            if _owner(stored) <= owner:
                possible.append((name, stored))

        # What an earlier release has recorded for this cluster ID comes before a free parameter.
        return max(possible, key=lambda found: len(_owner(found[1])))


def entries_of(prefix: str, places: Iterable[Place]) -> list[str]:
    """An entry for each of these queues."""
    return [prefix + json.dumps(place) for place in places]


def places_of(prefix: str, entries: Iterable[str]) -> set[Place]:
    """The queues of the entries with this prefix."""
    pairs = (json.loads(entry.removeprefix(prefix)) for entry in entries if entry.startswith(prefix))
    return {(vhost, name) for vhost, name in pairs}


def _owner(stored: dict[str, Any]) -> set[str]:
    return {key for key in stored if key.startswith((_SOURCE, _TWIN))}


def _entries(parts: Iterable[Part]) -> dict[str, Any]:
    stored = {key: value for part in parts for key, value in part.items()}
    return {key: value for key, value in stored.items() if not key.startswith((_SOURCE, _TWIN, _VERIFIED))}
