"""All that can be known of a cluster at one moment, and what is wrong with it."""

import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from datetime import UTC, datetime
from typing import Any

from botocore.exceptions import BotoCoreError, ClientError

from rabbitmq_ec2.cluster.backup.archive import DEFINITIONS, MESSAGES
from rabbitmq_ec2.cluster.backup.state import State
from rabbitmq_ec2.cluster.broker import Broker, QuorumQueue
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.health import (
    MAX_GROWN_STREAM_MIB,
    crashed_queues,
    hung_members,
    incomplete_queues,
    missing_nodes,
    named,
)
from rabbitmq_ec2.cluster.lock import LOCK, Lock
from rabbitmq_ec2.cluster.metric_names import RANKS
from rabbitmq_ec2.cluster.node_table import record
from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.cluster.queue_names import shared_names
from rabbitmq_ec2.cluster.report import SLOW_WRITE_MS, Health, QueueReport, Report
from rabbitmq_ec2.operations.clients.aws import listed
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import Node, read_nodes
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.status.outage import SILENT_SECONDS, blocked_publishers, lost_nodes
from rabbitmq_ec2.settings.alarm_names import alarm_kind
from rabbitmq_ec2.settings.findings import Finding
from rabbitmq_ec2.settings.node_alarms import FULL_PERCENT

HUNG_RUNBOOK = "docs/runbook.md#hung-queues"

STALE_SECONDS = 120.0
"""A node tells its health every 30 s; after this its silence counts as a finding."""

FIRST_CHECKS_SECONDS = 600.0
"""A boot waits this long for the load balancers' health checks."""

SECOND_LOOK_SECONDS = 1.0
"""A quorum queue that is being declared or deleted lacks members for less than this."""

LONG_LOCK_SECONDS = 3600.0
"""A rolling update gives one node's replacement an hour."""


@dataclass(frozen=True)
class BrokerView:
    """The cluster as RabbitMQ sees it: running by member, uptime in seconds by member, quorum queues."""

    running: dict[str, bool]
    uptime: dict[str, float]
    queues: Sequence[QuorumQueue]
    without_member: Sequence[str] = ()
    """Names of queues of which a member does not work, though its node may run."""
    delayed: int = 0
    """Messages that wait in delayed exchanges."""
    delayed_until: float = 0
    """When the last of them is due, in seconds since 1970; 0 if within seconds."""
    plugin: Sequence[dict[str, Any]] = ()
    """See `Broker.plugin_status`."""
    streams: Sequence[QuorumQueue] = ()
    crashed: Sequence[tuple[str, str]] = ()
    """Virtual host and name of the queues in `health.crashed_queues`. They are not in `without_member`."""
    hung: Sequence[tuple[str, str, Sequence[str]]] = ()
    """Virtual host, name and nodes of the queues in `health.hung_members`. Unavailable ones are also in `crashed`."""
    resource_alarms: Sequence[tuple[str, str]] = ()
    """See `Broker.resource_alarms`."""

    def stopped_members(self) -> list[str]:
        """`without_member`, each with the virtual hosts that have a queue of its name, unless that is only `/`."""
        vhosts: defaultdict[str, list[str]] = defaultdict(list)
        for queue in self.queues:
            vhosts[queue.name].append(queue.vhost)

        places = {name: " or ".join(vhosts[name]) for name in self.without_member}
        return [name if place in ("", "/") else f"{name} in {place}" for name, place in places.items()]

    def short_streams(self) -> list[str]:
        """Streams that lack a replica, whether or not all nodes run."""
        size = len(self.running)
        short = [stream for stream in self.streams if 0 < len(stream.members) < size]
        return sorted(f"{one.name} in {one.vhost} ({len(one.members)} of {size})" for one in short)

    def plugin_parts(self, state: str) -> list[str]:
        """The plugin's parts in this state, each with its nodes."""
        found = [(part, one["node"]) for one in self.plugin for part, its in one["parts"].items() if its == state]
        return [f"{part} on {', '.join(n for p, n in found if p == part)}" for part in sorted(dict(found))]

    def plugin_faults(self) -> list[str]:
        """A line for each part that has failed, and for each problem that a node's plugin reports."""
        problems = [f"plugin on {one['node']}: {one['problem']}" for one in self.plugin if one["problem"]]
        return [f"plugin part failed: {part}" for part in self.plugin_parts("failed")] + problems

    def leaders(self) -> Counter[str]:
        """How many queues each member leads."""
        return Counter(queue.leader for queue in self.queues if queue.leader)


