"""Rejects changes that would separate existing nodes from their data or from each other, and older code."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import boto3

from rabbitmq_ec2.custom_resources.protocol import Event, RejectedError, lambda_handler
from rabbitmq_ec2.custom_resources.version_check import reject_older_code

PLAINTEXT_MANAGEMENT_PORT = 15672
"""Only the first release has a target group on this port. Its nodes have no TLS between them either."""

STORAGE_PARAMETERS = {"efs": "file-system-id", "ebs": "volume-ids"}
"""The SSM parameter that shows each kind of storage to be deployed, in every release and also without nodes."""


def storage_change(name: str, deployed: str, wanted: str) -> RejectedError:
    """The refusal of a change between "efs" and "ebs"."""
    return RejectedError(
        f"The cluster {name} has its data on {deployed.upper()}, and cannot change to {wanted.upper()}",
        f"Put the `{deployed}` section back. To change, deploy a second cluster under another name, and move to it "
        "with `rabbitmq-ec2 migrate` or `rabbitmq-ec2 restore`: docs/storage.md.",
    )


def _reject_other_storage(event: Event) -> None:
    """An EFS template has no `Storage` property, and no permission for this unless it follows an EBS template."""
    now = event["ResourceProperties"]
    name, wanted = now["Fixed"]["cluster_name"], now.get("Storage", "efs")
    before = event.get("OldResourceProperties", {})
    if before.get("Storage", "efs") == wanted or before.get("Fixed", now["Fixed"])["cluster_name"] != name:
        return
    [other], ssm = STORAGE_PARAMETERS.keys() - {wanted}, boto3.client("ssm")
    with suppress(ssm.exceptions.ParameterNotFound):
        ssm.get_parameter(Name=f"/rabbitmq/{name}/{STORAGE_PARAMETERS[other]}")
        raise storage_change(name, other, wanted)


def _version_on_nodes(event: Event) -> str:
    if parameter := event["ResourceProperties"].get("VersionParameter"):
        ssm = boto3.client("ssm")
        with suppress(ssm.exceptions.ParameterNotFound):
            return str(ssm.get_parameter(Name=parameter)["Parameter"]["Value"])
    return ""


def _check(event: Event) -> None:
    reject_older_code(event, lambda: _version_on_nodes(event))
    _reject_other_storage(event)
    wanted = event["ResourceProperties"]
    before = event.get("OldResourceProperties", wanted)["Fixed"]
    name = before["cluster_name"]
    paginator = boto3.client("autoscaling").get_paginator("describe_auto_scaling_groups")
    pages = paginator.paginate(Filters=[{"Name": "tag:rabbitmq-cluster", "Values": [name]}])
    groups = [group for page in pages for group in page["AutoScalingGroups"]]
    if not groups:
        return
    _reject_plaintext(name, groups[0].get("TargetGroupARNs", []))
    subnets = [group["VPCZoneIdentifier"] for group in groups]
    settings = [(key, before.get(key, value), value) for key, value in wanted["Fixed"].items()]
    compared = [*settings, *_network(subnets, wanted, event["StackId"])]
    if changes := [f"{key} from {old or 'none'} to {new or 'none'}" for key, old, new in compared if old != new]:
        raise RejectedError(
            f"The deployed cluster {name} cannot change {'; '.join(changes)}",
            "Revert the change, or deploy a second cluster under another name and migrate to it.",
        )


def _reject_plaintext(name: str, target_groups: list[str]) -> None:
    pages = boto3.client("elbv2").get_paginator("describe_target_groups").paginate(TargetGroupArns=target_groups)
    if target_groups and PLAINTEXT_MANAGEMENT_PORT in pages.search("TargetGroups[].Port"):
        raise RejectedError(
            f"The nodes of {name} have no inter-node TLS, so new nodes cannot join them",
            "Stop the cluster and adopt its data: CHANGELOG.md.",
        )


def _network(subnet_ids: list[str], wanted: Event, stack_id: str) -> Iterator[tuple[str, Any, Any]]:
    """Setting, actual value, wanted value. Read from EC2, because the cluster may be older than this resource."""
    ec2 = boto3.client("ec2")
    subnets = list(ec2.get_paginator("describe_subnets").paginate(SubnetIds=subnet_ids).search("Subnets"))
    # Subsets are fine: a failed creation or deletion leaves fewer than three groups.
    if not (zones := {subnet["AvailabilityZone"] for subnet in subnets}) <= set(wanted["Zones"]):
        yield "availability_zones", sorted(zones), wanted["Zones"]
    if "Subnets" not in wanted:
        [vpc] = ec2.describe_vpcs(VpcIds=[subnets[0]["VpcId"]])["Vpcs"]
        is_ours = any(tag["Value"] == stack_id for tag in vpc.get("Tags", []))
        yield "vpc", vpc["CidrBlock"] if is_ours else vpc["VpcId"], wanted["Cidr"]
    elif not set(subnet_ids) <= set(wanted["Subnets"]):
        yield "subnets", sorted(subnet_ids), wanted["Subnets"]


handler = lambda_handler(on_deploy=_check)
