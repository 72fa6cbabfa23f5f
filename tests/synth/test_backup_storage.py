"""The templates' backup buckets, vault and staging function, in an AWS without hosts."""

import copy
import json
import re
from datetime import UTC, datetime, timedelta
from statistics import mean

import pytest
from botocore.exceptions import ClientError
from moto.s3.models import s3_backends

from rabbitmq_ec2.custom_resources import backup_staging
from rabbitmq_ec2.lab.emulator import backup, functions
from rabbitmq_ec2.lab.emulator.cloudwatch import alarms, services
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from rabbitmq_ec2.lab.emulator.s3 import expire_versions
from rabbitmq_ec2.node.backup.upload import upload
from rabbitmq_ec2.operations.backup.reader import open_catalog
from rabbitmq_ec2.operations.backup.vault import fetch_recovery_point
from rabbitmq_ec2.operations.capacity import prices
from rabbitmq_ec2.operations.capacity.backups import copies
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.settings.environment import Environment
from tests.synth.emulated_cluster import bring_archives
from tests.synth.synthesis import load, synthesise
from tests.unit.lab.vaults import deny

STACK, HOME, AWAY = "rabbitmq-local-storage", "eu-west-1", "eu-central-1"
COPY = f"arn:aws:backup:{AWAY}:{ACCOUNT}:backup-vault:second"
IDS = ("BackupRole", "BucketCleanup")
MIDNIGHT = datetime.now(UTC).replace(hour=0, minute=0, second=0, microsecond=0)


def synthesis_in(region, directory, *, backups):
    settings = json.loads(load("local").model_dump_json(by_alias=True).replace(HOME, region))
    settings["efs"]["backups"], settings["backup"]["copy_vault_arn"] = backups, COPY if backups else None
    return synthesise(Environment.model_validate(settings, strict=False), directory)


@pytest.fixture(scope="module")
def synthesis(tmp_path_factory):
    return synthesis_in(HOME, tmp_path_factory.mktemp("home"), backups=True)


class Cluster:
    """The network and storage stacks."""

    def __init__(self, aws, synthesis, storage=None):
        self.aws, self.synthesis = aws, synthesis
        bring_archives(aws, synthesis)
        network = synthesis.templates["network"]
        aws.deploy("rabbitmq-local-network", network["Resources"], Outputs=network["Outputs"])
        self.deploy(storage)

    def deploy(self, resources=None):
        template = self.synthesis.templates["storage"]
        self.outputs = self.aws.deploy(STACK, resources or template["Resources"], Outputs=template["Outputs"])
        self.bucket, self.vault = self.outputs["BackupBucket"], self.outputs["BackupVault"]
        staging = self.aws.cloudformation.describe_stack_resource(StackName=STACK, LogicalResourceId="StagedBackups")
        self.staging = staging["StackResourceDetail"]["PhysicalResourceId"]
        [stack] = self.aws.cloudformation.describe_stacks(StackName=STACK)["Stacks"]
        assert stack["StackStatus"] in ("CREATE_COMPLETE", "UPDATE_COMPLETE"), self.aws.events(STACK)[:9]

    def save(self, key, day):
        with upload(self.aws.s3, self.bucket, f"{key}.zip", {"started": f"2026-01-{day:02}T00:00:00Z"}) as file:
            file.write(b"backup")

    def days_in(self, bucket):
        return [one.time.day for one in open_catalog(self.deployment, [bucket]).newest_first()]

    @property
    def deployment(self):
        endpoint = {"aws_endpoint": f"http://localhost:{self.aws.port}"}
        return Deployment(self.synthesis.environment.model_copy(update=endpoint))

    def fetch(self, at=None):
        return self.days_in(fetch_recovery_point(self.deployment, at, None, print))

    def call(self, now):
        """The function, under its role, as its schedule calls it. Returns why it failed."""
        return functions.Call(HOME, self.vault)({"time": now.isoformat()})


@pytest.fixture
def cluster(aws, synthesis):
    aws.in_region(AWAY).backup.create_backup_vault(BackupVaultName="second")
    return Cluster(aws, synthesis)


def as_released(synthesis):
    """In 0.3 the plan took the nodes' bucket."""
    resources = copy.deepcopy(synthesis.templates["storage"]["Resources"])
    resources["BackupSelection"]["Properties"]["BackupSelection"] |= {
        "SelectionName": "resources-1",
        "Resources": [{"Fn::GetAtt": ["Backups", "Arn"]}],
    }
    return resources


