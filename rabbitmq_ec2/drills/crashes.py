"""Erlang crash reports in a broker's log. Drills and lab tests fail on one that they do not expect."""

import re
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache

from rabbitmq_ec2.drills.guard_manifest import guards
from rabbitmq_ec2.installation import shipped

_ANY_PROCESS = (
    "** Generic server <0.2.0> terminating initial call: x:init/1 registered_name: [] "
    "supervisor: {<0.1.0>,x} offender: [{pid,<0.2.0>}, {id,x}]"
)
_ANY_REASON = "exception error: x exception exit: x in function x:y/1 errorContext: child_terminated reason: x"


@dataclass(frozen=True)
class Pattern:
    """One kind of crash, as two regular expressions. Erlang wraps terms, so any whitespace is one space.

    `process` is searched in the initial call, the registered name, and the supervisor's name and child specification.
    `reason` is searched in the exit reason and its stack trace. Neither sees a process's state or messages. For a crash
    in the plugin, one of them must name the module. `loops`: whether a crash loop is expected too.
    As an exception, `process` sees the failure detector's state if that is empty.

    Raises ValueError if an expression fits any crash.
    """

    process: str
    reason: str
    loops: bool = False

    def __post_init__(self) -> None:
        if re.search(self.process, _ANY_PROCESS) or re.search(self.reason, _ANY_REASON):
            raise ValueError(f"{self} fits any process or any reason. Name both, as the crash report does.")

    def excuses(self, crash: Crash) -> bool:
        """Whether the crash is of this kind."""
        module = crash.plugin_module
        return bool(
            re.search(self.process, crash.process)
            and any(re.search(self.reason, reason) for reason in crash.reasons)
            and (not module or re.search(rf"{module}(?!\w)", f"{self.process} {self.reason}"))
            and (self.loops or not crash.is_in_loop)
        )


ROUTINE = (
    # /api/nodes fails while a node starts.
    Pattern("cowboy_stream_h|request process", r"function.clause.*rabbit_mgmt_wm_(nodes.all_nodes_raw|node.find_type)"),
    # The failure detector times out while a starting node loads its modules. It has no watchers to forget yet.
    Pattern(
        r"server aten_detector terminating \*\* When Server state", r"\{timeout, ?\{gen_server,call, ?\[aten_sink,"
    ),
    # A management request waits for a node that is lost.
    Pattern("request process", "^noconnection$"),
    # A closing connection gives up on a channel that is waiting.
    Pattern("rabbit_reader", "exit: channel_termination_timeout"),
    # A stream replica that is stopping closes its TLS socket as a TCP one.
    Pattern(r"osiris_replica\b", "inet.tcp_close.*osiris_replica.terminate"),
    # The process that feeds a stream replica ends when that is lost.
    Pattern("osiris_replica_reader", r"badmatch,noconnect\}"),
    Pattern("osiris_replica_reader", r"badmatch, ?\{error,closed\}\}, ?\[\{osiris_replica_reader,do_sendfile"),
    # A stream's new leader first reads its last segment. Until then, neither it nor a waiting replica stops in time.
    # A drain causes this too, because it holds up to three elections in a row.
    Pattern(r"mfargs, ?\{osiris_(writer|replica),", "shutdown_error reason: killed"),
    # The replicas that wait for a killed leader end with it, and start again under the next one.
    Pattern(r"osiris_replica\b", r"\{badrpc, ?\{'EXIT', ?killed\}\}"),
    # A declaration finds a member of an interrupted one.
    Pattern(r"ra_server_sup\}", r"start_error reason: \{already_started"),
    # A dead-letter worker's queue stops while that starts.
    Pattern("rabbit_fifo_dlx_worker", r"exit: \{error,ra_command_failed\}"),
    # NFS keeps an old snapshot's directory while that is being sent. A follower then restarts.
    Pattern("ra_(snapshot|worker|server_proc)", r"file already exists.*\{ra_snapshot,delete,2"),
    Pattern("ra_server_proc", r"bad_return_from_state_f.*snapshots/\S+ file already exists"),
    # Ra repeats a snapshot if its receiver or log is gone.
    Pattern("ra_server_proc", "(noconnection|badkey).*ra_server_proc,send_snapshots"),
    # Reconciliation restarts if a queue that it grows loses its majority.
    Pattern("periodic_membership_reconciliation", r"badmatch, ?\{timeout,.*do_add_member"),
    # SIGTERM ends the TLS connections to peers.
    Pattern("tls_dyn_connection_sup.*tls_sender.*priority,max", "reason: killed"),
)
"""What stock RabbitMQ logs when a node or replica starts, stops or is lost, and why it does no harm."""

