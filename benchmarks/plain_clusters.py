"""Three plain brokers on this machine, with the nodes' TLS between them: as this project, or as stock RabbitMQ."""

# The tests' helpers have no annotations.
# mypy: allow-untyped-calls

import os
import re
import shutil
import tempfile
from argparse import ArgumentTypeError
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from unittest import mock

import trustme

from rabbitmq_ec2.loadtest.fast_amqp import Address
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.deployed import PROJECT
from tests.lab.support import brokers as plain
from tests.lab.teams.test_team_limits import deploy

NODES = (1, 2, 3)

KEPT = re.compile(r"^(quorum_queue\.|heartbeat|consumer_timeout|collect_statistics_interval).*\n", re.MULTILINE)
"""The lines of the nodes' rabbitmq.conf that affect a running queue."""

WATERMARK = f"vm_memory_high_watermark.absolute = {int(0.6 * 4 * 1024**3)}\n"
"""That of a 4 GiB instance."""


@dataclass(frozen=True)
class Cluster:
    brokers: plain.Brokers

    def address(self, node: int, vhost: str) -> Address:
        port = self.brokers.port(plain.AMQP, node)
        return Address("127.0.0.1", port, "guest", "guest", vhost, timeout=60, answer_timeout=120)

    def add_team(self, vhost: str) -> None:
        """On this project's brokers, it gets the policies that an agent would set."""
        if NAME in self.brokers.plugins:
            deploy(self.brokers, vhost)
        else:
            self.brokers.api("PUT", f"vhosts/{vhost}", {})

    def declare(self, node: int, vhost: str, queue: str) -> None:
        """A quorum queue that this node leads."""
        with self.brokers.channel(node, vhost=vhost) as channel:
            channel.queue_declare(queue, durable=True, arguments={"x-queue-leader-locator": "client-local"})

    def processes(self) -> list[Path]:
        """The brokers' directories in /proc."""
        below = (one for started in self.brokers.processes.values() for one in _descendants(started.pid))
        return [one for one in below if (one / "comm").read_text().startswith("beam")]

    def cpu_seconds(self) -> float:
        stats = ((one / "stat").read_text().rpartition(")")[2].split() for one in self.processes())
        return sum(int(stat[11]) + int(stat[12]) for stat in stats) / os.sysconf("SC_CLK_TCK")

    def peak_mebibytes(self) -> list[int]:
        """Each broker's most resident memory since it started."""
        statuses = ((one / "status").read_text() for one in self.processes())
        return [int(status.partition("VmHWM:")[2].split()[0]) // 1024 for status in statuses]

    def flushes(self) -> int:
        """How often the first broker's write-ahead log of the quorum queues has been full."""
        return max(int(file.stem) for file in (self.brokers.root / "srv/1/data").glob("*/quorum/*/*.wal")) - 1


def checkout_at(argument: str) -> Path:
    if not Path(argument, "plugin/src").is_dir():
        raise ArgumentTypeError(f"{argument} has no plugin/src; give the root of a clone")
    return Path(argument)


def _descendants(pid: int) -> Iterator[Path]:
    for children in Path(f"/proc/{pid}/task").glob("*/children"):
        for child in children.read_text().split():
            yield Path(f"/proc/{child}")
            yield from _descendants(int(child))


def _write_settings(directory: Path, checkout: Path | None) -> None:
    """`directory` is the brokers' /etc/rabbitmq."""
    userdata = (checkout or PROJECT) / "userdata/rabbitmq"
    for below in ("tls", "conf.d"):
        (directory / below).mkdir(parents=True, exist_ok=True)

    authority = trustme.CA()
    authority.cert_pem.write_to_path(str(directory / "tls/authority.pem"))
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(str(directory / "tls/node.pem"))
    shutil.copy(userdata / "distribution.config", directory)

    flags = [line for line in (userdata / "rabbitmq-env.conf").read_text().splitlines() if line.startswith("SERVER_")]
    (directory / "rabbitmq-env.conf").write_text("".join(f"{one}\n" for one in flags if checkout or "inet_tls" in one))

    kept = [line[0] for line in KEPT.finditer((userdata / "rabbitmq.conf").read_text())] if checkout else []
    (directory / "conf.d/benchmark.conf").write_text("".join([WATERMARK, *kept]))


@contextmanager
def plain_cluster(number: int, checkout: Path | None) -> Iterator[Cluster]:
    """With the plugin and settings of a checkout, or else stock. Clusters that run at once need different numbers."""

    class Configured(plain.Brokers):
        def start(self, number: int) -> None:
            if not self.processes:
                _write_settings(self.root / "etc/rabbitmq", checkout)
            super().start(number)

    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="benchmark-")))
        starting = plain.plain_brokers(
            plain.broker_image(), directory, len(NODES), plugins=[NAME] if checkout else [], cluster=number
        )
        with mock.patch.multiple(plain, Brokers=Configured, PROJECT=checkout or PROJECT):
            cluster = Cluster(stack.enter_context(starting))

        with_tls = [one for one in cluster.processes() if b"inet_tls" in (one / "cmdline").read_bytes()]
        if len(with_tls) != len(NODES):
            raise SystemExit("the brokers run without TLS: see whether they still read /etc/rabbitmq/rabbitmq-env.conf")
        yield cluster
