"""Reruns the boot for an operator's rebuild request, or closes the request if the node has recovered."""

from __future__ import annotations

from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node import rebuild_request
from rabbitmq_ec2.node.availability import is_dead, needed_by_others
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.services import BOOT, DOWN, RABBITMQ

PROBE_LIMIT_SECONDS = 15.0

WATCHING_SECONDS = 60.0
"""A request counts as just made if it was absent at most this long ago."""


class StartRebuild:
    """Acts once on each request, and leaves a rebuild alone that has begun."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._accepted: str | None = None
        self._seen: str | None = None
        self._seen_at = float("-inf")

    def __call__(self) -> None:
        host = self._host
        record = host.fence.read()
        request = record.rebuild
        is_new = self._has_just_appeared(request)
        if not request or record.is_rebuilding or record.owner != host.instance_id:
            return

        if rebuild_request.broker_runs(host):
            has_booted = host.services.state(BOOT) == "active"  # otherwise the boot's last step closes the request
            if has_booted and self._storage_works() and host.fence.record_rebuilt(request):
                log.info("rebuild request of %s: the node recovered without a rebuild", request)
            return

        is_open = request != self._accepted and record.has_recent_rebuild_request(host.clock.now())
        if is_open and self._needs_rebuild(is_new=is_new):
            log.warning("rebuild requested at %s: booting again", request)
            rebuild_request.accept(host, request)
            host.services.restart(BOOT)
            self._accepted = request

    def _has_just_appeared(self, request: str | None) -> bool:
        now = self._host.clock.monotonic()
        is_new = request != self._seen and now - self._seen_at <= WATCHING_SECONDS
        self._seen = request
        self._seen_at = now
        return is_new

    def _needs_rebuild(self, *, is_new: bool) -> bool:
        """A start that is merely slow, as with a large backlog, is left to finish."""
        host = self._host
        boot, broker = host.services.states(BOOT, RABBITMQ)
        cannot_start = broker != "active" and (boot == "failed" or bool(host.crash_loop))
        if not is_new:  # the command's check of the peers is out of date
            return cannot_start and not needed_by_others(host)

        is_stopped = broker in DOWN and boot != "activating"
        return cannot_start or is_stopped or (broker == "active" and is_dead(host))

    def _storage_works(self) -> bool:
        """A broker can run on for minutes after its volume has failed."""
        try:
            self._host.mount.probe(PROBE_LIMIT_SECONDS)
        except NotYet:
            return False
        return self._host.mount.is_there
