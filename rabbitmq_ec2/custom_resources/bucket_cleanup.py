"""Empties the versioned buckets and the backup vault just before CloudFormation deletes them."""

import time

import boto3
from botocore.exceptions import ClientError

from rabbitmq_ec2.custom_resources.protocol import Event, lambda_handler

TAG = "rabbitmq-ec2:empty-on-delete"
"""Comes and goes with this resource. When an update or a rollback removes the resource but keeps the bucket,
CloudFormation removes the tag first, and the objects stay."""


def _empty(event: Event) -> None:
    properties = event["ResourceProperties"]
    for bucket in properties.get("Buckets") or [properties["Bucket"]]:
        _empty_bucket(bucket)
    if "Vault" in properties and _empty_bucket(properties["BackupBucket"]):
        _empty_vault(properties["Vault"])


def _empty_vault(vault: str) -> None:
    """Deletion is asynchronous. The function's timeout limits the wait.

    A recovery point whose role is gone only becomes EXPIRED, and takes a second call.
    """
    backup, deleting = boto3.client("backup"), set[tuple[str, bool]]()
    pages = backup.get_paginator("list_recovery_points_by_backup_vault")
    fields = "RecoveryPoints[].[RecoveryPointArn, Status == 'EXPIRED']"
    while points := set(map(tuple, pages.paginate(BackupVaultName=vault).search(fields))):
        if points <= deleting:
            time.sleep(5)
        for arn, _ in points - deleting:
            backup.delete_recovery_point(BackupVaultName=vault, RecoveryPointArn=arn)
        deleting |= points


def _empty_bucket(bucket: str) -> bool:
    """Returns whether it has the tag."""
    s3 = boto3.client("s3")
    try:
        tags = s3.get_bucket_tagging(Bucket=bucket)["TagSet"]
    except ClientError as error:
        if error.response["Error"]["Code"] in ("NoSuchBucket", "NoSuchTagSet"):
            return False
        raise
    if is_tagged := any(tag["Key"] == TAG for tag in tags):
        pages = s3.get_paginator("list_object_versions").paginate(Bucket=bucket)
        for version in list(pages.search("[Versions, DeleteMarkers][]")):
            s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
    return is_tagged


handler = lambda_handler(on_delete=_empty)
