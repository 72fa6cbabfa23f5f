"""The CloudWatch alarms and their thresholds.

The thresholds leave time for the cluster to recover by itself before an alarm notifies.
"""

from collections.abc import Sequence
from typing import Literal

from aws_cdk import aws_cloudwatch as cloudwatch
from aws_cdk import aws_cloudwatch_actions as actions
from aws_cdk import aws_sns as sns
from constructs import Construct

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.cluster.report import SLOW_WRITE_MS
from rabbitmq_ec2.constructs.metrics import Measures, function_errors
from rabbitmq_ec2.constructs.part import camel
from rabbitmq_ec2.constructs.throughput_guard import ThroughputGuard
from rabbitmq_ec2.settings.environment import Environment

THROUGHPUT_PERCENT = 80
"""A percentage of the permitted throughput. Above it, writes queue up, publishers wait and the management UI hangs."""

IO_LIMIT_PERCENT = 80
"""Of what a general purpose file system does in operations, whatever its throughput."""

BURST_CREDIT_FLOOR = 256 * 1024**3
"""Bytes. At the 100 MiB/s burst rate the last 256 GiB last about 45 minutes: time to change the throughput mode. A new
file system starts with 2.1 TiB."""

REPLACEMENT_MINUTES = 15
"""A planned replacement keeps a node away for less than this."""

DEGRADED_SECONDS = NOT_WHOLE_SECONDS = 3600
"""A queue's member that does not come back within this time does not come by itself."""

FULL_PERCENT = 80
"""Of a queue's cap, of the file handles, of the local disk: time is left to do something."""

VOLUME_FULL_PERCENT = 98
"""A percentage of the space above RabbitMQ's free disk limit.

Publishers are blocked at 100%, and the value then hovers there.
"""

DELAYED_LATE_SECONDS = 60
"""After the loss of a node delayed messages have come 30 s late at most."""

LEADER_CHANGE_MINUTES = 2
"""Only a queue's leader reports the queue's metrics.

A sample during a leader change reads 0, which must not clear an alarm.
"""

RESTART_MINUTES = 2
"""A restart of the broker or the agent leaves a gap in their results, which must not clear an alarm."""

TASK_FAILING_MINUTES = 25
"""With the pause between attempts and the metric's delay, the notification arrives within 30 minutes."""

LOCK_HOURS = 2
"""Twice what a deployment allows for the replacement of one node."""

MEMORY_PERCENT = 90
"""A percentage of the memory high watermark. At 100 % all publishers are blocked."""

COMPARISONS = {
    "<": cloudwatch.ComparisonOperator.LESS_THAN_THRESHOLD,
    ">": cloudwatch.ComparisonOperator.GREATER_THAN_THRESHOLD,
}

SILENCE_IS_FINE = cloudwatch.TreatMissingData.NOT_BREACHING
SILENCE_ALARMS = cloudwatch.TreatMissingData.BREACHING
"""What missing data mean: a file system without traffic reports nothing; a load balancer, a group or a node that
reports nothing is gone."""


