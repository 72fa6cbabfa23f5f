"""Sends this node's metrics to CloudWatch, one request a minute.

The CloudWatch agent would be another daemon to install and update, and would lack what only this agent knows: the
storage's write latency, the boot time, and when the cluster was last fully replicated.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.cluster.dropped_messages import dropped_messages
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.metrics.common import CommonMetrics
from rabbitmq_ec2.node.metrics.own import OwnMetrics

if TYPE_CHECKING:
    from mypy_boto3_cloudwatch.type_defs import MetricDatumTypeDef


class PublishMetrics:
    """Publishes once per clock minute, so that no minute has two values from one node."""

    def __init__(self, host: Host) -> None:
        self._host, self._minute = host, -1
        self._own, self._common = OwnMetrics(host), CommonMetrics(host)

    def __call__(self) -> bool:
        minute = int(self._host.clock.now().timestamp() // 60)
        if minute == self._minute:
            return False
        self._minute = minute
        self._host.aws.cloudwatch.put_metric_data(Namespace=names.NAMESPACE, MetricData=list(self._data()))
        return True

    def _data(self) -> Iterator[MetricDatumTypeDef]:
        node = {names.NODE: self._host.node}
        cluster = {names.CLUSTER: self._host.cluster.name}
        units = names.OF_NODE | names.OF_VOLUME

        alarms = self._resource_alarms()
        for name, resource in ((names.MEMORY_ALARM, "memory"), (names.DISK_ALARM, "disk")):
            if alarms is not None:
                yield _datum(name, float(resource in dict(alarms)), names.OF_CLUSTER[name], cluster)

        for name, value in self._own.read(alarms or ()).items():
            yield _datum(name, value, units[name], node)
            yield _datum(name, value, units[name], cluster)
        values, longest = self._common.read()
        for name, value in values.items():
            yield _datum(name, value, names.OF_CLUSTER[name], cluster)
        for rank, messages in enumerate(longest, 1):
            yield _datum(names.LONGEST_QUEUE, messages, "Count", {**cluster, names.RANK: str(rank)})

        monitored = self._common.monitored_queues()
        dropped = self._dropped() if monitored else {}
        for queue in monitored:
            dimensions = {**cluster, names.VIRTUAL_HOST: queue.vhost, names.QUEUE: queue.name}
            yield _datum(names.QUEUE_DEPTH, queue.messages, "Count", dimensions)
            yield _datum(names.QUEUE_CONSUMERS, queue.consumers, "Count", dimensions)
            if count := dropped.get((queue.vhost, queue.name)):
                yield _datum(names.QUEUE_DROPPED, count, "Count", dimensions)

    def _dropped(self) -> dict[tuple[str, str], int]:
        """By virtual host and queue. Empty if the broker does not answer."""
        try:
            nodes = self._host.broker("administrator").plugin_status()
        except NotYet as error:
            self._host.task_failures.tolerate(error)
            return {}

        return {(one.vhost, one.name): one.last_minutes for one in dropped_messages(nodes)}

    def _resource_alarms(self) -> list[tuple[str, str]] | None:
        """None if the broker does not answer."""
        try:
            return self._host.broker("administrator").resource_alarms()
        except NotYet as error:
            self._host.task_failures.tolerate(error)
            return None


def _datum(name: str, value: float, unit: str, dimensions: dict[str, str]) -> MetricDatumTypeDef:
    return {
        "MetricName": name,
        "Dimensions": [{"Name": dimension, "Value": of} for dimension, of in dimensions.items()],
        "Value": value,
        "Unit": unit,  # type: ignore[typeddict-item]
    }
