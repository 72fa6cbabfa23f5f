"""Detects a broker that systemd restarts without end. Its unit never reaches the state `failed`."""

from __future__ import annotations

from rabbitmq_ec2.cluster.clock import Clock, Steady
from rabbitmq_ec2.node.machine.services import DOWN, RABBITMQ, Services

RESTARTS = 2
"""Counted from when the broker was first found down. A single crash causes at most one."""

RECOVERED_SECONDS = 60.0
"""A broker that answers for less than this between two crashes is still in its loop."""


class CrashLoop:
    def __init__(self, services: Services, clock: Clock) -> None:
        self._services = services
        self._recovered = Steady(clock, RECOVERED_SECONDS)
        self._restarts_before: int | None = None

    def check(self, *, answers: bool) -> str:
        """The broker's last error if it is down and in a loop, else nothing."""
        if self._recovered.note(answers):
            self._restarts_before = None
        if answers:
            return ""

        # A start by a person or by the boot resets systemd's count.
        restarts = self._services.restarts(RABBITMQ)
        if self._restarts_before is None or restarts < self._restarts_before or self._services.state(RABBITMQ) in DOWN:
            self._restarts_before = restarts

        if restarts - self._restarts_before < RESTARTS:
            return ""
        return self._services.crash_reason(RABBITMQ) or "it logs no error"