def test_retention_a_second_region_and_deletion(aws, cluster, tmp_path):
    for day, key in enumerate(["definitions/old"] * 2 + ["messages/old"] * 2 + ["messages/new"], 1):
        cluster.save(key, day)

    def kept_after(days):
        expire_versions(datetime.now(UTC) + timedelta(days=days))
        return cluster.days_in(cluster.bucket)

    assert aws.emulator.run_vault_jobs() == []
    assert [kept_after(days) for days in (7, 8, 9999)] == [[5, 4, 3, 2, 1], [5, 4, 2, 1], [5, 4, 2]]
    assert cluster.fetch() == [5, 4, 2]

    with pytest.raises(ClientError, match="contains recovery points"):
        aws.backup.delete_backup_vault(BackupVaultName=cluster.vault)
    aws.cloudformation.delete_stack(StackName=STACK)
    aws.settle()
    assert STACK not in [stack.name for stack in aws.emulator.stacks()]
    assert aws.backup.list_backup_vaults()["BackupVaultList"] == []
    assert [one for one in aws.s3.list_buckets()["Buckets"] if one["Name"].startswith(STACK)] == []

    assert Cluster(aws.in_region(AWAY), synthesis_in(AWAY, tmp_path, backups=False)).fetch() == [5, 4, 2]


def test_an_update_keeps_the_earlier_backups_and_recovery_points(aws, synthesis):
    cluster = Cluster(aws, synthesis, as_released(synthesis))
    cluster.save("messages/a", 1)
    backup.run_plans(HOME, yesterday := MIDNIGHT - timedelta(hours=19))
    cluster.save("messages/a", 2)

    cluster.deploy()
    assert cluster.call(MIDNIGHT) is None
    backup.run_plans(HOME, MIDNIGHT + timedelta(hours=5))

    assert (cluster.days_in(cluster.bucket), cluster.fetch(), cluster.fetch(yesterday)) == ([2, 1], [2], [1])


@pytest.fixture
def in_process(aws, monkeypatch):
    """Calls the deployed function's handler without starting a process."""

    def call(cluster, now):
        for name, value in functions.Call(HOME, cluster.vault)._variables.items():
            monkeypatch.setenv(name, value)
        backup_staging.handler({"time": now.isoformat()})

    monkeypatch.setattr("boto3.DEFAULT_SESSION", None)
    return call


def test_staging_copies_once_a_day_in_parts_and_follows_deletions(aws, cluster, in_process, monkeypatch):
    def staged_at(minutes):
        in_process(cluster, MIDNIGHT + timedelta(minutes=minutes))
        return cluster.days_in(cluster.staging)

    cluster.save("messages/old", 1)
    cluster.save("messages/new", 2)
    assert staged_at(0) == [2, 1]
    monkeypatch.setattr(backup_staging, "PART_BYTES", 5 * 1024**2)
    where, large = {"Key": "messages/new.zip"}, bytes(range(256)) * 25_000
    aws.s3.put_object(Bucket=cluster.bucket, **where, Body=large, Metadata={"started": "2026-01-03T00:00:00Z"})
    assert [staged_at(minutes) for minutes in (284, 285, 9999)] == [[2, 1], [3, 2, 1], [3, 2, 1]]
    staged = s3_backends[ACCOUNT]["aws"].get_object(cluster.staging, where["Key"])
    assert (staged.value == large, staged.etag[-3:]) == (True, '-2"')

    aws.s3.delete_object(Bucket=cluster.bucket, Key="messages/old.zip")
    staged_at(9999)
    assert [one["Key"] for one in aws.s3.list_objects_v2(Bucket=cluster.staging)["Contents"]] == ["messages/new.zip"]


def test_the_lab_stores_what_capacity_predicts_at_a_third_of_the_cost(aws, synthesis, in_process, monkeypatch):
    s3, clock = s3_backends[ACCOUNT]["aws"], [MIDNIGHT]
    monkeypatch.setattr("moto.s3.models.utcnow", lambda: clock[0].replace(tzinfo=None))

    def stored(cluster, days):
        """One byte an hour. Returns the last day's means in the bucket, the staging bucket and the vault."""
        samples = []
        for _ in range(24 * days):
            now = clock[0] = clock[0] + timedelta(hours=1)
            s3.put_object(cluster.bucket, "messages/a.zip", b"x")
            if now.hour in (4, 16):
                clock[0] += timedelta(minutes=45)
                in_process(cluster, clock[0])
                clock[0] = now
            backup.run_plans(HOME, now)
            expire_versions(now)
            keys = [s3.buckets[name].keys for name in (cluster.bucket, cluster.staging)]
            samples.append([*(len(one.getlist("messages/a.zip", [])) for one in keys), vault_bytes(cluster)])
        return [mean(column) for column in zip(*samples[-24:], strict=True)]

    def vault_bytes(cluster):
        """Recovery points are incremental, so each version is billed once."""
        points = backup._points(HOME, cluster.vault).values()
        return sum({one.id: len(one.content) for point in points for one in point.versions}.values())

    cluster = Cluster(aws, synthesis, as_released(synthesis))
    bucket, _, vault = stored(cluster, 16)
    before = bucket * prices.S3_STORED.usd + vault * prices.VAULT_STORED.usd
    cluster.deploy()
    after, model = stored(cluster, 8), copies(synthesis.environment)

    print(f"copies before: {bucket}, {vault}, {before:.2f} USD; after: {after}; model: {model}")
    assert after == pytest.approx([model.bucket, model.staging, model.vault], rel=0.02)
    assert sum(after[:2]) * prices.S3_STORED.usd + after[2] * prices.VAULT_STORED.usd < before / 3


