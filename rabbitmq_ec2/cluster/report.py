"""What nodes report in the node table: progress, health and queues. Fencing never depends on it."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.node_table import Table

BOOT_STEPS = [
    *("identity", "install", "settings", "ownership", "secrets", "storage"),
    *("consul", "names", "rabbitmq", "serving", "ready"),
]
"""What `Report.step` can be during a boot, in order."""

PUSH_EVERY_SECONDS = 30.0
"""How often an unchanged reason for waiting is stored again."""

MAX_HUNG_NAMES = 1000
"""A name has up to 255 bytes, and a DynamoDB item 400 KB."""

SLOW_WRITE_MS = 200.0
"""The write latency that publishers notice. A synced 4 KiB write to Regional EFS takes about 3 ms."""


@dataclass
class Report:
    """The progress of an instance's boot (`boot/<node>`) or departure (`departure/<node>`)."""

    instance_id: str
    state: str = "booting"
    """`booting`, `waiting` for something external, `retrying` after a failure, `failed` permanently, or `ready`."""
    step: str = ""
    detail: str = ""
    remedy: str = ""
    steps: Sequence[dict[str, Any]] = ()
    """`name`, `seconds` and `state` (`done` or `failed`) of each step so far."""
    notes: Sequence[str] = ()
    """Warnings that did not stop the boot."""
    updated_at: str = ""


class Reporter:
    """Stores a report after every change. A failed write is only logged."""

    def __init__(self, table: Table, identifier: str, instance_id: str, clock: Clock) -> None:
        self._table, self._identifier, self._clock = table, identifier, clock
        self._report, self._pushed_at = Report(instance_id), float("-inf")

    @property
    def step(self) -> str:
        return self._report.step

    def step_started(self, name: str) -> None:
        self._change(state="booting", step=name, detail="", remedy="")

    def step_done(self, name: str, seconds: float) -> None:
        """Record a successful step. It is stored with the next change."""
        self._report.steps = [*self._report.steps, {"name": name, "seconds": seconds, "state": "done"}]

    def note(self, text: str) -> None:
        """Record a warning. It is stored with the next change."""
        log.warning("note: %s", text)
        if text not in self._report.notes:
            self._report.notes = [*self._report.notes, text]

    def waiting(self, detail: str, *, state: str = "waiting") -> None:
        """Store why the step waits, when the reason is new and then every PUSH_EVERY_SECONDS."""
        if detail != self._report.detail or self._clock.monotonic() - self._pushed_at >= PUSH_EVERY_SECONDS:
            self._change(state=state, detail=detail)

    def failed(self, step: str, seconds: float, detail: str, remedy: str, *, state: str = "failed") -> None:
        """Store a failed step. `state` is `retrying` if the boot is retried automatically."""
        self._report.steps = [*self._report.steps, {"name": step, "seconds": seconds, "state": "failed"}]
        self._change(state=state, step=step, detail=detail, remedy=remedy)

    def stalled(self, detail: str) -> None:
        """The step is retried but not expected to finish. Stored as `stalled/<node>`, which outlasts retries."""
        report = Report(self._report.instance_id, "retrying", self.step, detail, updated_at=self._clock.stamp())
        try:
            self._table.put(self._identifier.replace("boot/", "stalled/", 1), asdict(report))
        except AwsError as error:
            log.warning("report not stored: %s", error)

    def ready(self) -> None:
        self._change(state="ready", detail="", remedy="")

    def _change(self, **changes: str) -> None:
        for name, value in changes.items():
            setattr(self._report, name, value)
        self._report.updated_at, self._pushed_at = self._clock.stamp(), self._clock.monotonic()
        try:
            self._table.put(self._identifier, asdict(self._report))
        except AwsError as error:
            log.warning("report not stored: %s", error)


@dataclass(frozen=True)
class Health:
    """The item `health/<node>`, which the agent writes every 30 s. Missing facts are None or empty."""

    instance_id: str
    updated_at: str
    mounted: bool = False
    write_ms: float | None = None
    """Milliseconds of a synced write of 4 KiB to the storage."""
    write_error: str = ""
    consul: dict[str, Any] = field(default_factory=dict)
    """`leader` and `peers` by their addresses, or `error`."""
    versions: dict[str, str] = field(default_factory=dict)
    drains_on_request: bool = False
    """False for agents before release 0.4, which drain only once their instance is terminating."""
    skips_crashed_queues: bool = False
    """False for agents before release 0.5, which can wait for such queues forever."""
    skips_hung_queues: bool = False
    """False for agents before release 0.8, which can wait for such queues forever."""
    failing_tasks: dict[str, str] = field(default_factory=dict)
    """The last error of each agent task that keeps failing. No reason to replace the node: a team may be the cause."""
    storage: str = "EFS"
    """EFS or EBS."""
    volume: dict[str, Any] = field(default_factory=dict)
    """Of a mounted EBS volume: `id`, the file system's `size_gib` and `free_gib`, `used_percent` of the space above
    RabbitMQ's free disk limit, and a `pending` modification."""
    probe: dict[str, str] = field(default_factory=dict)
    """`state` is `off`, `pending` (no result yet, or a failure that has not lasted), `passing` or `failing`. A failing
    probe adds the `function` that clients lack, and its `error`. Empty for agents before release 0.5."""
    crash_loop: str = ""
    """The last error of a broker that systemd keeps restarting."""
    starts_rebuilds: bool = False
    """False for agents before release 0.10, which act on a rebuild request only after a failed boot."""

    @property
    def writes_promptly(self) -> bool:
        """Whether the last write to the storage succeeded, and was too fast to cause elections."""
        return self.write_ms is not None and self.write_ms <= SLOW_WRITE_MS


@dataclass(frozen=True)
class QueueReport:
    """What a node last saw of the cluster: the item `queues/<node>`, once a minute."""

    updated_at: str
    whole_at: str = ""
    """When the node last saw the cluster fully replicated; empty if it never did."""
    longest: Sequence[dict[str, Any]] = ()
    """The longest of the queues that it leads: `vhost`, `name` and `messages`."""
    unfinished: Sequence[str] = ()
    """A message with a remedy for each unfinished secret rotation."""
    stopped_virtual_hosts: Sequence[str] = ()
    """Those that have been stopped on this node for a minute."""
    hung: Sequence[str] = ()
    """The names of the queues in `health.hung_members`, at most MAX_HUNG_NAMES. They let a deployment overrule an older
    agent's wait, so there are none while another queue lacks a member."""
    replace_first: Sequence[str] = ()
    """The RabbitMQ nodes with a hung member of a queue that still works, and would stop without any other node."""
    fullest: Sequence[dict[str, Any]] = ()
    """The queues that it leads and that are closest to a limit of their virtual host: `vhost`, `name`, the `setting`,
    its `limit`, and the `percent` used. Empty for agents before release 0.10."""
    rotation_blocks_joining: bool | None = None
    """Whether one of `unfinished` may give a replacement another shared key than its peers. None before 0.14."""

    @property
    def keeps_replacements_out(self) -> bool:
        """`rotation_blocks_joining`, which older agents say only in the words of `unfinished`."""
        if self.rotation_blocks_joining is not None:
            return self.rotation_blocks_joining
        shared = ("erlang-cookie:", "consul-gossip-key:")
        return any(what.startswith(shared) and "still use" not in what for what in self.unfinished)
