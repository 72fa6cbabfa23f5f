"""Decides when this node takes a backup. In a majority, the last running node by name that is able to does."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from rabbitmq_ec2.cluster.backup.archive import DEFINITIONS, MESSAGES
from rabbitmq_ec2.cluster.backup.state import INTERVAL_TAG, REQUEST, read_state
from rabbitmq_ec2.cluster.clock import Steady, parse_stamp
from rabbitmq_ec2.cluster.health import has_majority
from rabbitmq_ec2.cluster.node_table import Item, record
from rabbitmq_ec2.cluster.report import Health
from rabbitmq_ec2.node.availability import RECENT
from rabbitmq_ec2.node.backup.take import is_undisturbed, setting, take
from rabbitmq_ec2.node.host import Host

SCHEDULE_SECONDS = 60.0

RETRY_SECONDS = 300.0
"""The pause after a failure, so that a backup that keeps failing near its end does not run continuously."""

CATCH_UP_SECONDS = 300.0
"""How long the cluster must be undisturbed before a backup is repeated. A replica that is behind cannot be read."""

LOCK_SECONDS = 2400.0
"""How long the maintenance lock can postpone a repetition, which must still come within the alarm's hour."""


def _may_repeat(host: Host, taken_at: str) -> bool:
    if (host.clock.now() - parse_stamp(taken_at)).total_seconds() < LOCK_SECONDS:
        return is_undisturbed(host)
    return all(host.broker().running_nodes().values())


def _is_responsible(host: Host) -> bool:
    running = sorted((name for name, runs in host.broker().running_nodes().items() if runs), reverse=True)
    if not has_majority(len(running), len(host.cluster.nodes)):
        return False
    return next((name for name in running if _is_able(host, name)), running[0]) == host.member


def _is_able(host: Host, member: str) -> bool:
    """False if the node's agent has fallen silent, or its storage fails."""
    if not (item := host.table.get(f"health/{member.removeprefix('rabbit@')}")):
        return True
    health = record(Health, item)
    return not health.write_error and host.clock.now() - parse_stamp(health.updated_at) <= RECENT


class BackUpDefinitions:
    """Saves the definitions if they changed. A separate task, because a message backup can take long."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self) -> None:
        if _is_responsible(self._host):
            take(self._host, DEFINITIONS)


class BackUpMessages:
    """Answers `backup create`. The schedule waits neither for a missing node nor for the maintenance lock."""

    def __init__(self, host: Host) -> None:
        self._host, self._next_check = host, host.clock.monotonic() + SCHEDULE_SECONDS
        self._can_repeat = Steady(host.clock, CATCH_UP_SECONDS)

    def __call__(self) -> None:
        host = self._host
        if not _is_responsible(host):
            self._can_repeat.note(False)
            return
        request = host.table.get(REQUEST)
        if request and "result" not in request:
            self._answer(request)
        elif host.clock.monotonic() >= self._next_check:
            self._next_check = host.clock.monotonic() + SCHEDULE_SECONDS
            if self._is_due() and take(host, MESSAGES).error:
                self._next_check = host.clock.monotonic() + RETRY_SECONDS

    def _is_due(self) -> bool:
        host = self._host
        if not (interval := 60 * setting(host, INTERVAL_TAG)):
            return False
        last = read_state(host.table, MESSAGES)
        if self._can_repeat.note(last.repeat and _may_repeat(host, last.good_at)):
            self._can_repeat.acted()
            return True
        if last.empty:
            interval = RETRY_SECONDS  # a new cluster's first queue should not wait for a whole interval
        return not last.good_at or (host.clock.now() - parse_stamp(last.good_at)).total_seconds() >= interval

    def _answer(self, request: Item) -> None:
        def report(**fields: Any) -> None:
            asked = {"asked": request["request"]}  # a newer request gets its own answer
            self._host.table.try_update(REQUEST, put=fields, condition="#request = :asked", values=asked)

        report(progress=0)
        report(result=asdict(take(self._host, request["kind"], lambda size: report(progress=size))))