class Alarms:
    """Makes the alarms of one cluster. Each one's description leads to its section of docs/runbook.md."""

    def __init__(self, scope: Construct, cluster_name: str, topic: sns.ITopic) -> None:
        self._scope, self._cluster_name = scope, cluster_name
        self._notify = actions.SnsAction(topic)

    def tell(self, alarm: cloudwatch.AlarmBase) -> None:
        """Have an alarm tell the topic when it begins, and when it is over."""
        alarm.add_alarm_action(self._notify)
        alarm.add_ok_action(self._notify)

    def on(
        self,
        name: str,
        summary: str,
        metric: cloudwatch.IMetric,
        sign: Literal["<", ">"],
        limit: float,
        *,
        minutes: int,
        no_data: cloudwatch.TreatMissingData,
        section: str | None = None,
        spare_minutes: int = 0,
    ) -> cloudwatch.Alarm:
        """An alarm on a metric that has been beyond its limit for so many minutes. It tells nobody yet.

        `section`: of the runbook, where it has another name than the alarm.
        `spare_minutes`: how many minutes in between may be within the limit (an M out of N alarm).
        """
        return cloudwatch.Alarm(
            self._scope,
            f"{camel(name)}Alarm",
            metric=metric,
            alarm_name=f"{self._cluster_name}-{name}",
            alarm_description=_described(summary, section or name),
            threshold=limit,
            comparison_operator=COMPARISONS[sign],
            evaluation_periods=minutes + spare_minutes,
            datapoints_to_alarm=minutes,
            treat_missing_data=no_data,
        )

    def any_of(
        self, name: str, summary: str, causes: Sequence[cloudwatch.IAlarm], *, unless: cloudwatch.IAlarm | None = None
    ) -> cloudwatch.CompositeAlarm:
        """One message for all that has one cause, and none while `unless` has told of worse. It tells the topic."""
        state = cloudwatch.AlarmState.ALARM
        rule = cloudwatch.AlarmRule.any_of(*(cloudwatch.AlarmRule.from_alarm(cause, state) for cause in causes))
        if unless:
            worse = cloudwatch.AlarmRule.from_alarm(unless, state)
            rule = cloudwatch.AlarmRule.all_of(rule, cloudwatch.AlarmRule.not_(worse))
        alarm = cloudwatch.CompositeAlarm(
            self._scope,
            f"{camel(name)}Alarm",
            alarm_rule=rule,
            composite_alarm_name=f"{self._cluster_name}-{name}",
            alarm_description=_described(summary, name),
        )
        self.tell(alarm)
        return alarm


def _described(summary: str, section: str) -> str:
    return f"{summary} See docs/runbook.md#{section}"


def cluster_alarms(
    scope: Construct, environment: Environment, measures: Measures, topic: sns.ITopic, guard: ThroughputGuard | None
) -> list[cloudwatch.IAlarm]:
    """Create all alarms of a cluster, and return those that notify `topic`."""
    alarms = Alarms(scope, environment.cluster_name, topic)
    outage = alarms.any_of("outage", "The cluster or some of its queues are unavailable.", _outages(alarms, measures))
    return [
        outage,
        alarms.any_of(
            "no-spare-node",
            "Redundancy is lost: one more node failure causes an outage.",
            _losses(alarms, measures, environment),
            unless=outage,
        ),
        alarms.any_of(
            "slow-storage",
            f"{environment.storage_kind.upper()} is slowing publishers, or soon will.",
            _storage(alarms, measures, environment, guard),
        ),
        alarms.any_of(
            "failed-rotation",
            "A secret rotation failed or is incomplete.",
            _rotations(alarms, measures, environment),
        ),
        alarms.any_of("stale-backup", "Backups are failing or overdue.", _backups(alarms, measures)),
        *_vault(alarms, measures),
        *_self_checks(alarms, measures),
        *_reserves(alarms, measures),
    ]


# To add an alarm, add a call to one of these functions and a section of the same name to docs/runbook.md.
# fmt: off


def _outages(alarms: Alarms, measures: Measures) -> Sequence[cloudwatch.IAlarm]:
    return [
        alarms.on(
            "healthy-nodes-below-2",
            "At most one node is healthy: quorum queues may be unavailable.",
            measures.healthy_nodes, "<", 2, minutes=2, no_data=SILENCE_ALARMS,
        ),
        alarms.on(
            "queues-without-leader",
            "Quorum queues have had no leader for 5 minutes and are unavailable.",
            measures.cluster(names.WITHOUT_LEADER), ">", 0, minutes=5, no_data=SILENCE_IS_FINE,
        ),
    ]


