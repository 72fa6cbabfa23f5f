"""The nodes' own certificates: every node trusts every other's, through renewals and a changed key."""

import contextlib
import socket
import ssl
import subprocess
import threading
from datetime import timedelta
from pathlib import Path

import pytest
from cryptography import x509

from rabbitmq_ec2.cluster import authority, commands
from rabbitmq_ec2.cluster.errors import Refusal, Unreachable
from rabbitmq_ec2.node.credentials import handshake
from rabbitmq_ec2.node.credentials.certificate import CERTIFICATE, TRUSTED
from rabbitmq_ec2.node.tasks.publish_authority import PublishAuthority
from rabbitmq_ec2.node.tasks.renew_certificates import RenewCertificates
from tests.unit.node.world import NODE, PEERS, World, make_paths, mode_of, myself

pytestmark = pytest.mark.usefixtures("real_programs")

ARN = "arn:certificate_authority"


@pytest.fixture
def peer(tmp_path: Path) -> World:
    """Another node of the same cluster."""
    world = World(make_paths(tmp_path / "peer"))
    world.programs.react("openssl", reaction=lambda command: commands.run(command, limit=30))
    world.host(node=PEERS[0])
    return world


@pytest.fixture
def node(world: World) -> World:
    world.programs.react("openssl", reaction=lambda command: commands.run(command, limit=30))
    return world


def ensure(world: World) -> tuple[bool, bool]:
    """Whether RabbitMQ's and Consul's certificate are new ones."""
    certificates = world.host().certificates()
    return certificates.for_rabbitmq(myself()), certificates.for_consul(myself())


def accepts(judge: Path, presented: Path, name: str) -> bool:
    """Whether who holds the first certificate takes the second for a server and a client called `name`."""
    verify = ["openssl", "verify", "-CAfile", str(judge / TRUSTED), "-verify_hostname", name, "-purpose"]
    return all(
        subprocess.run([*verify, purpose, str(presented / CERTIFICATE)], capture_output=True, check=False).returncode
        == 0
        for purpose in ("sslserver", "sslclient")
    )


def accept_each_other(node: World, peer: World) -> bool:
    return all(
        accepts(getattr(one.paths, program), getattr(other.paths, program), name)
        for one, other, name in ((node, peer, PEERS[0]), (peer, node, NODE))
        for program in ("rabbitmq_tls", "consul_tls")
    )


def test_nodes_that_never_spoke_accept_each_other_by_name_and_no_stranger(node: World, peer: World) -> None:
    ensure(node), ensure(peer)
    assert accept_each_other(node, peer)
    assert accepts(node.paths.consul_tls, peer.paths.consul_tls, "server.rabbitmq-local.consul")
    assert not accepts(node.paths.rabbitmq_tls, peer.paths.rabbitmq_tls, NODE)
    peer.secrets.values[ARN] = ("another cluster's secret, as long as it must be", "1")
    peer.clock.sleep(timedelta(days=31).total_seconds())
    ensure(peer)
    assert not accepts(node.paths.rabbitmq_tls, peer.paths.rabbitmq_tls, PEERS[0])


def test_the_key_is_for_its_program_alone_and_the_authoritys_is_nowhere(node: World) -> None:
    ensure(node)
    assert mode_of(node.paths.rabbitmq_tls) == "0o750"
    assert mode_of(node.paths.rabbitmq_tls / CERTIFICATE) == "0o640"
    key = node.host().certificates()._authority.signer
    written = b"".join(path.read_bytes() for path in node.paths.root.rglob("*") if path.is_file())
    assert key.secret.encode() not in written
    assert key.der() not in written
    assert not any(key.secret in word for command in node.programs.calls for word in command)


def test_a_certificate_is_kept_for_a_month_and_then_renewed(node: World) -> None:
    assert ensure(node) == (True, True)
    assert ensure(node) == (False, False)
    node.clock.sleep(timedelta(days=29).total_seconds())
    assert ensure(node) == (False, False)
    node.clock.sleep(timedelta(days=1).total_seconds())
    assert ensure(node) == (True, True)


def test_one_of_another_name_from_the_future_or_broken_is_not_kept(node: World) -> None:
    ensure(node)
    node.host(node=PEERS[0])
    assert ensure(node) == (True, True)
    node.clock.passed -= 3600
    assert ensure(node) == (True, True)
    (node.paths.rabbitmq_tls / CERTIFICATE).write_text("")
    assert ensure(node) == (True, False)


