"""Says why a queue's messages stay where they are, and what to do about it."""

import shlex
import time
from collections.abc import Mapping
from dataclasses import dataclass
from functools import cached_property

from rabbitmq_ec2.migration.clusters.delivery_limits import (
    REMEDY,
    counts_refusals,
    fixed_limit,
    fixed_limit_obstacle,
)
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import View
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.shovel.shovels import RECONNECT_SECONDS, Direction, Options, Shovel, Shovels


@dataclass(frozen=True)
class Obstacle:
    """A reason, with its remedy."""

    text: str
    is_permanent: bool = False
    """The queue gets no shovel, so waiting does not help."""
    is_back_pressure: bool = False
    """The shovel works as fast as the consumers allow."""
    is_starting: bool = False
    """The shovel is too new to be listed as a consumer, so this is not worth showing."""


def described(obstacles: Mapping[Shovel, Obstacle]) -> list[str]:
    """One line for each queue."""
    return [
        f"{shovel.queue} in {shovel.vhost} waits on the {shovel.ends('source', 'target')[0]}: {obstacle.text}"
        for shovel, obstacle in sorted(obstacles.items())
        if not obstacle.is_starting
    ]


class Obstacles:
    """Those of one moment. Read-only."""

    def __init__(self, migration: Migration, sides: Sides, source: View, target: View) -> None:
        self._migration = migration
        self._shovels = Shovels(sides)
        self._views = (source, target)
        self._sides = sides
        self._counting: dict[Direction, bool] = {}

    def has_backlog(self, shovel: Shovel) -> bool:
        """Whether the queue that the shovel empties holds messages."""
        emptied, _ = shovel.ends(*self._views)
        return bool(emptied.messages.get(shovel.place))

    def watch_for_failures(self) -> None:
        """Look for a few seconds, because a shovel reports no failure while it tries again."""
        for _ in range(4 * RECONNECT_SECONDS):
            time.sleep(0.5)
            self._failures.update(self._shovels.failures())

    def to_starting(self, shovel: Shovel) -> Obstacle | None:
        """Why this shovel could lose or multiply messages, and must not exist."""
        emptied, filled = shovel.ends(*self._views)
        _, destination = shovel.ends("source", "target")
        if shovel.place not in filled.queues:
            remedy = "Run `migrate topology --yes`, or declare" if shovel.direction == "forward" else "Declare"
            return Obstacle(f"the {destination} has no such queue. {remedy} it there.", is_permanent=True)

        queue = emptied.queues[shovel.place]
        if fixed_limit(queue) is None:
            return self._false_dead_letters(shovel)

        if reason := fixed_limit_obstacle(self._migration, queue, refusals_count=self._counts_refusals(shovel)):
            return Obstacle(f"it gets no shovel, because {reason}. {REMEDY}", is_permanent=True)
        return self._false_dead_letters(shovel)

    def risk_of_loss(self, shovel: Shovel) -> str:
        """A warning if this existing shovel can use up a delivery limit, which RabbitMQ reports for no single queue."""
        emptied, _ = shovel.ends(*self._views)
        queue = emptied.queues.get(shovel.place)
        limit = fixed_limit(queue) if queue else None
        if limit is None or not self._counts_refusals(shovel):
            return ""

        origin, destination = shovel.ends("source", "target")
        return (
            f"{shovel.queue} in {shovel.vhost} has a shovel and x-delivery-limit {limit}. If the {destination} has "
            f"refused its messages, the {origin} may have dropped or dead-lettered them, and no count here shows that "
            "(docs/migration.md#queues-with-a-delivery-limit)."
        )

    def to_delivering(self, shovel: Shovel, *, is_new: bool = False) -> Obstacle | None:
        """Why a shovel that may exist does not deliver."""
        emptied, filled = shovel.ends(*self._views)
        origin, destination = shovel.ends("source", "target")
        options = self._options.get(shovel)

        if options and options.pauses and shovel.place not in {*filled.consumers, *emptied.shoveled}:
            paused = Obstacle(
                "its shovel pauses until the queue has a consumer on the target. "
                "If its service starts only when messages wait there, use `migrate run --absent SERVICE`."
            )
            return paused if self.has_backlog(shovel) else None

        if failure := self._failures.get(shovel):
            text = f"its shovel reports: {failure}."
            if "message size" in failure:
                text += f" Raise max_message_size on the {destination}, or consume that message on the {origin}."
            if options and not options.reconnects:
                text += " To retry, which costs one of its x-delivery-limit, "
                text += f"run `migrate shovel off --queue {shlex.quote(shovel.queue)}`, and repeat your command."
            return Obstacle(text)

        if shovel.place not in emptied.shoveled:
            return Obstacle(
                "its shovel is not connected. If this lasts, the target's log says why.", is_starting=is_new
            )

        if self.has_backlog(shovel) and (limit := filled.queues[shovel.place].reached_limit):
            text = f"the {destination}'s queue is full ({limit}). Messages follow as its consumers make room."
            return Obstacle(text, is_back_pressure=True)

        if delayed := emptied.queues[shovel.place].delayed:
            text = f"{delayed} messages are not due yet. Its shovel moves each one when it is."
            return Obstacle(text, is_back_pressure=True)
        return None

    def _counts_refusals(self, shovel: Shovel) -> bool:
        if shovel.direction not in self._counting:
            emptied, _ = shovel.ends(self._sides.source, self._sides.target)
            self._counting[shovel.direction] = counts_refusals(emptied, self._sides.target)
        return self._counting[shovel.direction]

    def _false_dead_letters(self, shovel: Shovel) -> Obstacle | None:
        """A shovel repeats a refused message without a pause, and `reject-publish-dlx` dead-letters every attempt."""
        emptied, filled = shovel.ends(*self._views)
        queue, receiver = emptied.queues[shovel.place], filled.queues[shovel.place]
        backlog = emptied.messages[shovel.place]

        # Without its shovel, an expiring queue would be deleted with its backlog.
        if not backlog or queue.expires or not receiver.dead_letters_refusals:
            return None

        limit = receiver.exceeded_limit(receiver.ready + backlog, receiver.ready_bytes + queue.total_bytes)
        if not limit:
            return None

        origin, destination = shovel.ends("source", "target")
        return Obstacle(
            f"it gets no shovel until its backlog fits into the {destination}'s queue ({limit}), because "
            "reject-publish-dlx would dead-letter a copy at every retry. "
            f"Run a consumer on the {origin} until the rest fits, or raise the limit if a policy sets it.",
            is_permanent=bool(receiver.exceeded_limit(backlog, queue.total_bytes)),
        )

    @cached_property
    def _options(self) -> Mapping[Shovel, Options | None]:
        return self._shovels.options()

    @cached_property
    def _failures(self) -> dict[Shovel, str]:
        return self._shovels.failures()