LOOP_PAUSE_SECONDS = 20
"""Crashes that are at most this far apart form a series. The plugin's longest backoff is 16 s."""

LOOP_CRASHES, LOOP_SECONDS = 5, 120
"""A series is a loop from this many crashes of one named process or queue. A lost node ends many processes without a
name at once, so their series is a loop only when it lasts this long."""

_LINE = re.compile(r"\[(?P<level>[a-z]+)\] (?P<pid><[\d.]+>) ?(?P<text>.*)")
_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d")
_SEVERE = ("error", "critical", "alert", "emergency")
_OWN_REPORT = re.compile(
    r"\s*crasher:$|\*\* (Generic server|Generic process|State machine) .* terminating"
    r"|\*\* gen_event handler .* crashed|Error in process <"
)
_PARENTS_REPORT = re.compile(r"\s*supervisor: |Ranch listener .* had (its request|connection) process")
_CHILD = re.compile(r"(?:offender: \[\{pid,|request process |started with \S+ at )(<[\d.]+>)")
_CAUSE = re.compile(r"(?m)^\s*(?:initial call|registered_name|exception \w+|supervisor|reason): (?!\[\]).*")
_PROCESS = re.compile(
    r"(?ms)^ *(?:initial call|registered_name|supervisor): [^\n]*|^ *offender: .*"
    r"|\A\*\* [^\n]*|\ARanch listener .*?(?= exit with|\Z)"
    r"|^\*\* When Server state == \{state,\s*\{<[\d.]+>,\w+\}"  # a supervisor's state begins with its name
    r"|^\*\* When Server state == \{state,#Ref<[\d.]+>,[\d.,\s]+#\{\},\s*#\{\}\}"  # aten without watchers
    r"|\AError in process .*"  # only its stack trace says what such a process is
)
_REASON = re.compile(
    r"(?ms)^ *(exception \w+: .*?)(?=^ *ancestors: |\Z)|^ *(errorContext: .*?)(?=^ *offender: |\Z)"
    r"|^\*\* Reason (?:for termination )?==?(.*?)(?=^\*\* (?:Client|Time-outs)|\Z)"
    r"|\ARanch listener .*? exit with reason:?(.*)|\AError in process .*? with exit value:(.*)"
)
_NAME = re.compile(r"(?m)^ *registered_name: (?!\[\]).*")
_QUEUE = re.compile(r'\{resource,\s*<<"[^"]*">>,\s*queue,\s*<<"[^"]*">>')
_STREAM = re.compile(r'"[^"]*"(?=(?:>>)?\},\s*\{mfargs,\s*\{osiris_)')
_OF_A_CLIENT = re.compile(r"cowboy_stream_h|Ranch listener|rabbit_(\w+_)?reader|rabbit_channel|_connection_\w*sup\b")
_FRAME = re.compile(r"(\w+)\.erl\b")
_RABBITMQ_MODULE = re.compile(r"(rabbit|amqqueue|mc|ra|osiris|khepri)(_|$)")
# RabbitMQ's dead-letter workers do not count, although the plugin starts them.
_STARTED_BY = re.compile(r"(?:initial call: |mfargs, ?\{)(\w+)\b(?!,start_worker)")


