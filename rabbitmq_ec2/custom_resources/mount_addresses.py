"""Looks up the IP address of the file system's mount target in each node's subnet."""

import boto3
from botocore.config import Config

from rabbitmq_ec2.custom_resources.protocol import Event, RejectedError, lambda_handler


def _addresses(event: Event) -> dict[str, str]:
    """The attributes have the same keys as the property `Subnets`."""
    file_system = event["ResourceProperties"]["FileSystemId"]
    subnets = event["ResourceProperties"]["Subnets"]

    efs = boto3.client("efs", config=Config(retries={"mode": "standard", "total_max_attempts": 10}))
    pages = efs.get_paginator("describe_mount_targets").paginate(FileSystemId=file_system)
    addresses = {target["SubnetId"]: target["IpAddress"] for target in pages.search("MountTargets")}

    if missing := sorted(set(subnets.values()) - addresses.keys()):
        raise RejectedError(
            f"{file_system} has no mount target in {', '.join(missing)}",
            "Create it again, and repeat the deployment: docs/network.md#efs-mount-targets.",
        )
    return {key: addresses[subnet] for key, subnet in subnets.items()}


handler = lambda_handler(on_deploy=_addresses, on_rollback=_addresses)
