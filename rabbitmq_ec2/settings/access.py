"""The section `access` of an environment's file: how clients and operators come in."""

from typing import Annotated

from pydantic import Field

from rabbitmq_ec2.cluster.protocols import Listener, Protocol, enabled
from rabbitmq_ec2.settings.fields import (
    AsTuple,
    CertificateArn,
    Cidr,
    DomainName,
    PrivateCidr,
    Section,
    SecurityGroupId,
    ZoneId,
)


class Amqp(Section):
    """The Network Load Balancer for AMQP clients."""

    plain: bool = Field(
        description="Listen on port 5672, without TLS. Not allowed in production. Move clients to TLS before "
        "disabling it."
    )
    tls: bool = Field(description="Listen on port 5671, with TLS. Required in production.")
    certificate_arn: CertificateArn | None = Field(
        default=None,
        description="ACM certificate for port 5671, in this Region and account. The load balancer terminates TLS and "
        "re-encrypts to the node. If omitted, clients must trust the CA from `rabbitmq-ec2 authority --env ENV`.",
    )
    allowed_cidrs: Annotated[tuple[Cidr, ...], AsTuple] = Field(
        default=(), description="IPv4 CIDRs allowed to connect, not overlapping."
    )
    allowed_security_groups: Annotated[tuple[SecurityGroupId, ...], AsTuple] = Field(
        default=(),
        description="Security groups whose members may connect. This or allowed_cidrs is required. The groups' own "
        "egress rules are not changed.",
    )
    idle_timeout_seconds: int = Field(
        default=350,
        ge=60,
        le=6000,
        description="Load balancer idle timeout in seconds, 60 to 6000. Must exceed the heartbeat interval. AWS fixes "
        "it at 350 for port 5671 with a certificate.",
    )
    deregistration_wait_seconds: int | None = Field(
        default=None,
        ge=0,
        le=600,
        description="Seconds, 0 to 600, that a leaving node keeps serving after it is deregistered, because a Network "
        "Load Balancer can send it new connections for up to 5 more minutes. Less makes a rolling update faster, and "
        "lets connection attempts fail until health checks notice. Default: 300 on AWS, 0 in the lab.",
    )
    preserve_client_ip: bool = Field(
        default=True,
        description="Nodes see each client's IP address. Turn it off if clients behind a NAT get connection resets, or "
        "if a shovel or federation link connects to the cluster's own endpoint. Nodes then see the load balancer's "
        "addresses. A change affects only new connections, and replaces no node.",
    )

    def deregistration_wait(self, *, emulated: bool) -> int:
        """`deregistration_wait_seconds`, or its default."""
        if self.deregistration_wait_seconds is not None:
            return self.deregistration_wait_seconds
        return 0 if emulated else 300


class Protocols(Section):
    """Protocols besides AMQP. They share its load balancer and all of `access.amqp`. A change replaces the nodes."""

    stream: bool = Field(
        default=False,
        description="The RabbitMQ stream protocol: ports 5548 to 5551 with TLS, 5552 to 5555 without. Clients start at "
        "5551 or 5552; each of the others leads to one node.",
    )
    mqtt: bool = Field(default=False, description="MQTT 3.1, 3.1.1 and 5.0: port 8883 with TLS, 1883 without.")
    stomp: bool = Field(default=False, description="STOMP 1.0 to 1.2: port 61614 with TLS, 61613 without.")

    @property
    def names(self) -> list[str]:
        """Of those that are on."""
        return [name for name, is_on in self if is_on]


class Management(Section):
    """The Application Load Balancer for the management UI and HTTP API."""

    certificate_arn: CertificateArn | None = Field(
        default=None,
        description="ACM certificate for HTTPS on port 443, in this Region and account. If omitted, the certificate "
        "is from the cluster's CA, which `rabbitmq-ec2 authority --env ENV` prints.",
    )
    plain: bool = Field(
        default=False,
        description="Serve HTTP on port 80 instead of HTTPS, so that passwords cross the network unencrypted. Not "
        "allowed in production, or with a certificate.",
    )
    allowed_cidrs: Annotated[tuple[PrivateCidr, ...], AsTuple] = Field(
        default=(), description="Private IPv4 CIDRs allowed to connect, not overlapping."
    )
    allowed_security_groups: Annotated[tuple[SecurityGroupId, ...], AsTuple] = Field(
        default=(),
        description="Security groups whose members may connect. This or allowed_cidrs is required. The groups' own "
        "egress rules are not changed.",
    )

    @property
    def uses_cluster_ca(self) -> bool:
        """Whether the nodes issue the load balancer's certificate."""
        return not (self.plain or self.certificate_arn)


class Prometheus(Section):
    """Scrapers of the nodes' metrics."""

    allowed_cidrs: Annotated[tuple[Cidr, ...], AsTuple] = Field(
        default=(), max_length=20, description="IPv4 CIDRs allowed to scrape. At most 20: a group holds 60 rules."
    )
    allowed_security_groups: Annotated[tuple[SecurityGroupId, ...], AsTuple] = Field(
        default=(),
        max_length=20,
        description="Up to 20 security groups whose members may scrape. Their own egress rules are not changed.",
    )


class PrivateZone(Section):
    """DNS names for the load balancers: amqp.CLUSTER.ZONE and management.CLUSTER.ZONE."""

    zone_name: DomainName = Field(description="Domain of the private hosted zone: lowercase, at least two labels.")
    zone_id: ZoneId | None = Field(
        default=None, description="ID of an existing private hosted zone. If omitted, one is created."
    )


class Egress(Section):
    """A destination that the nodes may connect to."""

    cidr: Cidr = Field(description="IPv4 network of the destination. The VPC needs a route to it.")
    port: int = Field(ge=1, le=65535, description="TCP port, 1 to 65535: 5671 for AMQP with TLS, 5672 without.")


class Access(Section):
    """The two load balancers, their names, and the nodes' outbound connections."""

    amqp: Amqp = Field(description="AMQP for clients.")
    protocols: Protocols = Field(
        default_factory=Protocols, description="The stream protocol, MQTT and STOMP. All are off by default."
    )
    management: Management = Field(description="Management UI and HTTP API for operators.")
    prometheus: Prometheus | None = Field(
        default=None,
        description="Serve Prometheus metrics on each node's port 15691, over HTTPS with no login. If omitted, they "
        "stay on loopback. Adding or removing this section replaces the nodes; changing its lists does not.",
    )
    egress: Annotated[tuple[Egress, ...], AsTuple] = Field(
        default=(),
        max_length=50,
        description="Destinations that the nodes may connect to besides TCP 443, such as the other cluster of a "
        "migration, federation link or shovel. At most 50, because a security group holds 60 outbound rules. A change "
        "replaces no node.",
    )
    private_zone: PrivateZone | None = Field(
        default=None,
        description="Private hosted zone for custom DNS names. If omitted, clients use the load balancers' DNS names.",
    )

    @property
    def listeners(self) -> list[tuple[Protocol, Listener]]:
        """What the Network Load Balancer serves."""
        return [
            (protocol, listener)
            for protocol in enabled(self.protocols.names)
            for listener in protocol.listeners(plain=self.amqp.plain, tls=self.amqp.tls)
        ]

    @property
    def application_listeners(self) -> dict[str, Listener]:
        """By protocol, the one that applications get: with TLS, unless that is off."""
        return {protocol.name: listener for protocol, listener in self.listeners}
