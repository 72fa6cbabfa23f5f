"""Keeps the target's copy of a queue from expiring while it waits for its consumers.

A copy is renewed only while the queue is in use on the source, so an abandoned queue still expires on both clusters.
"""

import time
from contextlib import suppress

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Place, View
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.shovel.directions import unmoved_queues
from rabbitmq_ec2.operations.backup.expiry import LEASES_API, RENEWALS_PER_PERIOD


class WaitingCopies:
    """Each renewal is a write to the queue's log, so it remembers when it made the last one."""

    def __init__(self, migration: Migration, sides: Sides) -> None:
        self._migration = migration
        self._target = sides.target
        self._renewed: dict[Place, float] = {}

    def renew(self, source: View, target: View) -> None:
        """Restart the expiry timers that are due."""
        now = time.monotonic()
        due = [
            place
            for place, seconds in sorted(self._periods(source, target).items())
            if place not in self._renewed or now - self._renewed[place] >= seconds / RENEWALS_PER_PERIOD
        ]
        if not due:
            return

        # A failure must not hold up the shovels. The next pass tries again, and TargetExpiry reports a loss.
        with suppress(Unreachable):
            self._target.broker.change("POST", LEASES_API, {"queues": due})
            self._renewed |= dict.fromkeys(due, now)

    def _periods(self, source: View, target: View) -> dict[Place, float]:
        """The waiting copies, each with its expiry time in seconds."""
        # A service that polls has no consumer.
        in_use = {*source.consumers, *source.relayed, *unmoved_queues(self._migration, source, target)}
        waiting = in_use.intersection(source.queues, target.queues).difference(target.consumers, target.shoveled)

        vhosts = self._migration.vhosts()
        copies = {place: target.queues[place] for place in waiting if place[0] in vhosts}
        return {place: copy.expiry_seconds for place, copy in copies.items() if copy.expires and copy.is_movable}
