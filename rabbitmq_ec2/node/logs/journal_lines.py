"""The lines of the journal that tell of the node, as journalctl prints them."""

from __future__ import annotations

import json
import os
import select
import subprocess
from dataclasses import dataclass
from typing import Any

from rabbitmq_ec2.node.machine.services import AGENT, BOOT, CONSUL, MOUNT, RABBITMQ

SERVICES = {RABBITMQ: "rabbitmq", CONSUL: "consul", BOOT: "boot", MOUNT: "boot", AGENT: "agent"}
"""What a unit's lines are called, those that systemd writes about the unit included."""

USER_DATA = "boot"
"""What user-data says before there is a unit."""

LONGEST = 200_000
"""Bytes of one message, the rest is cut off. CloudWatch Logs takes 256 KB everywhere, and more in some regions."""

_MATCHES = [match for unit in SERVICES for match in (f"_SYSTEMD_UNIT={unit}", "+", f"UNIT={unit}", "+")]
_FIELDS = "MESSAGE,_SYSTEMD_UNIT,UNIT,_BOOT_ID"


@dataclass(frozen=True)
class Line:
    """One line of the journal, as CloudWatch Logs is to have it."""

    cursor: str
    """The line's position in the journal."""
    boot: str
    """The kernel's id of the boot that it was written in."""
    timestamp: int
    """Milliseconds since 1970."""
    text: str
    """A JSON document, whose fields CloudWatch Logs Insights finds by itself: `service` and `message`."""
    service: str = ""
    message: str = ""

    def saying(self, service: str, message: str) -> Line:
        """A line at the same place and time."""
        text = json.dumps({"service": service, "message": message}, ensure_ascii=False)
        return Line(self.cursor, self.boot, self.timestamp, text, service, message)


def parse(printed: bytes) -> Line:
    """A line of `journalctl --output=json`."""
    found = json.loads(printed)
    service = SERVICES.get(found.get("UNIT") or found.get("_SYSTEMD_UNIT"), USER_DATA)
    message = _text(found.get("MESSAGE")).encode(errors="replace")[:LONGEST].decode(errors="ignore")
    place = Line(found["__CURSOR"], found["_BOOT_ID"], int(found["__REALTIME_TIMESTAMP"]) // 1000, "")
    return place.saying(service, message)


def _text(value: Any) -> str:
    """journalctl prints what is no plain text as a list of bytes."""
    if isinstance(value, list):
        return bytes(value).decode(errors="replace") if all(isinstance(byte, int) for byte in value) else str(value)
    return str(value or "")


class Journal:
    """journalctl at work, from behind `cursor` (or the journal's first line) to the last line, or for ever.

    While nobody reads, it waits: the journal itself is the buffer.
    """

    def __init__(self, cursor: str, *, follow: bool) -> None:
        command = ["journalctl", "--quiet", "--all", "--output=json", f"--output-fields={_FIELDS}"]
        command += ["--follow", "--no-tail"] if follow else []
        command += [f"--after-cursor={cursor}"] if cursor else []
        self._process = subprocess.Popen(
            [*command, *_MATCHES, "SYSLOG_IDENTIFIER=rabbitmq-node"], stdout=subprocess.PIPE
        )
        assert self._process.stdout
        self._output, self._rest = self._process.stdout, b""

    def read(self, seconds: float | None) -> list[Line] | None:
        """What comes next, or nothing within `seconds` (None: however long it takes). None at the end."""
        if not select.select([self._output], [], [], seconds)[0]:
            return []
        printed = os.read(self._output.fileno(), 65536)
        if not printed:
            self._process.wait()
            self._output.close()
            return None
        *lines, self._rest = (self._rest + printed).split(b"\n")
        return [parse(line) for line in lines]

    def stop(self) -> None:
        """End it. `read` comes to its end."""
        self._process.terminate()
