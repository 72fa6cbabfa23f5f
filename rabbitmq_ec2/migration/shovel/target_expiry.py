"""Notices that one of the services' queues has expired on the target with a backlog.

That can happen while no command runs, as when its consumers return to the source and its shovel goes on filling it. So
the ledger keeps what each queue held when it was last seen, and the counts that show whether it has received more.
"""

import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import cached_property
from hashlib import sha256

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.migration.clusters import queue_marks, source_token
from rabbitmq_ec2.migration.clusters.publish_counts import published
from rabbitmq_ec2.migration.clusters.sides import PREFIX, Sides
from rabbitmq_ec2.migration.clusters.stored_state import Ledger, entries_of
from rabbitmq_ec2.migration.clusters.view import Place, View
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.waves import feeds
from rabbitmq_ec2.migration.shovel.early_publishers import EarlyPublishers
from rabbitmq_ec2.migration.shovel.shovels import Shovel, Shovels

EXPIRED = "target expired "
"""The prefix of the ledger entry for a queue that has expired with its backlog."""

_SEEN = "target seen "
_STORED = ("vhost", "name", "is_marked", "is_in_use", "has_backlog", "published", "shoveled", "shovel_channels")
"""The fields in an entry with the prefix _SEEN. Earlier releases read them by position, so others need a new prefix."""

_STATISTICS_LAG = timedelta(seconds=15)
"""A quorum queue's length can be 10 s older than the counts of what it has received."""


@dataclass(frozen=True)
class _Sighting:
    """An expiring queue of the target, as a command last saw it."""

    vhost: str
    name: str
    is_marked: bool
    is_in_use: bool
    """Whether it has had consumers, publishers or a shovel on the target."""
    has_backlog: bool
    published: int | None
    """Messages that its exchanges on the target had taken. None if that is unknown."""
    shoveled: int | None
    """Acknowledgments of the source's queue. None if no shovel brought its messages."""
    shovel_channels: str
    """A digest of their deliveries, which tells the shovel's share from that of consumers that have returned."""

    @property
    def entry(self) -> str:
        """Its entry in the ledger."""
        return _SEEN + json.dumps([getattr(self, name) for name in _STORED])

    @classmethod
    def of(cls, entry: str) -> _Sighting:
        """The inverse of `entry`."""
        return cls(**dict(zip(_STORED, json.loads(entry.removeprefix(_SEEN)), strict=True)))


