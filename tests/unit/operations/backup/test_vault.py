"""Choosing and restoring a recovery point, against the emulated AWS Backup."""

import json
from datetime import UTC, datetime, timedelta

import pytest

from rabbitmq_ec2.lab.emulator import backup
from rabbitmq_ec2.operations.backup import vault
from rabbitmq_ec2.operations.backup.catalog import Catalog
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.load import load_environment
from tests.unit.lab.emulated_aws import REGION
from tests.unit.lab.vaults import BUCKET, add_point, deny, restore_target

OURS = "rabbitmq-local-0123abcd"


def day(number, hour=5):
    return datetime(2026, 1, number, hour, tzinfo=UTC)


class Operator:
    def __init__(self, aws):
        self.aws, self.said = aws, []
        aws.dynamodb.create_table(
            TableName="nodes",
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
        published = {"restore-bucket": BUCKET, "restore-role-arn": restore_target(aws), "node-table": "nodes"}
        for name, value in published.items():
            aws.ssm.put_parameter(Name=f"/rabbitmq/rabbitmq-local/{name}", Value=value, Type="String")
        self.settings = {"aws_endpoint": f"http://localhost:{aws.port}"}

    def point(self, number, origin=OURS, keys=("definitions/a.zip", "messages/a.zip")):
        """Copied from another Region, with backups from an hour before."""
        return add_point(self.aws, day(number), keys, origin, {"started": day(number, 4).isoformat()})

    def fetch(self, at=None, arn=None):
        deployment = Deployment(load_environment("local").model_copy(update=self.settings))
        bucket = vault.fetch_recovery_point(deployment, at, arn, self.said.append)
        return [one.time.day for one in Catalog(self.aws.s3, [bucket]).newest_first()]

    def refusal(self, code, *arguments):
        with pytest.raises(OperationError) as caught:
            self.fetch(*arguments)
        assert caught.value.code == code
        return str(caught.value)

    @property
    def jobs(self):
        return list(backup.store(REGION, "RestoreJobs").values())


@pytest.fixture
def operator(aws):
    return Operator(aws)


def test_each_recovery_point_replaces_the_last_and_a_repetition_starts_no_job(operator):
    operator.point(1), operator.point(2), operator.point(3, "rabbitmq-local-2-0123abcd")
    assert [operator.fetch(), operator.fetch(), operator.fetch(day(2, 4))] == [[2, 2]] * 3
    assert len(operator.jobs) == 1
    assert [operator.fetch(day(2, 3)), operator.fetch()] == [[1, 1], [2, 2]]


def test_objects_that_are_gone_or_about_to_expire_are_restored_again(operator, aws):
    operator.point(1, keys=["messages/a.zip"])
    operator.fetch()
    operator.jobs[0]["CreationDate"] -= timedelta(days=6).total_seconds()
    operator.fetch()
    [version] = aws.s3.list_object_versions(Bucket=BUCKET)["Versions"]
    aws.s3.delete_object(Bucket=BUCKET, Key=version["Key"], VersionId=version["VersionId"])
    assert (operator.fetch(), len(operator.jobs)) == ([1], 3)


@pytest.mark.parametrize(
    ("denied", "message"), [("messages/*", "is COMPLETED: One or more objects"), ("*", "is FAILED: No objects were")]
)
def test_a_job_that_left_out_objects_stops_the_restore_until_the_cause_is_fixed(operator, aws, denied, message):
    operator.point(1)
    deny(aws, "s3:PutObject", denied)
    for _ in range(2):
        assert message in operator.refusal(ExitCode.FAILED)
    aws.s3.delete_bucket_policy(Bucket=BUCKET)
    assert operator.fetch() == [1, 1]


def test_an_empty_recovery_point_is_an_error(operator):
    operator.point(1, keys=())
    assert "is COMPLETED: There are no objects" in operator.refusal(ExitCode.FAILED)


def test_an_incomplete_recovery_point_is_used_only_by_name(operator):
    complete, lacking = operator.point(1), operator.point(2, keys=["definitions/a.zip"])
    backup.recovery_points(REGION)[lacking].described["StatusMessage"] = "One or more objects could not be backed up."

    said = operator.refusal(ExitCode.REFUSED)
    assert (said.count("may be incomplete"), complete in said, operator.jobs) == (2, True, [])
    assert (operator.fetch(None, complete), operator.fetch(None, lacking)) == ([1, 1], [2])


def test_a_running_job_is_awaited_and_never_started_twice(operator, monkeypatch):
    operator.point(1)
    operator.fetch()
    [job] = operator.jobs
    job["Status"] = "RUNNING"
    with monkeypatch.context() as patch:
        patch.setattr(vault, "WAIT_SECONDS", 0)
        assert "still RUNNING" in operator.refusal(ExitCode.NOT_READY)
    monkeypatch.setattr(vault.time, "sleep", lambda _: job.update(Status="COMPLETED"))
    assert (operator.fetch(), operator.jobs) == ([1, 1], [job])
    assert any("waiting for" in line for line in operator.said)


def test_a_replacements_recovery_point_does_not_hide_its_predecessors(operator):
    older, lost, new = operator.point(1), operator.point(2), operator.point(3, "rabbitmq-local-ffffffff")
    said = operator.refusal(ExitCode.REFUSED)
    assert [f"--recovery-point {arn}" in said for arn in (older, lost, new)] == [False, True, True]
    assert operator.jobs == []
    assert operator.fetch(day(2, 23)) == operator.fetch(None, lost) == [2, 2]


def test_the_printed_time_of_a_recovery_point_selects_it(operator):
    created = day(2).replace(microsecond=500_000)
    add_point(operator.aws, created, ("definitions/a.zip",), OURS, {"started": day(2, 4).isoformat()})
    assert "2026-01-02T05:00:00Z" in operator.refusal(ExitCode.BAD_INPUT, day(2) - timedelta(seconds=1))
    assert operator.fetch(day(2)) == [2]


def test_another_clusters_recovery_point_is_used_only_by_name(operator):
    assert "backup.copy_vault_arn" in operator.refusal(ExitCode.BAD_INPUT)
    other = operator.point(1, "rabbitmq-other-0123abcd")
    assert f"--recovery-point {other}" in operator.refusal(ExitCode.BAD_INPUT)
    assert operator.fetch(None, other) == [1, 1]


@pytest.mark.parametrize("arn", ["vault", "arn:aws:backup:us-east-1:123456789012:recovery-point:a"])
def test_an_arn_of_something_else_is_bad_input(operator, arn):
    assert f"recovery point in {REGION}" in operator.refusal(ExitCode.BAD_INPUT, None, arn)


def test_the_clusters_key_encrypts_what_is_restored(operator, aws):
    operator.point(1)
    key = operator.settings["kms_key_arn"] = aws.kms.create_key()["KeyMetadata"]["Arn"]
    assert f"kms:GenerateDataKey on resource: {key}" in operator.refusal(ExitCode.FAILED)
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "kms:*", "Resource": key}]}
    aws.iam.put_role_policy(RoleName="restore", PolicyName="key", PolicyDocument=json.dumps(policy))
    assert operator.fetch() == [1, 1]
