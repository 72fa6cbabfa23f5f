"""Keeps the target's copy of a queue from expiring while it waits for its consumers.

Only a use of the source's queue renews the copy, so an abandoned queue still expires on both clusters.
Only the sheet's queues count. Any other may belong to one instance of a service, and would fill up after it has ended.
"""

import time
from contextlib import suppress

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Place, View
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.operations.backup.expiry import LEASES_API, RENEWALS_PER_PERIOD


class WaitingCopies:
    """Each renewal is a write to the queue's log, so one stands for all uses since the previous one."""

    def __init__(self, migration: Migration, sides: Sides) -> None:
        self._listed = set(migration.queues())
        self._target = sides.target
        self._polls: dict[Place, int] = {}
        self._used: set[Place] = set()
        """On the source, since the copy's last renewal."""
        self._renewed: dict[Place, float] = {}

    def renew(self, source: View, target: View) -> None:
        """Restart the expiry timers that are due."""
        periods = self._periods(target)
        self._used = (self._used | self._in_use(source)) & periods.keys()

        now = time.monotonic()
        due = [
            place
            for place in sorted(self._used)
            if place not in self._renewed or now - self._renewed[place] >= periods[place] / RENEWALS_PER_PERIOD
        ]
        if not due:
            return

        # A failure must not hold up the shovels. The next pass tries again, and TargetExpiry reports a loss.
        with suppress(Unreachable):
            self._target.broker.change("POST", LEASES_API, {"queues": due})
            self._renewed |= dict.fromkeys(due, now)
            self._used.difference_update(due)

    def _in_use(self, source: View) -> set[Place]:
        """The queues that have a consumer, or have been polled since the previous pass."""
        before = self._polls
        self._polls = {place: queue.polls for place, queue in source.queues.items()}

        polled = {place for place, count in self._polls.items() if count > before.get(place, count)}
        return {*source.consumers, *source.relayed, *polled}

    def _periods(self, target: View) -> dict[Place, float]:
        """The expiring copies that nothing consumes, each with its expiry time in seconds."""
        unconsumed = self._listed.intersection(target.queues).difference(target.consumers, target.shoveled)
        copies = {place: target.queues[place] for place in unconsumed}
        return {place: copy.expiry_seconds for place, copy in copies.items() if copy.expires and copy.is_movable}
