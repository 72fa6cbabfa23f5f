"""What a node sees of the whole cluster."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from operator import itemgetter
from typing import Any

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.errors import NotYet, Unreachable
from rabbitmq_ec2.cluster.health import crashed_queues, hung_members, is_working, missing_nodes
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.limits import DELAYED, HOLDING_QUEUES
from rabbitmq_ec2.cluster.node_table import record
from rabbitmq_ec2.cluster.report import MAX_HUNG_NAMES, QueueReport
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.metrics import prometheus
from rabbitmq_ec2.node.metrics.backups import backup_overdue
from rabbitmq_ec2.node.metrics.fullest import fullest_queues
from rabbitmq_ec2.node.metrics.long_queues import LongQueueLog
from rabbitmq_ec2.node.metrics.own import RECENT_SECONDS, Values
from rabbitmq_ec2.node.metrics.prometheus import QueueSize
from rabbitmq_ec2.node.metrics.rotations import Rotations
from rabbitmq_ec2.node.metrics.teams import TeamFaults


@dataclass(frozen=True)
class _Members:
    """The state of the queues' members, as far as it can be seen without asking each queue for its log."""

    values: Values = field(default_factory=dict)
    is_fully_replicated: bool = False
    hung: Sequence[str] = ()
    replace_first: Sequence[str] = ()