def _losses(alarms: Alarms, measures: Measures, environment: Environment) -> Sequence[cloudwatch.IAlarm]:
    # A rolling update has two healthy targets from start to end. Each node adds a deregistration and a registration.
    wait = environment.access.amqp.deregistration_wait(emulated=environment.is_emulated)
    roll_minutes = REPLACEMENT_MINUTES + len(environment.nodes) * 2 * wait // 60
    return [
        alarms.on(
            "healthy-nodes-below-3",
            "A node has been unhealthy for longer than a planned replacement takes.",
            measures.healthy_nodes, "<", 3, minutes=roll_minutes, no_data=SILENCE_ALARMS,
        ),
        *(
            alarms.on(
                f"no-instance-{zone}",
                f"The Auto Scaling group of {zone} had no instance in service for {REPLACEMENT_MINUTES} minutes.",
                instances, "<", 1, minutes=REPLACEMENT_MINUTES, no_data=SILENCE_ALARMS, section="no-instance",
            )
            for zone, instances in measures.instances.items()
        ),
        alarms.on(
            "silent-node",
            "Fewer than three nodes report a running broker: one is down or cannot publish metrics.",
            measures.cluster(names.RUNNING, "Sum"), "<", 3, minutes=REPLACEMENT_MINUTES, no_data=SILENCE_ALARMS,
        ),
        alarms.on(
            "not-whole",
            "Quorum queues have been under-replicated for an hour.",
            measures.cluster(names.DEGRADED_TIME), ">", DEGRADED_SECONDS, minutes=2, no_data=SILENCE_IS_FINE,
        ),
        alarms.on(
            "consul-leader",
            "A node sees no Consul leader: a replacement may not find its peers.",
            measures.cluster(names.CONSUL_LEADER, "Minimum"), "<", 1,
            minutes=REPLACEMENT_MINUTES, no_data=SILENCE_IS_FINE,
        ),
    ]


def _storage(
    alarms: Alarms, measures: Measures, environment: Environment, guard: ThroughputGuard | None
) -> Sequence[cloudwatch.IAlarm]:
    kind = environment.storage_kind
    found = [
        alarms.on(
            f"{kind}-write-time",
            f"{kind.upper()} write latency (with fsync) exceeds {SLOW_WRITE_MS:.0f} ms, or writes fail.",
            measures.cluster(names.EFS_WRITE), ">", SLOW_WRITE_MS, minutes=5, no_data=SILENCE_IS_FINE,
        ),
    ]
    if not environment.efs:
        return found
    found += [
        alarms.on(
            "efs-throughput",
            f"EFS throughput utilization exceeds {THROUGHPUT_PERCENT}%: publishing may stall.",
            measures.efs_throughput, ">", THROUGHPUT_PERCENT, minutes=10, no_data=SILENCE_IS_FINE,
        ),
        alarms.on(
            "efs-io-limit",
            f"EFS is above {IO_LIMIT_PERCENT}% of its I/O limit. More throughput will not help.",
            measures.efs_io_limit, ">", IO_LIMIT_PERCENT, minutes=15, no_data=SILENCE_IS_FINE,
        ),
    ]
    if environment.efs.throughput_mode == "bursting":
        found.append(alarms.on(
            "efs-burst-credits",
            "EFS burst credits are running out: throughput will drop to the baseline.",
            measures.efs_burst_credit, "<", BURST_CREDIT_FLOOR, minutes=5, no_data=SILENCE_IS_FINE,
        ))
    if guard:
        found.append(alarms.on(
            "efs-throughput-guard",
            "The throughput guard is failing: EFS throughput will not increase automatically.",
            function_errors(guard.function_name), ">", 0, minutes=5, no_data=SILENCE_IS_FINE,
        ))
    return found


