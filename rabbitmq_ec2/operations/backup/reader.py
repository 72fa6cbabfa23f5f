"""Opens backup buckets: it requires their owner, and assumes the reader role that each one's policy names."""

import json
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import botocore.session
from botocore.credentials import RefreshableCredentials
from botocore.exceptions import ClientError
from botocore.exceptions import ConnectionError as NoConnectionError

from rabbitmq_ec2.cluster.aws import error_code
from rabbitmq_ec2.operations.backup.catalog import Catalog
from rabbitmq_ec2.operations.clients.aws import none_if
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.retries import retry_throttled
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.backup import READER_STATEMENT, READER_TAG

if TYPE_CHECKING:
    from mypy_boto3_s3 import S3Client


def open_catalog(deployment: Deployment, buckets: Sequence[str], owner: str | None = None) -> Catalog:
    """The backups in buckets of the account `owner`, by default the environment's.

    Without a role that it can assume, it reads with the caller's own credentials. Those suffice for a bucket of an
    earlier release or another account, and for a copy. Raises OperationError unless every bucket can be read.
    """
    environment = deployment.environment
    owner = owner or environment.account
    is_own = owner == environment.account

    roles = {bucket: role for bucket in buckets if is_own and (role := _reader_role(deployment, bucket))}
    readers: dict[str, S3Client] = {}
    refusals: dict[str, ClientError] = {}
    reaches_sts = True
    for bucket, role in roles.items():
        try:
            readers[bucket] = _s3_as(deployment, role)
        except ClientError as refusal:
            if error_code(refusal) != "AccessDenied":
                raise
            refusals[bucket] = refusal
        except NoConnectionError:
            reaches_sts = False
            break

    catalog = Catalog(deployment.aws.s3, buckets, owner=owner, readers=readers)
    for backup in catalog.samples():
        try:
            _ = backup.time
        except ClientError as error:
            if error_code(error) != "403":
                raise
            remedy = _remedy(
                deployment, backup.bucket, roles.get(backup.bucket), is_own=is_own, reaches_sts=reaches_sts
            )
            message = f"these credentials may not read the backups in {backup.bucket}"
            if backup.bucket in refusals:
                message += f", and STS refused them its reader role: {refusals[backup.bucket]}"
            raise OperationError(message, remedy, ExitCode.NOT_DEPLOYED) from error

    return catalog


def _reader_role(deployment: Deployment, bucket: str) -> str | None:
    """From the bucket's policy, which unlike the SSM parameter outlives the stack."""
    where = {"Bucket": bucket, "ExpectedBucketOwner": deployment.environment.account}
    found = none_if(("AccessDenied", "NoSuchBucket"), deployment.aws.s3.get_bucket_policy, **where)
    statements = json.loads(found["Policy"])["Statement"] if found else []

    for statement in statements if isinstance(statements, list) else [statements]:
        if statement.get("Sid") == READER_STATEMENT:
            role = statement["Principal"]["AWS"]
            # IAM replaces a deleted role's ARN with its ID.
            return role if isinstance(role, str) and role.startswith("arn:") else None
    return None


def _s3_as(deployment: Deployment, role: str) -> S3Client:
    """Assumes the role at once, and again before each session's hour ends. Raises ClientError if STS refuses."""
    aws, environment = deployment.aws, deployment.environment

    def assume() -> dict[str, str]:
        keys = aws.identity.assume_role(RoleArn=role, RoleSessionName="rabbitmq-ec2")["Credentials"]
        return {
            "access_key": keys["AccessKeyId"],
            "secret_key": keys["SecretAccessKey"],
            "token": keys["SessionToken"],
            "expiry_time": keys["Expiration"].isoformat(),
        }

    session: Any = botocore.session.get_session()
    # botocore has no public setter for credentials that renew themselves.
    session._credentials = RefreshableCredentials.create_from_metadata(assume(), assume, "assume-role")
    session.register("needs-retry", retry_throttled)

    client: S3Client = session.create_client(
        "s3", environment.region, endpoint_url=environment.aws_endpoint, config=aws.s3.meta.config
    )
    return client


def _remedy(deployment: Deployment, bucket: str, role: str | None, *, is_own: bool, reaches_sts: bool) -> str:
    if not is_own:
        return "Allow them s3:GetObjectVersion on its objects, in their own policy and in the bucket's."

    without_role = (
        f"allow s3:GetObjectVersion instead, and tag your role or user {READER_TAG}="
        f"{deployment.environment.cluster_name}. See docs/recovery.md#who-can-read-backups."
    )
    if not reaches_sts:
        return (
            "This machine cannot reach AWS STS to assume the reader role. "
            f"Add an interface endpoint for sts to its VPC, or {without_role}"
        )

    needed = (
        f"sts:AssumeRole on {role}, with sts:SetSourceIdentity and sts:TagSession if their session has a source "
        "identity or transitive tags. The role's trust policy allows those two from release 0.14 on"
    )
    if not role:
        needed = f"s3:GetBucketPolicy on {bucket}, and sts:AssumeRole on the role in its statement {READER_STATEMENT}"
    return f"Allow them {needed}. If that role is gone, {without_role}"