@dataclass(frozen=True)
class Survey:
    """The state of the whole cluster at one moment. What could not be asked is None, and `findings` says why."""

    environment: str
    cluster: str
    at: datetime
    nodes: Sequence[Node]
    ownership: dict[str, Ownership] = field(default_factory=dict)
    health: dict[str, Health] = field(default_factory=dict)
    lock: Lock | None = None
    lock_holder_lives: bool = False
    broker: BrokerView | None = None
    queues: Sequence[QueueReport] = ()
    alarms: Sequence[str] | None = None
    missing: Sequence[str] = ()
    """Why something could not be asked."""
    backups: dict[str, State] = field(default_factory=dict)
    backs_up_messages: bool = True
    """Whether messages are backed up on a schedule. Otherwise no later backup would clear a failure."""
    stopped_virtual_hosts: Sequence[str] = ()
    """One line for each. Only `status` fills it in, because that can take seconds."""
    departures: dict[str, Report] = field(default_factory=dict)
    """The last report of each node's drain, which may be long over."""
    diverged_replicas: Sequence[str] = ()
    """One line for each queue. Only `status` fills it in, because that asks every replica."""

    def drains(self) -> list[str]:
        """What each instance that is leaving its node does or waits for."""
        return [
            f"{name} ({report.instance_id}): {report.detail}"
            for name, report in self.departures.items()
            if report.detail and report.instance_id == self.ownership[name].owner
            if age_seconds(report.updated_at, self.at) < STALE_SECONDS
        ]

    def full_queues(self) -> list[str]:
        """A line for each queue that is above the threshold of the alarm `full-queue`, the fullest first."""
        reports = sorted(self._recent_reports(), key=lambda report: report.updated_at)
        latest = {(queue["vhost"], queue["name"]): queue for report in reports for queue in report.fullest}
        line = "queue {name} in {vhost}: at {percent:.0f}% of {setting} {limit:.0f} (docs/runbook.md#full-queue)"
        ranked = sorted(latest.values(), key=lambda queue: -queue["percent"])
        return [line.format(**queue) for queue in ranked if queue["percent"] > FULL_PERCENT]

    def longest_queues(self) -> list[tuple[str, str, int]]:
        """Virtual host, name and messages of the longest queues that are not empty, as the nodes saw them last."""
        told = [queue for report in self._recent_reports() for queue in report.longest]
        found = [(queue["vhost"], queue["name"], int(queue["messages"])) for queue in told if queue["messages"]]
        return sorted(found, key=lambda queue: -queue[2])[:RANKS]

    @property
    def findings(self) -> list[Finding]:
        """Everything that is wrong or unknown, beginning with the cause of an outage; empty for a healthy cluster."""
        degraded = self._lock_findings() + [f"alarm: {name}" for name in self.alarms or ()]
        degraded += self._probe_findings() + self._volume_findings() + list(self.stopped_virtual_hosts)
        degraded += self.diverged_replicas
        degraded += self.broker.plugin_faults() if self.broker else []
        degraded += self._crash_findings() + self._stream_findings() + self._task_findings() + self._backup_findings()
        unknown = [Finding("unknown", self.cluster, reason) for reason in self.missing]
        return [
            *map(self._degraded, self._outage_causes()),
            *unknown,
            *(self._degraded(node.progress, node) for node in self.nodes if not node.is_ready),
            *map(self._degraded, self.broker_objections() + self.unfinished_rotations()),
            *(self._degraded(what, node) for node in self.nodes for what in self._host_faults(node)),
            *map(self._degraded, degraded),
        ]

    def _degraded(self, what: str, node: Node | None = None) -> Finding:
        if node is None:
            return Finding("degraded", self.cluster, what)
        return Finding("degraded", self.cluster, f"{node.name}: {what}", node=node.name)

    def _outage_causes(self) -> list[str]:
        blocked = blocked_publishers(self.broker.resource_alarms) if self.broker else []
        has_no_member = not self.broker and not any(owned.member_since for owned in self.ownership.values())
        if has_no_member or any(map(self._is_finishing_first_boot, self.nodes)):
            return blocked

        running = self.broker.running if self.broker else None
        return lost_nodes(self.nodes, self.current_health(SILENT_SECONDS), running) + blocked

    def _is_finishing_first_boot(self, node: Node) -> bool:
        """A node becomes a member before the load balancers have checked it."""
        since = self.ownership.get(node.name, Ownership()).member_since
        if not (since and node.launched_at and node.boot) or node.boot.state == "ready":
            return False
        return node.launched_at <= parse_stamp(since) and age_seconds(since, self.at) < FIRST_CHECKS_SECONDS

    def unfinished_rotations(self) -> list[str]:
        """Secrets whose last change has not come to its end, and what to do: as the nodes say."""
        return sorted({what for report in self._recent_reports() for what in report.unfinished})

    def keeps_replacements_out(self) -> bool:
        """Whether an unfinished rotation may keep a new instance from joining its peers."""
        return any(report.keeps_replacements_out for report in self._recent_reports())

    def current_health(self, seconds: float = STALE_SECONDS) -> dict[str, Health]:
        """The recent reports of the nodes' present instances, by node."""
        return {
            node.name: told
            for node in self.nodes
            if (told := self.health.get(node.name)) and told.instance_id == node.instance_id
            if age_seconds(told.updated_at, self.at) <= seconds
        }

    def _recent_reports(self) -> list[QueueReport]:
        return [report for report in self.queues if age_seconds(report.updated_at, self.at) < STALE_SECONDS]

    def broker_objections(self) -> list[str]:
        """Members that do not run or do not belong, queues that share a name, and under-replicated queues."""
        if self.broker is None:
            return []
        nodes = [node.name for node in self.nodes]
        short = self.broker.stopped_members()
        working = [queue for queue in self.broker.queues if (queue.vhost, queue.name) not in self.broker.crashed]
        working = [one if one.vhost == "/" else replace(one, name=f"{one.name} in {one.vhost}") for one in working]
        said = (
            missing_nodes(nodes, self.broker.running),
            *shared_names(self.broker.queues),
            incomplete_queues(working, len(nodes))
            or (f"quorum queues with a stopped member: {named(short)}" if short else None),
        )
        return [what for what in said if what]

    def _host_faults(self, node: Node) -> Iterator[str]:
        record, told = self.ownership.get(node.name, Ownership()), self.current_health().get(node.name)
        if node.is_ready and record.owner != node.instance_id:
            yield f"owned by {record.owner or 'nobody'}, not by {node.instance_id}"
        if record.rebuild:
            yield f"a rebuild was requested at {record.rebuild}"
        if told is None:
            if node.is_ready:
                yield f"its agent has not reported for {STALE_SECONDS:.0f} s"
            return

        if not told.mounted or told.write_error:
            yield f"{told.storage}: {told.write_error or 'not mounted'}"
        elif told.write_ms is not None and told.write_ms > SLOW_WRITE_MS:
            yield f"{told.storage}: write latency is {told.write_ms:.0f} ms"

        addresses = {one.address for one in self.nodes if one.address}
        peers = {peer.rsplit(":", 1)[0] for peer in told.consul.get("peers", ())}
        if not told.consul.get("leader"):
            yield f"Consul: {told.consul.get('error', 'no leader')}"
        elif len(addresses) == len(self.nodes) and peers != addresses:
            yield f"Consul's peers are {', '.join(sorted(peers)) or 'none'}"

    def _probe_findings(self) -> list[str]:
        return [
            f"the probe of {told.probe['function']} is failing on {name}: {told.probe['error']}"
            for name, told in self.current_health().items()
            if told.probe.get("state") == "failing"
        ]

    def _volume_findings(self) -> list[str]:
        return [
            f"the volume of {node.name} is full, so publishers are blocked: consume messages or raise ebs.max_size_gib"
            " (docs/operations.md#ebs-settings)"
            for node in self.nodes
            if (told := self.health.get(node.name)) and told.instance_id == node.instance_id
            if told.volume.get("used_percent", 0) >= 100
        ]

    def _crash_findings(self) -> list[str]:
        if self.broker is None:
            return []

        stopped = self.broker.crashed
        hung = {(vhost, name): f"{name} in {vhost} (on {', '.join(nodes)})" for vhost, name, nodes in self.broker.hung}
        crashed = [f"{name} in {vhost}" for vhost, name in stopped if (vhost, name) not in hung]
        unavailable = [text for key, text in hung.items() if key in stopped]
        working = [text for key, text in hung.items() if key not in stopped]

        found = [f"crashed quorum queues: {named(crashed)}"] if crashed else []
        if unavailable:
            found.append(f"quorum queues that hang and serve no client: {named(unavailable)}; see {HUNG_RUNBOOK}")
        if working:
            found.append(f"quorum queues that work, but have a hung member: {named(working)}; see {HUNG_RUNBOOK}")
        return found

    def _stream_findings(self) -> list[str]:
        short = self.broker.short_streams() if self.broker else []
        remedy = f"the agent adds replicas to streams of up to {MAX_GROWN_STREAM_MIB} MiB"
        return [f"under-replicated streams: {named(short)}; {remedy}"] if short else []

    def _task_findings(self) -> list[str]:
        return [
            f"agent task {task} keeps failing on {node.name}: {error}"
            for node in self.nodes
            if (told := self.health.get(node.name)) and told.instance_id == node.instance_id
            for task, error in sorted(told.failing_tasks.items())
        ]

    def _backup_findings(self) -> list[str]:
        return [
            f"backup of {kind}: {state.problem}"
            for kind, state in self.backups.items()
            if state.problem and (kind != MESSAGES or self.backs_up_messages)
            if state.missing or not state.was_interrupted_by_drain
        ]

    def _lock_findings(self) -> list[str]:
        if self.lock is None:
            return []
        age = age_seconds(self.lock.acquired_at, self.at)
        if not self.lock_holder_lives and all(node.is_ready for node in self.nodes):
            return [f"the maintenance lock is held by {self.lock.holder_instance}, which is gone"]
        if age > LONG_LOCK_SECONDS:
            return [f"{self.lock.holder_node} has held the maintenance lock for {age / 60:.0f} min"]
        return []

    def as_dict(self) -> dict[str, Any]:
        """The survey as `--json` prints it."""
        document: dict[str, Any] = asdict(self) | {
            "at": self.at.isoformat(timespec="seconds"),
            "nodes": [node.as_dict() for node in self.nodes],
            "findings": [finding.as_dict() for finding in self.findings],
        }
        if self.broker:
            document["broker"]["leaders"] = dict(self.broker.leaders())
        return document


