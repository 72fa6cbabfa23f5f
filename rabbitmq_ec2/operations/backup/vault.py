"""Restores an AWS Backup recovery point into the deployment's restore bucket, where it is read like any other.

That bucket is emptied before each job, because AWS Backup skips existing keys and still reports success.
https://docs.aws.amazon.com/aws-backup/latest/devguide/restoring-s3.html
"""

import re
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any

from botocore.exceptions import ClientError

from rabbitmq_ec2.operations.backup.catalog import list_versions
from rabbitmq_ec2.operations.backup.reader import open_catalog
from rabbitmq_ec2.operations.backup.stored import timestamp
from rabbitmq_ec2.operations.clients.aws import listed, none_if
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.backup import RESTORED_DAYS, vault_prefix

LAST_JOB = "backup/vault-restore"
"""The node table's item with the ID of the `job` that filled the restore bucket."""

REUSED = timedelta(days=RESTORED_DAYS - 1)
"""A job's objects are used again until a day before they expire."""

POLL_SECONDS, PROGRESS_SECONDS, WAIT_SECONDS = 5.0, 60.0, 6 * 3600.0

LISTED = 10
"""Recovery points that an error offers."""

Job = dict[str, Any]
Say = Callable[[str], None]


@dataclass(frozen=True)
class RecoveryPoint:
    """A completed recovery point of a bucket."""

    arn: str
    time: datetime
    origin: str
    """The name of the vault in which it was created, which identifies the deployment."""
    message: str

    def __str__(self) -> str:
        doubt = ", may be incomplete" if self.message else ""
        return f"--recovery-point {self.arn}  ({timestamp(self.time)}, from {self.origin}{doubt})"


def fetch_recovery_point(deployment: Deployment, at: datetime | None, arn: str | None, say: Say) -> str:
    """The bucket that holds the recovery point `arn`, or else the cluster's newest one until `at`.

    Calling it again reuses the restore job. Raises OperationError unless AWS Backup restored every object.
    """
    region, bucket = deployment.environment.region, deployment.parameter("restore-bucket")
    if arn and not re.fullmatch(rf"arn:[a-z-]+:backup:{region}:\d{{12}}:recovery-point:\S+", arn):
        raise OperationError(
            f"{arn!r} is not the ARN of a recovery point in {region}",
            "AWS Backup restores only within a Region. Use the copy in this one, or let --from-vault find it.",
            ExitCode.BAD_INPUT,
        )
    job = _last_job(deployment, say)
    held = next(open_catalog(deployment, [bucket]).newest_first(at), None)
    if job and held and _is_complete(job):
        # `restore` suggests repeating it at a backup's time, which is earlier than its recovery point's.
        is_named = at is not None and timestamp(held.time) == timestamp(at)
        arn = arn or (job["RecoveryPointArn"] if is_named else _choose(deployment, at, say))
        if arn == job["RecoveryPointArn"]:
            say(f"{arn} is in the bucket {bucket} already")
            return bucket
    arn = arn or _choose(deployment, at, say)
    say(f"restoring {arn} into the bucket {bucket}; this does not change the cluster")
    job = _wait(deployment, _start(deployment, arn, bucket), say)
    if not _is_complete(job):
        raise OperationError(
            f"AWS Backup did not restore all of {arn}. Job {job['RestoreJobId']} is {job['Status']}: "
            f"{job.get('StatusMessage') or 'no reason given'}",
            "Fix the cause and repeat the command, or choose an earlier recovery point with --at. "
            f"To use only what did arrive: --from {bucket}",
        )
    return bucket


def _is_complete(job: Job) -> bool:
    """A job that restored only some objects, or found none, is COMPLETED too. Only its message says so."""
    return job["Status"] == "COMPLETED" and not job.get("StatusMessage")


