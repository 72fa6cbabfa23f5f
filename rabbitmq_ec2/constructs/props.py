"""The construct's dictionaries. Generated from the settings model by `make docs`: do not edit."""

from collections.abc import Mapping, Sequence
from typing import Literal, Required, TypedDict

from aws_cdk import Duration, Size

Scalar = bool | int | float | str


class InstanceProps(TypedDict, total=False):
    """EC2 settings shared by all nodes."""

    type: str
    root_volume_gib: int | str | Size
    user_data: str | None
    ami: str | None


class ServerProps(TypedDict, total=False):
    """RabbitMQ itself."""

    version: str
    source: str
    sha256: str | None
    signing_key: str | None
    allow_untested_series: str | None


class ArtifactProps(TypedDict, total=False):
    """An artifact's version, source and verification."""

    version: str
    source: str
    sha256: str | None
    signing_key: str | None


class DelayedPluginProps(TypedDict, total=False):
    """The archived delayed-message exchange plugin, for servers before 4.3."""

    version: Required[str]
    source: Required[str]
    sha256: str | None
    signing_key: str | None
    required: bool


class SigningKeyProps(TypedDict, total=False):
    """A publisher's signing key, trusted by its fingerprint."""

    source: Required[str]
    fingerprint: Required[str]


class VersionsProps(TypedDict, total=False):
    """The pinned software versions."""

    rabbitmq: ServerProps
    erlang: ArtifactProps
    delayed_plugin: DelayedPluginProps | None
    consul: ArtifactProps
    signing_keys: Mapping[str, SigningKeyProps]


class ThroughputGuardProps(TypedDict, total=False):
    """Raises provisioned throughput before it is exhausted. Never lowers it."""

    ceiling_mibps: Required[int | str | Size]
    above_percent: int
    minutes: int | Duration


class ExistingFileSystemProps(TypedDict, total=False):
    """A file system that holds the data of an earlier deployment of this cluster."""

    file_system_id: Required[str]
    directory: str


class EfsProps(TypedDict, total=False):
    """The file system that outlives every instance."""

    throughput_mode: Literal["provisioned", "elastic", "bursting"]
    provisioned_mibps: int | str | Size | None
    throughput_guard: ThroughputGuardProps | None
    existing: ExistingFileSystemProps | None
    backups: bool


class EbsProps(TypedDict, total=False):
    """One encrypted gp3 volume per node, which outlives its instances. Changes apply online."""

    size_gib: int | str | Size
    max_size_gib: int | str | Size | None
    iops: int
    throughput_mibps: int | str | Size
    existing: Mapping[str, str] | None
    creation_tags: Mapping[str, str] | None
    backups: bool


class AmqpProps(TypedDict, total=False):
    """The Network Load Balancer for AMQP clients."""

    plain: bool
    tls: bool
    certificate_arn: str | None
    allowed_cidrs: Sequence[str]
    allowed_security_groups: Sequence[str]
    idle_timeout_seconds: int | Duration
    deregistration_wait_seconds: int | Duration | None
    preserve_client_ip: bool


class ProtocolsProps(TypedDict, total=False):
    """Protocols besides AMQP. They share its load balancer and all of `access.amqp`. A change replaces the nodes."""

    stream: bool
    mqtt: bool
    stomp: bool


class ManagementProps(TypedDict, total=False):
    """The Application Load Balancer for the management UI and HTTP API."""

    certificate_arn: str | None
    plain: bool
    allowed_cidrs: Sequence[str]
    allowed_security_groups: Sequence[str]


class PrometheusProps(TypedDict, total=False):
    """Scrapers of the nodes' metrics."""

    allowed_cidrs: Sequence[str]
    allowed_security_groups: Sequence[str]


class EgressProps(TypedDict, total=False):
    """A destination that the nodes may connect to."""

    cidr: Required[str]
    port: Required[int]


class PrivateZoneProps(TypedDict, total=False):
    """DNS names for the load balancers: amqp.CLUSTER.ZONE and management.CLUSTER.ZONE."""

    zone_name: Required[str]
    zone_id: str | None


class AccessProps(TypedDict, total=False):
    """The two load balancers, their names, and the nodes' outbound connections."""

    amqp: AmqpProps
    protocols: ProtocolsProps
    management: ManagementProps
    prometheus: PrometheusProps | None
    egress: Sequence[EgressProps]
    private_zone: PrivateZoneProps | None


class PluginPartsProps(TypedDict, total=False):
    """Optional parts of the project's plugin (RabbitMQ 4.3 and later). Turn one off if it misbehaves."""

    compatibility: bool
    backup: bool
    failover: bool | None
    safeguards: bool
    temporary_queues: bool


class BrokerProps(TypedDict, total=False):
    """Extra plugins and rabbitmq.conf keys. A change replaces the nodes one at a time."""

    plugins: Sequence[str]
    plugin_parts: PluginPartsProps
    config: Mapping[str, Scalar]
    files: Mapping[str, str]
    secret_arns: Mapping[str, str]


class QueuesProps(TypedDict, total=False):
    """Limits for every queue. EFS never fills up, so RabbitMQ's disk alarm offers no protection."""

    max_length: int
    max_length_bytes: int | str | Size
    max_stream_bytes: int | str | Size | None
    max_delayed_messages: int | None
    delivery_limit: int


class VirtualHostLimitsProps(TypedDict, total=False):
    """What one team may use in total. A limit that is set nowhere does not apply, unless it names a default."""

    max_connections: int | None
    max_channels: int | None
    max_consumers: int | None
    max_queues: int | None
    max_bytes: int | str | Size | None
    max_retained_messages: int | None
    max_retained_bytes: int | str | Size | None


