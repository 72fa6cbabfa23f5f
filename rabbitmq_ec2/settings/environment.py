"""One deployment: the typed model of `environments/NAME.yaml`. `settings.load` reads the file and checks every rule."""

from typing import Annotated, Literal

from pydantic import Field

from rabbitmq_ec2.cluster.configuration import Artifact, Member
from rabbitmq_ec2.cluster.rabbitmq_versions import FIRST_WITH_READINESS_CHECK, numbers
from rabbitmq_ec2.settings.access import Access
from rabbitmq_ec2.settings.backup import Backup
from rabbitmq_ec2.settings.broker import Broker
from rabbitmq_ec2.settings.ebs import Ebs
from rabbitmq_ec2.settings.efs import Efs
from rabbitmq_ec2.settings.fields import (
    Account,
    AmiId,
    AsTuple,
    EmailAddress,
    KeyArn,
    LoopbackEndpoint,
    Qualifier,
    Region,
    Section,
    Shape,
    TagKey,
    TagValue,
    TopicArn,
    UserData,
)
from rabbitmq_ec2.settings.iam import Iam
from rabbitmq_ec2.settings.instance_types import (
    INSTANCE_TYPES,
    Architecture,
    InstanceType,
    memory_gib,
    recoverable_queues,
)
from rabbitmq_ec2.settings.network import Vpc
from rabbitmq_ec2.settings.node_names import name_nodes
from rabbitmq_ec2.settings.teams import Name, User, UserName, VirtualHost, VirtualHostLimits
from rabbitmq_ec2.settings.versions import Versions

EMULATED_ACCOUNT = "123456789012"
"""AWS's documentation account. Nobody can own it, so it marks the emulated AWS."""

ZONES = 3

LATEST_AMI_PARAMETER = "/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-{architecture}"
"""https://docs.aws.amazon.com/linux/al2023/ug/ec2.html"""

StackKind = Literal["network", "storage", "cluster", "access", "teams", "observability", "messaging"]

EndpointRole = Literal["amqp", "management"]
"""The two ways in."""


class Instance(Section):
    """EC2 settings shared by all nodes."""

    type: InstanceType = Field(
        description="EC2 instance type with at least 2 GiB of memory; it determines the CPU architecture. Production "
        "forbids burstable types, which slow down when credits run out."
    )
    root_volume_gib: int = Field(
        default=30,
        ge=10,
        le=1000,
        description="Root volume (gp3, encrypted) in GiB, 10 to 1000: system, programs and logs, not messages.",
    )
    user_data: UserData | None = Field(
        default=None,
        description="A script, up to 6000 bytes, that each new instance runs as root before RabbitMQ is installed; "
        "`bash -e` unless it starts with #!. If it fails or takes over 300 seconds, the launch fails. A change "
        "replaces the nodes one at a time. It is visible in the template: no secrets.",
    )
    ami: AmiId | None = Field(
        default=None,
        description="Amazon Linux 2023 AMI ID for this region and architecture. Changing it replaces every node. If "
        "omitted, each new instance launches from the latest AMI, and a new AMI replaces no running node. Pin it in "
        "production with `rabbitmq-ec2 image --env ENV --take`.",
    )

    @property
    def image_id(self) -> str:
        """The image ID for the launch template.

        EC2 resolves `resolve:ssm:` at launch, so a new AMI never changes the template.
        """
        return self.ami or f"resolve:ssm:{LATEST_AMI_PARAMETER.format(architecture=self.architecture)}"

    @property
    def architecture(self) -> Architecture:
        """The processor architecture of `type`."""
        return INSTANCE_TYPES[self.type]


