"""RabbitMqCluster: the whole cluster as one construct, for a stack of your own."""

from collections.abc import Mapping, Sequence
from typing import Any, Literal, Unpack

import aws_cdk as cdk
import jsii
from aws_cdk import aws_certificatemanager as acm
from aws_cdk import aws_cloudwatch as cloudwatch
from aws_cdk import aws_ec2 as ec2
from aws_cdk import aws_elasticloadbalancingv2 as elbv2
from aws_cdk import aws_iam as iam
from aws_cdk import aws_kms as kms
from aws_cdk import aws_route53 as route53
from aws_cdk import aws_secretsmanager as secretsmanager
from aws_cdk import aws_sns as sns
from aws_cdk import aws_ssm as ssm
from constructs import Construct

from rabbitmq_ec2.cluster import metric_names as names
from rabbitmq_ec2.constructs.application_user import ApplicationUser
from rabbitmq_ec2.constructs.cluster_settings import CheckedSettings, refusal, require_account_and_region
from rabbitmq_ec2.constructs.deployment_checks import placement_check
from rabbitmq_ec2.constructs.environment_scope import apply_tags_and_boundary
from rabbitmq_ec2.constructs.existing_endpoints import NoDuplicateEndpoints
from rabbitmq_ec2.constructs.load_balancers import Endpoint, LoadBalancers
from rabbitmq_ec2.constructs.metric_options import MathExpressionOptions, MetricOptions
from rabbitmq_ec2.constructs.monitoring import Monitoring
from rabbitmq_ec2.constructs.nodes import Nodes
from rabbitmq_ec2.constructs.props import ClusterSettings, EbsProps, ProtocolsProps, UserProps, VirtualHostProps
from rabbitmq_ec2.constructs.security_groups import client_ports
from rabbitmq_ec2.constructs.storage import Storage
from rabbitmq_ec2.constructs.teams import Teams
from rabbitmq_ec2.constructs.vpc import admit_to_endpoints, are_isolated, describe_vpc, select_subnets, shared_endpoints
from rabbitmq_ec2.settings import published


