"""Recovery points, and somewhere to restore them, without a deployment."""

import json
import uuid
from contextlib import suppress
from datetime import timedelta

from botocore.exceptions import ClientError

from rabbitmq_ec2.lab.emulator import backup
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from rabbitmq_ec2.operations.clients.aws import listed
from tests.unit.lab.emulated_aws import REGION

BUCKET = "restored"
STRANGER = "111122223333"


def add_point(aws, created, keys, origin="plan", metadata=None, *, taken_in="us-east-1"):
    """In the vault `copies`. Returns its ARN."""
    with suppress(ClientError):
        aws.backup.create_backup_vault(BackupVaultName="copies")
    arn = f"arn:aws:backup:{REGION}:{ACCOUNT}:recovery-point:{uuid.uuid4()}"
    versions = [backup.Version(key, key, b"backup", {}, is_latest=True) for key in keys]
    for version in versions:
        version.metadata.update({f"x-amz-meta-{name}": value for name, value in (metadata or {}).items()})
    described = {"CreatedBy": {"BackupPlanName": origin}}
    point = backup.RecoveryPoint(versions, created, created + timedelta(days=1), taken_in, described)
    backup._points(REGION, "copies")[arn] = point
    return arn


def restore_target(aws):
    """Creates BUCKET. Returns the ARN of a role that may write to it."""
    aws.s3.create_bucket(Bucket=BUCKET, CreateBucketConfiguration={"LocationConstraint": REGION})
    aws.s3.put_bucket_versioning(Bucket=BUCKET, VersioningConfiguration={"Status": "Enabled"})
    role = aws.iam.create_role(RoleName="restore", AssumeRolePolicyDocument="{}")["Role"]
    policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]}
    aws.iam.put_role_policy(RoleName="restore", PolicyName="s3", PolicyDocument=json.dumps(policy))
    return role["Arn"]


def deny(aws, action, keys, bucket=BUCKET):
    denial = {"Effect": "Deny", "Principal": "*", "Action": action, "Resource": f"arn:aws:s3:::{bucket}/{keys}"}
    aws.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [denial]}))


def take_name(aws, bucket, objects=None):
    """Another account gets a bucket of this name, in place of ours, and lets everybody use it."""
    with suppress(aws.s3.exceptions.NoSuchBucket):
        for version in listed(aws.s3, "list_object_versions", "[Versions, DeleteMarkers][]", Bucket=bucket):
            aws.s3.delete_object(Bucket=bucket, Key=version["Key"], VersionId=version["VersionId"])
        aws.s3.delete_bucket(Bucket=bucket)

    aws.s3.create_bucket(Bucket=bucket, CreateBucketConfiguration={"LocationConstraint": REGION})
    aws.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for key, content in (objects or {}).items():
        aws.s3.put_object(Bucket=bucket, Key=key, Body=content)

    everybody = {"Effect": "Allow", "Principal": "*", "Action": "s3:*", "Resource": "*"}
    aws.s3.put_bucket_policy(Bucket=bucket, Policy=json.dumps({"Statement": [everybody]}))
    aws.s3.put_bucket_tagging(Bucket=bucket, Tagging={"TagSet": [{"Key": "lab:owner", "Value": STRANGER}]})
