"""AWS Backup in the emulator."""

from datetime import UTC, datetime, timedelta

import pytest
from botocore.exceptions import ClientError

from rabbitmq_ec2.lab.emulator import backup
from rabbitmq_ec2.lab.emulator.refusals import REFUSALS
from tests.unit.lab.vaults import BUCKET, add_point, restore_target


def test_a_vault_can_be_deleted_once_its_recovery_points_have_expired(aws):
    now = datetime.now(UTC)
    add_point(aws, now, [])
    backup.run_plans("eu-west-1", now)
    with pytest.raises(ClientError, match=REFUSALS["vault-not-empty"].message):
        aws.backup.delete_backup_vault(BackupVaultName="copies")

    backup.run_plans("eu-west-1", now + timedelta(days=1))
    aws.backup.delete_backup_vault(BackupVaultName="copies")
    assert aws.backup.list_backup_vaults()["BackupVaultList"] == []


def restore(aws, role, taken_in="us-east-1", **metadata):
    started = aws.backup.start_restore_job(
        RecoveryPointArn=add_point(aws, datetime.now(UTC), ["a", "b"], taken_in=taken_in),
        IamRoleArn=role,
        Metadata={"DestinationBucketName": BUCKET, "RestoreACLs": "false", **metadata},
    )
    job = aws.backup.describe_restore_job(RestoreJobId=started["RestoreJobId"])
    return job["Status"], job.get("StatusMessage")


@pytest.mark.parametrize(
    ("metadata", "refusal"),
    [
        ({}, "restore-original-encryption"),
        ({"EncryptionType": "original"}, "restore-original-encryption"),
        ({"EncryptionType": "SSE-S3", "RestoreACLs": "true"}, "restore-acls"),
        ({"EncryptionType": "SSE-S3", "DestinationBucketName": "unversioned"}, "restore-destination"),
    ],
)
def test_a_restore_job_that_breaks_a_rule_fails(aws, metadata, refusal):
    aws.s3.create_bucket(Bucket="unversioned", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    assert restore(aws, restore_target(aws), **metadata) == ("FAILED", REFUSALS[refusal].message)
    assert "Contents" not in aws.s3.list_objects_v2(Bucket=BUCKET)


def test_an_existing_key_is_skipped_silently_but_a_deleted_one_returns(aws):
    role = restore_target(aws)
    for key in "ab":
        aws.s3.put_object(Bucket=BUCKET, Key=key, Body=b"newer")
    aws.s3.delete_object(Bucket=BUCKET, Key="b")
    assert restore(aws, role, taken_in="eu-west-1") == ("COMPLETED", None)
    assert [aws.s3.get_object(Bucket=BUCKET, Key=key)["Body"].read() for key in "ab"] == [b"newer", b"backup"]
