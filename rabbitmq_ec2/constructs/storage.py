"""What must outlive every instance: the nodes' file system, the table of who owns which node, mirrored artefacts, logs.

Logical ids are set by hand and pinned by a test: CloudFormation replaces (and so, for these, empties) a resource whose
logical id changes, and CDK derives ids from where a construct stands in the tree.
"""

from collections.abc import Mapping

import aws_cdk as cdk
from aws_cdk import aws_dynamodb as dynamodb
from aws_cdk import aws_ec2 as ec2
from aws_cdk import aws_efs as efs
from aws_cdk import aws_kms as kms
from aws_cdk import aws_logs as logs
from aws_cdk import aws_s3 as s3
from constructs import Construct

from rabbitmq_ec2.constructs.artifacts import empty_before_deletion, empty_copies_before_deletion
from rabbitmq_ec2.constructs.backups import backup_bucket, backup_vault, daily_plan, restore_bucket, staging_bucket
from rabbitmq_ec2.constructs.deployment_checks import throughput_check
from rabbitmq_ec2.constructs.file_system_policy import file_system_policy
from rabbitmq_ec2.constructs.part import ClusterPart, acknowledge, camel
from rabbitmq_ec2.constructs.security_groups import file_system_security_group
from rabbitmq_ec2.settings.environment import Environment


