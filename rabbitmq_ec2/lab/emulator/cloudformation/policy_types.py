"""Policies in CloudFormation: of buckets and topics, which moto lacks, and of roles, which it handles in part.

What they say is judged in `lab/emulator/iam`. moto's own look at a bucket's policy is turned off: it ignores
conditions, so a policy that demands TLS of everybody would lock everybody out.
"""

import json
from functools import cache
from typing import Any, Self

from moto.core.common_models import CloudFormationModel
from moto.iam.access_control import PermissionResult
from moto.iam.aws_managed_policies import aws_managed_policies_data
from moto.iam.models import AWSManagedPolicy, ManagedPolicy, Role, iam_backends
from moto.s3.models import FakeBucket, s3_backends
from moto.sns.models import sns_backends

from rabbitmq_ec2.lab.emulator.cloudformation.resources import Resource
from rabbitmq_ec2.lab.emulator.iam.authorization import require_owner
from rabbitmq_ec2.lab.emulator.overrides import completes, replaces


class BucketPolicy(Resource, CloudFormationModel):
    """The policy of a bucket."""

    TYPE = "AWS::S3::BucketPolicy"

    @classmethod
    def create(cls, name: str, properties: dict[str, Any], account: str, region: str) -> Self:
        return super().create(properties["Bucket"], properties, account, region)

    def update(self, properties: dict[str, Any]) -> None:
        self._bucket.policy = json.dumps(properties["PolicyDocument"]).encode()

    def remove(self) -> None:
        self._bucket.policy = None

    @property
    def _bucket(self) -> FakeBucket:
        require_owner(self.physical_resource_id, self.account)  # only its owner can change a bucket's policy
        return s3_backends[self.account]["aws"].get_bucket(self.physical_resource_id)


class TopicPolicy(Resource, CloudFormationModel):
    """The policy of topics. It takes the place of the default one, by which a topic's owner may do everything."""

    TYPE = "AWS::SNS::TopicPolicy"

    def update(self, properties: dict[str, Any]) -> None:
        for arn in properties["Topics"]:
            sns_backends[self.account][self.region].topics[arn].policy = json.dumps(properties["PolicyDocument"])


@replaces(FakeBucket, "get_permission")
def _judged_already(self: FakeBucket, action: str, resource: str) -> PermissionResult:
    return PermissionResult.NEUTRAL


@replaces(Role, "put_policy")
def _put_policy_as_text(self: Role, policy_name: str, policy_json: str | dict[str, Any]) -> None:
    """CloudFormation's documents are objects, the API's are text."""
    self.policies[policy_name] = policy_json if isinstance(policy_json, str) else json.dumps(policy_json)


@completes(Role, updates=True)
def _grant(role: Role, properties: dict[str, Any]) -> None:
    """What the template grants, in the role or beside it, and nothing that an earlier one did."""
    if trust := properties.get("AssumeRolePolicyDocument"):  # moto ignores a change of it
        role.assume_role_policy_document = trust if isinstance(trust, str) else json.dumps(trust)

    beside = iam_backends[role.account_id]["aws"].inline_policies.values()
    role.policies = {p.policy_name: p.policy_document for p in beside if role.name in (p.role_names or [])}
    for policy in properties.get("Policies", []):
        role.put_policy(policy["PolicyName"], policy["PolicyDocument"])
    arns = properties.get("ManagedPolicyArns") or []
    role.managed_policies = {arn: _managed(role, arn) for arn in arns}
    boundary = properties.get("PermissionsBoundary")
    vars(role)["boundary_document"] = boundary and next(
        v.document for v in _managed(role, boundary).versions if v.is_default
    )


def _managed(role: Role, arn: str) -> ManagedPolicy:
    if ":iam::aws:" not in arn:
        return iam_backends[role.account_id]["aws"].managed_policies[arn]
    name = arn.rpartition("/")[2]
    return AWSManagedPolicy.from_data(name, role.account_id, "aws", _of_aws()[name])


@cache
def _of_aws() -> dict[str, Any]:
    """AWS's own policies: megabytes, so only where a role has one."""
    found: dict[str, Any] = json.loads(aws_managed_policies_data)
    return found
