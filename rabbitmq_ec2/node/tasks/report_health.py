"""Writes what only this host can see, such as its storage and local Consul, to the item `health/<node>`.

Three nodes that write every 30 s make about 260,000 small writes a month, which cost less than 0.50 USD.
"""

from __future__ import annotations

import contextlib
from typing import Any

from rabbitmq_ec2.cluster.errors import NotYet, Unreachable
from rabbitmq_ec2.node.crash_loop import CrashLoop
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.packages.compile_plugin import NAME as OWN
from rabbitmq_ec2.node.packages.delayed_plugin import ARCHIVED

REPORT_EVERY_SECONDS = 30.0

PROBE_LIMIT_SECONDS = 15.0


class ReportHealth:
    """Stores a report when something changes, and at least every REPORT_EVERY_SECONDS."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._said: dict[str, Any] = {}
        self._said_at = float("-inf")
        self._crash_loop = CrashLoop(host.services, host.clock)

    def __call__(self) -> None:
        host = self._host
        mounted = host.mount.is_there
        versions = self._versions()
        host.crash_loop = self._crash_loop.check(answers="rabbitmq" in versions)

        seen = {"mounted": mounted, "consul": self._consul(), "versions": versions, "crash_loop": host.crash_loop}
        seen["failing_tasks"] = host.failing_tasks
        seen["probe"] = host.probe.copy()
        if seen == self._said and host.clock.monotonic() - self._said_at < REPORT_EVERY_SECONDS:
            return
        self._said, self._said_at = seen, host.clock.monotonic()
        item = {"instance_id": host.instance_id, "updated_at": host.clock.stamp(), "drains_on_request": True, **seen}
        item |= {"storage": host.mount.kind, "volume": host.mount.usage()}
        item |= {"skips_crashed_queues": True, "skips_hung_queues": True, "starts_rebuilds": True}
        host.table.put(f"health/{host.node}", {**item, **self._storage(mounted)})

    def _storage(self, mounted: bool) -> dict[str, Any]:
        if not mounted:  # a boot, or a departure
            self._host.dead_storage.note(False)
            return {}
        try:
            written = {"write_ms": self._host.mount.probe(PROBE_LIMIT_SECONDS)}
        except NotYet as error:
            self._host.dead_storage.note(True)
            return {"write_error": str(error)}
        self._host.dead_storage.note(False)
        return written

    def _consul(self) -> dict[str, Any]:
        try:
            return {"leader": self._host.consul.leader() or "", "peers": list(self._host.consul.peers())}
        except Unreachable as error:
            return {"error": str(error)}

    def _versions(self) -> dict[str, str]:
        found: dict[str, str] = {}
        with contextlib.suppress(Unreachable):
            found["consul"] = self._host.consul.version()
        with contextlib.suppress(NotYet):
            found.update(self._host.broker().versions(self._host.member, {OWN, ARCHIVED}))
        return found