class Queues(Section):
    """Limits for every queue. EFS never fills up, so RabbitMQ's disk alarm offers no protection."""

    max_length: int = Field(
        default=1_000_000,
        ge=1_000,
        le=100_000_000,
        description="Maximum messages per queue, 1,000 to 100,000,000. A full queue rejects publishes, which bounds "
        "abandoned queues.",
    )
    max_length_bytes: int = Field(
        default=10 * 1024**3,
        ge=1024**2,
        le=1024**4,
        description="Maximum total size of a queue's messages, 1 MiB to 1 TiB. A quorum queue counts their properties "
        "and headers too. The first limit reached applies.",
    )
    max_stream_bytes: int | None = Field(
        default=None,
        ge=1024**2,
        le=1024**4,
        description="A limit below max_length_bytes for each stream, 1 MiB to 1 TiB, because streams stay full and "
        "no budget counts them. A stream that holds more loses its oldest messages.",
    )
    max_delayed_messages: int | None = Field(
        default=None,
        ge=1_000,
        le=200_000_000,
        description="Messages waiting in one delayed exchange, 1,000 to 200,000,000. Above it publishers get a nack, "
        "because each takes up to 2 KB of memory on every node. Default: 150,000 per GiB of instance memory after the "
        "first GiB, which is at most half of RabbitMQ's memory watermark.",
    )
    delivery_limit: int = Field(
        default=20,
        ge=1,
        le=1_000,
        description="Redeliveries before a poison message is dead-lettered, 1 to 1,000. RabbitMQ's default is 20.",
    )


class Alarms(Section):
    """Alarm notifications."""

    recipients: Annotated[tuple[EmailAddress, ...], AsTuple] = Field(
        default=(),
        description="E-mail addresses, each of which gets a message to confirm first. Production needs one, or "
        "topic_arn.",
    )
    topic_arn: TopicArn | None = Field(
        default=None,
        description="An existing SNS topic in this region, instead of a new one. Its policy, and its KMS key's, must "
        "let cloudwatch.amazonaws.com publish.",
    )
    max_queues: int | None = Field(
        default=None,
        ge=1,
        le=1_000_000,
        description="Queues in the whole cluster above which many-queues fires, 1 to 1,000,000, because recovery from "
        "a node loss slows with their number. The default depends on the instance type: see docs/runbook.md.",
    )


class Logs(Section):
    """Node logs in CloudWatch Logs."""

    retention_days: Literal[
        7, 14, 30, 60, 90, 120, 150, 180, 365, 400, 545, 731, 1096, 1827, 2192, 2557, 2922, 3288, 3653
    ] = Field(
        default=90,
        description="Retention in days; must be a value that CloudWatch Logs supports. The default keeps logins "
        "auditable for a quarter. A GB costs about 0.57 USD to ingest and 0.03 a month to store.",
    )


class Secrets(Section):
    """Generated passwords, Erlang cookie and gossip key."""

    rotation_days: int | None = Field(
        default=None,
        ge=2,
        le=1000,
        description="Days between automatic rotations, 2 to 1000 (an old login stays valid for a day). If omitted, "
        "rotation is manual. Clients must reread username and password when authentication fails.",
    )


RoleArn = Annotated[
    str,
    Shape(
        r"arn:aws(-cn|-us-gov)?:iam::\d{12}:(role|user)/[^*?\s]\S*",
        "not the ARN of a role or user, or its name begins with a wildcard",
        "Write it as arn:aws:iam::111122223333:role/billing-*.",
    ),
]


class Messaging(Section):
    """DynamoDB tables for the messaging library: inbox, outbox and versioned records."""

    roles: Annotated[tuple[RoleArn, ...], AsTuple] | None = Field(
        default=None,
        description="ARNs of the roles that use the tables, which may have wildcards. A deployment needs this list, "
        "even if it is empty. Any other role needs kms:Decrypt on the tables' key, or it is refused "
        "(messaging/README.md#who-can-read-the-tables).",
    )
    longest_delay_days: int = Field(
        default=7,
        ge=7,
        le=49,
        description="Longest message delay in use, 7 to 49 days. A duplicate can arrive this late.",
    )
    replay_days: int = Field(
        default=7,
        ge=1,
        le=90,
        description="Window for replaying dead letters, 1 to 90 days. Inbox retention is this plus the longest delay; "
        "later duplicates are processed again.",
    )

    @property
    def keep_days(self) -> int:
        """How long inboxes remember a message."""
        return self.longest_delay_days + self.replay_days