def test_every_way_to_miss_the_vault_fires_an_alarm_until_a_job_succeeds(aws, cluster, synthesis, in_process):
    found = {
        name: {"Type": one["Type"], "Properties": {k: v for k, v in one["Properties"].items() if "Actions" not in k}}
        for name, one in synthesis.templates["observability"]["Resources"].items()
        if name.startswith("StaleBackupVault")
    }
    aws.deploy("alarms", found)
    cluster.save("messages/a", 1)
    second, clock = aws.in_region(AWAY).backup, [MIDNIGHT + timedelta(days=1)]

    def firing():
        minute = int(clock[0].timestamp()) // 60
        services.measure(HOME, minute, {})
        alarms.evaluate(aws.emulator._cloudwatch, minute, at_once=False)
        return {one.name.partition("stale-backup-")[2] for one in aws.emulator.alarms() if one.state == "ALARM"}

    def next_day(*, runs=True, end_as=""):
        def end_without_a_recovery_point(run, _plan, rule):
            run._job("Backup", BackupVaultName=rule["TargetBackupVault"])["State"] = end_as

        clock[0] += timedelta(days=1)
        with pytest.MonkeyPatch.context() as patch:
            if end_as:
                patch.setattr(backup._Run, "back_up", end_without_a_recovery_point)
            if runs:
                backup.run_plans(HOME, clock[0], at_once=True)
        in_process(cluster, clock[0])
        at_once = firing()
        clock[0] += timedelta(minutes=4)
        assert firing() == at_once, "it changed between two runs of the function"
        return at_once

    failed = {"vault", "vault-backup"}
    assert next_day(runs=False) == set()
    for state in ("FAILED", "EXPIRED", "ABORTED", "PARTIAL"):
        assert [next_day(), next_day(end_as=state)] == [set(), failed], state
    assert [next_day(), next_day(runs=False), next_day(runs=False)] == [set(), set(), {*failed, "vault-copy"}]

    deny(aws, "s3:GetObjectVersion", "*", cluster.staging)
    assert next_day() == failed, "the job completed without its objects"
    aws.s3.delete_bucket_policy(Bucket=cluster.staging)

    backup._points(AWAY, "second").clear()
    second.delete_backup_vault(BackupVaultName="second")
    assert next_day() == {"vault", "vault-copy"}
    second.create_backup_vault(BackupVaultName="second")
    assert next_day() == set()

    cluster.save("messages/a", 2)
    deny(aws, "s3:GetObjectVersion", "*", cluster.bucket)
    clock[0] += timedelta(hours=6)
    for expected in (set(), set(), set(), {"vault", "vault-staging"}):
        clock[0] += timedelta(minutes=5)
        assert "403" in cluster.call(clock[0])
        assert firing() == expected


@pytest.mark.parametrize("is_plan_removed", [False, True], ids=["with its plan", "after backups were turned off"])
def test_a_vault_with_recovery_points_is_deleted(aws, cluster, tmp_path, is_plan_removed):
    cluster.save("messages/a", 1)
    assert aws.emulator.run_vault_jobs() == []
    if is_plan_removed:
        cluster.synthesis = synthesis_in(HOME, tmp_path, backups=False)
        cluster.deploy()
        [point] = backup._points(HOME, cluster.vault)
        aws.backup.delete_recovery_point(BackupVaultName=cluster.vault, RecoveryPointArn=point)
        [left] = aws.backup.list_recovery_points_by_backup_vault(BackupVaultName=cluster.vault)["RecoveryPoints"]
        assert left["Status"] == "EXPIRED"
    else:
        resources = cluster.synthesis.templates["storage"]["Resources"]
        role, cleanup = (next(name for name in resources if re.fullmatch(f"{id}[0-9A-F]{{8}}", name)) for id in IDS)
        assert role in resources[cleanup]["DependsOn"]
        assert cleanup in resources["BackupSelection"]["DependsOn"]
    aws.cloudformation.delete_stack(StackName=STACK)
    aws.settle()
    assert aws.backup.list_backup_vaults()["BackupVaultList"] == []


@pytest.mark.parametrize("vault", [COPY, COPY.replace(ACCOUNT, "111122223333")], ids=["region", "account"])
def test_the_snapshots_of_volumes_are_copied_and_deleted(aws, tmp_path, vault):
    aws.in_region(AWAY).backup.create_backup_vault(BackupVaultName="second")
    settings = json.loads(load("local").model_dump_json(by_alias=True)) | {"efs": None, "ebs": {"backups": True}}
    settings["backup"] |= {"copy_vault_arn": vault, "messages": False}
    cluster = Cluster(aws, synthesise(Environment.model_validate(settings, strict=False), tmp_path))

    jobs = [job for job in backup.run_plans(HOME, MIDNIGHT, at_once=True) if ":volume/" in job["ResourceArn"]]
    assert [job.get("StatusMessage", job["State"]) for job in jobs] == ["COMPLETED"] * 6

    assert len(backup._points(HOME, cluster.vault)) == 4
    aws.cloudformation.delete_stack(StackName=STACK)
    aws.settle()
    assert aws.backup.list_backup_vaults()["BackupVaultList"] == []