def _choose(deployment: Deployment, at: datetime | None, say: Say) -> str:
    environment = deployment.environment
    points = sorted(_recovery_points(deployment, say), key=lambda point: point.time, reverse=True)
    ours = re.compile(re.escape(vault_prefix(environment.cluster_name)) + "[0-9a-f]{8}")
    found = [point for point in points if ours.fullmatch(point.origin)]
    if at:  # in whole seconds, so that a time that was printed selects its recovery point
        found = [point for point in found if point.time.replace(microsecond=0) <= at]
    if not found:
        until = f" until {timestamp(at)}" if at else ""
        remedy = "Deploy the cluster in the Region of backup.copy_vault_arn. It needs efs.backups or ebs.backups."
        raise OperationError(
            f"there is no recovery point of {environment.cluster_name}{until} in {environment.region}",
            _offer(points) if points else remedy,
            ExitCode.BAD_INPUT,
        )
    newest = {point.origin: point for point in reversed(found)}
    if len(newest) > 1 and not at:  # a replacement's first recovery point must not hide its predecessor's
        raise OperationError(
            f"{len(newest)} deployments of {environment.cluster_name} have recovery points",
            _offer([point for point in found if point is newest[point.origin]]),
            ExitCode.REFUSED,
        )
    if found[0].message:  # a restore cannot tell that it lacks a backup, and would report success
        raise OperationError(
            f"the recovery point of {timestamp(found[0].time)} may be incomplete: {found[0].message}",
            _offer(found),
            ExitCode.REFUSED,
        )
    say(f"recovery point of {timestamp(found[0].time)}, from the vault {found[0].origin}")
    return found[0].arn


def _offer(points: list[RecoveryPoint]) -> str:
    return "\n    ".join(["Choose one:", *map(str, points[:LISTED])])


def _recovery_points(deployment: Deployment, say: Say) -> Iterator[RecoveryPoint]:
    backup = deployment.aws.backup
    for vault in listed(backup, "list_backup_vaults", "BackupVaultList[].BackupVaultName"):
        search = {"BackupVaultName": vault, "ByResourceType": "S3"}
        try:
            points = listed(backup, "list_recovery_points_by_backup_vault", "RecoveryPoints", **search)
        except ClientError as error:
            if not error.response["Error"]["Code"].startswith("AccessDenied"):
                raise
            say(f"warning: cannot search the vault {vault} (backup:ListRecoveryPointsByBackupVault is denied)")
            continue
        for point in points:
            if point["Status"] in ("COMPLETED", "AVAILABLE"):
                # A cluster's plan has its vault's name. AWS promises SourceBackupVaultArn only across accounts.
                source = point.get("SourceBackupVaultArn", vault).rpartition(":")[2]
                origin = point.get("CreatedBy", {}).get("BackupPlanName") or source
                created = point["CreationDate"].astimezone(UTC)
                yield RecoveryPoint(point["RecoveryPointArn"], created, origin, point.get("StatusMessage", ""))


def _last_job(deployment: Deployment, say: Say) -> Job | None:
    """Once it has ended: nothing may write to the bucket while it is emptied."""
    job_id = (NodeTable(deployment).get(LAST_JOB) or {}).get("job")
    job = none_if("ResourceNotFound", _wait, deployment, job_id, say) if job_id else None
    return job if job and datetime.now(UTC) - job["CreationDate"] < REUSED else None


def _start(deployment: Deployment, arn: str, bucket: str) -> str:
    aws, table, key = deployment.aws, NodeTable(deployment), deployment.environment.kms_key_arn
    table.put(LAST_JOB, {})
    for version in list_versions(aws.s3, bucket, deployment.environment.account, "[Versions, DeleteMarkers][]"):
        aws.s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
    # The defaults fail: a copy from another Region cannot keep its encryption, and the bucket has ACLs disabled.
    encryption = {"EncryptionType": "SSE-KMS", "KMSKey": key} if key else {"EncryptionType": "SSE-S3"}
    started = aws.backup.start_restore_job(
        RecoveryPointArn=arn,
        IamRoleArn=deployment.parameter("restore-role-arn"),
        ResourceType="S3",
        Metadata={"DestinationBucketName": bucket, "RestoreACLs": "false", **encryption},
    )
    table.put(LAST_JOB, {"job": started["RestoreJobId"]})
    return str(started["RestoreJobId"])


def _wait(deployment: Deployment, job_id: str, say: Say) -> Job:
    begun, next_line = time.monotonic(), 0.0
    while True:
        job: Job = deployment.aws.backup.describe_restore_job(RestoreJobId=job_id)
        if job["Status"] not in ("PENDING", "RUNNING"):
            return job
        if (waited := time.monotonic() - begun) >= WAIT_SECONDS:
            raise OperationError(
                f"AWS Backup's restore job {job_id} is still {job['Status']} after {waited / 3600:.0f} hours",
                "Repeat the command to keep waiting for the same job.",
                ExitCode.NOT_READY,
            )
        if waited >= next_line:
            say(f"waiting for AWS Backup's restore job {job_id}: {job['Status']}, {job.get('PercentDone', '0%')}")
            next_line = waited + PROGRESS_SECONDS
        time.sleep(POLL_SECONDS)
