"""Time and memory of a backup and a restore as the backlog grows.

    python -m benchmarks.backup --env local

It needs a deployed lab (`make deploy`). Other running labs distort the results. A small queue beside the backlog is
purged and restored alone. Then the virtual host is deleted and restored. The second table backs up tiny messages
followed by large ones.
"""

import argparse
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path

import pika
from rich.console import Console
from rich.table import Table

from benchmarks.nfs_model import use_nfs_model
from rabbitmq_ec2.cluster.backup.archive import MESSAGES
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DISCARD, UNROUTABLE
from rabbitmq_ec2.drills.application import Application
from rabbitmq_ec2.lab.hosts.host import Host
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.loadtest.fast_amqp import Publisher
from rabbitmq_ec2.operations.backup.create import create_backup
from rabbitmq_ec2.operations.backup.stored import timestamp
from rabbitmq_ec2.operations.clients.broker import amqp_parameters, broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.settings.load import load_environment

SIZE = 10_000
"""Bytes per message: random hexadecimal digits, which compress to about half."""

SMALL_QUEUE = 100
"""Messages."""

TINY, LARGE_BYTES = 500, 15_000_000

SETTLE_SECONDS = 20
"""For the broker to move what was published from memory to its segment files."""


@contextmanager
def peak_memory(pids: list[int]) -> Iterator[list[float]]:
    """The highest resident memory of each process during the block, in MB."""
    peaks, done = [0.0] * len(pids), threading.Event()

    def watch() -> None:
        while not done.wait(0.1):
            with suppress(OSError):
                peaks[:] = map(max, peaks, map(resident, pids), strict=True)

    threading.Thread(target=watch, daemon=True).start()
    yield peaks
    done.set()


def resident(pid: int) -> float:
    """In MB."""
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6


def process(host: Host, word: str) -> int:
    """The one with this in its command line."""
    for pid in host.cgroup.pids():
        with suppress(OSError):
            if word in Path(f"/proc/{pid}/cmdline").read_text():
                return pid
    raise SystemExit(f"no process {word!r} on the last node")


