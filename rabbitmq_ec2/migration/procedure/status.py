"""Where everything is at this moment: services, links, shovels, and every message that waits."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from rabbitmq_ec2.migration.clusters.claim import Claim
from rabbitmq_ec2.migration.clusters.sides import Side, Sides
from rabbitmq_ec2.migration.clusters.view import View, look
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.progress import missing
from rabbitmq_ec2.migration.plan.waves import Wave
from rabbitmq_ec2.migration.procedure.leftovers import lifted_limits
from rabbitmq_ec2.migration.procedure.stalls import stalled_consumers
from rabbitmq_ec2.migration.shovel.directions import Intent
from rabbitmq_ec2.migration.shovel.early_publishers import EarlyPublishers
from rabbitmq_ec2.migration.shovel.expiry import Expirations, expired_queues
from rabbitmq_ec2.migration.shovel.following import wanted_shovels
from rabbitmq_ec2.migration.shovel.renewal import Renewal
from rabbitmq_ec2.migration.shovel.shovels import Shovels
from rabbitmq_ec2.migration.shovel.waiting_reasons import Obstacle, Obstacles, described


@dataclass(frozen=True)
class Waiting:
    """A queue with messages in it."""

    side: str
    vhost: str
    queue: str
    ready: int
    unacknowledged: int
    """Delivered to a consumer, which has not said that it is done."""
    consumers: int
    delayed: int = 0
    """Waiting in the queue for a retry or a delivery time."""

    def __str__(self) -> str:
        delayed = f"{self.delayed} delayed, " if self.delayed else ""
        return (
            f"{self.queue} in {self.vhost}: {self.ready} ready, {self.unacknowledged} unacknowledged, {delayed}"
            f"{self.consumers} consumers"
        )


@dataclass(frozen=True)
class Status:
    """Counts are as old as the clusters' statistics: 5 s, or what those are configured to."""

    batteries: Sequence[str]  # the released JSON key
    links: Sequence[str]
    shovels: Sequence[str]
    waiting: Sequence[Waiting]
    obstacles: Sequence[str] = ()
    warnings: Sequence[str] = ()
    lifted_limits: Sequence[str] = ()

    def lines(self) -> list[str]:
        """For people."""
        found = [f"wave {number}: {where}" for number, where in enumerate(self.batteries, 1)]
        found += [f"link: {link}" for link in self.links] + [f"shovel: {name}" for name in self.shovels]
        found += [*self.lifted_limits, *self.obstacles, *(f"warning: {text}" for text in self.warnings)]
        found += [f"on the {waiting.side}, {waiting}" for waiting in self.waiting]
        return found if self.waiting else [*found, "no message waits on either side"]


def status(
    migration: Migration, sides: Sides, plan: Collection[Wave], federation: Federation, absent: Collection[str] = ()
) -> Status:
    """Reads both clusters; changes nothing."""
    source, target = look(sides.source), look(sides.target)
    shovels = Shovels(sides).there()

    def where(wave: Wave) -> str:
        away = {side: missing(wave, side, source, target, absent) for side in ("target", "source")}
        side = min(away, key=lambda side: len(away[side]))
        but = "; ".join(f"{name}: {why}" for name, why in away[side].items())
        return f"on the {side}" + (f", but {but}" if but else "")

    return Status(
        batteries=[where(wave) for wave in plan],
        links=[f"down: {link}" for link in federation.troubles()] or (["all run"] if federation.left() else []),
        warnings=[
            *Claim(migration, sides).rivals(),
            *federation.warnings(),
            *expired_queues(migration, source, target),
            *Expirations(migration, sides).losses(source, target),
            *filter(None, map(Obstacles(migration, sides, source, target).risk_of_loss, shovels)),
            *Renewal(sides).warnings(migration, source),
            *stalled_consumers(migration.queues(), sides.target, target),
            *EarlyPublishers(migration, sides).warnings(source, target),
        ],
        shovels=[shovel.name for shovel in shovels],
        waiting=[*_waiting(sides.source), *_waiting(sides.target)],
        obstacles=_obstacles(migration, sides, source, target),
        lifted_limits=lifted_limits(sides),
    )


def _obstacles(migration: Migration, sides: Sides, source: View, target: View) -> list[str]:
    existing = Shovels(sides).there()
    obstacles = Obstacles(migration, sides, source, target)
    if any(map(obstacles.has_backlog, existing)):
        obstacles.watch_for_failures()

    intent = Intent(returning=EarlyPublishers(migration, sides).stranded(source, target))

    found = {}
    for shovel in wanted_shovels(migration, source, target, existing, intent):
        if shovel in existing:
            found[shovel] = obstacles.to_starting(shovel) or obstacles.to_delivering(shovel)
        elif obstacles.has_backlog(shovel):
            command = "run" if shovel.direction == "forward" else "back WAVE"
            unstarted = Obstacle(f"its consumers are on the other cluster. `migrate {command}` starts its shovel.")
            found[shovel] = obstacles.to_starting(shovel) or unstarted
    return described({shovel: obstacle for shovel, obstacle in found.items() if obstacle})


def _waiting(side: Side) -> list[Waiting]:
    columns = "vhost,name,messages_ready,messages_unacknowledged,consumers,messages_delayed"
    found = (
        Waiting(
            side.name,
            item["vhost"],
            item["name"],
            item.get("messages_ready", 0),
            item.get("messages_unacknowledged", 0),
            item.get("consumers", 0),
            item.get("messages_delayed", 0),
        )
        for item in side.broker.get(f"queues?columns={columns}", list)
    )
    return [waiting for waiting in found if waiting.ready or waiting.unacknowledged or waiting.delayed]
