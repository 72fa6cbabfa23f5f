"""The dashboard, to be read from top to bottom: does it serve? What moves, and what waits? What may run out?"""

from collections.abc import Sequence

from aws_cdk import aws_cloudwatch as cloudwatch
from constructs import Construct

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.constructs.metrics import Measures
from rabbitmq_ec2.settings.environment import Environment

WIDTH, HEIGHT = 6, 4
"""The size of a graph in CloudWatch's grid units, of which 24 fill the width."""

Row = tuple[str, Sequence[cloudwatch.IWidget]]


def dashboard(
    scope: Construct, environment: Environment, measures: Measures, alarms: Sequence[cloudwatch.IAlarm]
) -> cloudwatch.Dashboard:
    """The dashboard of one cluster; `alarms` are those that tell somebody."""
    rows: list[Row] = [
        ("Availability", _service(measures)),
        ("Traffic", _traffic(measures)),
        ("Backlog", _backlog(measures)),
        ("Saturation", _reserves(measures)),
        ("Self-checks", _self_checks(measures)),
    ]
    states = cloudwatch.AlarmStatusWidget(title="Alarms", alarms=list(alarms), width=24, height=3)
    widgets: list[list[cloudwatch.IWidget]] = [[states]]
    for question, graphs in rows:
        widgets += [[cloudwatch.TextWidget(markdown=f"## {question}", width=24, height=1)], list(graphs)]
    return cloudwatch.Dashboard(scope, "Dashboard", dashboard_name=environment.cluster_name, widgets=widgets)


def _service(measures: Measures) -> Sequence[cloudwatch.IWidget]:
    return (
        graph("Healthy nodes", measures.healthy_nodes.with_(label="healthy")),
        graph(
            "Quorum queues without a leader or member",
            measures.cluster(names.WITHOUT_LEADER).with_(label="a leader"),
            measures.cluster(names.WITHOUT_MEMBER).with_(label="a member"),
            measures.cluster(names.CRASHED).with_(label="crashed"),
        ),
        graph(
            "Publishers blocked",
            measures.cluster(names.MEMORY_ALARM).with_(label="memory alarm"),
            measures.cluster(names.DISK_ALARM).with_(label="disk alarm"),
        ),
        graph("Instances in service", *(count.with_(label=zone) for zone, count in measures.instances.items())),
    )


def _traffic(measures: Measures) -> Sequence[cloudwatch.IWidget]:
    return (
        graph("Published, messages/s", *measures.each_node(names.PUBLISHED)),
        graph("Delivered, messages/s", *measures.each_node(names.DELIVERED)),
        graph("Consumers, by their queue's leader", *measures.each_node(names.CONSUMERS)),
        graph(
            "Connections and queues",
            *measures.each_node(names.CONNECTIONS),
            right=[_all_queues(measures)],
        ),
    )


def _all_queues(measures: Measures) -> cloudwatch.IMetric:
    """Each node sends the number that it leads once a minute, and the console lengthens the period with the range."""
    led = measures.cluster(names.QUEUES, "Sum")
    return cloudwatch.MathExpression(
        expression="60 * led / PERIOD(led)", using_metrics={"led": led}, label="queues", period=led.period
    )


def _self_checks(measures: Measures) -> Sequence[cloudwatch.IWidget]:
    return (
        graph("Probe failing (function: rabbitmq-ec2 status)", *measures.each_node(names.PROBE_FAILING)),
        graph("Agent task failing, s", measures.cluster(names.TASK_FAILING_TIME).with_(label="longest")),
        graph("Maintenance lock held, s", measures.cluster(names.LOCK_TIME).with_(label="held")),
        graph(
            "Durations, s",
            measures.cluster(names.DEGRADED_TIME).with_(label="since full replication"),
            measures.cluster(names.BOOT_TIME).with_(label="slowest last boot"),
            measures.cluster(names.DELAYED_LATE).with_(label="delayed message lateness"),
        ),
    )


def _storage(measures: Measures) -> cloudwatch.IWidget:
    if not (efs := measures.environment.efs):
        return graph("EBS volume used, %", *measures.each_node(names.VOLUME_USED))
    storage: list[cloudwatch.IMetric] = [
        measures.efs_throughput.with_(label="throughput"),
        measures.efs_io_limit.with_(label="operations"),
    ]
    credit = measures.efs_burst_credit.with_(label="burst credits, bytes")
    return graph("EFS utilization, %", *storage, right=[credit] if efs.throughput_mode == "bursting" else [])


def _reserves(measures: Measures) -> Sequence[cloudwatch.IWidget]:
    return (
        graph("CPU, %", *(used.with_(label=zone) for zone, used in measures.cpu.items())),
        graph("Memory, % of high watermark", *measures.each_node(names.MEMORY)),
        graph(
            "Highest utilization, %",
            measures.cluster(names.FULLEST_QUEUE).with_(label="fullest queue"),
            measures.cluster(names.LOCAL_DISK).with_(label="local disk"),
            measures.cluster(names.FILE_HANDLES).with_(label="file handles"),
        ),
        _storage(measures),
    )


def _backlog(measures: Measures) -> Sequence[cloudwatch.IWidget]:
    return (
        _queue_names(measures),
        graph(
            "Longest queues by rank, messages",
            *(
                measures.cluster(names.LONGEST_QUEUE, **{names.RANK: str(rank)}).with_(label=f"{rank}.")
                for rank in range(1, names.RANKS + 1)
            ),
        ),
        graph(
            "Messages, maximum per node",
            measures.cluster(names.READY).with_(label="ready"),
            measures.cluster(names.UNACKNOWLEDGED).with_(label="unacknowledged"),
            measures.cluster(names.HELD).with_(label="dead letters"),
        ),
        graph(f"{measures.environment.storage_kind.upper()} write latency, ms", *measures.each_node(names.EFS_WRITE)),
    )


def _queue_names(measures: Measures) -> cloudwatch.IWidget:
    """From the agents' logs, which cost the same for any number of teams and queues."""
    pattern = names.LONG_QUEUE_LINE.format(messages="*", queue="*")
    return cloudwatch.LogQueryWidget(
        title="Longest queues by name, messages",
        log_group_names=[measures.log_group],
        query_lines=[
            'filter service = "agent"',
            f'parse message "{pattern}" as messages, queue',
            "filter ispresent(queue)",
            "stats latest(messages) as last_seen, max(messages) as peak by queue",
            "sort peak desc",
            f"limit {2 * names.RANKS}",
        ],
        width=WIDTH,
        height=HEIGHT,
    )


def graph(title: str, *metrics: cloudwatch.IMetric, right: Sequence[cloudwatch.IMetric] = ()) -> cloudwatch.GraphWidget:
    """A quarter of a row."""
    return cloudwatch.GraphWidget(
        title=title,
        left=list(metrics),
        right=list(right),
        left_y_axis=cloudwatch.YAxisProps(min=0, show_units=False),
        width=WIDTH,
        height=HEIGHT,
    )