def age_seconds(stamp: str, now: datetime) -> float:
    """How long ago a stored time was."""
    return (now - parse_stamp(stamp)).total_seconds()


def survey(deployment: Deployment) -> Survey:
    """Look at everything once. Raises OperationError only if there is no deployment to look at."""
    environment = deployment.environment
    nodes = read_nodes(deployment)
    names = [node.name for node in nodes]
    backups = {kind: f"backup/{kind}" for kind in (DEFINITIONS, MESSAGES)}
    kinds = ("node", "health", "queues", "departure")
    items = NodeTable(deployment).items(
        [LOCK, *backups.values(), *(f"{kind}/{name}" for name in names for kind in kinds)]
    )
    read_at = datetime.now(UTC)  # or a wait for the management API would make the reports look old
    held = record(Lock, items[LOCK]) if LOCK in items else None
    reports = [record(QueueReport, items[f"queues/{name}"]) for name in names if f"queues/{name}" in items]
    missing: list[str] = []
    broker: BrokerView | None = None
    try:
        broker = read_broker(deployment)
        reports = without_deleted(reports, broker_of(deployment))
    except Unreachable as error:
        missing.append(str(error))
    except OperationError as error:
        missing.append(error.message)
    alarms: list[str] | None = None
    try:
        alarms = read_alarms(deployment)
    except (BotoCoreError, ClientError) as error:
        missing.append(f"CloudWatch's alarms cannot be read: {error}")
    return Survey(
        environment.name,
        environment.cluster_name,
        read_at,
        nodes,
        {name: record(Ownership, items.get(f"node/{name}", {})) for name in names},
        {name: record(Health, items[f"health/{name}"]) for name in names if f"health/{name}" in items},
        held,
        held is not None and instance_lives(deployment, held.holder_instance),
        broker,
        reports,
        alarms,
        missing,
        backups={kind: record(State, items.get(name, {})) for kind, name in backups.items()},
        backs_up_messages=bool(environment.message_backup_minutes),
        departures={name: record(Report, items[f"departure/{name}"]) for name in names if f"departure/{name}" in items},
    )