class Storage(ClusterPart):
    """File system, access points by node name, node table, artefact bucket, logs: retained as the environment says.

    With an existing file system it makes the ways into it, and nothing of its own: throughput, policy and key
    belong to the file system and stay as they are.
    """

    def __init__(
        self, scope: Construct, id: str, *, environment: Environment, vpc: ec2.IVpc, subnets: Mapping[str, ec2.ISubnet]
    ) -> None:
        super().__init__(scope, id, environment=environment)
        self.file_system_security_group = file_system_security_group(self, vpc)
        existing = environment.efs.existing
        self.file_system_id = existing.file_system_id if existing else self._file_system().ref
        for zone, subnet in subnets.items():
            efs.CfnMountTarget(
                self,
                f"MountTarget{camel(zone)}",
                file_system_id=self.file_system_id,
                subnet_id=subnet.subnet_id,
                security_groups=[self.file_system_security_group.security_group_id],
            )
        self.access_points = {name: self._access_point(zone, name) for zone, name in environment.node_names.items()}
        self.table = self._table()
        self.artifact_bucket = self._artifact_bucket()
        self.log_group = self._log_group()
        self.artifact_bucket_arn = self.artifact_bucket.bucket_arn
        self.artifact_bucket_arn_export = f"<{self.logical_id('Artifacts')}.Arn>"
        """How cdk-nag writes `artifact_bucket_arn` in a finding."""
        self.backup_bucket, self.backup_vault = backup_bucket(self), backup_vault(self)
        self.backup_bucket_arn = self.backup_bucket.bucket_arn
        self.backup_bucket_arn_export = f"<{self.logical_id('Backups')}.Arn>"
        staging = staging_bucket(self)
        cleanup = empty_copies_before_deletion(self, staging, restore_bucket(self))
        if environment.efs.backups:
            writer = daily_plan(self, self.backup_bucket, staging, self.backup_vault, self.file_system_id)
            writer.node.add_dependency(cleanup)  # so it is deleted first, and cannot refill the bucket
        empty_before_deletion(self, self.artifact_bucket, self.backup_bucket, self.backup_vault)

        self.publish("file-system-id", self.file_system_id, "EFS file system with the nodes' data")
        self.publish(
            "node-table", self.table.table_name, "DynamoDB table: node ownership, boot reports, maintenance lock"
        )
        self.publish("artifact-bucket", self.artifact_bucket.bucket_name, "S3 bucket with mirrored artifacts")
        self.publish("log-group", self.log_group.ref, "CloudWatch log group with the nodes' journals")

    def export_artifact_bucket_arn(self) -> None:
        """For nodes in another stack: a named export, which the cdk-nag acknowledgment of their role can refer to."""
        self.artifact_bucket_arn_export = f"{self.environment_model.cluster_name}-artifact-bucket-arn"
        self.artifact_bucket_arn = cdk.Stack.of(self).export_value(
            self.artifact_bucket.bucket_arn, name=self.artifact_bucket_arn_export
        )

    def export_backup_bucket_arn(self) -> None:
        """The same for the backup bucket."""
        self.backup_bucket_arn_export = name = f"{self.environment_model.cluster_name}-backup-bucket-arn"
        self.backup_bucket_arn = cdk.Stack.of(self).export_value(self.backup_bucket.bucket_arn, name=name)

    def _key(self) -> kms.Key:
        key = kms.Key(
            self,
            "FileSystemKey",
            description=f"Data of {self.environment_model.cluster_name}: its EFS file system",
            alias=f"alias/{self.environment_model.cluster_name}/file-system",
            enable_key_rotation=True,
            removal_policy=self.retention,
        )
        self.pin(key, "FileSystemKey")
        return key

    def _file_system(self) -> efs.CfnFileSystem:
        wanted = self.environment_model.efs
        file_system = efs.CfnFileSystem(
            self,
            "FileSystem",
            encrypted=True,
            kms_key_id=self.environment_model.kms_key_arn or self._key().key_arn,
            performance_mode="generalPurpose",
            throughput_mode=wanted.throughput_mode,
            provisioned_throughput_in_mibps=wanted.provisioned_mibps,
            # The automatic vault's policy denies restores: see `daily_plan` instead.
            backup_policy=efs.CfnFileSystem.BackupPolicyProperty(status="DISABLED"),
            file_system_policy=file_system_policy(self.environment_model),
            file_system_tags=[
                efs.CfnFileSystem.ElasticFileSystemTagProperty(key="Name", value=self.environment_model.cluster_name)
            ],
        )
        file_system.apply_removal_policy(self.retention)
        throughput_check(self, self.environment_model, file_system)
        return file_system

    def _access_point(self, zone: str, node_name: str) -> efs.CfnAccessPoint:
        # No enforced POSIX user: one node's directory holds the files of two system users.
        access_point = efs.CfnAccessPoint(
            self,
            f"AccessPoint{camel(zone)}",
            file_system_id=self.file_system_id,
            root_directory=efs.CfnAccessPoint.RootDirectoryProperty(
                path=self.environment_model.data_directory(node_name),
                creation_info=efs.CfnAccessPoint.CreationInfoProperty(owner_uid="0", owner_gid="0", permissions="0755"),
            ),
            access_point_tags=[efs.CfnAccessPoint.AccessPointTagProperty(key="Name", value=node_name)],
        )
        access_point.apply_removal_policy(self.retention)
        return access_point

    def _table(self) -> dynamodb.Table:
        table = dynamodb.Table(
            self,
            "Table",
            partition_key=dynamodb.Attribute(name="id", type=dynamodb.AttributeType.STRING),
            billing_mode=dynamodb.BillingMode.PAY_PER_REQUEST,
            point_in_time_recovery_specification=dynamodb.PointInTimeRecoverySpecification(
                point_in_time_recovery_enabled=True
            ),
            deletion_protection=self.environment_model.protection.retain_data,
            removal_policy=self.protected_retention,
        )
        self.pin(table, "Table")
        return table

    def _log_group(self) -> logs.CfnLogGroup:
        # CloudFormation names it: a group that was kept is not in the way of a new deployment. CloudWatch Logs encrypts
        # it with a key of its own, as DynamoDB and S3 do with table and bucket.
        group = logs.CfnLogGroup(self, "Logs", retention_in_days=self.environment_model.logs.retention_days)
        group.apply_removal_policy(self.retention)
        return group

    def _artifact_bucket(self) -> s3.Bucket:
        bucket = s3.Bucket(
            self,
            "Artifacts",
            encryption=s3.BucketEncryption.S3_MANAGED,
            block_public_access=s3.BlockPublicAccess.BLOCK_ALL,
            enforce_ssl=True,
            minimum_tls_version=1.2,
            versioned=True,
            lifecycle_rules=[
                s3.LifecycleRule(
                    noncurrent_version_expiration=cdk.Duration.days(90),
                    abort_incomplete_multipart_upload_after=cdk.Duration.days(7),
                )
            ],
            removal_policy=self.retention,
        )
        self.pin(bucket, "Artifacts")
        acknowledge(
            bucket,
            "S1",
            "The bucket holds public release files, each verified by signature or SHA-256 after the download; nobody "
            "would act on a log of who read them.",
        )
        return bucket