def _rotations(alarms: Alarms, measures: Measures, environment: Environment) -> Sequence[cloudwatch.IAlarm]:
    found = [
        alarms.on(
            "unfinished-rotation",
            "A secret is out of sync with the cluster, or clients still use its old value.",
            measures.cluster(names.UNFINISHED_ROTATIONS), ">", 0,
            minutes=5, no_data=SILENCE_IS_FINE, section="failed-rotation",
        ),
    ]
    if environment.secrets.rotation_days:
        found.append(alarms.on(
            "rotation-function",
            "The rotation function failed. The old value remains valid.",
            measures.rotation_errors, ">", 0, minutes=1, no_data=SILENCE_IS_FINE, section="failed-rotation",
        ))
    return found


def _backups(alarms: Alarms, measures: Measures) -> Sequence[cloudwatch.IAlarm]:
    return [
        alarms.on(
            "stale-backup-age",
            "The last good backup of definitions or messages is too old.",
            measures.cluster(names.BACKUP_OVERDUE), ">", 0, minutes=5, no_data=SILENCE_IS_FINE, section="stale-backup",
        ),
    ]


def _vault(alarms: Alarms, measures: Measures) -> Sequence[cloudwatch.IAlarm]:
    """Apart from `stale-backup`: it lasts until the next day's job, and must not hide that the nodes' backups fail."""
    causes = [
        alarms.on(
            f"stale-backup-vault-{job}",
            f"The last AWS Backup {job} job failed, expired, was aborted, is incomplete or is overdue.",
            failed, ">", 0, minutes=1, no_data=cloudwatch.TreatMissingData.IGNORE, section="stale-backup-vault",
        )
        for job, failed in measures.failed_vault_jobs.items()
    ]
    if not causes:
        return []
    staging = alarms.on(  # one run with Lambda's two retries is not enough
        "stale-backup-vault-staging",
        "The function that stages backups for AWS Backup and checks its jobs keeps failing.",
        measures.staging_errors, ">", 0,
        minutes=4, spare_minutes=21, no_data=SILENCE_IS_FINE, section="stale-backup-vault",
    )
    return [alarms.any_of("stale-backup-vault", "Backups are not reaching the vault.", [*causes, staging])]


def _self_checks(alarms: Alarms, measures: Measures) -> Sequence[cloudwatch.IAlarm]:
    """These find faults of any cause, so no composite alarm may hide them."""
    found = [
        alarms.on(
            "probe-failing",
            "A node runs but does not serve clients: its probe keeps failing.",
            measures.cluster(names.PROBE_FAILING), ">", 0, minutes=3, no_data=SILENCE_IS_FINE,
            spare_minutes=RESTART_MINUTES,
        ),
        alarms.on(
            "agent-task-failing",
            f"An agent task has been failing or hanging for more than {TASK_FAILING_MINUTES} minutes.",
            measures.cluster(names.TASK_FAILING_TIME), ">", 60 * TASK_FAILING_MINUTES,
            minutes=1, no_data=SILENCE_IS_FINE, spare_minutes=RESTART_MINUTES,
        ),
        alarms.on(
            "maintenance-lock-held",
            f"A node has held the maintenance lock for {LOCK_HOURS} hours: no other node can be replaced.",
            measures.cluster(names.LOCK_TIME), ">", 3600 * LOCK_HOURS,
            minutes=1, no_data=SILENCE_IS_FINE, spare_minutes=RESTART_MINUTES,
        ),
    ]
    for alarm in found:
        alarms.tell(alarm)
    return found