class TargetExpiry:
    """Each method can be repeated, and raises Unreachable."""

    def __init__(self, migration: Migration, sides: Sides) -> None:
        self._migration = migration
        self._sides = sides
        self._ledger = Ledger(sides)
        self._early = EarlyPublishers(migration, sides)

    def record(self, source: View, target: View) -> None:
        """Record the queues that have expired with a backlog, and what the others hold."""
        entries = self._ledger.read()
        before = self._sightings(entries)
        present = [target.queues[place] for place in self._migration.queues() if place in target.queues]
        expiring = {(queue.vhost, queue.name) for queue in present if queue.expires and queue.is_movable}
        if not (before or expiring):
            return

        self._ledger.note(*entries_of(EXPIRED, self.vanished(source, target)))

        # An unavailable queue reports neither its length nor its policy.
        unknown = {place for place in before if place in target.queues and not target.queues[place].has_statistics}
        gone = self._gone(before, target)
        marked = queue_marks.mark(self._sides.target, expiring, source_token.issue(self._sides.source))
        shovels = Shovels(self._sides).there()
        channels = self._shovel_channels(expiring)
        in_use = {*target.consumers, *self._early.fed_on(target), *(shovel.place for shovel in shovels)}
        in_use |= {place for place, seen in before.items() if seen.is_in_use} - gone
        only_copies = self._early.copied() - in_use

        seen = [before[place] for place in unknown - gone]
        for place in expiring - (unknown - gone):
            has_shovel = Shovel(*place, "forward") in shovels
            sighting = _Sighting(
                vhost=place[0],
                name=place[1],
                is_marked=place in marked,
                is_in_use=place in in_use,
                has_backlog=bool(target.messages[place]) and place not in only_copies,
                published=self._published(place, target),
                shoveled=_acknowledged(place, source) if has_shovel else None,
                shovel_channels=channels.get(place, ""),
            )
            earlier = None if place in gone else before.get(place)
            if earlier and place not in only_copies and _may_lag(earlier, sighting, entries[earlier.entry], target):
                sighting = replace(sighting, has_backlog=True)
            seen.append(sighting)

        self._ledger.replace([one.entry for one in before.values()], [one.entry for one in seen])

    def vanished(self, source: View, target: View) -> set[Place]:
        """The queues that have expired since `record`, unless they were empty and have received nothing since."""
        before = self._sightings(self._ledger.read())
        return {place for place in self._gone(before, target) if self._had_messages(before[place], source, target)}

    def _gone(self, before: Mapping[Place, _Sighting], target: View) -> set[Place]:
        marked = {place for place, seen in before.items() if seen.is_marked}
        still_marked = queue_marks.marked(self._sides.target, marked, source_token.read(self._sides.source))
        return (before.keys() - target.queues.keys()) | (marked - still_marked)

    def _had_messages(self, seen: _Sighting, source: View, target: View) -> bool:
        place = (seen.vhost, seen.name)
        if seen.has_backlog or self._was_shoveled(seen, source):
            return True

        # The originals of federated copies are on the source.
        has_publisher = place in self._early.fed_on(target)
        if place in self._early.copied() and not (seen.is_in_use or has_publisher):
            return False

        count = self._published(place, target)
        if count is None or seen.published is None:
            return seen.is_in_use or has_publisher
        return count != seen.published

    def _was_shoveled(self, seen: _Sighting, source: View) -> bool:
        if seen.shoveled is None:
            return False
        if not self._sides.source.has_message_rates:
            return True

        place = (seen.vhost, seen.name)
        was_idle = seen.shovel_channels == self._shovel_channels([place]).get(place)
        return not was_idle and seen.shoveled != _acknowledged(place, source)

    def _shovel_channels(self, places: Collection[Place]) -> dict[Place, str]:
        """A digest for each queue whose shovel is connected to the source."""
        by_user = {Shovel(*place, "forward").user: place for place in places}
        found: dict[Place, list[tuple[str, int]]] = {}
        for item in self._sides.source.broker.get("channels?columns=name,user,message_stats.deliver_get", list):
            if place := by_user.get(item.get("user", "").removeprefix(PREFIX)):
                deliveries = (item.get("message_stats") or {}).get("deliver_get", 0)
                found.setdefault(place, []).append((item["name"], deliveries))

        return {place: sha256(repr(sorted(channels)).encode()).hexdigest()[:8] for place, channels in found.items()}

    def _published(self, place: Place, target: View) -> int | None:
        vhost, _ = place
        exchanges = {exchange for exchange, queue in self._feeds if queue == place}
        if any(one.vhost == vhost and "amq.default" in one.publishes for one in self._migration.services.values()):
            exchanges.add((vhost, ""))
        return published(self._sides.target, target, vhost, exchanges)

    def _sightings(self, entries: Mapping[str, datetime]) -> dict[Place, _Sighting]:
        found = (_Sighting.of(entry) for entry in entries if entry.startswith(_SEEN))
        listed = self._migration.queues()
        return {(one.vhost, one.name): one for one in found if (one.vhost, one.name) in listed}

    @cached_property
    def _feeds(self) -> set[tuple[Place, Place]]:
        """Of both clusters, because an expired queue takes its bindings along."""
        sides = (self._sides.source, self._sides.target)
        bindings = [binding for side in sides for binding in listings.bindings(side.broker)[0]]
        return feeds(binding for binding in bindings if not binding["source"].startswith(PREFIX))


def _may_lag(earlier: _Sighting, current: _Sighting, since: datetime, target: View) -> bool:
    """Whether the queue may hold messages that its length does not show yet."""
    place = (current.vhost, current.name)
    if place in target.consumers or place in target.shoveled:
        return False

    has_received = (earlier.published, earlier.shoveled or 0) != (current.published, current.shoveled or 0)
    return has_received or (earlier.has_backlog and datetime.now(UTC) - since < _STATISTICS_LAG)


def _acknowledged(place: Place, source: View) -> int:
    return source.queues[place].acknowledged if place in source.queues else 0
