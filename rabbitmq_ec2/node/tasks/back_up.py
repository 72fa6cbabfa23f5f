"""Decides when this node takes a backup. In a majority, the last running node by name does."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from rabbitmq_ec2.cluster.backup.archive import DEFINITIONS, MESSAGES
from rabbitmq_ec2.cluster.backup.state import INTERVAL_TAG, REQUEST, read_state
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.health import has_majority
from rabbitmq_ec2.cluster.node_table import Item
from rabbitmq_ec2.node.backup.take import setting, take
from rabbitmq_ec2.node.host import Host

SCHEDULE_SECONDS = 60.0

RETRY_SECONDS = 300.0
"""The pause after a failure, so that a backup that keeps failing near its end does not run continuously."""


def _running_if_responsible(host: Host) -> int:
    """How many nodes run, or 0 if backups are not this node's job."""
    running = [name for name, runs in host.broker().running_nodes().items() if runs]
    return len(running) if has_majority(len(running), len(host.cluster.nodes)) and max(running) == host.member else 0


class BackUpDefinitions:
    """Saves the definitions if they changed. A separate task, because a message backup can take long."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self) -> None:
        if _running_if_responsible(self._host):
            take(self._host, DEFINITIONS)


class BackUpMessages:
    """Answers `backup create`. Scheduled backups wait until all nodes run and none is being replaced."""

    def __init__(self, host: Host) -> None:
        self._host, self._next_check = host, host.clock.monotonic() + SCHEDULE_SECONDS

    def __call__(self) -> None:
        host = self._host
        if not (running := _running_if_responsible(host)):
            return
        request = host.table.get(REQUEST)
        if request and "result" not in request:
            self._answer(request)
        elif running == len(host.cluster.nodes) and host.clock.monotonic() >= self._next_check:
            self._next_check = host.clock.monotonic() + SCHEDULE_SECONDS
            if self._is_due() and not host.lock.read() and take(host, MESSAGES).error:
                self._next_check = host.clock.monotonic() + RETRY_SECONDS

    def _is_due(self) -> bool:
        host = self._host
        if not (interval := 60 * setting(host, INTERVAL_TAG)):
            return False
        last = read_state(host.table, MESSAGES)
        if last.empty:
            interval = RETRY_SECONDS  # a new cluster's first queue should not wait for a whole interval
        return not last.good_at or (host.clock.now() - parse_stamp(last.good_at)).total_seconds() >= interval

    def _answer(self, request: Item) -> None:
        def report(**fields: Any) -> None:
            asked = {"asked": request["request"]}  # a newer request gets its own answer
            self._host.table.try_update(REQUEST, put=fields, condition="#request = :asked", values=asked)

        report(progress=0)
        report(result=asdict(take(self._host, request["kind"], lambda size: report(progress=size))))