def test_a_changed_key_is_trusted_before_it_is_used(node: World, peer: World) -> None:
    ensure(node), ensure(peer)
    for world in (node, peer):
        world.secrets.previous[ARN] = world.secrets.values[ARN]
        world.secrets.values[ARN] = ("B" * 32, "2")
    hour, day = 3600, authority.TRUSTED_FIRST.total_seconds()
    for passed in (hour, day):
        for world in (node, peer):  # one hears of it, and signs with it, before the other
            world.clock.passed = passed
            assert ensure(world) == (True, True)
            assert accept_each_other(node, peer)
    assert [node.host().certificates()._authority.signer.version, passed] == ["2", day]


def test_a_replaced_key_expires_on_the_nodes_and_in_what_they_publish(node, peer):
    publish = PublishAuthority(node.host())

    def published_days():
        publish()
        found = x509.load_pem_x509_certificates(node.host().table.get(authority.PUBLISHED)["pem"].encode())
        return {c.subject.rfc4514_string(): (c.not_valid_after_utc - c.not_valid_before_utc).days for c in found}

    ensure(peer)  # keeps signing with the old key
    node.secrets.previous[ARN] = node.secrets.values[ARN]
    node.secrets.values[ARN] = ("B" * 32, "2")
    for hours, days in ((47, {"CN=2": 3650, "CN=1": 2}), (48, {"CN=2": 3650})):
        node.clock.passed = hours * 3600
        ensure(node)
        assert published_days() == days
        assert accepts(node.paths.rabbitmq_tls, peer.paths.rabbitmq_tls, PEERS[0]) == ("CN=1" in days)


def test_a_stale_read_of_the_previous_key_does_not_isolate_a_node(node, peer):
    ensure(node), ensure(peer)
    node.secrets.values[ARN] = ("B" * 32, "2")
    RenewCertificates(node.host())()
    assert accept_each_other(node, peer)


def test_a_secret_that_can_be_guessed_is_refused_without_its_content(node: World) -> None:
    node.secrets.values[ARN] = ("too-short", "1")
    with pytest.raises(Refusal) as refused:
        node.host().certificates()
    assert refused.value.where == ARN
    assert "too-short" not in str(refused.value)


def test_the_agent_renews_what_a_boot_has_made_and_restarts_nothing(node: World) -> None:
    reload = "PUT /v1/agent/reload"
    node.loopback.on(reload)
    renew = RenewCertificates(node.host())
    renew()
    assert not node.paths.rabbitmq_tls.exists()
    ensure(node)
    renew()
    assert reload not in node.loopback.calls
    before = (node.paths.rabbitmq_tls / CERTIFICATE).read_text()
    node.clock.sleep(timedelta(days=30).total_seconds())
    renew()
    assert (node.paths.rabbitmq_tls / CERTIFICATE).read_text() != before
    assert node.loopback.calls.count(reload) == 1
    assert node.programs.ran("systemctl") == []


def test_a_reload_that_failed_is_repeated(node):
    ensure(node)
    node.clock.sleep(timedelta(days=30).total_seconds())
    renew = RenewCertificates(node.host())
    for _ in range(2):
        with pytest.raises(Unreachable):
            renew()
    node.loopback.on("PUT /v1/agent/reload")
    renew()


def serve(world: World) -> int:
    """A port on which the node's broker listens, as Erlang would: once."""
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(world.paths.rabbitmq_tls / TRUSTED))
    context.load_cert_chain(world.paths.rabbitmq_tls / CERTIFICATE)
    context.verify_mode = ssl.CERT_REQUIRED
    listener = socket.create_server(("127.0.0.1", 0))

    def answer() -> None:
        connection, _ = listener.accept()
        with listener, connection, contextlib.suppress(OSError), context.wrap_socket(connection, True) as secured:
            secured.recv(1)

    threading.Thread(target=answer, daemon=True).start()
    return int(listener.getsockname()[1])


def test_a_refused_certificate_is_told_from_a_broker_that_is_away(
    node: World, peer: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = socket.create_connection
    monkeypatch.setattr(socket, "create_connection", lambda address, timeout: connect(("127.0.0.1", address[1])))
    monkeypatch.setattr(handshake, "ANSWER_SECONDS", 0.2)
    ensure(node), ensure(peer)
    mine = node.paths.rabbitmq_tls
    assert handshake.refusal(PEERS[0], mine, serve(peer)) is None
    assert handshake.refusal(PEERS[0], mine, 1) is None
    assert "refused here: Hostname mismatch" in str(handshake.refusal(PEERS[1], mine, serve(peer)))
    trusted = (mine / TRUSTED).read_text()
    node.secrets.values[ARN] = ("B" * 32, "2")
    ensure(node)
    assert "refused here" in str(handshake.refusal(PEERS[0], mine, serve(peer)))
    (mine / TRUSTED).write_text(trusted)
    assert f"{PEERS[0]} refuses this node's certificate" in str(handshake.refusal(PEERS[0], mine, serve(peer)))
