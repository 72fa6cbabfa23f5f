"""Custom resources that fail an unsafe deployment before it changes the resources that depend on them."""

from collections.abc import Sequence
from typing import Any

import aws_cdk as cdk
import jsii
from aws_cdk import aws_dynamodb as dynamodb
from aws_cdk import aws_efs as efs
from aws_cdk import aws_iam as iam
from constructs import Construct, IConstruct

from rabbitmq_ec2 import installation
from rabbitmq_ec2.cluster.upgrade import PROGRAMS
from rabbitmq_ec2.constructs.custom_resource import FunctionResource
from rabbitmq_ec2.constructs.environment_scope import ClusterPart, acknowledge
from rabbitmq_ec2.custom_resources.placement_check import STORAGE_PARAMETERS
from rabbitmq_ec2.custom_resources.storage_check import EXISTING, KEY, KIND, adopted_location
from rabbitmq_ec2.custom_resources.version_check import OVERRIDE
from rabbitmq_ec2.settings.efs import Efs
from rabbitmq_ec2.settings.environment import Environment

VERSION_CHECK = "custom_resources/version_check.py"


def placement_check(
    scope: Construct, environment: Environment, protected: Sequence[IConstruct], *, with_storage: bool = True
) -> None:
    """Keep `protected` unchanged if an existing cluster would get another name, zone, network or storage, or
    older code.

    Turn `with_storage` off if the storage is in another stack. `storage_check` protects it there, and a value recorded
    here would outlive that stack's rollback.
    """
    existing, vpc = environment.efs and environment.efs.existing, environment.vpc
    fixed = {"cluster_name": environment.cluster_name}
    if with_storage:
        fixed["efs.existing"] = f"{existing.file_system_id}:{existing.directory}" if existing else ""
        fixed["kms_key_arn"] = environment.kms_key_arn or ""  # another key replaces the file system
    properties: dict[str, Any] = {"Fixed": fixed, "Zones": sorted(environment.availability_zones)}
    if environment.ebs:
        properties["Storage"] = "ebs"
    if vpc.create:
        properties["Cidr"] = vpc.create.cidr
    if vpc.import_:
        properties["Subnets"] = [vpc.import_.subnets[zone] for zone in properties["Zones"]]
    version = {}
    if not with_storage:  # in one stack with the nodes, the parameter can change before the check has run
        properties["VersionParameter"] = name = f"/rabbitmq/{environment.cluster_name}/version"
        version = {cdk.Stack.of(scope).format_arn(service="ssm", resource=f"parameter{name}"): ["ssm:GetParameter"]}
    check = FunctionResource(
        scope,
        "PlacementCheck",
        module="placement_check",
        includes=[VERSION_CHECK],
        properties=properties | _project_version(scope),
        permissions={
            "*": [
                "autoscaling:DescribeAutoScalingGroups",
                "ec2:DescribeSubnets",
                "ec2:DescribeVpcs",
                "elasticloadbalancing:DescribeTargetGroups",
            ],
            **version,
        },
    )
    acknowledge(check.role, "IAM5[Resource::*]", "These Describe actions have no resource-level permissions.")
    if environment.ebs:
        # A policy of its own: when `ebs` is removed, CloudFormation deletes it only after the check has run.
        stack, path = cdk.Stack.of(scope), f"parameter/rabbitmq/{environment.cluster_name}"
        arns = [stack.format_arn(service="ssm", resource=f"{path}/{name}") for name in STORAGE_PARAMETERS.values()]
        read = iam.PolicyStatement(actions=["ssm:GetParameter"], resources=arns)
        check.resource.node.add_dependency(iam.Policy(check, "StorageKind", statements=[read], roles=[check.role]))
    for construct in protected:
        construct.node.add_dependency(check.resource)