class CommonMetrics:
    """The values of names.OF_CLUSTER. What cannot be known at the moment is left out."""

    def __init__(self, host: Host) -> None:
        self._host, self._replicated_at = host, ""
        self._rotations, self._teams = Rotations(host), TeamFaults(host)
        self._long_queues = LongQueueLog(host.clock)
        self._started_at = host.clock.stamp()
        self._led: Sequence[QueueSize] = ()
        self._fullest: Sequence[dict[str, Any]] = ()
        self._declared: Declarations | None = None

    def read(self) -> tuple[Values, Sequence[float]]:
        """The values, and the lengths of the longest queues."""
        try:
            queues = prometheus.led_queues()
        except Unreachable as error:
            self._host.task_failures.tolerate(error)
            queues = []
        self._led = queues
        sizes = self._sizes(queues)
        members = self._members()
        if members.is_fully_replicated:
            self._replicated_at = self._host.clock.stamp()

        values = {**sizes, **members.values, names.QUEUES: float(len(queues))}
        values.update(backup_overdue(self._host, self._started_at))
        values.update(self._lock())
        values.update(self._teams.read())
        values[names.TASK_FAILING_TIME] = self._host.task_failures.longest_seconds()
        unfinished = self._rotations.unfinished()
        values[names.UNFINISHED_ROTATIONS] = float(len(unfinished))
        ranked = [queue for queue in queues if not queue.name.startswith(DELAYED)]
        reports = self._exchange(ranked, unfinished, members)
        self._replicated_at = max(report.whole_at for report in reports)
        if self._replicated_at:  # else the first deployment goes on, and says itself what is missing
            values[names.DEGRADED_TIME] = self._age(self._replicated_at)
        told = [queue["messages"] for r in reports if self._age(r.updated_at) < RECENT_SECONDS for queue in r.longest]
        longest = sorted(told, reverse=True)[: names.RANKS]
        self._long_queues.write(ranked, at_least=min(longest, default=0))
        return values, longest

    def monitored_queues(self) -> list[QueueSize]:
        """After `read`: those that this node leads, and zeros for those that do not exist.

        A deleted queue has no consumers, and its team must be alarmed. An unavailable one must not look empty.
        """
        vhosts = self._declared.virtual_hosts if self._declared else {}
        wanted = {(name, queue) for name, vhost in vhosts.items() for queue in vhost.monitored_queues}
        found = [queue for queue in self._led if (queue.vhost, queue.name) in wanted]
        if len(found) < len(wanted):
            with contextlib.suppress(NotYet, *AwsError):
                listed = self._host.broker("administrator").get("queues?disable_stats=true&columns=vhost,name", list)
                found += [QueueSize(*key) for key in wanted - {(one["vhost"], one["name"]) for one in listed}]
        return found

    def _sizes(self, queues: Sequence[QueueSize]) -> Values:
        """Of the queues that this node leads; the maximum over the nodes is that of all queues."""
        held = {names.HELD: max((queue.messages for queue in queues if queue.name in HOLDING_QUEUES), default=0.0)}
        with contextlib.suppress(NotYet, *AwsError):  # the last known caps will do
            self._declared = self._host.declarations.read()
        if (declared := self._declared) is None:
            return held

        self._fullest = fullest_queues(queues, declared)
        return {names.FULLEST_QUEUE: self._fullest[0]["percent"] if self._fullest else 0.0, **held}

    def _members(self) -> _Members:
        """Empty while the broker does not answer."""
        nodes = self._host.cluster.node_names
        try:
            broker = self._host.broker("administrator")
            missing = missing_nodes(nodes, broker.running_nodes())
            without_leader = broker.without_leader(self._host.member, all_run=not missing)
            without_member = broker.without_member()
            statuses = broker.quorum_statuses()
            # One team's crashed queue has an alarm of its own. As an outage it would silence that for a lost node.
            # So has a hung member, whose node may still take it for the leader after the others have elected a new one.
            hung = hung_members(statuses)
            still_working = {key for key in hung if is_working(statuses[key])}
            crashed = crashed_queues(statuses) | still_working
            if crashed:
                without_leader = broker.without_leader(self._host.member, all_run=not missing, but=crashed)
                without_member = broker.without_member(but=crashed)
            are_only_hung = bool(hung) and not broker.without_member(but=crashed | hung.keys())
        except NotYet as error:
            self._host.task_failures.tolerate(error)
            return _Members()

        values = {
            names.WITHOUT_LEADER: float(len(without_leader)),
            names.WITHOUT_MEMBER: float(len(without_member)),
            names.CRASHED: float(len(crashed | hung.keys())),
        }
        return _Members(
            values,
            is_fully_replicated=not (without_leader or without_member or missing),
            hung=sorted(name for _, name in hung)[:MAX_HUNG_NAMES] if are_only_hung else (),
            replace_first=sorted({node for key in still_working for node in hung[key]}),
        )

    def _lock(self) -> Values:
        """A drain request expires by itself, and stays in the table until somebody needs the lock."""
        try:
            lock = self._host.lock.read()
        except AwsError as error:
            self._host.task_failures.tolerate(error)
            return {}
        return {names.LOCK_TIME: max(0.0, self._age(lock.acquired_at)) if lock and not lock.is_request else 0.0}

    def _exchange(self, queues: Sequence[QueueSize], unfinished: Sequence[str], members: _Members) -> list[QueueReport]:
        """Store this node's report; returns it and those of the others."""
        host, table = self._host, self._host.table
        sizes = [{"vhost": queue.vhost, "name": queue.name, "messages": queue.messages} for queue in queues]
        longest = sorted(sizes, key=itemgetter("messages"), reverse=True)[: names.RANKS]
        mine = QueueReport(
            host.clock.stamp(),
            self._replicated_at,
            longest,
            unfinished,
            self._teams.stopped,
            members.hung,
            members.replace_first,
            fullest=self._fullest,
            rotation_blocks_joining=self._rotations.blocks_joining,
        )
        try:
            table.put(f"queues/{host.node}", asdict(mine))
            items = [table.get(f"queues/{peer}") for peer in host.peers]
        except AwsError as error:
            log.warning("metrics: cannot read the node table: %s", error)
            host.task_failures.tolerate(error)
            return [mine]
        return [mine, *(record(QueueReport, item) for item in items if item)]

    def _age(self, stamp: str) -> float:
        return (self._host.clock.now() - parse_stamp(stamp)).total_seconds()
