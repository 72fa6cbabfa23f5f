"""The three nodes with their role, security group, secrets, target groups and bundle."""

import zlib
from collections.abc import Mapping

import aws_cdk as cdk
from aws_cdk import aws_ec2 as ec2
from aws_cdk import aws_iam as iam
from aws_cdk import aws_kms as kms
from aws_cdk import aws_s3_assets as s3_assets
from constructs import Construct

from rabbitmq_ec2.cluster.configuration import BundleFile, Instance, Member
from rabbitmq_ec2.cluster.rotation import USERS
from rabbitmq_ec2.constructs import bundle
from rabbitmq_ec2.constructs.artifacts import artifact_mirror
from rabbitmq_ec2.constructs.deployment_checks import upgrade_check
from rabbitmq_ec2.constructs.deployment_refusals import annotate_refusals
from rabbitmq_ec2.constructs.environment_scope import ClusterPart, acknowledge
from rabbitmq_ec2.constructs.management_certificate import certificate_secret
from rabbitmq_ec2.constructs.node import Machine, RabbitNode, group_logical_id
from rabbitmq_ec2.constructs.node_replacement import node_replacement
from rabbitmq_ec2.constructs.permissions import node_role
from rabbitmq_ec2.constructs.rotation import ScheduledRotation
from rabbitmq_ec2.constructs.secrets import generate_secrets
from rabbitmq_ec2.constructs.security_groups import node_security_group
from rabbitmq_ec2.constructs.storage import Storage
from rabbitmq_ec2.constructs.target_groups import amqp_target_groups, management_target_group
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.load import warnings
from rabbitmq_ec2.settings.release_files import files_to_mirror


class Nodes(ClusterPart):
    """Roles, security groups, secrets, target groups and the three nodes.

    `key` is the construct behind `kms_key_arn`, if the app has one: grants on a secret then extend to it.
    `is_default_version` says that the user named no RabbitMQ version, and so has not chosen a series upgrade.
    """

    def __init__(
        self,
        scope: Construct,
        id: str,
        *,
        environment: Environment,
        vpc: ec2.IVpc,
        subnets: Mapping[str, ec2.ISubnet],
        storage: Storage,
        key: kms.IKey | None = None,
        is_default_version: bool = False,
    ) -> None:
        super().__init__(scope, id, environment=environment)
        annotate_refusals(self, environment)
        for field, warning in warnings(environment).items():
            cdk.Annotations.of(self).add_warning_v2(f"rabbitmq-ec2:{field}", f"{field}: {warning}")
        self.security_group = node_security_group(self, vpc, environment.access.egress, environment.access.prometheus)
        storage_access = storage.data.admit(self, self.security_group)
        self._mount_addresses = storage.data.mount_addresses(self)
        self.amqp_targets = amqp_target_groups(self, vpc)
        self.management_targets = management_target_group(self, vpc)
        target_groups = [*self.amqp_targets.values(), self.management_targets]
        target_group_arns = [group.target_group_arn for group in target_groups]
        self.secrets = generate_secrets(self, key)
        packed = bundle.build(environment)
        self._asset = s3_assets.Asset(self, "Bundle", path=str(packed.path))
        self.role = node_role(
            self,
            environment=environment,
            storage=storage,
            secrets=list(self.secrets.values()),
            bundle_bucket=self._asset.bucket,
            target_group_arns=target_group_arns,
        )
        profile = iam.InstanceProfile(self, "InstanceProfile", role=self.role)
        machine = Machine(
            instance_type=environment.instance.type,
            image_id=environment.instance.image_id,
            root_volume_gib=environment.instance.root_volume_gib,
            instance_profile_arn=profile.instance_profile_arn,
            security_group_id=self.security_group.security_group_id,
            user_data=bundle.user_data(),
            extra_user_data=environment.instance.user_data,
            launch_tags=environment.launch_tags,
        )
        hardware = [machine.image_id, machine.instance_type, machine.root_volume_gib]
        triggers = [*hardware, packed.sha256, zlib.crc32(machine.user_data.encode()), machine.extra_user_data or ""]
        triggers += [f"{key}={arn}" for key, arn in sorted(environment.broker.secret_arns.items())]
        triggers += [f"{key}={value}" for key, value in sorted(environment.launch_tags.items())]
        self.upgrade_check = upgrade_check(self, environment, storage.table, triggers, is_default=is_default_version)
        prerequisites = [self.upgrade_check]
        if files_to_mirror(environment):
            mirror = artifact_mirror(
                self,
                environment,
                bucket_name=storage.artifact_bucket.bucket_name,
                bucket_arn=storage.artifact_bucket_arn,
                arn_in_findings=storage.artifact_bucket_arn_export,
                revision=f"{machine.image_id} {machine.instance_type} {self._asset.s3_object_key}",
            )
            prerequisites.append(mirror)
        self.nodes: list[RabbitNode] = []
        for member in environment.nodes:
            node = RabbitNode(
                self,
                instance=self._instance(storage, packed.sha256, member, target_group_arns),
                cluster_name=environment.cluster_name,
                machine=machine,
                subnet=subnets[member.availability_zone],
                # The groups are created in a row. Each node but the last signals when it has done all that it can do
                # alone, the last one when the cluster is complete.
                predecessor=self.nodes[-1] if self.nodes else None,
                group_tags=storage.data.group_tags,
            )
            node.template.node.add_dependency(*prerequisites)
            acknowledge(
                node,
                "AS3",
                "A group of one launches only to replace its instance; the alarms on healthy nodes and group size tell "
                "of that, without a message a launch.",
            )
            self.nodes.append(node)
        self.replacement = node_replacement(self, environment, self.nodes, storage.table, self.role)
        """Instances launch only after this resource: make it depend on whatever they need."""
        # The rules are resources of their own; a node that boots before them knocks at closed doors.
        self.replacement.node.add_dependency(self.security_group, *storage_access)
        if environment.access.management.uses_cluster_ca:
            self.replacement.node.add_dependency(certificate_secret(self, self.role))
        self.table = storage.table
        self.rotation: ScheduledRotation | None = None
        if days := environment.secrets.rotation_days:
            # The authority's key changes by another way: cluster/authority.py.
            rotated = {name: secret for name, secret in self.secrets.items() if name != "certificate-authority"}
            self.rotation = ScheduledRotation(
                self, "Rotation", environment=environment, days=days, secrets=rotated, table=storage.table
            )
        for user in USERS:
            self.publish(f"{user}-secret-arn", self.secrets[user].secret_arn, f"Secret with the {user} user's password")

    def _instance(self, storage: Storage, sha256: str, member: Member, target_groups: list[str]) -> Instance:
        environment = self.environment_model
        return Instance(
            node=member.name,
            availability_zone=member.availability_zone,
            region=environment.region,
            stack_name=cdk.Stack.of(self).stack_name,
            asg_logical_id=self.logical_id(group_logical_id(member.availability_zone)),
            **storage.data.location(member.name),
            mount_target_ip=self._mount_addresses.get(member.availability_zone, ""),
            table=storage.table.table_name,
            artifact_bucket=storage.artifact_bucket.bucket_name,
            backup_bucket=storage.backup_bucket.bucket_name,
            log_group=storage.log_group.ref,
            secrets={name.replace("-", "_"): secret.secret_arn for name, secret in self.secrets.items()},
            target_groups=target_groups,
            bundle=BundleFile(self._asset.s3_bucket_name, self._asset.s3_object_key, sha256),
            config_secrets=dict(sorted(environment.broker.secret_arns.items())),
        )
