"""Starts, turns and stops shovels, so that every queue's messages follow its consumers."""

import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from rabbitmq_ec2.cluster.errors import Rejected, Unreachable
from rabbitmq_ec2.migration.clusters.claim import Claim
from rabbitmq_ec2.migration.clusters.delivery_limits import DeliveryLimits, fixed_limit
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Place, View, look
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.shovel.directions import Intent, direction, unmoved_queues
from rabbitmq_ec2.migration.shovel.early_publishers import EarlyPublishers
from rabbitmq_ec2.migration.shovel.expiry import Expirations
from rabbitmq_ec2.migration.shovel.shovels import Direction, Options, Shovel, Shovels
from rabbitmq_ec2.migration.shovel.waiting_copies import WaitingCopies
from rabbitmq_ec2.migration.shovel.waiting_reasons import Obstacle, Obstacles
from rabbitmq_ec2.operations.errors import OperationError

STRANDED_SECONDS = 5.0
"""How long messages wait on the target before they go to consumers on the source, who may be about to move."""

STARTING_SECONDS = 15.0
"""For a new shovel to connect and appear in the statistics."""

REQUEUE_SECONDS = 2.0
"""For a queue to take back the messages of a shovel that has disconnected."""


@dataclass(frozen=True)
class Outcome:
    """The result of one pass."""

    shovels: Sequence[Shovel]
    stopped: Sequence[Shovel]
    obstacles: Mapping[Shovel, Obstacle]


