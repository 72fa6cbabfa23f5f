"""Keeps the target's copy of a queue from expiring while it waits for its consumers, or to be emptied for them.

Outside a rollback, only a use of the queue renews the copy, so an abandoned queue still expires on both clusters.
Only the sheet's queues count. Any other may belong to one instance of a service, and would fill up after it has ended.
"""

import time
from collections.abc import Collection
from contextlib import suppress
from math import inf

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Place, View
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.operations.backup.expiry import LEASES_API, RENEWALS_PER_PERIOD, ROUND_SECONDS


class WaitingCopies:
    """Each renewal is a write to the queue's log, so one stands for all uses since the previous one."""

    def __init__(self, migration: Migration, sides: Sides) -> None:
        self._listed = set(migration.queues())
        self._target = sides.target
        self._polls: dict[Place, int] = {}
        self._periods: dict[Place, float] = {}
        """The expiry time in seconds of each copy that has one."""
        self._needed: set[Place] = set()
        """In use on either cluster at the last look, or kept."""
        self._used: set[Place] = set()
        """On the source, since the copy's last renewal."""
        self._consumed: dict[Place, float] = {}
        """On the target at the last look, each with the time of that look."""
        self._renewed: dict[Place, float] = {}
        self._next_round = -inf

    def observe(self, source: View, target: View, kept: Collection[Place]) -> None:
        """Decide which copies to renew until the next look. The `kept` ones need no consumer."""
        copies = {place: target.queues[place] for place in self._listed.intersection(target.queues)}
        self._periods = {place: one.expiry_seconds for place, one in copies.items() if one.expires and one.is_movable}
        self._consumed = dict.fromkeys({*target.consumers, *target.shoveled}, time.monotonic())

        in_use = self._in_use(source)
        self._used = (self._used | in_use).intersection(self._periods).difference(self._consumed)
        self._needed = {*in_use, *kept, *self._consumed}.intersection(self._periods)
        self._next_round = -inf

    def renew(self) -> None:
        """Restart the expiry timers that are due. Call it between slow steps, because a pass can outlast a timer."""
        now = time.monotonic()
        if now < self._next_round:
            return

        if due := sorted(place for place in self._needed | self._used if self._is_due(place, now)):
            # A failure must not stop the shovels. The next round tries again, and TargetExpiry reports a loss.
            with suppress(Unreachable):
                self._target.broker.change("POST", LEASES_API, {"queues": due})
                self._renewed |= dict.fromkeys(due, now)
                self._used.difference_update(due)

        # A queue without a leader makes each round take seconds, so the shovels get at least as long.
        end = time.monotonic()
        self._next_round = end + max(ROUND_SECONDS, end - now)

    def _is_due(self, place: Place, now: float) -> bool:
        """A consumer on the target stops the timer, but may have left right after the look."""
        since = max(self._renewed.get(place, -inf), self._consumed.get(place, -inf))
        return now - since >= self._periods[place] / RENEWALS_PER_PERIOD

    def _in_use(self, source: View) -> set[Place]:
        """The queues that have a consumer, or have been polled since the previous pass."""
        before = self._polls
        self._polls = {place: queue.polls for place, queue in source.queues.items()}

        polled = {place for place, count in self._polls.items() if count > before.get(place, count)}
        return {*source.consumers, *source.relayed, *polled}