def read_broker(deployment: Deployment) -> BrokerView:
    """The cluster as RabbitMQ sees it. Raises Unreachable when the management API does not answer."""
    broker = broker_of(deployment)
    seen = _view(broker)
    lacks_members = seen.crashed or seen.without_member or incomplete_queues(seen.queues, len(seen.running))
    if lacks_members and all(seen.running.values()):
        time.sleep(SECOND_LOOK_SECONDS)
        return _view(broker)
    return seen


def _view(broker: Broker) -> BrokerView:
    uptime = {
        item["name"]: item["uptime"] / 1000 for item in broker.get("nodes?columns=name,uptime") if "uptime" in item
    }
    queues, streams = broker.replicated_queues()

    statuses = broker.quorum_statuses()
    crashed = sorted(crashed_queues(statuses))
    hung = [(vhost, name, nodes) for (vhost, name), nodes in sorted(hung_members(statuses).items())]
    short = broker.without_member(but=crashed)

    delayed, until = broker.delayed_messages()
    running, plugin = broker.running_nodes(), broker.plugin_status()
    alarms = broker.resource_alarms()
    return BrokerView(running, uptime, queues, short, delayed, until, plugin, streams, crashed, hung, alarms)


def without_deleted(reports: list[QueueReport], broker: Broker) -> list[QueueReport]:
    """The reports without the queues and streams that have been deleted since. Raises Unreachable."""
    if not any(queue["messages"] for report in reports for queue in report.longest):
        return reports
    queues = broker.get("queues?disable_stats=true&columns=vhost,name", list)
    exist = {(one["vhost"], one["name"]) for one in queues}

    def existing(told: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
        return [queue for queue in told if (queue["vhost"], queue["name"]) in exist]

    return [replace(one, longest=existing(one.longest), fullest=existing(one.fullest)) for one in reports]


def read_alarms(deployment: Deployment) -> list[str]:
    """The cluster's alarms in effect, each with its description. CloudWatch's own reason only lists data points."""
    cluster = deployment.environment.cluster_name
    alarms = listed(deployment.aws.cloudwatch, "describe_alarms", "MetricAlarms", AlarmNamePrefix=f"{cluster}-")
    return [
        f"{one['AlarmName']}: {one.get('AlarmDescription') or one.get('StateReason', '')}"
        for one in alarms
        if one["StateValue"] == "ALARM" and alarm_kind(cluster, one["AlarmName"])
    ]


def instance_lives(deployment: Deployment, instance_id: str) -> bool:
    """Whether EC2 still has the instance, in whatever state but the last."""
    # A filter, not InstanceIds: an instance that EC2 has forgotten is no error.
    answer = deployment.aws.ec2.describe_instances(Filters=[{"Name": "instance-id", "Values": [instance_id]}])
    states = [i["State"]["Name"] for reservation in answer["Reservations"] for i in reservation["Instances"]]
    return any(state != "terminated" for state in states)