class Protection(Section):
    """Deletion protection. Production requires both settings."""

    termination: bool = Field(
        default=True, description="Termination protection for stacks, and deletion protection for load balancers."
    )
    retain_data: bool = Field(
        default=True, description="Retain file system, volumes, backups, keys and tables when their stack is deleted."
    )


class Environment(Section):
    """One deployment of the cluster."""

    name: Annotated[
        str,
        Shape(
            r"[a-z]([a-z0-9-]*[a-z0-9])?",
            "not lower-case letters, digits and hyphens",
            "Use the file's name.",
        ),
    ] = Field(description="The file's name without .yaml, so that a copied file cannot deploy over its original.")
    tier: Literal["development", "staging", "production"] = Field(
        description="Validation strictness. production requires TLS, backups, protection, alarms and non-burstable "
        "capacity."
    )
    cluster_name: Annotated[
        str,
        Shape(
            r"[a-z]([a-z0-9-]*[a-z0-9])?",
            "must be valid in host names: lowercase letters, digits and hyphens, starting with a letter and not "
            "ending with a hyphen",
            "Use a name like rabbitmq-orders.",
        ),
    ] = Field(
        description="Permanent cluster name. Nodes are named CLUSTER-ZONE (at most 63 characters), and RabbitMQ ties "
        "data to that name."
    )
    account: Account = Field(description="AWS account ID, 12 digits. 123456789012 is reserved for the lab.")
    region: Region = Field(description="AWS region, such as eu-west-1.")
    aws_endpoint: LoopbackEndpoint | None = Field(
        default=None,
        description="The lab's endpoint, http://localhost:PORT. Required for account 123456789012, and not allowed "
        "otherwise.",
    )
    availability_zones: Annotated[tuple[str, ...], AsTuple] = Field(
        description="Three Availability Zones, one per node, so that a majority survives the loss of one. Cannot "
        "change after deployment.",
        json_schema_extra={"minItems": ZONES, "maxItems": ZONES, "uniqueItems": True},
    )
    vpc: Vpc = Field(description="The VPC to create or import.")
    instance: Instance = Field(description="The nodes' EC2 instances.")
    versions: Versions = Field(description="Software installed on every node.")
    efs: Efs | None = Field(default=None, description="The file system that holds all data. Required without `ebs`.")
    ebs: Ebs | None = Field(
        default=None,
        description="One EBS volume per node instead of `efs`; `{}` uses the defaults. The kind of storage cannot "
        "change after deployment. See docs/storage.md.",
    )
    access: Access = Field(description="Network access for clients and operators.")
    broker: Broker = Field(
        default_factory=Broker, description="Extra plugins and rabbitmq.conf keys. A change replaces the nodes."
    )
    queues: Queues = Field(default_factory=Queues, description="Limits for every queue.")
    virtual_host_limits: VirtualHostLimits = Field(
        default_factory=VirtualHostLimits, description="For each entry of virtual_hosts that does not set its own."
    )
    virtual_hosts: dict[Name, VirtualHost] = Field(
        default_factory=dict, description="Up to 200 virtual hosts, by name. Removing one keeps it and its messages."
    )
    users: dict[UserName, User] = Field(
        default_factory=dict, description="Up to 1,000 application users, by name. Removing one revokes it."
    )
    alarms: Alarms = Field(default_factory=Alarms, description="Where alarms are sent.")
    backup: Backup = Field(default_factory=Backup, description="Backup schedule and retention. See docs/recovery.md.")
    logs: Logs = Field(default_factory=Logs, description="Node log retention.")
    secrets: Secrets = Field(default_factory=Secrets, description="Automatic secret rotation.")
    messaging: Messaging | None = Field(
        default=None,
        description="Tables for one service of the messaging library (messaging/README.md). "
        "Omit it if applications own their tables. Removing it later does not delete the stack.",
    )
    iam: Iam = Field(default_factory=Iam, description="Extra managed policies and a permissions boundary.")
    kms_key_arn: KeyArn | None = Field(
        default=None,
        description="An existing symmetric KMS key in this region for the storage and the secrets. Its policy must "
        "delegate to IAM. Set it before the first deploy: EFS and EBS cannot change keys. Default: a new key for the "
        "storage, the AWS managed key for the secrets.",
    )
    bootstrap_qualifier: Qualifier | None = Field(
        default=None,
        description="The account's `cdk bootstrap --qualifier`, up to 10 characters, if it is not the CDK's default.",
    )
    tags: dict[TagKey, TagValue] = Field(
        default_factory=dict,
        description="Tags for every resource, at most 40. Keys have 1 to 128 characters, values up to 256.",
    )
    launch_tags: dict[TagKey, TagValue] = Field(
        default_factory=dict,
        description="Like `tags`, but instances and volumes have them from their creation, for a policy that requires "
        "that. At most 40 together with `tags`. A change replaces the nodes one at a time. See "
        "docs/network.md#company-accounts.",
    )
    protection: Protection = Field(default_factory=Protection, description="Protection against accidental deletion.")

    @property
    def nodes(self) -> list[Member]:
        """The three nodes, in the order of their zones' names."""
        return name_nodes(self.cluster_name, self.availability_zones)

    @property
    def node_names(self) -> dict[str, str]:
        """Each availability zone's node."""
        return {node.availability_zone: node.name for node in self.nodes}

    @property
    def storage(self) -> Efs | Ebs:
        """The section that describes where the nodes' data is."""
        section = self.ebs or self.efs
        assert section, "a rule demands one of efs and ebs"
        return section

    @property
    def storage_kind(self) -> Literal["efs", "ebs"]:
        """The key of `storage`."""
        return "ebs" if self.ebs else "efs"

    def data_directory(self, node_name: str) -> str:
        """Where a node's data is in the file system: its access point's path."""
        root = self.efs.existing.directory.rstrip("/") if self.efs and self.efs.existing else ""
        return f"{root}/nodes/{node_name}"

    @property
    def architecture(self) -> Architecture:
        """The processor architecture of all nodes."""
        return self.instance.architecture

    @property
    def max_delayed_messages(self) -> int:
        """`queues.max_delayed_messages`, or its default for the instance type."""
        return self.queues.max_delayed_messages or 150_000 * (memory_gib(self.instance.type) - 1)

    @property
    def queue_alarm_threshold(self) -> int:
        """`alarms.max_queues`, or half of what the instance type should recover."""
        return self.alarms.max_queues or recoverable_queues(self.instance.type) // 2

    @property
    def programs(self) -> dict[str, Artifact]:
        """What is installed on every node, as the nodes themselves are told."""
        return self.versions.programs(self.architecture)

    @property
    def can_back_up_messages(self) -> bool:
        """Whether nodes run the project's plugin, which reads the messages."""
        return self.versions.delayed_plugin is None

    @property
    def message_backup_minutes(self) -> int:
        """The interval of scheduled message backups; 0 if there are none."""
        return self.backup.interval_minutes if self.backup.messages and self.can_back_up_messages else 0

    @property
    def is_emulated(self) -> bool:
        """Whether this deployment lives in the emulated AWS of one machine."""
        return self.aws_endpoint is not None

    @property
    def health_check_path(self) -> str:
        """What load balancers ask of a node's port 15671.

        Older servers have no check for readiness that needs no login; their UI's page is up only when the broker is.
        """
        if numbers(self.versions.rabbitmq.version) >= FIRST_WITH_READINESS_CHECK:
            return "/api/health/checks/ready-to-serve-clients"
        return "/"

    def endpoint_name(self, role: EndpointRole) -> str | None:
        """The host name of one way in, in the private zone; None without such a zone."""
        zone = self.access.private_zone
        return f"{role}.{self.cluster_name}.{zone.zone_name}" if zone else None

    @property
    def signature(self) -> str:
        """What the description of each of this deployment's stacks ends with, whatever the cluster is called."""
        return f"(environment {self.name})"

    def stack_name(self, kind: StackKind) -> str:
        """The name of one of this deployment's stacks."""
        return f"{self.cluster_name}-{kind}"