def storage_check(stack: cdk.Stack, storage: ClusterPart) -> None:
    """Keep `storage`, which has `stack` to itself, unchanged if the settings would replace the nodes' data."""
    environment = storage.environment_model
    existing = environment.efs and environment.efs.existing
    fixed = {
        KIND: environment.storage_kind,
        KEY: environment.kms_key_arn or "",
        EXISTING: adopted_location(existing.file_system_id, existing.directory) if existing else "",
    }

    # By its generated name: a reference would create the table before the check.
    table = stack.format_arn(service="dynamodb", resource="table", resource_name=f"{stack.stack_name}-Table-*")
    on_efs = {
        "*": [
            "autoscaling:DescribeAutoScalingGroups",
            "elasticfilesystem:DescribeAccessPoints",
            "elasticfilesystem:DescribeFileSystems",
        ],
        table: ["dynamodb:GetItem"],
    }
    reads = on_efs if environment.efs else {"*": ["ec2:DescribeVolumes"]}

    check = FunctionResource(
        stack,
        "StorageCheck",
        module="storage_check",
        properties={"Fixed": fixed, "Nodes": [node.name for node in environment.nodes]},
        permissions={cdk.Aws.STACK_ID: ["cloudformation:ListStackResources"], **reads},
    )
    for resource in reads:
        acknowledge(
            check.role, f"IAM5[Resource::{resource}]", "Read-only; the role is created before the storage has IDs."
        )
    storage.node.add_dependency(check.resource)


def upgrade_check(
    scope: ClusterPart,
    environment: Environment,
    table: dynamodb.ITable,
    triggers: Sequence[object],
    *,
    is_default: bool,
) -> cdk.CfnResource:
    """Complete once the nodes can be replaced safely. `triggers` are the values whose change replaces them.

    `is_default` says that the RabbitMQ version is the construct's default, which must not change a cluster's series.
    """
    programs = environment.programs
    storage = environment.ebs or environment.efs
    unchosen = {"IsDefaultVersion": True, "AdoptsData": bool(storage and storage.existing)} if is_default else {}
    scope.publish("version", installation.version(), "Version of rabbitmq-ec2 that deployed the nodes")
    return FunctionResource(
        scope,
        "UpgradeCheck",
        module="upgrade_check",
        includes=["cluster", VERSION_CHECK, "custom_resources/default_series.py"],
        properties={
            "Table": table.table_name,
            "Nodes": [node.name for node in environment.nodes],
            "Versions": {name: programs[name].version for name in PROGRAMS},
            "Pinned": bool(programs["rabbitmq"].url),
            "Triggers": list(triggers),
            **unchosen,
            **_project_version(scope),
        },
        permissions={table.table_arn: ["dynamodb:GetItem", "dynamodb:PutItem"]},
    ).resource


def _project_version(scope: Construct) -> dict[str, str]:
    allowed = scope.node.try_get_context(OVERRIDE)
    return {"ProjectVersion": installation.version()} | ({"AllowDowngradeFrom": str(allowed)} if allowed else {})


def throughput_check(scope: ClusterPart, wanted: Efs, file_system: efs.CfnFileSystem) -> None:
    """Keep `file_system` unchanged if an update could undo a throughput increase made outside the template."""
    # Found through its parameter: a reference would make the check run after the update.
    parameter = f"/rabbitmq/{scope.environment_model.cluster_name}/file-system-id"
    parameter_arn = cdk.Stack.of(scope).format_arn(service="ssm", resource=f"parameter{parameter}")
    check = FunctionResource(
        scope,
        "ThroughputCheck",
        module="throughput_check",
        properties={
            "Parameter": parameter,
            "ThroughputMode": wanted.throughput_mode,
            "ProvisionedThroughputInMibps": wanted.provisioned_mibps or 0,
            "Triggers": cdk.Lazy.any(_OtherProperties(file_system)),
        },
        permissions={parameter_arn: ["ssm:GetParameter"], "*": ["elasticfilesystem:DescribeFileSystems"]},
    )
    acknowledge(check.role, "IAM5[Resource::*]", "Read-only; the role is created before the file system has an ID.")
    file_system.add_resource_dependency(check.resource)


@jsii.implements(cdk.IStableAnyProducer)
class _OtherProperties:
    """What else updates a file system in place. Lazy, because tags are applied during synthesis."""

    def __init__(self, file_system: efs.CfnFileSystem) -> None:
        self._file_system = file_system

    def produce(self) -> Any:
        found = self._file_system
        return [found.tags.tag_values(), getattr(found.backup_policy, "status", ""), found.file_system_policy]
