"""The audit trail, from the files that the broker appends to and removes (plugin/src/audit/audit_log.erl)."""

from __future__ import annotations

import re
from pathlib import Path

from rabbitmq_ec2.cluster.audit import SERVICE
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.node.logs.journal_lines import Line

POLL_SECONDS = 1.0

_FILE = re.compile(r"([0-9]+)\.log")
_LINE = re.compile(rb"([0-9]{1,15}) (.*)\n")
_CURSOR = re.compile(r"([0-9]+):([0-9]+)")


class AuditFiles:
    """Reads from behind `cursor` to the last line, or until stopped. A cursor is a file's number and an offset."""

    def __init__(self, directory: Path, boot: str, clock: Clock, cursor: str, *, follow: bool) -> None:
        self._directory = directory
        self._boot = boot
        self._clock = clock
        self._follows = follow

        place = _CURSOR.fullmatch(cursor)
        self._number, self._offset = (int(place[1]), int(place[2])) if place else (0, 0)

    def read(self, seconds: float | None) -> list[Line] | None:
        """The next lines, or none after a wait of at most `seconds`. None at the end."""
        lines = self._next_lines()
        if lines:
            return lines
        if not self._follows:
            return None

        self._clock.sleep(POLL_SECONDS if seconds is None else min(seconds, POLL_SECONDS))
        return []

    def stop(self) -> None:
        """Come to the end after the lines that are there."""
        self._follows = False

    def _next_lines(self) -> list[Line]:
        """Lists the files first: one is complete if a later one existed before it was read."""
        names = (_FILE.fullmatch(file.name) for file in self._directory.glob("*.log"))
        numbers = sorted(int(name[1]) for name in names if name and int(name[1]) >= self._number)

        for number in numbers:
            is_after_gap = self._number not in (0, *numbers)
            if number != self._number:
                self._number, self._offset = number, 0
            if is_after_gap:
                now = int(self._clock.now().timestamp() * 1000)
                return [self._line(now, "log limit: files of the audit trail were removed before they were sent")]
            if lines := self._rest_of_file():
                return lines
        return []

    def _rest_of_file(self) -> list[Line]:
        """A line without its end is still being written, or was cut off by a full disk."""
        try:
            with (self._directory / f"{self._number}.log").open("rb") as file:
                file.seek(self._offset)
                written = [text for text in file if text.endswith(b"\n")]
        except FileNotFoundError:
            return []

        lines = []
        for text in written:
            self._offset += len(text)
            if found := _LINE.fullmatch(text):
                lines.append(self._line(int(found[1]), found[2].decode(errors="replace")))
        return lines

    def _line(self, timestamp: int, message: str) -> Line:
        return Line(f"{self._number}:{self._offset}", self._boot, timestamp, "").saying(SERVICE, message)
