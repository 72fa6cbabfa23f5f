"""A running cluster's figures, from CloudWatch."""

from collections.abc import Iterable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.operations.capacity.figures import GIB, MIB, Figures
from rabbitmq_ec2.operations.capacity.instances import MEMORY_SHARE, Machine
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.instance_types import is_burstable

PERIOD = 300
"""Seconds. CloudWatch keeps such values for 63 days; EC2 sends no finer ones."""

Series = Mapping[datetime, float]


def measure(deployment: Deployment, since: datetime) -> Figures:
    """What the cluster did since then. Raises OperationError if its storage has no metrics."""
    environment, traffic = deployment.environment, storage_traffic(deployment)
    cluster = {names.CLUSTER: environment.cluster_name}
    wanted = traffic | {
        "published": metric(names.NAMESPACE, names.PUBLISHED, "Sum", **cluster),
        "memory": metric(names.NAMESPACE, names.MEMORY, "Maximum", **cluster),
    }
    for number, node in enumerate(environment.nodes):
        wanted[f"processor{number}"] = metric("AWS/EC2", "CPUUtilization", "Average", AutoScalingGroupName=node.name)
    if environment.efs:
        system = deployment.parameter("file-system-id")
        wanted["credits"] = metric("AWS/EFS", "BurstCreditBalance", "Minimum", FileSystemId=system)
    found = read_series(deployment, wanted, since, datetime.now(UTC))
    metered = [value / PERIOD / MIB for value in added(found[name] for name in traffic).values()]
    if not metered:
        storage = deployment.parameter("volume-ids" if environment.ebs else "file-system-id")
        raise OperationError(
            f"CloudWatch has no metrics for {storage} since {since:%Y-%m-%d %H:%M} UTC",
            "Use an earlier --since, or specify the load, such as --messages 2000 --message-bytes 1024.",
            ExitCode.FAILED,
        )
    known: dict[str, float] = {"efs_mibps": sum(metered) / len(metered), "peak_efs_mibps": max(metered)}
    if environment.efs:
        known["stored_gib"] = _stored(deployment, system) / GIB
    if published := [value / (PERIOD / 60) for value in found["published"].values()]:  # each node sends once a minute
        known |= {"messages": sum(published) / len(published), "peak_messages": max(published)}
    if found.get("credits"):
        known["credits_gib"] = found["credits"][max(found["credits"])] / GIB
    if not is_burstable(environment.instance.type):
        machine = Machine(environment.instance.type)
        if percent := added(found[name] for name in found if name.startswith("processor")):
            known["peak_cores"] = max(percent.values()) / 100 * machine.vcpus
        if found["memory"]:
            known["memory_gib"] = max(found["memory"].values()) / 100 * MEMORY_SHARE * machine.memory_gib
    return Figures.model_validate(known)


def storage_traffic(deployment: Deployment) -> dict[str, dict[str, Any]]:
    """The metrics whose sum is the bytes that EFS meters, or that all nodes write to EBS."""
    if deployment.environment.ebs:
        volumes = enumerate(deployment.parameter("volume-ids").split(","))
        return {f"storage{at}": metric("AWS/EBS", "VolumeWriteBytes", "Sum", VolumeId=one) for at, one in volumes}
    return {"storage": metric("AWS/EFS", "MeteredIOBytes", "Sum", FileSystemId=deployment.parameter("file-system-id"))}


def added(several: Iterable[Series]) -> Series:
    """The sum for each period in which all of them have a value."""
    first, *others = several
    return {at: first[at] + sum(one[at] for one in others) for at in first if all(at in one for one in others)}


def read_series(
    deployment: Deployment, wanted: Mapping[str, Any], since: datetime, until: datetime, period: int = PERIOD
) -> dict[str, Series]:
    """Each metric's values by the begin of their periods, for the whole periods between the two times."""
    queries: list[Any] = [{"Id": name, "MetricStat": asked | {"Period": period}} for name, asked in wanted.items()]
    found: dict[str, dict[datetime, float]] = {name: {} for name in wanted}
    end = _whole(until, period)
    pages = deployment.aws.cloudwatch.get_paginator("get_metric_data").paginate(
        MetricDataQueries=queries, StartTime=min(_whole(since, period), end - timedelta(seconds=period)), EndTime=end
    )
    for page in pages:
        for result in page["MetricDataResults"]:
            found[result["Id"]] |= dict(zip(result["Timestamps"], result["Values"], strict=True))
    return dict(found)


def _whole(moment: datetime, period: int) -> datetime:
    """The begin of its period: the sum of one that still runs would look like little use."""
    return datetime.fromtimestamp(moment.timestamp() // period * period, UTC)


def metric(namespace: str, name: str, statistic: str, **dimensions: str) -> dict[str, Any]:
    """A metric as `read_series` wants it."""
    found = [{"Name": dimension, "Value": value} for dimension, value in dimensions.items()]
    return {
        "Metric": {"Namespace": namespace, "MetricName": name, "Dimensions": found},
        "Stat": statistic,
    }


def _stored(deployment: Deployment, system: str) -> int:
    [described] = deployment.aws.efs.describe_file_systems(FileSystemId=system)["FileSystems"]
    return described["SizeInBytes"]["Value"]
