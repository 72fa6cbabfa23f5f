"""People move a wave's services, and this watches until each has arrived.

It never touches an application. What it does by itself is carry messages to where their consumers are. It may be killed
at any moment: what has moved is read from the clusters when it runs again.
"""

import threading
import time
from collections import deque
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import Literal

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Place, View
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.progress import missing, waiting
from rabbitmq_ec2.migration.plan.waves import Wave
from rabbitmq_ec2.migration.procedure.leftovers import dead_letters
from rabbitmq_ec2.migration.procedure.stalls import Stalls
from rabbitmq_ec2.migration.shovel.directions import Intent, queues_of
from rabbitmq_ec2.migration.shovel.early_publishers import EarlyPublishers
from rabbitmq_ec2.migration.shovel.expiry import expired_queues
from rabbitmq_ec2.migration.shovel.following import Follower, Outcome
from rabbitmq_ec2.migration.shovel.shovels import PREFETCH, Shovel
from rabbitmq_ec2.migration.shovel.waiting_reasons import described
from rabbitmq_ec2.operations.errors import OperationError

POLL_SECONDS = 1.0

COMPARE_SECONDS = 10.0
"""Rates and growth are seen over so long."""

CAUGHT_UP = 1000
"""Messages in a wave's queues on the target. More than that must not grow."""

PATIENCE_SECONDS = 120.0
"""For a cluster that loses a node, and may not do what it is asked for a while."""

STATISTICS_SECONDS = 11.0
"""A quorum queue's length is published every 5 s, and collected every 5 s."""

Towards = Literal["target", "source"]


@dataclass(frozen=True)
class Moment:
    """What the live view shows."""

    wave: Wave
    towards: Towards
    missing: Mapping[str, str]
    """Services that are not there yet, and why."""
    consumers_on_source: int
    backlog: Mapping[str, int]
    """Messages in the wave's queues, by side."""
    rates: Mapping[str, float]
    """Messages that all exchanges took in a second, by side."""
    links: Sequence[str]
    """Federation links that do not run."""
    shovels: Sequence[Shovel]
    dead_letters: int
    """On the target."""
    grows: bool = False
    """Whether the backlog on the target does."""
    trouble: str = ""
    """A cluster that does not answer at the moment."""
    obstacles: Sequence[str] = ()
    """Why messages do not reach their consumers, in any wave."""
    unfinished: Sequence[str] = ()
    """The queues whose messages this wave still waits for."""
    unacknowledged: Sequence[str] = ()
    """The wave's queues whose consumers on the target have a backlog, and have finished none of it yet."""

    @property
    def is_good(self) -> bool:
        """Whether nothing is in the way of the next wave. The way back needs no link."""
        falls_behind = self.towards == "target" and (self.links or self.grows or self.unacknowledged)
        return not (self.missing or self.trouble or self.unfinished or falls_behind)


def patiently(work: Callable[[], object], despite: tuple[type[Exception], ...] = (Unreachable, OperationError)) -> None:
    """Do what can be repeated until it succeeds. Raises what it raised last after PATIENCE_SECONDS."""
    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        try:
            work()
            return
        except despite:
            if time.monotonic() > deadline:
                raise
        time.sleep(POLL_SECONDS)


def forward_intent(migration: Migration, absent: Collection[str], arriving: Collection[Place] = ()) -> Intent:
    """The `absent` services have moved, so their messages follow although they have no consumer."""
    return Intent(
        unconsumed=dict.fromkeys(queues_of(migration, absent), "forward"), moving=dict.fromkeys(arriving, "forward")
    )


def back_intent(migration: Migration, absent: Collection[str], wave: Wave) -> Intent:
    """A backlog waits for its consumers, because it could fill the source's queue and stop the publishers there."""
    queues = wave.queues()
    return Intent(
        unconsumed={place: "back" for place in queues_of(migration, absent) if place in queues},
        moving=dict.fromkeys(queues, "back"),
        # What the wave has published on the target may be for consumers that never left the source.
        returning={*queues, *wave.fed},
    )