@jsii.implements(ec2.IConnectable)
class RabbitMqCluster(Construct):
    """A three-node RabbitMQ cluster with its storage, load balancers and alarms. See docs/construct.md.

    The stack needs an explicit account and region. Nobody can connect until `connections` allows it.

    Args:
        vpc: A VPC with private subnets in three AZs.
        vpc_subnets: Where nodes and load balancers go. Default: the private subnets of the first three AZs.
        vpc_endpoints: Whether to add the endpoints of the AWS APIs that nodes call, where the app has none yet.
            Default: only for isolated subnets of a VPC that this app creates.
        cluster_name: Unique in the account and region, and fixed once deployed. Default: STACK-ID in lower case.
        tier: How strict the rules are. `production` also requires an alarm topic or recipient.
            Default: `staging`.
        instance_type: Sets `instance.type`. Default: m7i.large.
        ebs: Gives each node an EBS volume instead of EFS; `{}` uses the defaults. The kind of storage is fixed once
            deployed. See docs/storage.md.
        protocols: Sets `access.protocols`, such as `{"mqtt": True}`. Default: only AMQP. See docs/clients.md.
        certificate: Sets `certificate_arn` for both load balancers. Default: certificates from the cluster's CA.
        hosted_zone: Sets `access.private_zone`, which gets the records amqp.CLUSTER.ZONE and management.CLUSTER.ZONE.
        key: Sets `kms_key_arn`, which encrypts the storage and the secrets. Fixed once deployed. Default: a new
            key for the storage, the AWS managed key for the secrets.
        alarm_topic: Sets `alarms.topic_arn`. Default: a new topic.
        client_security_groups: May connect to each of `endpoints`.
        managed_policies: Sets `iam.managed_policy_arns`, which are attached to the nodes' role.
        permissions_boundary: Sets `iam.permissions_boundary_arn`, which applies to every role of the cluster.
        user_data: Sets `instance.user_data`, which runs as root on each new instance before RabbitMQ is installed.
            Commands that are added to it later are ignored.
        launch_tags: Tags that instances and volumes have from their creation, for a policy that requires that. The
            other resources get them too. A change replaces the nodes one at a time.
        removal_policy: Of the data. Default: RETAIN. DESTROY also turns off the load balancers' deletion protection.
        virtual_hosts: By name, as in an environment file. See also `add_virtual_host`.
        users: By name, as in an environment file. See also `add_user`.
        settings: Any other key of an environment file, nested as in the file.

    Raises:
        EnvironmentErrors: With every invalid argument and setting.
    """

    cluster_name: str
    """The name in `--env cluster:NAME`."""
    amqp_endpoint: Endpoint
    """Where clients connect."""
    endpoints: Mapping[str, Endpoint]
    """By enabled protocol: `amqp`, `stream`, `mqtt`, `stomp`."""
    ports: Mapping[str, ec2.Port]
    """What a client of each of `endpoints` must reach, for `connections.allow_from`."""
    management_endpoint: Endpoint
    """The management UI and HTTP API."""
    management_connections: ec2.Connections
    """Network access to `management_endpoint`, whose port is the default port."""
    node_connections: ec2.Connections
    """The nodes' security group, for example to reach a federation upstream."""
    administrator_secret: secretsmanager.ISecret
    """The administrator's `username` and `password`."""
    monitoring_secret: secretsmanager.ISecret
    """The monitoring user's `username` and `password`."""
    role: iam.Role
    """The nodes' role."""
    file_system_id: str
    """The EFS file system with the nodes' data; empty with `ebs`."""
    volume_ids: Sequence[str]
    """The nodes' EBS volumes, in the order of their zones' names; empty without `ebs`."""
    alarm_topic: sns.ITopic
    """Receives the cluster's alarms."""
    dashboard: cloudwatch.Dashboard
    """The cluster's dashboard, to which you can add widgets."""

    def __init__(
        self,
        scope: Construct,
        id: str,
        *,
        vpc: ec2.IVpc,
        vpc_subnets: ec2.SubnetSelection | Mapping[str, Any] | None = None,
        vpc_endpoints: bool | None = None,
        cluster_name: str | None = None,
        tier: Literal["development", "staging", "production"] | None = None,
        instance_type: ec2.InstanceType | str | None = None,
        ebs: EbsProps | None = None,
        protocols: ProtocolsProps | None = None,
        certificate: acm.ICertificate | None = None,
        hosted_zone: route53.IHostedZone | None = None,
        key: kms.IKey | None = None,
        alarm_topic: sns.ITopic | None = None,
        client_security_groups: Sequence[ec2.ISecurityGroup] = (),
        managed_policies: Sequence[iam.IManagedPolicy] = (),
        permissions_boundary: iam.IManagedPolicy | None = None,
        user_data: ec2.UserData | str | None = None,
        launch_tags: Mapping[str, str] | None = None,
        removal_policy: cdk.RemovalPolicy | None = None,
        virtual_hosts: Mapping[str, VirtualHostProps] | None = None,
        users: Mapping[str, UserProps] | None = None,
        settings: ClusterSettings | None = None,
    ) -> None:
        super().__init__(scope, id)
        require_account_and_region(self)
        if removal_policy is cdk.RemovalPolicy.SNAPSHOT:
            reason = "EFS has no snapshots" if ebs is None else "tables and buckets have no snapshots"
            raise refusal(self, "removal_policy", reason, "Use RETAIN or DESTROY.")
        subnets = select_subnets(self, vpc, vpc_subnets)
        if vpc_endpoints is not False and are_isolated(vpc, subnets):
            if isinstance(vpc, ec2.Vpc):
                vpc_endpoints = True
            else:
                warning = (
                    "Nodes in isolated subnets need VPC endpoints. vpc_endpoints=True adds the interface endpoints to "
                    "an imported VPC, but its route tables must already have gateway endpoints for S3 and DynamoDB. "
                    "Pass vpc_endpoints=False if it has both kinds."
                )
                cdk.Annotations.of(self).add_warning_v2("rabbitmq-ec2:vpc_endpoints", warning)
        if isinstance(instance_type, ec2.InstanceType):
            instance_type = instance_type.to_string()
        network = describe_vpc(self, vpc, subnets)
        arguments = {
            "cluster_name": cluster_name,
            "tier": tier,
            "ebs": ebs,
            "virtual_hosts": virtual_hosts,
            "users": users,
            "launch_tags": launch_tags,
            "availability_zones": list(subnets),
            "vpc": {"import": network, "endpoints": bool(vpc_endpoints)},
            "instance.type": instance_type,
            "instance.user_data": user_data.render() if isinstance(user_data, ec2.UserData) else user_data,
            "access.protocols": protocols,
            "access.amqp.certificate_arn": certificate and certificate.certificate_arn,
            "access.management.certificate_arn": certificate and certificate.certificate_arn,
            "access.private_zone.zone_name": hosted_zone and hosted_zone.zone_name,
            "access.private_zone.zone_id": hosted_zone and hosted_zone.hosted_zone_id,
            "kms_key_arn": key and key.key_arn,
            "alarms.topic_arn": alarm_topic and alarm_topic.topic_arn,
            "iam.managed_policy_arns": [policy.managed_policy_arn for policy in managed_policies] or None,
            "iam.permissions_boundary_arn": permissions_boundary and permissions_boundary.managed_policy_arn,
            "protection.retain_data": removal_policy and removal_policy is not cdk.RemovalPolicy.DESTROY,
        }
        self._settings = CheckedSettings(self, arguments, settings or {})
        environment, endpoints = self._settings.environment, []
        if vpc_endpoints:
            assert environment.vpc.import_
            endpoints = shared_endpoints(vpc, subnets, environment.vpc.import_.cidr)
            self.node.add_validation(NoDuplicateEndpoints(vpc, subnets.values()))
        apply_tags_and_boundary(self, environment)
        storage = Storage(self, "Storage", environment=environment, vpc=vpc, subnets=subnets)
        nodes = Nodes(
            self,
            "Nodes",
            environment=environment,
            vpc=vpc,
            subnets=subnets,
            storage=storage,
            key=key,
            is_default_version=self._settings.is_default_version,
        )
        balancers = LoadBalancers(
            self, "Access", environment=environment, vpc=vpc, subnets=subnets.values(), nodes=nodes
        )
        monitoring = Monitoring(self, "Monitoring", environment=environment, storage=storage, load_balancers=balancers)
        self._teams = Teams(self, "Teams", environment=environment, nodes=nodes, load_balancers=balancers)
        placement_check(self, environment, [self._teams, storage, nodes, balancers, monitoring])
        admit_to_endpoints(nodes.security_group.connections, endpoints)
        _order(vpc, endpoints, storage, nodes, balancers, monitoring)
        stored = ssm.StringParameter(
            self,
            "Settings",
            parameter_name=published.parameter_name(environment.cluster_name),
            string_value=cdk.Stack.of(self).to_json_string(published.to_document(environment)),
            description=f"Read by rabbitmq-ec2 COMMAND --env {environment.name}",
            tier=ssm.ParameterTier.INTELLIGENT_TIERING,  # free up to 4 KB
        )
        # `versions --env cluster:NAME` must never start from a series that was refused, even without a rollback.
        stored.node.add_dependency(nodes.upgrade_check)
        cdk.CfnOutput(self, "StatusCommand", value=f"rabbitmq-ec2 status --env {environment.name}")

        self.cluster_name = environment.cluster_name
        self.amqp_endpoint = balancers.amqp_endpoint
        self.endpoints = balancers.endpoints
        self.ports = {name: client_ports(one) for name, one in environment.access.application_listeners.items()}
        self.management_endpoint = balancers.management_endpoint
        self.management_connections = balancers.management_connections
        self.node_connections = nodes.security_group.connections
        self.administrator_secret = nodes.secrets["administrator"]
        self.monitoring_secret = nodes.secrets["monitoring"]
        self.role = nodes.role
        self.file_system_id = storage.file_system_id
        self.volume_ids = list(storage.data.volume_ids.values())
        self.alarm_topic = alarm_topic or monitoring.topic
        self.dashboard = monitoring.dashboard
        self._connections = balancers.amqp_connections
        self._monitoring, self._measures = monitoring, monitoring.measures
        for group in client_security_groups:
            for port in self.ports.values():
                self.connections.allow_from(group, port, "RabbitMQ clients")

    @property
    def connections(self) -> ec2.Connections:
        """Network access to `amqp_endpoint`, whose port is the default port."""
        return self._connections

    def add_virtual_host(self, name: str, **props: Unpack[VirtualHostProps]) -> None:
        """Declare a virtual host, as an entry of `virtual_hosts` does. Raises EnvironmentErrors."""
        self._settings.add("virtual_hosts", name, props)
        if not self._settings.is_provisional:
            self._teams.environment_model = self._settings.environment
            self._monitoring.add_virtual_host(self._settings.environment, name)

    def add_user(self, name: str, **props: Unpack[UserProps]) -> ApplicationUser:
        """Declare a user, as an entry of `users` does, after its virtual hosts. Raises EnvironmentErrors."""
        self._settings.add("users", name, props)
        self._teams.environment_model = self._settings.environment
        return self.user(name)

    def user(self, name: str) -> ApplicationUser:
        """A declared user. Raises EnvironmentErrors for any other name."""
        if name not in self._settings.environment.users and not self._settings.is_provisional:
            raise refusal(self, "users", f"no user {name!r} is declared", "Add it to `users`, or call add_user().")
        return self._teams.user(name)

    def metric(self, metric_name: str, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """A metric of docs/reference/metrics.md: by default the highest node's value per minute.

        Here and in each `metric_*`, `options` are those of `Metric.with_`. Raises ValueError for an unknown name.
        """
        of_volume = names.OF_VOLUME if self.volume_ids else {}
        if metric_name not in (known := names.OF_NODE | names.OF_CLUSTER | of_volume):
            raise ValueError(f"the nodes publish no metric {metric_name!r}. Use one of: {', '.join(known)}")
        rank = {names.RANK: "1"} if metric_name == names.LONGEST_QUEUE else {}
        return self._measures.cluster(metric_name, **rank).with_(**options)

    def metric_healthy_nodes(self, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Nodes that accept connections."""
        return self._measures.healthy_nodes.with_(**options)

    def metric_memory_used(self, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Percent of the memory high watermark. At 100, publishers are blocked."""
        return self.metric(names.MEMORY, **options)

    def metric_fullest_queue(self, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Percent of its length limit that the fullest queue holds."""
        return self.metric(names.FULLEST_QUEUE, **options)

    def metric_connections(self, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Client connections. A sum over the nodes: keep the period at one minute."""
        return self.metric(names.CONNECTIONS, statistic="Sum").with_(**options)

    def metric_messages_ready(self, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Messages that wait for a consumer. A sum, like `metric_connections`."""
        return self.metric(names.READY, statistic="Sum").with_(**options)

    def metric_messages_unacknowledged(self, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Messages that are delivered but not yet acknowledged. A sum, like `metric_connections`."""
        return self.metric(names.UNACKNOWLEDGED, statistic="Sum").with_(**options)

    def metric_publish_rate(self, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Messages published per second. A sum, like `metric_connections`."""
        return self.metric(names.PUBLISHED, statistic="Sum").with_(**options)

    def metric_queue_depth(self, virtual_host: str, queue: str, **options: Unpack[MetricOptions]) -> cloudwatch.Metric:
        """Ready and unacknowledged messages. Raises ValueError unless the virtual host's `monitoring` lists `queue`."""
        return self._queue_metric(names.QUEUE_DEPTH, virtual_host, queue).with_(**options)

    def metric_queue_consumers(
        self, virtual_host: str, queue: str, **options: Unpack[MetricOptions]
    ) -> cloudwatch.Metric:
        """Consumers of a queue. Raises ValueError as `metric_queue_depth` does."""
        return self._queue_metric(names.QUEUE_CONSUMERS, virtual_host, queue).with_(**options)

    def metric_efs_throughput(self, **options: Unpack[MathExpressionOptions]) -> cloudwatch.MathExpression:
        """Percent of the file system's permitted throughput. Raises ValueError with `ebs`."""
        if self.volume_ids:
            raise ValueError(f"this cluster is on EBS. Use metric({names.VOLUME_USED!r})")
        return self._measures.efs_throughput.with_(**options)

    def _queue_metric(self, name: str, virtual_host: str, queue: str) -> cloudwatch.Metric:
        if self._settings.is_provisional:
            return self._measures.cluster(name)
        return self._measures.queue(name, virtual_host, queue)


def _order(
    vpc: ec2.IVpc,
    endpoints: Sequence[ec2.CfnVPCEndpoint],
    storage: Storage,
    nodes: Nodes,
    balancers: LoadBalancers,
    monitoring: Monitoring,
) -> None:
    """Create the parts in the order that our own stacks have, and delete them in reverse."""
    first, last = nodes.replacement, nodes.nodes[-1].group
    # It refers to the table already, and cfn-lint reports a redundant dependency.
    first.node.add_dependency(nodes.role, *(child for child in storage.node.children if child is not storage.table))
    # In an isolated subnet this is the route table association: without it, a draining node cannot reach DynamoDB.
    for subnet in (*vpc.private_subnets, *vpc.isolated_subnets):
        first.node.add_dependency(subnet.internet_connectivity_established)
    # An L2 endpoint brings its security group and rules along.
    candidates = (*vpc.node.children, *(one.node.scope for one in endpoints))
    first.node.add_dependency(*endpoints, *(one for one in candidates if isinstance(one, ec2.VpcEndpoint)))
    # An endpoint then implies a formed cluster, and deletion protection cannot block the rollback of a failed boot.
    for balancer in (balancers.amqp_load_balancer, balancers.management_load_balancer):
        balancer.node.add_dependency(last)
    listeners = [one for one in balancers.amqp_load_balancer.node.children if isinstance(one, elbv2.NetworkListener)]
    for child in monitoring.node.children:
        if isinstance(child, cloudwatch.Alarm):  # some treat missing data as an outage
            child.node.add_dependency(*listeners)