def fill(application: Application, count: int) -> None:
    """Publish with confirms."""
    publisher = Publisher(application.address(), "", ["backlog"], SIZE)
    for first in range(0, count, 100):
        publisher.publish((number, None, os.urandom(SIZE // 2).hex().encode()) for number in range(first, first + 100))
        while publisher.open > (300 if first + 100 < count else 0):
            if publisher.answers()[1]:
                raise SystemExit("the queue is full: raise queues.max_length_bytes")
    publisher.close()


def publish(deployment: Deployment, vhost: str, queue: str, sizes: Iterable[int]) -> None:
    """Declare a queue, and publish a message of each size."""
    with pika.BlockingConnection(amqp_parameters(deployment, vhost, "benchmark")) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare(queue, durable=True)
        for size in sizes:
            channel.basic_publish("", queue, bytes(size), pika.BasicProperties(delivery_mode=2))


def await_standard_queues(deployment: Deployment, vhost: str) -> None:
    """The agent declares them in every new virtual host."""
    api, deadline = broker_of(deployment), time.monotonic() + 180
    while not all(api.has(f"queues/{vhost}/{queue}") for queue in (DEAD_LETTER, DISCARD, UNROUTABLE)):
        if time.monotonic() > deadline:
            raise SystemExit(f"the agent has not declared the queues of {vhost}: see `rabbitmq-ec2 status`")
        time.sleep(1)


def backing_up(deployment: Deployment) -> tuple[int, int]:
    """The agent and the broker that take the backups."""
    host = max(Host.all(LabPaths.of(deployment.environment)), key=lambda one: one.spec.az)
    return process(host, "rabbitmq_ec2.node\0agent"), process(host, "beam.smp")


def restore(deployment: Deployment, vhost: str, arguments: list[str], queue: str, count: int) -> list[float]:
    """Seconds, and the peak memory of the command and of a broker. The queue must then have `count` messages."""
    scope = ["--env", deployment.environment.name, "--vhost", vhost, "--rate", "0", "--yes"]
    begun = time.monotonic()
    command = subprocess.Popen([sys.executable, "-m", "rabbitmq_ec2", "restore", *scope, *arguments], stdout=sys.stderr)
    with peak_memory([command.pid, backing_up(deployment)[1]]) as peaks:
        if command.wait():
            raise SystemExit("the restore failed")
    seconds = time.monotonic() - begun
    with pika.BlockingConnection(amqp_parameters(deployment, vhost, "benchmark")) as connection:
        if (found := connection.channel().queue_declare(queue, passive=True).method.message_count) != count:
            raise SystemExit(f"{found} of {count} messages were restored")
    return [seconds, *peaks]


def measure(deployment: Deployment, megabytes: int) -> dict[str, float]:
    """One column of the first table."""
    count, (agent, broker), api = megabytes * 1_000_000 // SIZE, backing_up(deployment), broker_of(deployment)
    with Application(deployment) as application:
        vhost = application.name
        # All other queues come first, because a new quorum queue cannot start until the backlog is in segment files.
        await_standard_queues(deployment, vhost)
        create_backup(deployment, MESSAGES)  # postpones the scheduled one
        publish(deployment, vhost, "small", [SIZE] * SMALL_QUEUE)
        fill(application, count)
        before, said = resident(broker), {}
        with peak_memory([agent, broker]) as copying:
            state = create_backup(deployment, MESSAGES, lambda line: said.update({line: time.monotonic()}))
        backup_seconds = time.monotonic() - said["started"]

        at = ["--at", timestamp(datetime.fromisoformat(state.good_at))]
        api.change("DELETE", f"queues/{vhost}/small/contents", None)
        one, *_ = restore(deployment, vhost, [*at, "--queue", "small"], "small", SMALL_QUEUE)
        api.change("DELETE", f"vhosts/{vhost}", None, timeout=60)
        everything, command, restoring = restore(deployment, vhost, [*at, "--messages"], "backlog", count)
    return {
        "backlog, MB": megabytes,
        "backup, s": backup_seconds,
        "  agent, MB": copying[0],
        "  broker before, MB": before,
        "  broker during, MB": copying[1],
        "restore, s": everything,
        "  command, MB": command,
        "  broker, MB": restoring,
        "restore of the small queue, s": one,
        "  percent of the whole restore": 100 * one / everything,
    }


def measure_large(deployment: Deployment, count: int) -> dict[str, float]:
    """One column of the second table."""
    _, broker = backing_up(deployment)
    with Application(deployment) as application:
        publish(deployment, application.name, "mixed", [10] * TINY + [LARGE_BYTES] * count)
        time.sleep(SETTLE_SECONDS)
        before = resident(broker)
        with peak_memory([broker]) as peaks:
            state = create_backup(deployment, MESSAGES)
        if state.messages < TINY + count:
            raise SystemExit(f"{state.messages:.0f} of {TINY + count} messages were saved")
    return {"messages of 15 MB": count, "broker before, MB": before, "broker during, MB": peaks[0]}


def show(small: dict[str, float], large: dict[str, float]) -> None:
    """Two columns and their ratio."""
    table = Table("", "small", "large", "ratio")
    for name, one in small.items():
        table.add_row(name, f"{one:.1f}", f"{large[name]:.1f}", f"{large[name] / one:.2f}")
    Console().print(table)


def main() -> None:
    """Measures and prints the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--megabytes", type=int, nargs=2, default=[100, 1000])
    parser.add_argument("--large-messages", type=int, nargs=2, default=[8, 64])
    arguments = parser.parse_args()
    deployment = Deployment(load_environment(arguments.env))
    use_nfs_model(deployment)
    show(*(measure(deployment, megabytes) for megabytes in arguments.megabytes))
    show(*(measure_large(deployment, count) for count in arguments.large_messages))


if __name__ == "__main__":
    main()
