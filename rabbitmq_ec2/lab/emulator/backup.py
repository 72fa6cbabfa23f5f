"""AWS Backup: vaults, daily plans, backup and copy jobs, expiry. Jobs finish at once, under their role.

A bucket's recovery point holds every version of every object, and a volume's holds no data. File systems get no jobs.
https://docs.aws.amazon.com/aws-backup/latest/devguide/s3-backups.html
"""

import json
import uuid
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, Self
from urllib.parse import unquote

from moto.backup import urls
from moto.backup.exceptions import ResourceNotFoundException
from moto.backup.models import BackupBackend, backup_backends
from moto.backup.responses import BackupResponse
from moto.core.common_models import CloudFormationModel
from moto.iam.models import iam_backends
from moto.s3.models import FakeBucket, FakeKey

from rabbitmq_ec2.lab.emulator import backup_snapshots
from rabbitmq_ec2.lab.emulator.cloudformation.resources import Resource
from rabbitmq_ec2.lab.emulator.iam import actions
from rabbitmq_ec2.lab.emulator.iam.authorization import SIGNATURE, check
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT, identify, instance_credentials
from rabbitmq_ec2.lab.emulator.overrides import adds, before
from rabbitmq_ec2.lab.emulator.refusals import Refused

for _path in ("backup-jobs/?", "copy-jobs/?", "backup-vaults/(?P<name>[^/]+)/recovery-points/(?P<arn>.*)"):
    urls.url_paths[f"{{0}}/{_path}$"] = BackupResponse.dispatch


SERVICE_LINKED_ROLE = f"arn:aws:iam::{ACCOUNT}:role/aws-service-role/backup.amazonaws.com/AWSServiceRoleForBackup"

_FILTERS = {
    "resourceArn": "ResourceArn",
    "backupVaultName": "BackupVaultName",
    "destinationVaultArn": "DestinationBackupVaultArn",
}
"""The query parameters of job listings, and the fields that they select by."""


@dataclass(frozen=True)
class Version:
    """One version of an object."""

    id: str
    key: str
    content: bytes
    metadata: dict[str, str]
    is_latest: bool


@dataclass(frozen=True)
class RecoveryPoint:
    """A bucket or volume at one time."""

    versions: list[Version]
    created: datetime
    expires: datetime
    region: str = ""
    """The Region in which the backup was taken. A copy keeps it."""
    described: dict[str, Any] = field(default_factory=dict)
    """Further fields of its listing."""
    role: str = ""
    """The IAM role of the job that created the recovery point."""


def _points(region: str, vault: str) -> dict[str, RecoveryPoint]:
    backend = backup_backends[ACCOUNT][region]
    backend.describe_backup_vault(vault)
    found: dict[str, RecoveryPoint] = store(region, "points").setdefault(vault, {})
    return found


def store(region: str, name: str) -> dict[str, Any]:
    """Kept on moto's backend, to be reset with it."""
    found: dict[str, Any] = vars(backup_backends[ACCOUNT][region]).setdefault(f"lab_{name}", {})
    return found


class Vault(Resource, CloudFormationModel):
    """A backup vault."""

    TYPE, NAME = "AWS::Backup::BackupVault", "BackupVaultName"

    @classmethod
    def create(cls, name: str, properties: dict[str, Any], account: str, region: str) -> Self:
        vault = backup_backends[account][region].create_backup_vault(name, {}, "", "")
        return cls(name, account, region, BackupVaultArn=vault.backup_vault_arn)

    def remove(self) -> None:
        backup_backends[self.account][self.region].delete_backup_vault(self.physical_resource_id)


class Plan(Resource, CloudFormationModel):
    """A backup plan."""

    TYPE = "AWS::Backup::BackupPlan"

    def update(self, properties: dict[str, Any]) -> None:
        store(self.region, self.TYPE)[self.physical_resource_id] = properties

    def remove(self) -> None:
        del store(self.region, self.TYPE)[self.physical_resource_id]


class Selection(Plan, CloudFormationModel):
    """The resources and the role of a plan."""

    TYPE = "AWS::Backup::BackupSelection"


