"""Who can read backups, which hold every team's messages.

Policies such as ReadOnlyAccess allow reading every bucket, but not assuming a role. So the buckets deny reads, except
to a role that operators assume. Unlike a KMS key, that also covers the versions that are already stored, and nothing
can get lost that the backups need: an administrator can always replace a bucket's policy.
"""

from collections.abc import Sequence

import aws_cdk as cdk
from aws_cdk import aws_iam as iam
from aws_cdk import aws_s3 as s3

from rabbitmq_ec2.constructs.environment_scope import ClusterPart, key_access
from rabbitmq_ec2.settings.backup import READER_STATEMENT, READER_TAG


def restrict_readers(part: ClusterPart, buckets: Sequence[s3.Bucket], services: Sequence[iam.Role]) -> None:
    """Creates the reader role. `services` are the roles that copy backups, and have their own permissions for it.

    All buckets get the same policy, because docs/recovery.md recreates one from another.
    """
    environment = part.environment_model
    reader = _reader_role(part)

    is_not_a_reader = {
        # Another account can read only what the bucket's policy allows it anyway.
        "StringEquals": {"aws:PrincipalAccount": cdk.Aws.ACCOUNT_ID},
        "ArnNotEquals": {"aws:PrincipalArn": [role.role_arn for role in (reader, *services)]},
        "StringNotEquals": {f"aws:PrincipalTag/{READER_TAG}": environment.cluster_name},
    }
    for bucket in buckets:
        objects = [bucket.arn_for_objects("*")]
        denial = iam.PolicyStatement(
            sid="DenyOtherReaders",
            effect=iam.Effect.DENY,
            principals=[iam.AnyPrincipal()],
            actions=["s3:GetObject*"],
            resources=objects,
            conditions=is_not_a_reader,
        )
        grant = iam.PolicyStatement(
            sid=READER_STATEMENT,
            principals=[iam.ArnPrincipal(reader.role_arn)],
            actions=["s3:GetObject", "s3:GetObjectVersion"],
            resources=objects,
        )
        bucket.add_to_resource_policy(denial)
        bucket.add_to_resource_policy(grant)

        # S3 deletes a policy with its bucket. CloudFormation would delete it earlier, and from a retained bucket too.
        assert bucket.policy
        bucket.policy.apply_removal_policy(cdk.RemovalPolicy.RETAIN_ON_UPDATE_OR_DELETE)


def _reader_role(part: ClusterPart) -> iam.Role:
    """It is retained with the backup bucket. Its name is generated, so a retained one is in no deployment's way."""
    environment = part.environment_model
    decrypt = key_access(environment.region, "s3", environment.kms_key_arn, "kms:Decrypt")
    role = iam.Role(
        part,
        "BackupReader",
        assumed_by=iam.AccountRootPrincipal(),
        description=f"Reads the backups of {environment.cluster_name}. Keep it as long as their bucket.",
        inline_policies={"Decrypt": iam.PolicyDocument(statements=decrypt)} if decrypt else None,
    )

    # A session with a source identity or transitive tags, as from EKS Pod Identity, must be allowed to pass them on.
    # Tags gain it nothing, because the role has no permissions of its own in S3.
    chaining = iam.PolicyStatement(
        principals=[iam.AccountRootPrincipal()], actions=["sts:SetSourceIdentity", "sts:TagSession"]
    )
    assert role.assume_role_policy
    role.assume_role_policy.add_statements(chaining)

    part.pin(role, "BackupReader")
    role.apply_removal_policy(part.retention)

    part.publish("backup-reader-role-arn", role.role_arn, "Role that operators assume to read backups")
    return role