@contextmanager
def following_meanwhile(migration: Migration, sides: Sides, intent: Intent) -> Iterator[None]:
    """Keep messages following their consumers while the caller waits for a person. It must not use `sides` itself."""
    follower = Follower(migration, sides)
    done = threading.Event()

    def follow() -> None:
        while not done.wait(POLL_SECONDS):
            with suppress(Unreachable, OperationError):  # the next wave shows it
                follower.follow(*follower.look(), intent)

    thread = threading.Thread(target=follow, daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join()


class Move:
    """One wave's way to one side."""

    def __init__(
        self,
        sides: Sides,
        wave: Wave,
        towards: Towards,
        federation: Federation,
        *,
        migration: Migration,
        absent: Collection[str] = (),
        kept: Collection[Place] = (),
    ) -> None:
        self._migration = migration
        self._sides, self._wave, self._towards = sides, wave, towards
        self._federation, self._absent = federation, absent
        self._follower = Follower(migration, sides)
        self._early = EarlyPublishers(migration, sides)
        if towards == "target":
            self._intent = forward_intent(migration, absent, arriving=wave.queues())
        else:
            self._intent = replace(back_intent(migration, absent, wave), kept=kept)
        self._stalls = Stalls(migration.queues() if towards == "target" else ())
        self._back_since: float | None = None
        self._returned: set[Place] = set()
        self._acknowledged: dict[Place, int] = {}
        """The counts of the target's queues once only shovels consumed them."""
        self._seen: deque[tuple[float, Mapping[str, int], int]] = deque()
        """Time, messages that the exchanges took by side, and the target's backlog; of the last COMPARE_SECONDS."""

    def watch(self, show: Callable[[Moment], None], *, awaits_messages: bool = True) -> int:
        """Until all of it has arrived. Returns the dead letters that came to the target meanwhile."""
        good_since: float | None = None
        at_first: int | None = None
        settle_seconds = self._migration.settle_seconds
        while True:
            moment = self._moment() if awaits_messages else replace(self._moment(), unfinished=())
            show(moment)
            if not moment.trouble and at_first is None:
                at_first = moment.dead_letters

            # A backlog that has just moved is not in the target's statistics yet, so stalled consumers would pass.
            if self._towards == "target" and any(moment.backlog.values()):
                settle_seconds = max(settle_seconds, STATISTICS_SECONDS)

            if not moment.is_good:
                good_since = None
            elif good_since is None:
                good_since = time.monotonic()
            elif time.monotonic() - good_since >= settle_seconds:
                return max(0, moment.dead_letters - (at_first or 0))
            time.sleep(POLL_SECONDS)

    def _moment(self) -> Moment:
        """A cluster that loses a node may not answer for a while. That is shown, and no reason to end."""
        try:
            source, target = self._follower.look()
            outcome = self._follower.follow(source, target, self._intent)
            away = missing(self._wave, self._towards, source, target, self._absent)
            unfinished = self._stuck(outcome) if self._towards == "target" else self._unreturned(target, bool(away))

            self._stalls.observe(target, time.monotonic())
            awaited = set(self._wave.queues()).difference(queues_of(self._migration, self._absent))

            backlog = {"source": waiting(self._wave, source), "target": waiting(self._wave, target)}
            incoming = {"source": sum(source.incoming.values()), "target": sum(target.incoming.values())}
            rates, grows = self._compare(incoming, backlog["target"])
            return Moment(
                self._wave,
                self._towards,
                away,
                consumers_on_source=sum(map(len, source.consumers.values())),
                backlog=backlog,
                rates=rates,
                links=self._federation.troubles(),
                shovels=outcome.shovels,
                dead_letters=sum(dead_letters(target).values()),
                grows=grows,
                obstacles=[
                    *described(outcome.obstacles),
                    *expired_queues(self._migration, source, target),
                    *self._early.warnings(source, target),
                    *self._stalls.warnings(time.monotonic()),
                ],
                unfinished=[queue for _, queue in unfinished],
                unacknowledged=[queue for _, queue in sorted(awaited & self._stalls.unproven())],
            )
        except (Unreachable, OperationError) as error:  # the latter when a node comes back without its plugins
            words = " ".join(str(error).split())
            return Moment(self._wave, self._towards, {}, 0, {}, {}, [], [], 0, trouble=words)

    def _stuck(self, outcome: Outcome) -> list[Place]:
        """The wave's queues whose shovel does not work."""
        stuck = {shovel.place for shovel, obstacle in outcome.obstacles.items() if not obstacle.is_back_pressure}
        return sorted(stuck.intersection(self._wave.queues()))

    def _unreturned(self, target: View, is_away: bool) -> list[Place]:
        """The wave's queues that have a backlog on the target, or whose counts are too old to tell."""
        places = [place for place in self._wave.queues() if place in target.queues and target.queues[place].is_movable]
        now = time.monotonic()
        if is_away or self._back_since is None:
            self._back_since = now
            self._returned.clear()
            self._acknowledged.clear()
        if now - self._back_since < STATISTICS_SECONDS:
            return places

        # Under traffic, the queues are rarely all empty at the same moment.
        self._returned.update(place for place in places if self._has_returned(target, place))
        return [place for place in places if place not in self._returned]

    def _has_returned(self, target: View, place: Place) -> bool:
        queue = target.queues[place]
        if not target.messages[place]:
            return queue.has_statistics

        # With publishers on the target, a queue may never be empty. Its shovel must then keep up with them.
        at_first = self._acknowledged.setdefault(place, queue.acknowledged)
        return target.messages[place] < PREFETCH <= queue.acknowledged - at_first

    def _compare(self, incoming: Mapping[str, int], backlog: int) -> tuple[dict[str, float], bool]:
        now = time.monotonic()
        self._seen.append((now, incoming, backlog))
        while self._seen[0][0] < now - COMPARE_SECONDS - POLL_SECONDS:
            self._seen.popleft()
        then, before, backlog_then = self._seen[0]
        if then == now:
            return {}, False
        rates = {side: max(0.0, (count - before[side]) / (now - then)) for side, count in incoming.items()}
        return rates, backlog > max(CAUGHT_UP, backlog_then)
