"""Whether the broker of a terminating instance serves nobody, so that its departure has nothing to wait for."""

from __future__ import annotations

from contextlib import suppress

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.health import no_majority
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.availability import ASK_AGAIN_SECONDS, STEADY_SECONDS, is_dead, needed_by_others
from rabbitmq_ec2.node.drain.request import ISOLATED_SECONDS
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import DOWN, RABBITMQ


class Outage:
    """Polled while a departure waits. The lock's holder may in turn be waiting for this node."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._silent = Steady(host.clock, STEADY_SECONDS, ASK_AGAIN_SECONDS)
        self._isolated = Steady(host.clock, ISOLATED_SECONDS)
        self.is_confirmed = False
        """Final, so that a broker that has skipped its turn is stopped before it can serve again."""

    def check(self) -> bool:
        """Look again, and return `is_confirmed`."""
        if not self.is_confirmed and self._serves_nobody():
            log.warning("the broker serves nobody: leaving without waiting for the other nodes")
            self.is_confirmed = True
        return self.is_confirmed

    def _serves_nobody(self) -> bool:
        host, running = self._host, None
        if host.services.state(RABBITMQ) in (*DOWN, "activating", "deactivating") or host.dead_storage.is_due:
            return True
        with suppress(NotYet):
            running = host.broker().running_nodes()
        is_isolated = self._isolated.note(running is not None and bool(no_majority(host.cluster.node_names, running)))
        if self._silent.note(running is None):
            self._silent.acted()
            return is_dead(host)
        with suppress(*AwsError):
            return is_isolated and not needed_by_others(host)
        return False
