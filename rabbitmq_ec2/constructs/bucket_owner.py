"""Role statements that hold only for this account's buckets.

A bucket's ARN names no account, and any account can take the name of a deleted bucket.
"""

from collections.abc import Sequence

import aws_cdk as cdk
from aws_cdk import aws_iam as iam

_OWNER = {"s3:ResourceAccount": cdk.Aws.ACCOUNT_ID}


def allow(actions: Sequence[str], *resources: str) -> iam.PolicyStatement:
    """Allows `actions`. If they are S3's, only while this account owns the bucket."""
    is_s3 = any(action.startswith("s3:") for action in actions)
    conditions = {"StringEquals": _OWNER} if is_s3 else None
    return iam.PolicyStatement(actions=list(actions), resources=list(resources), conditions=conditions)


def deny_other_owners(*bucket_arns: str) -> iam.PolicyStatement:
    """For a role with managed policies, which can allow these buckets whoever owns them."""
    return iam.PolicyStatement(
        effect=iam.Effect.DENY,
        actions=["s3:*"],
        resources=[arn + objects for arn in bucket_arns for objects in ("", "/*")],
        conditions={"StringNotEquals": _OWNER},
    )
