"""Rejects settings for which CloudFormation would replace the file system, its access points or the volumes.

A rollback would come too late, because it keeps the replacement of a retained resource. The deployed values are read
from the stack's resources, which may be older than this check.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress

import boto3

from rabbitmq_ec2.custom_resources.protocol import Event, RejectedError, lambda_handler

KIND = "the kind of storage"
KEY = "kms_key_arn"
EXISTING = "efs.existing"


def adopted_location(file_system_id: str, directory: str) -> str:
    """`efs.existing` in the form in which it is compared."""
    return f"{file_system_id}:{directory.rstrip('/') or '/'}"


def _check(event: Event) -> None:
    wanted = event["ResourceProperties"]["Fixed"]
    ids = _physical_ids(event["StackId"])
    for setting, value in _deployed_settings(ids):
        if value == wanted[setting]:
            continue

        # The stack never deletes an adopted file system, so leaving one loses nothing.
        if setting == EXISTING and value:
            _reject_if_used(event["ResourceProperties"]["Nodes"], ids["Table"], setting, value, wanted[setting])
            continue

        raise RejectedError(
            f"The deployed storage cannot change {setting} from {value or 'none'} to {wanted[setting] or 'none'}",
            "Revert the change, or deploy a second cluster under another name and migrate to it. A cluster that has "
            "no data yet can be deleted and deployed again: docs/operations.md#delete-a-cluster.",
        )

    # An adopted file system can have another key than the secrets and the buckets, so only the last deployment tells.
    key = event.get("OldResourceProperties", {}).get("Fixed", wanted)[KEY]
    if wanted[EXISTING] and key != wanted[KEY]:
        _reject_if_used(event["ResourceProperties"]["Nodes"], ids["Table"], KEY, key, wanted[KEY])


def _reject_if_used(nodes: list[str], table: str, setting: str, deployed: str, wanted: str) -> None:
    """A mistaken adoption can be corrected, unless a node has joined the cluster with that data or still could."""
    refusal = f"The deployed storage cannot change {setting} from {deployed or 'none'} to {wanted or 'none'}"

    dynamodb = boto3.client("dynamodb")
    for node in nodes:
        record = dynamodb.get_item(TableName=table, Key={"id": {"S": f"node/{node}"}}, ConsistentRead=True)
        if "member_since" in record.get("Item", {}):
            raise RejectedError(
                f"{refusal}, because {node} has used that data",
                "Revert the change. To make it anyway, delete the stacks and deploy again: docs/recovery.md.",
            )

    pages = (
        boto3.client("autoscaling").get_paginator("describe_auto_scaling_groups").paginate(AutoScalingGroupNames=nodes)
    )
    if any(pages.search("AutoScalingGroups")):
        raise RejectedError(
            f"{refusal} while the nodes' Auto Scaling groups exist",
            "Revert the change. If the cluster stack could not be created, delete that stack and deploy again.",
        )


def _physical_ids(stack_id: str) -> dict[str, str]:
    pages = boto3.client("cloudformation").get_paginator("list_stack_resources").paginate(StackName=stack_id)
    return {
        resource["LogicalResourceId"]: resource["PhysicalResourceId"]
        for resource in pages.search("StackResourceSummaries")
        if resource.get("PhysicalResourceId") and not resource["ResourceStatus"].startswith(("DELETE", "CREATE_FAILED"))
    }


def _deployed_settings(ids: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Leaves out a setting whose resource was deleted outside CloudFormation, so that a recovery can still deploy."""
    efs = boto3.client("efs")
    access_points = [one for one in ids.values() if one.startswith("fsap-")]
    volumes = [one for one in ids.values() if one.startswith("vol-")]

    # This comes first, because the function may describe only the kind of storage that the new template has.
    if access_points or any(name.startswith("VolumeCheck") for name in ids):
        yield KIND, "efs" if access_points else "ebs"

    if "FileSystem" in ids:
        yield EXISTING, ""
    elif access_points:
        with suppress(efs.exceptions.AccessPointNotFound, efs.exceptions.FileSystemNotFound):
            for point in efs.describe_access_points(AccessPointId=access_points[0])["AccessPoints"]:
                directory = point["RootDirectory"]["Path"].rpartition("/nodes/")[0]
                yield EXISTING, adopted_location(point["FileSystemId"], directory)

    if ids.keys() & {"FileSystemKey", "VolumesKey"}:
        yield KEY, ""
    elif "FileSystem" in ids:
        with suppress(efs.exceptions.FileSystemNotFound):
            yield KEY, efs.describe_file_systems(FileSystemId=ids["FileSystem"])["FileSystems"][0]["KmsKeyId"]
    elif volumes:
        paginator = boto3.client("ec2").get_paginator("describe_volumes")
        pages = paginator.paginate(Filters=[{"Name": "volume-id", "Values": volumes}])
        yield from ((KEY, key) for key in set(pages.search("Volumes[].KmsKeyId")))


handler = lambda_handler(on_deploy=_check)