class Follower:
    """Works from what the clusters show, so any command can continue where another was killed."""

    def __init__(self, migration: Migration, sides: Sides) -> None:
        self._migration = migration
        self._sides = sides
        self._shovels = Shovels(sides)
        self._early = EarlyPublishers(migration, sides)
        self._claim = Claim(migration, sides)
        self._expirations = Expirations(migration, sides)
        self._copies = WaitingCopies(migration, sides)
        self._stranded_since: dict[Place, float] = {}
        self._wanted_since: dict[Shovel, float] = {}
        self._once_locked: set[Place] = set()

    def follow(self, source: View, target: View, intent: Intent) -> Outcome:
        """Make one pass over all queues. A queue that cannot have its shovel delays no other.

        Raises Unreachable, or OperationError if another migration has taken over.
        """
        self._claim.confirm()
        self._copies.observe(source, target, intent.kept)
        self._copies.renew()

        existing = self._shovels.options()
        limits = self._limits()
        obstacles = Obstacles(self._migration, self._sides, source, target)

        unmoved = unmoved_queues(self._migration, source, target)
        unconsumed = {place: way for place, way in intent.unconsumed.items() if way == "back" or place not in unmoved}
        intent = replace(intent, unconsumed=unconsumed, returning={*intent.returning, *self._stranded(source, target)})
        intent = replace(intent, moving={**self._exclusive_moves(source, target), **intent.moving})
        wanted = wanted_shovels(self._migration, source, target, list(existing), intent)
        refused = {shovel: obstacle for shovel in wanted if (obstacle := obstacles.to_starting(shovel))}
        allowed = [shovel for shovel in wanted if shovel not in refused]

        vhosts = self._migration.vhosts()
        kept = [*allowed, *(shovel for shovel in refused if self._prevents_expiry(shovel, source, target))]
        stopped = [shovel for shovel in existing if shovel.vhost in vhosts and shovel not in kept]
        for shovel in stopped:
            self._shovels.stop(shovel)
            self._copies.renew()

        # Each shovel can take seconds to start on a busy cluster, and a queue without a consumer may be expiring.
        for shovel in sorted(allowed, key=lambda one: not one.ends(source, target)[0].queues[one.place].expires):
            emptied, _ = shovel.ends(source, target)
            try:
                if limits[shovel.direction].lift(emptied.queues[shovel.place]):
                    self._ensure(shovel, existing, source, target, intent)
            except Rejected as error:
                refused[shovel] = Obstacle(f"its shovel cannot be set up: {error}", is_permanent=True)
            except OperationError as error:
                refused[shovel] = Obstacle(f"{error.message}. {error.remedy}", is_permanent=True)
            self._copies.renew()

        # The limit of a shovel that has just stopped is restored in the next pass.
        for way, limit in limits.items():
            limit.restore(but={shovel.place for shovel in (*existing, *allowed) if shovel.direction == way})

        self._expirations.record(source, target)

        stuck = self._stuck(allowed, obstacles)
        holding = {shovel: obstacle for shovel, obstacle in refused.items() if obstacles.has_backlog(shovel)}
        return Outcome(self._shovels.there(), stopped, stuck | holding)

    def look(self) -> tuple[View, View]:
        """The source and the target, for a pass. Raises Unreachable, but keeps the copies that the last pass needed."""
        try:
            return look(self._sides.source), look(self._sides.target)
        except Unreachable:
            self._copies.renew()
            raise

    def remove_all(self) -> None:
        """Remove every shovel and what it needed. Messages stay where they are."""
        for shovel in self._shovels.there():
            self._shovels.stop(shovel)
        self._shovels.dismiss_idle_users()

        for limits in self._limits().values():
            if limits.lifted():
                time.sleep(REQUEUE_SECONDS)
                limits.restore()

    def _limits(self) -> dict[Direction, DeliveryLimits]:
        """Those of the cluster that each direction empties."""
        return {"forward": DeliveryLimits(self._sides.source), "back": DeliveryLimits(self._sides.target)}

    def _prevents_expiry(self, shovel: Shovel, source: View, target: View) -> bool:
        """Whether it must outlast its destination. Consumers declare that again, but not the queue that feeds it."""
        emptied, filled = shovel.ends(source, target)
        is_needed = emptied.queues[shovel.place].expires and shovel.place not in filled.queues
        return is_needed and self._shovels.has_inlet(shovel)

    def _ensure(
        self, shovel: Shovel, existing: Mapping[Shovel, Options | None], source: View, target: View, intent: Intent
    ) -> None:
        emptied, filled = shovel.ends(source, target)
        current = existing.get(shovel)
        is_consumed = bool(filled.consumers.get(shovel.place))

        if current:
            must_not_pause = current.pauses and not is_consumed and shovel.place in intent.unconsumed
            is_intact = shovel.place in emptied.shoveled or self._shovels.is_intact(shovel)
            if is_intact and not must_not_pause:
                return

        if shovel in existing:
            self._shovels.stop(shovel)

        options = Options(
            pauses=shovel.direction == "forward" and is_consumed and not emptied.queues[shovel.place].expires,
            reconnects=fixed_limit(emptied.queues[shovel.place]) is None,
        )
        self._shovels.start(shovel, source, target, options)

    def _stuck(self, shovels: Sequence[Shovel], obstacles: Obstacles) -> dict[Shovel, Obstacle]:
        now = time.monotonic()
        self._wanted_since = {shovel: self._wanted_since.get(shovel, now) for shovel in shovels}
        return {
            shovel: obstacle
            for shovel, since in self._wanted_since.items()
            if (obstacle := obstacles.to_delivering(shovel, is_new=now - since < STARTING_SECONDS))
        }

    def _stranded(self, source: View, target: View) -> list[Place]:
        places = self._early.stranded(source, target)
        now = time.monotonic()
        self._stranded_since = {place: self._stranded_since.get(place, now) for place in places}
        return [place for place, since in self._stranded_since.items() if now - since >= STRANDED_SECONDS]

    def _exclusive_moves(self, source: View, target: View) -> dict[Place, Direction]:
        """An exclusive consumer may move before its wave. A queue that would expire keeps its shovel until then."""
        self._once_locked.update(source.locked)
        places = self._once_locked & target.queues.keys()
        return {place: "forward" for place in places if not target.queues[place].expires}


def wanted_shovels(
    migration: Migration, source: View, target: View, existing: Sequence[Shovel], intent: Intent
) -> list[Shovel]:
    """The shovels that the queues in the sheet's virtual hosts should have."""
    current = {shovel.place: shovel.direction for shovel in existing}
    vhosts = migration.vhosts()
    places = sorted(place for place in {*source.queues, *target.queues} if place[0] in vhosts)
    return [
        Shovel(*place, way) for place in places if (way := direction(place, source, target, current.get(place), intent))
    ]
