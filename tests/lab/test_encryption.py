"""What crosses the VPC: no password can be read there, and a client can verify whom it talks to."""

import base64
import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from urllib.parse import urlsplit

import pika
import pytest

from rabbitmq_ec2.lab.network import call_in_namespace
from tests.lab.deployed import Lab

pytestmark = pytest.mark.lab

ALL_PROTOCOLS = 3
"""ETH_P_ALL of linux/if_ether.h."""

SO_RCVBUFFORCE = 33
"""Of asm-generic/socket.h."""

BALANCER = "any.elb.eu-west-1.amazonaws.com"
"""A name that AWS could give the load balancer. The lab's is an address, which no certificate has."""


@contextmanager
def seen(lab: Lab) -> Iterator[Callable[[bytes], bool]]:
    """Whether something was to be read in a packet, on any interface of the VPC."""
    packets: list[bytes] = []
    wire = call_in_namespace(
        lab.paths.vpc_namespace,
        lambda: socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.ntohs(ALL_PROTOCOLS)),
    )
    wire.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 64 << 20)  # a busy machine must not drop the one packet
    wire.settimeout(0.2)
    done = threading.Event()

    def listen() -> None:
        while not done.is_set():
            try:
                packets.append(wire.recv(1 << 16))
            except TimeoutError:
                continue

    listener = threading.Thread(target=listen)
    listener.start()

    def was_seen(text: bytes) -> bool:
        done.set()
        listener.join()
        wire.setblocking(False)
        with suppress(BlockingIOError):
            while True:
                packets.append(wire.recv(1 << 16))
        assert packets
        return any(text in packet for packet in packets)

    try:
        yield was_seen
    finally:
        done.set()
        listener.join()
        wire.close()


def log_in(lab: Lab, endpoint: str, context: ssl.SSLContext | None) -> None:
    """As the administrator, through the load balancer."""
    address, user = urlsplit(lab.deployment.parameter(endpoint)), lab.credentials()
    options = pika.SSLOptions(context, BALANCER) if context else None
    credentials = pika.PlainCredentials(user.username, user.password)
    with pika.BlockingConnection(
        pika.ConnectionParameters(address.hostname, address.port, credentials=credentials, ssl_options=options)
    ) as connection:
        connection.channel()


def test_a_client_trusts_the_nodes_by_the_clusters_authority_and_no_other_way(lab: Lab) -> None:
    log_in(lab, "amqps-endpoint", ssl.create_default_context(cadata=lab.deployment.authority()))
    with pytest.raises(ssl.SSLCertVerificationError):
        log_in(lab, "amqps-endpoint", ssl.create_default_context())


def test_no_password_can_be_read_between_load_balancers_and_nodes(lab: Lab) -> None:
    context, user = ssl.create_default_context(cadata=lab.deployment.authority()), lab.credentials()
    with seen(lab) as was_seen:
        log_in(lab, "amqps-endpoint", context)
        assert not was_seen(user.password.encode())
    with seen(lab) as was_seen:
        assert lab.broker().overview()["cluster_name"] == lab.environment.cluster_name
        assert not was_seen(base64.b64encode(f"{user.username}:{user.password}".encode()))
    with seen(lab) as was_seen:  # what a listener would find without TLS
        log_in(lab, "amqp-endpoint", None)
        assert was_seen(user.password.encode())


def test_other_users_of_the_machine_cannot_reach_the_hosts_disks(lab):
    assert lab.paths.state.stat().st_mode & 0o777 == 0o700
