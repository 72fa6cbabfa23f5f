"""Bounds what a node sends to CloudWatch Logs, which bills by the byte. A crash loop can log 500 MB an hour.

Each service has one allowance for its warnings and errors and one for its other lines, so a flood uses up only its
own. Beyond the allowance, a small reserve passes the first occurrences of each kind of line.
"""

from __future__ import annotations

import re
from collections import Counter
from dataclasses import dataclass, field

from rabbitmq_ec2.cluster import audit
from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.node.logs.batch import BYTES_BESIDE_TEXT
from rabbitmq_ec2.node.logs.journal_lines import Line

HOURLY_BYTES = 20_000_000
"""The bytes that each allowance may ship in an hour. It holds the logins of about 8 new connections a second."""

RESERVE_BYTES = 50_000
"""Per minute, so that a flood of ever new lines cannot use it up for the rest of the hour."""

FIRST_OCCURRENCES = 5
SHORTENED = 2000
"""Characters of a line that the reserve passes."""

MOST_KINDS = 10_000
"""Remembered for each allowance. Further kinds always count as new."""

_SEVERE = re.compile(r"\[(warn|warning|error|critical|alert|emergency)\]", re.IGNORECASE)
_VALUES = re.compile(r""""[^"]*"|'[^']*'|\b\w*\d\w*""")
_PROBE = re.compile(rf"(?<![A-Za-z0-9-]){PROBE_VHOST}(?![A-Za-z0-9-])")
_OTHER_VHOST = re.compile(rf"vhost:? '(?!{PROBE_VHOST}')")


def is_probe_routine(line: Line) -> bool:
    """Whether RabbitMQ merely notes what the probe does. A client cannot hide its login by taking the probe's name."""
    is_routine = line.service == "rabbitmq" and line.message.startswith(("[info]", "[notice]"))
    return is_routine and bool(_PROBE.search(line.message)) and not _OTHER_VHOST.search(line.message)


def _kind(message: str) -> str:
    """The words that remain without numbers, process IDs and quoted names."""
    return " ".join(re.findall(r"\w+", _VALUES.sub("", message[:300])))


@dataclass
class _Allowance:
    hour: int
    used: int = 0
    minute: int = 0
    reserve_used: int = 0
    sent: Counter[str] = field(default_factory=Counter)


@dataclass
class _Dropped:
    first: str
    lines: int = 0
    size: int = 0


class Budget:
    """Counts by the time at which a line was written, so a backlog in the journal is not taken for a flood."""

    def __init__(self) -> None:
        self._allowances: dict[tuple[str, bool], _Allowance] = {}
        self._dropped: dict[str, _Dropped] = {}
        self._last: Line | None = None

    def admit(self, line: Line) -> Line | None:
        """What to send of a line, if anything."""
        self._last = line
        if line.service == audit.SERVICE:  # the broker limits it for each user, so that none can displace another
            return line
        if is_probe_routine(line):
            return None
        key, minute = (line.service, bool(_SEVERE.search(line.message[:60]))), line.timestamp // 60_000
        allowance = self._allowances.get(key)
        if allowance is None or allowance.hour != minute // 60:
            allowance = self._allowances[key] = _Allowance(minute // 60)
        if allowance.minute != minute:
            allowance.minute, allowance.reserve_used = minute, 0
        kind, size = _kind(line.message), _size(line)
        if allowance.used + size <= HOURLY_BYTES:
            allowance.used += size
        else:
            if len(line.message) > SHORTENED:
                line = line.saying(line.service, f"{line.message[:SHORTENED]} [shortened by the log limit]")
            if allowance.sent[kind] >= FIRST_OCCURRENCES or allowance.reserve_used + _size(line) > RESERVE_BYTES:
                dropped = self._dropped.setdefault(line.service, _Dropped(line.message[:200]))
                dropped.lines, dropped.size = dropped.lines + 1, dropped.size + size
                return None
            allowance.reserve_used += _size(line)
        if kind in allowance.sent or len(allowance.sent) < MOST_KINDS:
            allowance.sent[kind] += 1
        return line

    @property
    def has_dropped(self) -> bool:
        """Whether there is something to report."""
        return bool(self._dropped)

    def report(self) -> list[Line]:
        """A line for each service that has lost lines since the last report, at the place of the last line read."""
        dropped, self._dropped = self._dropped, {}
        return [
            self._last.saying(
                service,
                f"log limit: dropped {one.lines:,} lines ({one.size:,} bytes), which are only in the node's journal. "
                f"The first was: {one.first}",
            )
            for service, one in dropped.items()
            if self._last
        ]


def _size(line: Line) -> int:
    return len(line.text.encode()) + BYTES_BESIDE_TEXT
