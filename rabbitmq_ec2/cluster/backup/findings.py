"""What a backup lacks, or holds in another state than the cluster did."""

from __future__ import annotations

import re
from dataclasses import dataclass

DEFINITION, UNREADABLE, HELD_BACK, MOVING = "definition", "messages", "held-back", "moving"

_BYTES = 0x10FF00
"""In a name, a byte that is not UTF-8 is this code point plus the byte (message_backup_text.erl)."""

_TERM = re.compile(r"\{(\w+),.*|(\w+_\w+|noproc|noconnection|killed)", re.DOTALL)
"""An Erlang error of the plugin's reader (message_backup_reader.erl), by its kind."""

_CAUSES = {
    "queue_has_no_leader": "the queue has crashed or has no leader",
    "queue_is_down": "the queue is not running",
    "noproc": "the queue is not running",
    "noconnection": "the queue's node is unreachable",
    "no_answer": "the queue did not answer",
    "replica_is_behind": "the queue's replica has not caught up with its leader",
    "replica_is_unavailable": "the queue's replica is not running",
    "live_entries_are_unreadable": "the queue's log cannot be read",
    "state_is_of_another_rabbitmq_series": "the queue still has a replica on an older RabbitMQ series",
}


@dataclass(frozen=True)
class Finding:
    """One line of a backup's report."""

    kind: str
    vhost: str
    """Empty for an object that belongs to no virtual host."""
    name: str
    """A queue's name, or a description of a definition."""
    count: int = 0
    """Messages, if their number is known."""
    reason: str = ""

    @property
    def is_missing(self) -> bool:
        """Whether the backup certainly lacks something. The other findings are normal in a busy cluster."""
        return self.kind in (DEFINITION, UNREADABLE)

    def __str__(self) -> str:
        where = f"{self.name} in virtual host {self.vhost}" if self.vhost else self.name
        count = f"{self.count:,} " if self.count else ""
        lines = {
            DEFINITION: f"not saved: {where} ({self.reason})",
            UNREADABLE: f"not saved: {count}messages of queue {where} ({_in_words(self.reason)})",
            HELD_BACK: f"{count}dead letters that queue {where} was holding back return to it as ready messages",
            MOVING: f"up to {count}messages left queue {where} during the last pass; "
            "any that moved to another queue may not be saved",
        }
        return printable(lines.get(self.kind, f"{self.kind}: {where} ({self.reason})"))


def _in_words(reason: str) -> str:
    """The manifest keeps the original."""
    if not (term := _TERM.fullmatch(reason)):
        return reason
    kind = term[1] or term[2]
    return _CAUSES.get(kind, f"the queue could not be read and may have crashed; error code {kind}")


def printable(text: str) -> str:
    """`text` with escapes for control characters, and for the bytes of a name that are not UTF-8."""
    return "".join(one if one.isprintable() else _escaped(one) for one in text)


def _escaped(character: str) -> str:
    byte = ord(character) - _BYTES
    return f"\\x{byte:02x}" if byte >= 0x80 else ascii(character)[1:-1]
