"""The KMS key of `MessagingTables`, which keeps the tables' content from those who may read every table.

DynamoDB makes each caller decrypt a table's key, for the table and for its stream. The key that AWS manages allows that
to the whole account, but a policy such as ReadOnlyAccess allows it on no other. A resource policy could do the same,
but it would have to name every reader, also those in stacks that depend on the table. Nor would CDK's own grants, such
as `grant_stream_read`, get past it.
"""

import re
from collections.abc import Sequence

import aws_cdk as cdk
from aws_cdk import aws_iam as iam
from aws_cdk import aws_kms as kms
from constructs import Construct

ROLE_ARN = r"^arn:aws[a-z-]*:iam::\d{12}:(role|user)/[^*?\s]\S*$"
"""A name can have wildcards, but not begin with one, which would open the tables to every role again."""

_THROUGH_DYNAMODB = {"StringLike": {"kms:ViaService": "dynamodb.*.amazonaws.com"}}


def create_key(scope: Construct, *, name: str, roles: Sequence[str], removal_policy: cdk.RemovalPolicy) -> kms.Key:
    """Its policy lets the account's IAM policies decide, so administrators keep the key and the tables.

    Raises ValueError for one of `roles` that is no ARN.
    """
    for role in roles:
        if not cdk.Token.is_unresolved(role) and not re.fullmatch(ROLE_ARN, role):
            raise ValueError(f"roles: {role!r} must be an ARN such as arn:aws:iam::111122223333:role/billing-*")

    key = kms.Key(
        scope,
        "Key",
        description=f"Encrypts the messaging tables of {name}. They and their backups are unreadable without it.",
        enable_key_rotation=True,
        removal_policy=removal_policy,
    )
    if roles:
        # As a condition, because a principal can have no wildcard, and must exist.
        named = {
            "ArnLike": {"aws:PrincipalArn": list(roles)},
            "StringEquals": {"kms:CallerAccount": cdk.Aws.ACCOUNT_ID},
        }
        statement = iam.PolicyStatement(
            principals=[iam.AnyPrincipal()],
            actions=["kms:Decrypt"],
            resources=["*"],
            conditions=named | _THROUGH_DYNAMODB,
        )
        key.add_to_resource_policy(statement)
    return key


def grant_key(key: kms.IKey, grantee: iam.IGrantable) -> None:
    """Lets the grantee use whichever of the key's tables it has permissions for."""
    role = grantee.grant_principal
    if not isinstance(role, iam.Role) or cdk.Stack.of(role) is not key.stack:
        key.grant_decrypt(grantee)
        return

    # The role's default policy refers to the tables, so CloudFormation would update it only after an existing table has
    # changed to this key. A policy of its own is created beside that change.
    name = f"MessagingKey{key.node.addr[:10]}"
    if role.node.try_find_child(name) is None:
        statement = iam.PolicyStatement(actions=["kms:Decrypt"], resources=[key.key_arn], conditions=_THROUGH_DYNAMODB)
        iam.Policy(role, name, roles=[role], statements=[statement])
