"""Erlang crash reports in a broker's log. Drills and lab tests fail on one that they do not expect."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cache

from rabbitmq_ec2.installation import shipped

ROUTINE = {
    r"function.clause.*rabbit_mgmt_wm_(nodes.all_nodes_raw|node.find_type)": "/api/nodes fails while a node starts",
    r"rabbit_reader.*exit: channel_termination_timeout": "a closing connection gives up on a channel that is waiting",
    r"inet.tcp_close.*osiris_replica.terminate": "a stream replica that is stopping closes its TLS socket as a TCP one",
    r"badmatch,noconnect\}.*osiris_replica_reader": "the process that feeds a stream replica ends when that is lost",
    r"ra_server_sup\}.*start_error reason: \{already_started": "a declaration finds a member of an interrupted one",
    r"dlx_worker:init/1.*exit: \{error,ra_command_failed\}": "a dead-letter worker's queue stops while that starts",
    r"file already exists.*\{ra_snapshot,delete,2": "NFS keeps an old snapshot's directory while that is being sent",
    r"bad_return_from_state_f.*snapshots/\S+ file already exists": "the same for a follower, which then restarts",
    r"(noconnection|badkey).*ra_server_proc,send_snapshots": "Ra repeats a snapshot if its receiver or log is gone",
    r"badmatch, ?\{timeout,.*do_add_member": "reconciliation restarts if a queue that it grows loses its majority",
    r"request process \S+ exit with reason noconnection$": "a management request waits for a node that is lost",
    r"tls_dyn_connection_sup.*reason: killed.*tls_sender.*priority,max": "SIGTERM ends the TLS connections to peers",
}
"""What stock RabbitMQ logs when a node or replica starts, stops or is lost, and why it does no harm."""

_LINE = re.compile(r"\[(?P<level>[a-z]+)\] (?P<pid><[\d.]+>) ?(?P<text>.*)")
_SEVERE = ("error", "critical", "alert", "emergency")
_OWN_REPORT = re.compile(
    r"\s*crasher:$|\*\* (Generic server|Generic process|State machine) .* terminating"
    r"|\*\* gen_event handler .* crashed|Error in process <"
)
_PARENTS_REPORT = re.compile(r"\s*supervisor: |Ranch listener .* had (its request|connection) process")
_CHILD = re.compile(r"(?:offender: \[\{pid,|request process |started with \S+ at )(<[\d.]+>)")
_CAUSE = re.compile(r"(?m)^\s*(?:initial call|registered_name|exception \w+|supervisor|reason): (?!\[\]).*")


@dataclass(eq=False)
class Crash:
    """All reports about the end of one process: its own, and its supervisor's."""

    broker: str
    reports: list[list[str]] = field(default_factory=list)

    @property
    def text(self) -> str:
        """The reports without their lines' prefixes."""
        return "\n".join(line for report in self.reports for line in report)

    @property
    def summary(self) -> str:
        """The process and the reason, in one line."""
        causes = _CAUSE.findall(self.text)[:3] or self.reports[0][:2]
        return f"{self.broker}: " + ", ".join(cause.strip()[:120] for cause in causes)

    @property
    def is_in_plugin(self) -> bool:
        """Whether this project's plugin is in the reports."""
        return self.matches(_in_plugin())

    def matches(self, pattern: str) -> bool:
        """Whether the regular expression occurs in `text`. Erlang wraps terms, so any whitespace is one space."""
        return re.search(pattern, " ".join(self.text.split())) is not None

    def is_expected(self, patterns: Iterable[str] = ()) -> bool:
        """Whether it matches one of `patterns`, or is ROUTINE. A crash in the plugin is never routine."""
        if any(map(self.matches, patterns)):
            return True
        return any(map(self.matches, ROUTINE)) and not self.is_in_plugin


def find_crashes(broker: str, lines: Iterable[str]) -> list[Crash]:
    """The crashes in the log of one instance or plain broker, oldest first."""
    crashes: dict[object, Crash] = {}
    for number, (boot, pid, report) in enumerate(_reports(lines)):
        if _PARENTS_REPORT.match(report[0]):
            child = _CHILD.search("\n".join(report))
            pid = child[1] if child else str(number)
        crashes.setdefault((boot, pid), Crash(broker)).reports.append(report)
    return list(crashes.values())


def _reports(lines: Iterable[str]) -> list[tuple[int, str, list[str]]]:
    """Each report with the broker's boot, because process IDs repeat after one, and the process that logged it."""
    found: list[tuple[int, str, list[str]]] = []
    boot, writer = 0, None
    for line in filter(None, map(_LINE.search, lines)):
        pid, text = line["pid"], line["text"].rstrip()
        if line["level"] not in _SEVERE:
            boot += text.lstrip().startswith("Starting RabbitMQ ")
            writer = None
        elif _OWN_REPORT.match(text) or _PARENTS_REPORT.match(text):
            found.append((boot, pid, [text]))
            writer = pid
        elif pid == writer:
            found[-1][2].append(text)
        else:
            writer = None
    return found


@cache
def _in_plugin() -> str:
    """Matches a stack frame, an initial call or a supervised child in one of the plugin's modules.

    RabbitMQ's dead-letter workers do not count, although the plugin starts them.
    """
    modules = "|".join(source.stem for source in shipped("plugin/src").rglob("*.erl"))
    return rf"\b({modules})\.erl\b|(initial call: |mfargs, ?\{{)({modules})\b(?!,start_worker)"
