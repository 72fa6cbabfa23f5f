"""What the tests of series upgrades share: release files on loopback, traffic, and an upgrade that fails."""

import contextlib
import re
import shutil
import time
from datetime import UTC, datetime
from itertools import count

import pika.exceptions
import pytest
import trustme

from rabbitmq_ec2.cluster.artifacts.verify import sha256
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX, RELEASES
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.operations import logs
from rabbitmq_ec2.operations.clients.table import NodeTable
from tests.lab.amqp_client import PERSISTENT, connected, consume
from tests.lab.observers import _Observer, serves
from tests.lab.support.publishers import Publishers
from tests.lab.upgrade.series_image import ERLANG, release_files

CRASH = re.compile(r"State machine .* terminating|initial call: (ra_|khepri|osiris)|reached_max_restart_intensity")
"""Of replicas only. RabbitMQ also logs crashed HTTP requests while a starting node has no statistics yet."""


class Payments(_Observer):
    """Commits pairs of messages in transactions, and receives them with two consumers of the same queue."""

    def __init__(self, lab):
        super().__init__(lab)
        self._credentials, self._numbers = lab.credentials(), count()
        self.committed, self.received, self.used = set(), set(), set()

    def _observe(self):
        while not self._stop.wait(0.1):
            for address in [one for found in self._addresses.values() for one in found]:
                with contextlib.suppress(pika.exceptions.AMQPError, OSError):
                    if serves(address) and not self._stop.is_set():
                        self._work(address)

    def _work(self, address):
        """For ten seconds, so that consumers come and go on nodes of both series."""
        with connected(address, self._credentials) as channel:
            channel.queue_declare("payments", durable=True)
            channel.tx_select()
            for _ in range(2):
                channel.connection.channel().basic_consume("payments", self._receive)
            end = time.monotonic() + 10
            while time.monotonic() < end and not self._stop.is_set():
                pair = next(self._numbers), next(self._numbers)
                for number in pair:
                    channel.basic_publish("", "payments", str(number).encode(), PERSISTENT)
                channel.tx_commit()
                self.committed.update(pair)
                self.used.add(channel.connection._impl.server_properties["version"])
                channel.connection.sleep(0.1)

    def _receive(self, channel, method, _, body):
        self.received.add(int(body))
        channel.basic_ack(method.delivery_tag)

    def assert_nothing_lost(self):
        assert len(self.received) > 100
        with connected(self._lab.amqp_address()[0], self._credentials) as channel:
            assert self.committed - self.received - set(consume(channel, "payments", len(self.committed))) == set()
        print(f"payments: {len(self.committed)} committed on {sorted(self.used)}")


@contextlib.contextmanager
def published_versions(directory):
    """Serves the release files. Yields a function that gives the `versions` for one RabbitMQ on Erlang 27."""
    releases, authority = shutil.copytree(release_files(), directory / "releases"), trustme.CA()
    [consul] = (ensure_image(cache_directory(), AMAZON_LINUX) / RELEASES).glob("consul_*")
    shutil.copy(consul, releases)
    authority.cert_pem.write_to_path(directory / "ca.pem")

    def release(pattern):
        [file] = releases.glob(pattern)
        version = re.search(r"\d+\.\d+\.\d+", file.name)[0]
        return {"version": version, "source": publishers.url(file.name), "sha256": sha256(file)}

    def versions(rabbitmq):
        files = {"rabbitmq": f"rabbitmq-server-{rabbitmq}-*", "erlang": f"erlang-{ERLANG}-*", "consul": consul.name}
        return {name: release(pattern) for name, pattern in files.items()}

    with contextlib.closing(Publishers(releases, authority)) as publishers, pytest.MonkeyPatch.context() as patch:
        patch.setenv("SSL_CERT_FILE", str(directory / "ca.pem"))
        yield versions


def failing_on(site, node):
    """The working tree's copy, with a bundle that fails on that node after its broker has opened the data."""
    line = "    if boot.rebuild:\n"
    failure = f"""    if host.node == "{node}":
        host.services.stop(RABBITMQ)
        host.clock.sleep(30)  # until the agent reports no version, so that only the boot can protect the data
        raise Refusal("broken on purpose", "test", "deploy another")
"""
    return site.patched("rabbitmq_ec2/node/steps/rabbitmq.py", line, failure + line)


def running_series(lab):
    """Of each node's broker, or "" where none runs."""
    reports = [NodeTable(lab.deployment).get(f"health/{node.name}") for node in lab.environment.nodes]
    return [report["versions"].get("rabbitmq", "")[:3] for report in reports]


def broker_log(lab):
    found = logs.read(lab.deployment, logs.Search(service="rabbitmq"), datetime(2020, 1, 1, tzinfo=UTC))
    return [line for _, line in found]