def _reserves(alarms: Alarms, measures: Measures) -> Sequence[cloudwatch.IAlarm]:
    """Each of these has a cause of its own, and tells by itself."""
    found = [
        alarms.on(
            "memory",
            f"A broker is above {MEMORY_PERCENT}% of its memory high watermark. At 100%, publishers are blocked.",
            measures.cluster(names.MEMORY), ">", MEMORY_PERCENT, minutes=5, no_data=SILENCE_IS_FINE,
        ),
        alarms.on(
            "full-queue",
            f"A queue is above {FULL_PERCENT}% of its limit. When full, it rejects publishes.",
            measures.cluster(names.FULLEST_QUEUE), ">", FULL_PERCENT, minutes=5, no_data=SILENCE_IS_FINE,
            spare_minutes=LEADER_CHANGE_MINUTES,
        ),
        alarms.on(
            "crashed-queues",
            "Quorum queues have crashed and are unavailable.",
            measures.cluster(names.CRASHED), ">", 0, minutes=5, no_data=SILENCE_IS_FINE,
        ),
        alarms.on(
            "stopped-virtual-host",
            "A virtual host is stopped on a running node, which refuses its clients.",
            measures.cluster(names.STOPPED_VHOSTS), ">", 0, minutes=2, no_data=SILENCE_IS_FINE,
            spare_minutes=RESTART_MINUTES,
        ),
        alarms.on(
            "stuck-dead-letters",
            "A queue cannot deliver its dead letters: retries stop, and the queue fills up.",
            measures.cluster(names.STUCK_DEAD_LETTERS), ">", 0, minutes=15, no_data=SILENCE_IS_FINE,
            spare_minutes=LEADER_CHANGE_MINUTES,
        ),
        alarms.on(
            "many-queues",
            "The cluster has so many queues that recovery from a node loss is at risk.",
            measures.cluster(names.QUEUES, "Sum"), ">", measures.environment.queue_alarm_threshold,
            minutes=15, no_data=SILENCE_IS_FINE, spare_minutes=LEADER_CHANGE_MINUTES,
        ),
        alarms.on(
            "held-messages",
            "Dead-lettered or unroutable messages need attention.",
            measures.cluster(names.HELD), ">", 0, minutes=15, no_data=SILENCE_IS_FINE,
            spare_minutes=LEADER_CHANGE_MINUTES,
        ),
        alarms.on(
            "delayed-messages-late",
            f"Delayed messages are more than {DELAYED_LATE_SECONDS:.0f} s late.",
            measures.cluster(names.DELAYED_LATE), ">", DELAYED_LATE_SECONDS, minutes=10, no_data=SILENCE_IS_FINE,
            spare_minutes=LEADER_CHANGE_MINUTES,
        ),
        alarms.on(  # not in the composite stale-backup: one team's stream must not hide that all backups fail
            "stale-backup-incomplete",
            "The last backup lacks a definition or a queue's messages.",
            measures.cluster(names.BACKUP_INCOMPLETE), ">", 0, minutes=5, no_data=SILENCE_IS_FINE,
            section="incomplete-backup",
        ),
        alarms.on(
            "file-handles",
            f"A broker is above {FULL_PERCENT}% of its file descriptor limit.",
            measures.cluster(names.FILE_HANDLES), ">", FULL_PERCENT, minutes=15, no_data=SILENCE_IS_FINE,
        ),
        alarms.on(
            "local-disk",
            f"A node's root volume is more than {FULL_PERCENT}% full.",
            measures.cluster(names.LOCAL_DISK), ">", FULL_PERCENT, minutes=15, no_data=SILENCE_IS_FINE,
        ),
    ]
    if measures.environment.ebs:
        found += [
            alarms.on(
                "ebs-filling",
                f"A data volume is more than {FULL_PERCENT}% full: it has reached its ceiling, or grows too slowly.",
                measures.cluster(names.VOLUME_USED), ">", FULL_PERCENT, minutes=3, no_data=SILENCE_IS_FINE,
            ),
            alarms.on(
                "ebs-full",
                "A data volume is full and has not grown: publishers are blocked, or about to be.",
                measures.cluster(names.VOLUME_USED), ">", VOLUME_FULL_PERCENT, minutes=1, no_data=SILENCE_IS_FINE,
            ),
            alarms.on(
                "ebs-modification",
                "A node cannot grow its data volume or apply the ebs settings.",
                measures.cluster(names.VOLUME_FAILING), ">", 0, minutes=5, no_data=SILENCE_IS_FINE,
            ),
        ]
    for alarm in found:
        alarms.tell(alarm)
    return found

# fmt: on
