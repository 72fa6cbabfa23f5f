"""The cluster's ports, and the security groups of its nodes, file system and load balancers."""

from collections.abc import Iterable, Mapping, Sequence

from aws_cdk import aws_ec2 as ec2
from constructs import Construct

from rabbitmq_ec2.cluster.broker import TLS_PORT
from rabbitmq_ec2.cluster.protocols import AMQP, Listener
from rabbitmq_ec2.constructs.connection import Connection
from rabbitmq_ec2.constructs.counted_security_group import CountedSecurityGroup
from rabbitmq_ec2.settings.access import Egress, Prometheus

AMQP_PORT = AMQP.plain.port
AMQPS_PORT = AMQP.tls.port
MANAGEMENT_PORT = TLS_PORT
EFS_PORT = 2049
PROMETHEUS_PORT = 15691

BETWEEN_NODES = (
    ("tcp", 4369, 4369, "Erlang port mapper"),
    ("tcp", 25672, 25672, "Erlang distribution"),
    ("tcp", 35672, 35682, "RabbitMQ CLI tools"),
    ("tcp", 6000, 6500, "Stream replication"),
    ("tcp", 8300, 8302, "Consul RPC and gossip"),
    ("udp", 8301, 8302, "Consul gossip"),
)
"""What nodes say to each other. Consul's HTTP and DNS interfaces stay on the host."""


def client_ports(listener: Listener) -> ec2.Port:
    """What a client of this listener must reach on the load balancer."""
    first, last = listener.port_range
    return ec2.Port.tcp(first) if first == last else ec2.Port.tcp_range(first, last)


def file_system_security_group(scope: Construct, vpc: ec2.IVpc) -> ec2.SecurityGroup:
    """The mount targets' group. The nodes add the only rule."""
    return ec2.SecurityGroup(
        scope,
        "FileSystemSecurityGroup",
        vpc=vpc,
        description="Mount targets of the file system",
        allow_all_outbound=False,
    )


def node_security_group(
    scope: Construct, vpc: ec2.IVpc, egress: Iterable[Egress], scrapers: Prometheus | None
) -> ec2.SecurityGroup:
    """The nodes' group: cluster traffic between them, outbound HTTPS, the destinations in `egress`, and scrapers."""
    group = ec2.SecurityGroup(
        scope, "NodeSecurityGroup", vpc=vpc, description="RabbitMQ nodes", allow_all_outbound=False
    )
    for protocol, first, last, purpose in BETWEEN_NODES:
        ports = ec2.Port.udp_range(first, last) if protocol == "udp" else ec2.Port.tcp_range(first, last)
        group.connections.allow_internally(ports, f"{purpose} between nodes")
    # Correcting this spelling would make CloudFormation revoke the rule and authorize it again.
    group.add_egress_rule(ec2.Peer.any_ipv4(), ec2.Port.tcp(443), "AWS APIs and install artefacts")
    for destination in egress:
        group.add_egress_rule(ec2.Peer.ipv4(destination.cidr), ec2.Port.tcp(destination.port), "access.egress")
    if scrapers:
        networks = map(ec2.Peer.ipv4, scrapers.allowed_cidrs)
        for peer in (*networks, *map(ec2.Peer.security_group_id, scrapers.allowed_security_groups)):
            group.add_ingress_rule(peer, ec2.Port.tcp(PROMETHEUS_PORT), "access.prometheus")
    return group


def load_balancer_security_group(
    scope: Construct,
    name: str,
    allowed: Iterable[str],
    listening: Sequence[ec2.Port],
    *,
    targets: Mapping[int, str],
    vpc: ec2.IVpc,
    nodes: ec2.ISecurityGroup,
) -> ec2.SecurityGroup:
    """A load balancer's group: from the allowed networks to its listeners, from itself to the nodes' ports.

    `targets` names the protocol of each port besides that of the health check.
    """
    group = CountedSecurityGroup(
        scope,
        f"{name}SecurityGroup",
        vpc=vpc,
        description=f"Load balancer: {name}",
        allow_all_outbound=False,
    )
    for cidr in allowed:
        for ports in listening:
            group.add_ingress_rule(ec2.Peer.ipv4(cidr), ports, "Allowed network")
    for port, purpose in {**targets, MANAGEMENT_PORT: "HTTPS, health checks"}.items():
        Connection(
            group,
            f"ToNodes{port}",
            source=group,
            destination=nodes,
            port=port,
            purpose=f"{name}: {purpose}",
        )
    return group
