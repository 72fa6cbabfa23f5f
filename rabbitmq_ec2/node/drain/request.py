"""The agent's answer to a drain request from a deployment or `roll`.

The instance is not terminating yet, so no wait here has a time limit: while a peer is unhealthy the node keeps serving,
and if the request expires it stays in the cluster.
"""

from __future__ import annotations

import contextlib

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.health import no_majority
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.lock import DRAINING
from rabbitmq_ec2.cluster.report import Reporter
from rabbitmq_ec2.node.drain.quorum import Quorum
from rabbitmq_ec2.node.drain.takeover import takeover_objection
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.leaders import transfer_leaders

POLL_SECONDS = 5.0

TRANSFERRED_SECONDS = 120.0
"""How long a leader transfer remains valid.

Under traffic the check after it takes several polls, but new leaders gather.
"""

ISOLATED_SECONDS = 60.0
"""Far longer than the load balancers take to notice that it is the peers that have failed."""

ALONE_SECONDS = 120.0
"""How long the only working node stays deregistered.

The probes see a condition of the whole cluster, such as a memory alarm, begin and end up to this far apart.
"""


class DrainRequest:
    """Polled by the agent. A restarted agent continues from the lock and a file."""

    def __init__(self, host: Host) -> None:
        self._host, self._quorum = host, Quorum(host)
        self._report = Reporter(host.table, f"departure/{host.node}", host.instance_id, host.clock)
        self._deregistered = host.paths.deregistered
        self._serves_until: float | None = None
        self._polled_at = self._transferred_at = float("-inf")
        self._isolated = Steady(host.clock, ISOLATED_SECONDS)
        self._alone = Steady(host.clock, ALONE_SECONDS)

    def is_accepted(self) -> bool:
        """Whether the node must now stop. True is final: the request can no longer be withdrawn."""
        host = self._host
        if host.clock.monotonic() - self._polled_at < POLL_SECONDS:
            return False
        self._polled_at = host.clock.monotonic()
        try:
            lock = host.lock.read_unexpired()
        except AwsError:
            self._stay()
            raise
        if lock and lock.holder_instance == host.instance_id:
            if lock.reason == DRAINING:
                return True
            if lock.is_request:
                if reason := self._prepare():
                    self._report.waiting(reason)
                return not reason and host.lock.accept_request()
        self._stay()
        return False

    def _prepare(self) -> str | None:
        """Take the next step that can be undone. Returns what the drain still waits for."""
        host = self._host
        if reason := host.targets.others_missing():
            self._stay()
            return reason
        objection = takeover_objection(host)
        is_alone = self._alone.note(objection is not None and objection.serves_alone)
        if objection and not self._is_out_of_service():
            if is_alone:
                self._stay()
            return objection.reason  # if it lasts, the request is withdrawn
        seconds = host.cluster.deregistration_wait_seconds
        if self._serves_until is None:
            log.info("a drain is requested: deregistering from the load balancers")
            self._deregistered.parent.mkdir(parents=True, exist_ok=True)
            self._deregistered.touch()
            host.targets.deregister()
            self._serves_until = host.clock.monotonic() + seconds
        if host.clock.monotonic() < self._serves_until:
            return f"the load balancer may send new connections for {seconds} s"
        if self._is_out_of_service():
            return None
        if host.clock.monotonic() - self._transferred_at > TRANSFERRED_SECONDS:
            if reason := self._quorum.missing():
                return reason
            transfer_leaders(host)
            self._transferred_at = host.clock.monotonic()
        # The transfer can take a minute, and a peer may have failed meanwhile.
        return self._quorum.missing() or host.targets.others_missing()

    def _is_out_of_service(self) -> bool:
        """Whether the healthy peers have long done without this broker. It could never confirm their quorum."""
        host, is_isolated = self._host, False
        with contextlib.suppress(NotYet):
            is_isolated = no_majority(host.cluster.node_names, host.broker().running_nodes()) is not None
        return self._isolated.note(is_isolated) or host.dead_storage.is_due

    def _stay(self) -> None:
        self._isolated.note(False)
        self._serves_until, self._transferred_at = None, float("-inf")
        if self._deregistered.exists() and self._host.targets.register():
            log.info("the drain is postponed: registered with the load balancers again")
            self._deregistered.unlink()