def recovery_points(region: str) -> dict[str, RecoveryPoint]:
    """The recovery points of all vaults, by ARN."""
    return {arn: point for points in store(region, "points").values() for arn, point in points.items()}


def run_plans(region: str, now: datetime, *, at_once: bool = False) -> list[dict[str, Any]]:
    """Run the daily rules of this minute, or all `at_once`, and delete expired recovery points. Returns the jobs."""
    jobs: list[dict[str, Any]] = []
    for selection in store(region, Selection.TYPE).values():
        plan, chosen = store(region, Plan.TYPE)[selection["BackupPlanId"]]["BackupPlan"], selection["BackupSelection"]
        for rule in plan["BackupPlanRule"]:
            if at_once or rule["ScheduleExpression"] == f"cron({now.minute} {now.hour} ? * * *)":
                for arn in chosen["Resources"]:
                    if arn.startswith(("arn:aws:s3:", "arn:aws:ec2:")):
                        run = _Run(region, chosen["IamRoleArn"], arn, now, jobs)
                        run.back_up(plan["BackupPlanName"], rule)
    for points in store(region, "points").values():
        for arn in [arn for arn, point in points.items() if point.expires <= now]:
            del points[arn]
    return jobs


@dataclass(frozen=True)
class _Run:
    """The jobs that one rule starts for one bucket or volume."""

    region: str
    role: str
    resource: str
    now: datetime
    jobs: list[dict[str, Any]]

    def back_up(self, plan: str, rule: dict[str, Any]) -> None:
        vault = rule["TargetBackupVault"]
        job = self._job("Backup", BackupVaultName=vault)
        versions = self._snapshot(job) if self._is_volume else self._objects(job, vault)
        if job["State"] == "FAILED":
            return
        kind = "EBS" if self._is_volume else "S3"
        described = {"ResourceArn": self.resource, "ResourceType": kind, "CreatedBy": {"BackupPlanName": plan}}
        point = RecoveryPoint(versions, self.now, self.now, self.region, described, self.role)
        self._keep(point, self.region, vault, rule)
        for copy in rule.get("CopyActions", []):
            self._copy(point, copy)

    @property
    def _is_volume(self) -> bool:
        return ":volume/" in self.resource

    def _snapshot(self, job: dict[str, Any]) -> list[Version]:
        try:
            require(self.region, self.role, "ec2:CreateSnapshot", actions.Resource(self.resource))
        except Refused as error:
            job |= {"State": "FAILED", "StatusMessage": error.message}
        return []

    def _objects(self, job: dict[str, Any], vault: str) -> list[Version]:
        bucket = actions.find_bucket(self.resource.rpartition(":")[2])
        if not (bucket and bucket.is_versioned and is_allowed(self.region, self.role, "s3:ListBucket", bucket)):
            job |= {"State": "FAILED", "StatusMessage": "The bucket is missing, unversioned or cannot be listed."}
            return []
        found = [(key, key is bucket.keys[name]) for name in bucket.keys for key in bucket.keys.getlist(name)]
        known = {one.id: one.content for point in _points(self.region, vault).values() for one in point.versions}
        versions = []
        for key, is_latest in (pair for pair in found if isinstance(pair[0], FakeKey)):
            if is_allowed(self.region, self.role, "s3:GetObjectVersion", bucket, key.name):
                content = known.get(key.version_id) or key.value
                versions.append(Version(key.version_id, key.name, content, dict(key.metadata), is_latest))
            else:  # https://docs.aws.amazon.com/aws-backup/latest/devguide/encryption.html
                job["StatusMessage"] = "One or more objects could not be backed up."
        return versions

    def _copy(self, point: RecoveryPoint, action: dict[str, Any]) -> None:
        destination = action["DestinationBackupVaultArn"]
        job = self._job("Copy", DestinationBackupVaultArn=destination)
        *_, region, account, _, vault = destination.split(":")
        needed = [("backup:CopyIntoBackupVault", actions.Resource(destination))]
        if self._is_volume:
            needed += backup_snapshots.needed_to_copy(self.resource, region, account)
        try:
            for permission in needed:
                require(self.region, self.role, *permission)
            if account == ACCOUNT:  # the lab keeps no other account's vaults
                self._keep(point, region, vault, action)
        except (Refused, ResourceNotFoundException) as error:
            job |= {"State": "FAILED", "StatusMessage": error.message}

    def _keep(self, point: RecoveryPoint, region: str, vault: str, rule: dict[str, Any]) -> None:
        expires = self.now + timedelta(days=int(rule["Lifecycle"]["DeleteAfterDays"]))
        arn = f"arn:aws:backup:{region}:{ACCOUNT}:recovery-point:{uuid.uuid4()}"
        _points(region, vault)[backup_snapshots.new_arn(region) if self._is_volume else arn] = replace(
            point, expires=expires
        )

    def _job(self, kind: str, **fields: str) -> dict[str, Any]:
        identifier = str(uuid.uuid4())
        job = {f"{kind}JobId": identifier, "ResourceArn": self.resource, "CreationDate": self.now.timestamp(), **fields}
        job["State"] = "COMPLETED"
        store(self.region, f"{kind}Jobs")[identifier] = job
        self.jobs.append(job)
        return job