@dataclass(eq=False)
class Crash:
    """All reports about the end of one process: its own, and its supervisor's."""

    broker: str
    reports: list[list[str]] = field(default_factory=list)
    at: float = 0.0
    """In seconds, or 0 if the log has no times."""
    is_in_loop: bool = False

    @property
    def text(self) -> str:
        """The reports without their lines' prefixes."""
        return "\n".join(line for report in self.reports for line in report)

    @property
    def summary(self) -> str:
        """The process and the reason, in one line."""
        causes = [cause.strip()[:120] for cause in _CAUSE.findall(self.text)[:3] or self.reports[0][:2]]
        causes += [f"in the plugin's module {module}" for module in [self.plugin_module] if module]
        return f"{self.broker}: " + ", ".join(causes + ["in a crash loop"] * self.is_in_loop)

    @property
    def process(self) -> str:
        """What the reports say about which process it was."""
        return " ".join(
            word for one in self.reports for part in _PROCESS.findall("\n".join(one)) for word in part.split()
        )

    @property
    def reasons(self) -> list[str]:
        """The exit reason and its stack trace, as each report gives them."""
        return [" ".join("".join(parts).split()) for one in self.reports for parts in _REASON.findall("\n".join(one))]

    @property
    def plugin_module(self) -> str | None:
        """The plugin's innermost module in the stack trace, or else the one whose process this was.

        A guard wraps a function of RabbitMQ, so it does not count if the crash happened in RabbitMQ's code below it.
        """
        is_guard = _plugin_modules()
        for reason in self.reasons:
            is_in_rabbitmq = False
            for module in _FRAME.findall(reason):
                if module in is_guard and not (is_guard[module] and is_in_rabbitmq):
                    return str(module)
                is_in_rabbitmq |= bool(_RABBITMQ_MODULE.match(module))
        return next((module for module in _STARTED_BY.findall(self.process) if module in is_guard), None)

    @property
    def is_in_plugin(self) -> bool:
        """Whether this project's plugin crashed."""
        return self.plugin_module is not None

    def is_expected(self, patterns: Iterable[Pattern] = ()) -> bool:
        """Whether one of `patterns` or of ROUTINE excuses it."""
        return any(pattern.excuses(self) for pattern in (*patterns, *ROUTINE))


def find_crashes(broker: str, lines: Iterable[str]) -> list[Crash]:
    """The crashes in the log of one instance or plain broker, oldest first."""
    crashes: dict[object, Crash] = {}
    for number, (boot, pid, at, report) in enumerate(_reports(lines)):
        if _PARENTS_REPORT.match(report[0]):
            child = _CHILD.search("\n".join(report))
            pid = child[1] if child else str(number)
        crashes.setdefault((boot, pid), Crash(broker, at=at)).reports.append(report)
    _mark_loops(crashes.values())
    return list(crashes.values())


def _mark_loops(crashes: Iterable[Crash]) -> None:
    """Nothing restarts a client's connection, channel or request, so those cannot loop."""
    by_name: dict[str, list[float]] = {}
    for crash in crashes:
        if _OF_A_CLIENT.search(crash.process):
            continue
        name = _NAME.search(crash.text) or _QUEUE.search(crash.text) or _STREAM.search(crash.text)
        series = by_name.setdefault("".join(name[0].split()) if name else "", [])
        if series and crash.at - series[-1] > LOOP_PAUSE_SECONDS:
            series.clear()
        series.append(crash.at)
        repeats = len(series) >= LOOP_CRASHES if name else crash.at - series[0] >= LOOP_SECONDS
        crash.is_in_loop = repeats or any("reached_max_restart_intensity" in reason for reason in crash.reasons)


def _reports(lines: Iterable[str]) -> list[tuple[int, str, float, list[str]]]:
    """Each report with the broker's boot, because process IDs repeat after one, who logged it, and when."""
    found: list[tuple[int, str, float, list[str]]] = []
    boot, writer = 0, None
    for line in filter(None, map(_LINE.search, lines)):
        pid, text = line["pid"], line["text"].rstrip()
        if line["level"] not in _SEVERE:
            boot += text.lstrip().startswith("Starting RabbitMQ ")
            writer = None
        elif _OWN_REPORT.match(text) or _PARENTS_REPORT.match(text):
            time = _TIME.match(line.string)
            found.append((boot, pid, datetime.fromisoformat(f"{time[0]}Z").timestamp() if time else 0.0, [text]))
            writer = pid
        elif pid == writer:
            found[-1][3].append(text)
        else:
            writer = None
    return found


@cache
def _plugin_modules() -> dict[str, bool]:
    """Whether each module of the plugin has guards."""
    owners = {guard.owner for guard in guards()}
    return {source.stem: source.stem in owners for source in shipped("plugin/src").rglob("*.erl")}
