"""Decides which way each queue's messages go: to the cluster on which its consumers are."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from rabbitmq_ec2.migration.clusters.view import Place, View
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.shovel.shovels import Direction


@dataclass(frozen=True)
class Intent:
    """What the running command knows beyond where the consumers are."""

    unconsumed: Mapping[Place, Direction] = field(default_factory=dict)
    """Where these queues' messages go while they have no consumer on either cluster."""
    moving: Mapping[Place, Direction] = field(default_factory=dict)
    """The way that these queues' consumers are going. An opposite shovel would lock out an exclusive one."""
    returning: Collection[Place] = ()
    """The target's messages belong to the source's consumers. In other queues, they may be federated copies."""
    kept: Collection[Place] = ()
    """These must not expire on the target during a rollback, although their consumers may be on neither cluster."""


def direction(place: Place, source: View, target: View, current: Direction | None, intent: Intent) -> Direction | None:
    """The shovel that a queue should have, given the `current` one. None while both sides have consumers."""
    on_source = bool(source.consumers.get(place))
    on_target = bool(target.consumers.get(place))
    wanted: Direction | None

    if on_target:
        wanted = None if on_source else "forward"
    elif on_source:
        wanted = "back" if current or place in intent.returning else None
    elif place in intent.unconsumed:
        wanted = intent.unconsumed[place]
    else:
        wanted = current if intent.moving.get(place, current) == current else None

    emptied = source if wanted == "forward" else target
    queue = emptied.queues.get(place)
    return wanted if queue and queue.is_movable and place not in emptied.relayed else None


def delay_queues(migration: Migration, source: View, target: View, of: View) -> set[Place]:
    """The queues `of` one side whose messages are meant to expire into others. Moved, they would wait anew."""
    work_queues = {*migration.queues(), *source.consumers, *target.consumers}
    vhosts = migration.vhosts()
    return {place for place, queue in of.queues.items() if place[0] in vhosts and queue.forwards_expired} - work_queues


def unmoved_queues(migration: Migration, source: View, target: View) -> list[Place]:
    """The queues of services that are connected only to the source. One that polls has no consumer there."""
    services = migration.services.items()
    return queues_of(migration, [name for name, one in services if source.of(name, one) and not target.of(name, one)])


def queues_of(migration: Migration, services: Collection[str]) -> list[Place]:
    """The queues that only these services consume."""
    return [place for place, names in migration.queues().items() if all(name in services for name in names)]