def require(region: str, role: str, action: str, resource: actions.Resource) -> None:
    """Raises Refused unless a job's role may do this."""
    session = instance_credentials(region, role, "AWSBackup")
    check(identify(session.access_key_id, session.token), action, resource)


def is_allowed(region: str, role: str, action: str, bucket: FakeBucket, key: str = "") -> bool:
    """Whether a job's role may do this to a bucket, or to one of its objects."""
    try:
        require(region, role, action, actions.s3_resource(bucket.name, key))
    except Refused:
        return False
    return True


@before(BackupBackend, "delete_backup_vault")
def _refuse_unless_empty(self: BackupBackend, backup_vault_name: str) -> None:
    if _points(self.region_name, backup_vault_name):
        raise Refused("vault-not-empty")


@adds(BackupResponse, "list_recovery_points_by_backup_vault")
def _list(self: BackupResponse) -> str:
    vault = self.path.split("/")[2]
    common = {"BackupVaultName": vault, "ResourceType": "S3", "Status": "COMPLETED"}
    listed = [
        {"RecoveryPointArn": arn, "CreationDate": point.created.timestamp(), **common, **point.described}
        for arn, point in _points(self.region, vault).items()
    ]
    kinds = self.querystring.get("resourceType", ("S3", "EBS"))
    return json.dumps({"RecoveryPoints": [point for point in listed if point["ResourceType"] in kinds]})


@adds(BackupResponse, "delete_recovery_point")
def _delete(self: BackupResponse) -> str:
    """Succeeds even if the point's role is gone, but leaves it EXPIRED. Only the service-linked role can delete that.

    https://docs.aws.amazon.com/aws-backup/latest/APIReference/API_DeleteRecoveryPoint.html
    """
    _, _, vault, _, arn = map(unquote, self.path.split("/", 4))
    points = _points(self.region, vault)
    point, roles = points[arn], iam_backends[ACCOUNT]["aws"].roles.values()
    if point.described.get("Status") == "EXPIRED":
        signature = SIGNATURE.search(self.headers["Authorization"])
        assert signature
        caller = identify(signature[1], self.headers.get("X-Amz-Security-Token"))
        with suppress(Refused):
            check(caller, "iam:CreateServiceLinkedRole", actions.Resource(SERVICE_LINKED_ROLE))
            del points[arn]
    elif point.role and all(role.arn != point.role for role in roles):
        points[arn] = replace(point, described=point.described | {"Status": "EXPIRED"})
    else:
        del points[arn]
    return "{}"


@adds(BackupResponse, "list_backup_jobs")
@adds(BackupResponse, "list_copy_jobs")
def _list_jobs(self: BackupResponse) -> str:
    kind = "CopyJobs" if self.path.startswith("/copy") else "BackupJobs"
    wanted = {field: self.querystring[name][0] for name, field in _FILTERS.items() if name in self.querystring}
    return json.dumps({kind: [job for job in store(self.region, kind).values() if wanted.items() <= job.items()]})
