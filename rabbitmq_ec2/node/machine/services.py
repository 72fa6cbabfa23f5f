"""systemd units, seen through systemctl."""

from __future__ import annotations

import re

from rabbitmq_ec2.cluster.commands import Runner, must, run

BOOT = "rabbitmq-node-boot.service"
AGENT = "rabbitmq-node-agent.service"
RABBITMQ = "rabbitmq-server.service"
CONSUL = "consul.service"
MOUNT = "mnt-rabbitmq.mount"

DOWN = ("inactive", "failed")
"""The states in which systemd does nothing more for a unit."""

LIMIT_SECONDS = 30.0
COMPLAINT_LINES, COMPLAINT_LENGTH = 200, 300
STOP_LIMIT_SECONDS = 240.0
"""Above every TimeoutStopSec in systemd/: systemd itself ends what does not stop."""


_ABOUT_THE_LINE = re.compile(r"^\[\w+\] <[\d.]+> ?")
"""Level and process that RabbitMQ puts before each line. `[error]` alone is no complaint."""

_EXCEPTION = re.compile(r"\s*exception (exit|error|throw): .*[^,]")
"""One that fits on a line is the cause. Those of its supervisors wrap it in many."""

FAILED_START_LINES = 1000
"""A broker that cannot read its data logs about 500 lines for each start."""


class Services:
    """Starts and stops units. Starting never blocks: waiting is done where progress can be seen."""

    def __init__(self, runner: Runner = run) -> None:
        self._run = runner

    def state(self, unit: str) -> str:
        """active, activating, deactivating, inactive or failed."""
        return self._run(["systemctl", "is-active", unit], limit=LIMIT_SECONDS).output.strip() or "unknown"

    def states(self, *units: str) -> list[str]:
        """States of several units, in their order, for the price of one."""
        found = self._run(["systemctl", "is-active", *units], limit=LIMIT_SECONDS).output.split()
        return found if len(found) == len(units) else ["unknown"] * len(units)

    def start(self, unit: str) -> None:
        """Ask for a start and return."""
        must(self._run, ["systemctl", "start", "--no-block", unit], limit=LIMIT_SECONDS)

    def reload(self) -> None:
        """Have systemd read changed unit files."""
        must(self._run, ["systemctl", "daemon-reload"], limit=LIMIT_SECONDS)

    def restart(self, unit: str) -> None:
        """Ask for a restart and return."""
        must(self._run, ["systemctl", "restart", "--no-block", unit], limit=LIMIT_SECONDS)

    def restart_running(self, unit: str) -> None:
        """Ask for a restart of a unit that runs, and return. One that is stopped, or stops just now, stays so."""
        must(self._run, ["systemctl", "try-restart", "--no-block", unit], limit=LIMIT_SECONDS)

    def stop(self, unit: str) -> bool:
        """Stop and wait. Returns whether the unit is down."""
        self._run(["systemctl", "stop", unit], limit=STOP_LIMIT_SECONDS)
        return self.state(unit) in ("inactive", "failed")

    def restarts(self, unit: str) -> int:
        """How often systemd has started the unit again by itself."""
        result = self._run(["systemctl", "show", "-p", "NRestarts", "--value", unit], limit=LIMIT_SECONDS)
        return int(result.output) if result.ok and result.output.isdigit() else 0

    def complaint(self, unit: str) -> str:
        """The last line in which the unit's own programs speak of an error, or nothing."""
        errors = [line for line in self._printed(unit) if "error" in line.lower()]
        return errors[-1][:COMPLAINT_LENGTH] if errors else ""

    def crash_reason(self, unit: str) -> str:
        """The exception behind the last of Erlang's crash reports, or else the `complaint`."""
        causes = [line for line in self._printed(unit, FAILED_START_LINES) if _EXCEPTION.fullmatch(line)]
        return (causes[-1][:COMPLAINT_LENGTH] if causes else self.complaint(unit)).strip()

    def last_words(self, unit: str) -> str:
        """The last lines that the unit's own programs printed, or nothing."""
        return "; ".join(self._printed(unit)[-2:])[-COMPLAINT_LENGTH:]

    def _printed(self, unit: str, lines: int = COMPLAINT_LINES) -> list[str]:
        command = ["journalctl", f"_SYSTEMD_UNIT={unit}", "--boot", "--lines", str(lines)]
        printed = self._run([*command, "--output", "cat", "--no-pager"], limit=LIMIT_SECONDS).output
        return [_ABOUT_THE_LINE.sub("", line.strip()) for line in printed.splitlines()]
