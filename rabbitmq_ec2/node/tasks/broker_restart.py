"""Restarts the broker for agent tasks: a serving one in its turn if the cluster can spare it, a dead one at once."""

from __future__ import annotations

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.availability import needed_by_others
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import RABBITMQ

REASON = "the agent restarts RabbitMQ"

LONGEST_SECONDS = 900.0
"""How long a restart may hold the maintenance lock, even if the broker does not come back."""


class BrokerRestart:
    """A restart under the maintenance lock, which is released once the broker runs again."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._may_hold, self._begun_at = True, host.clock.monotonic()  # a previous agent may have begun one

    def begin(self, why: str, *, serves_nobody: bool, needs_lock: bool = True) -> bool:
        """Restart if no other node holds the lock and the peers are healthy. Returns whether it did.

        A broker that `serves_nobody` waits for neither, because the peers have already lost it. A free lock is taken
        in any case, so that no other node stops meanwhile.
        """
        host = self._host
        if not serves_nobody and (reason := needed_by_others(host)):
            log.warning("%s; it is not restarted, because %s", why, reason)
            return False
        if not self._lock() and needs_lock and not serves_nobody:
            return False
        log.warning("%s: restarting it", why)
        self._begun_at = host.clock.monotonic()
        host.services.restart_running(RABBITMQ)
        return True

    def settle(self) -> None:
        """Release the lock once the broker runs, or after LONGEST_SECONDS. A failure is left to the next call."""
        if not self._may_hold:
            return
        try:
            lock = self._host.lock.read()
            if lock and (lock.holder_node, lock.reason) == (self._host.node, REASON):
                late = self._host.clock.monotonic() - self._begun_at > LONGEST_SECONDS
                if not (late or self._runs()):
                    return
                self._host.lock.release(REASON)
        except AwsError as error:
            log.warning("cannot check the maintenance lock: %s", error)
        else:
            self._may_hold = False

    def _lock(self) -> bool:
        """Take the lock if it is free. Returns whether this node holds it."""
        host, self._may_hold = self._host, True  # a write that fails may have been stored
        try:
            if lock := host.lock.read():
                return lock.holder_node == host.node  # since the departure before this boot
            return host.lock.acquire(REASON)
        except AwsError as error:
            log.warning("cannot take the maintenance lock: %s", error)
            return False

    def _runs(self) -> bool:
        try:
            return self._host.broker().running_nodes().get(self._host.member, False)
        except NotYet:
            return False