class QueueOverridesProps(TypedDict, total=False):
    """One virtual host's values for the top-level `queues` settings, with the same ranges."""

    max_length: int | None
    max_length_bytes: int | str | Size | None
    max_stream_bytes: int | str | Size | None
    max_delayed_messages: int | None
    delivery_limit: int | None


_PolicyPropsSynonyms = TypedDict(
    "_PolicyPropsSynonyms",
    {"apply-to": Literal["quorum_queues", "classic_queues", "streams", "queues", "exchanges", "all"] | None},
    total=False,
)


class PolicyProps(_PolicyPropsSynonyms, total=False):
    """A regular policy."""

    pattern: Required[str]
    definition: Required[Mapping[str, Scalar | Duration | Size | Sequence[Scalar] | Mapping[str, Scalar]]]
    apply_to: Literal["quorum_queues", "classic_queues", "streams", "queues", "exchanges", "all"] | None
    priority: int


class MonitoredQueueProps(TypedDict, total=False):
    """A queue's optional alarms."""

    max_depth: int | None
    min_consumers: int | None
    max_dropped: int | None
    minutes: int | Duration


class QueueMonitoringProps(TypedDict, total=False):
    """Queues are listed by name, so that applications cannot raise the cost."""

    queues: Mapping[str, MonitoredQueueProps]
    recipients: Sequence[str]
    topic_arn: str | None


class ExchangeProps(TypedDict, total=False):
    """An exchange, as in a definitions export."""

    vhost: str | None
    arguments: Mapping[str, Scalar | Duration | Size | Sequence[Scalar] | Mapping[str, Scalar]]
    name: Required[str]
    durable: bool
    auto_delete: bool
    type: Required[str]
    internal: bool


class QueueProps(TypedDict, total=False):
    """A queue, as in a definitions export."""

    vhost: str | None
    arguments: Mapping[str, Scalar | Duration | Size | Sequence[Scalar] | Mapping[str, Scalar]]
    name: Required[str]
    durable: bool
    auto_delete: bool
    type: Literal["quorum", "classic", "stream"] | None


class BindingProps(TypedDict, total=False):
    """A binding, as in a definitions export."""

    vhost: str | None
    arguments: Mapping[str, Scalar | Duration | Size | Sequence[Scalar] | Mapping[str, Scalar]]
    source: Required[str]
    destination: Required[str]
    destination_type: Literal["queue", "exchange"]
    routing_key: str


class DefinitionsProps(TypedDict, total=False):
    """Topology in RabbitMQ's definitions format."""

    exchanges: Sequence[ExchangeProps]
    queues: Sequence[QueueProps]
    bindings: Sequence[BindingProps]


class VirtualHostProps(TypedDict, total=False):
    """One team's virtual host."""

    max_connections: int | None
    max_channels: int | None
    max_consumers: int | None
    max_queues: int | None
    max_bytes: int | str | Size | None
    max_retained_messages: int | None
    max_retained_bytes: int | str | Size | None
    owner: Required[str]
    default_queue_type: Literal["quorum", "classic", "stream"]
    queues: QueueOverridesProps
    delivery_limits: Mapping[str, int]
    dead_lettering: bool
    policies: Mapping[str, PolicyProps]
    monitoring: QueueMonitoringProps
    definitions: DefinitionsProps


class PermissionsProps(TypedDict, total=False):
    """Regular expressions for resource names. An empty one matches nothing."""

    configure: str
    write: str
    read: str


class UserProps(TypedDict, total=False):
    """An application's user, with a generated secret."""

    virtual_host: Required[str]
    read_only: bool
    permissions: Mapping[str, PermissionsProps]
    tags: Sequence[Literal["management", "policymaker", "monitoring", "administrator", "impersonator"]]


class AlarmsProps(TypedDict, total=False):
    """Alarm notifications."""

    recipients: Sequence[str]
    topic_arn: str | None
    max_queues: int | None


class BackupProps(TypedDict, total=False):
    """Message backups and their copies. Definitions are always backed up."""

    messages: bool
    interval_minutes: int | Duration
    retention_days: int | Duration
    copy_vault_arn: str | None


class LogsProps(TypedDict, total=False):
    """Node logs in CloudWatch Logs."""

    retention_days: (
        Literal[7, 14, 30, 60, 90, 120, 150, 180, 365, 400, 545, 731, 1096, 1827, 2192, 2557, 2922, 3288, 3653]
        | Duration
    )


class SecretsProps(TypedDict, total=False):
    """Generated passwords, Erlang cookie and gossip key."""

    rotation_days: int | Duration | None


class IamProps(TypedDict, total=False):
    """What an organization requires of the cluster's roles."""

    managed_policy_arns: Sequence[str]
    permissions_boundary_arn: str | None


class ProtectionProps(TypedDict, total=False):
    """Deletion protection. Production requires both settings."""

    termination: bool
    retain_data: bool


class ClusterSettings(TypedDict, total=False):
    """One deployment of the cluster."""

    tier: Literal["development", "staging", "production"]
    cluster_name: str
    aws_endpoint: str | None
    instance: InstanceProps
    versions: VersionsProps
    efs: EfsProps | None
    ebs: EbsProps | None
    access: AccessProps
    broker: BrokerProps
    queues: QueuesProps
    virtual_host_limits: VirtualHostLimitsProps
    virtual_hosts: Mapping[str, VirtualHostProps]
    users: Mapping[str, UserProps]
    alarms: AlarmsProps
    backup: BackupProps
    logs: LogsProps
    secrets: SecretsProps
    iam: IamProps
    kms_key_arn: str | None
    tags: Mapping[str, str]
    launch_tags: Mapping[str, str]
    protection: ProtectionProps
