"""Confirmed messages a second, as a ratio to stock RabbitMQ with the same TLS between the nodes.

    RABBITMQ=4.4.2 python -m benchmarks.plain_rates [--rounds 6] [--seconds 16] [--load NAME] [--baseline CHECKOUT]

It starts two clusters of three plain brokers on the local disk, so it needs root but no deployed lab. They take turns,
and keep running in between, so their write-ahead logs fill over the rounds. The defaults take about nine minutes.
Each queue has a publisher with confirms on its leader's node, and a consumer on the next. Every message is counted.
"""

import argparse
import multiprocessing
import os
import statistics
import sys
import time
from collections import defaultdict
from concurrent.futures import ProcessPoolExecutor
from dataclasses import astuple, dataclass

from pika import spec

from benchmarks.plain_clusters import NODES, Cluster, checkout_at, plain_cluster
from benchmarks.progress import say
from benchmarks.ratios import paired_ratio
from benchmarks.stock_brokers import OURS
from rabbitmq_ec2.loadtest.fast_amqp import Address, Consumer, Publisher
from tests.lab.deployed import PROJECT

VHOST, LAST = "benchmark", b"last"
BATCH = 200
"""The most messages in one write."""

WARM_UP_SECONDS = 2
REQUEUE_SECONDS = 0.5
"""Stock RabbitMQ can drop a closing channel's last acknowledgments, and requeues those messages within this time."""


@dataclass(frozen=True)
class Load:
    """`size` is bytes, and `unconfirmed` the most messages of each publisher."""

    queues: int
    size: int
    unconfirmed: int


LOADS = {
    "one": Load(queues=1, size=1024, unconfirmed=2000),
    "three": Load(queues=3, size=100, unconfirmed=2000),
    "single": Load(queues=3, size=1024, unconfirmed=1),
    "many": Load(queues=12, size=1024, unconfirmed=20),
    "large": Load(queues=3, size=65536, unconfirmed=50),
}


@dataclass(frozen=True)
class Run:
    """The CPU times are microseconds for each message."""

    rate: float
    broker_cpu: float
    client_cpu: float


def publish(address: Address, queue: str, load: Load, seconds: float) -> int:
    """Returns the number of messages, which are all confirmed."""
    publisher, sent = Publisher(address, "", [queue], load.size), 0
    until, batch = time.monotonic() + seconds, min(BATCH, max(1, load.unconfirmed // 4))

    def await_confirms(left: int) -> None:
        while publisher.open > left:
            if publisher.answers()[1]:
                raise ConnectionError(f"{queue} refused a message")

    while time.monotonic() < until:
        await_confirms(load.unconfirmed - batch)
        publisher.publish((number, None, b"") for number in range(batch))
        sent += batch

    publisher.publish([(0, None, LAST)])
    await_confirms(0)
    publisher.close()
    return sent + 1


def consume(address: Address, queue: str) -> int:
    """Returns the number of messages up to the last one."""
    consumer, received = Consumer(address, [queue]), 0
    while True:
        found = consumer.take()
        received += len(found)
        if found and found[-1][1].startswith(LAST):
            consumer.call(spec.Channel.Close(200, "", 0, 0), spec.Channel.CloseOk)
            consumer.close()
            return received


def node_of(index: int) -> int:
    return NODES[index % len(NODES)]


def measure(cluster: Cluster, load: Load, seconds: float) -> Run:
    """The time lasts until the consumers have every message."""
    time.sleep(REQUEUE_SECONDS)
    with cluster.brokers.channel(vhost=VHOST) as channel:
        for index in range(load.queues):
            channel.queue_purge(f"q{index}")

    cpu, clients, began = cluster.cpu_seconds(), os.times(), time.monotonic()

    with ProcessPoolExecutor(2 * load.queues, multiprocessing.get_context("fork")) as pool:
        queues = range(load.queues)
        consumers = [pool.submit(consume, cluster.address(node_of(n + 1), VHOST), f"q{n}") for n in queues]
        publishers = [pool.submit(publish, cluster.address(node_of(n), VHOST), f"q{n}", load, seconds) for n in queues]
        sent, received = (sum(one.result() for one in side) for side in (publishers, consumers))
    took = time.monotonic() - began

    if sent != received:
        sys.exit(f"{sent:,} messages were confirmed, but {received:,} delivered: see the brokers' logs")

    after = os.times()
    of_clients = after.children_user + after.children_system - clients.children_user - clients.children_system
    return Run(sent / took, 1e6 * (cluster.cpu_seconds() - cpu) / sent, 1e6 * of_clients / sent)


def compare(clusters: dict[str, Cluster], name: str, rounds: int, seconds: float) -> None:
    """The first cluster is the baseline."""
    load, runs = LOADS[name], defaultdict[str, list[Run]](list)
    for cluster in clusters.values():
        for index in range(load.queues):
            cluster.declare(node_of(index), VHOST, f"q{index}")
        measure(cluster, load, WARM_UP_SECONDS)
    flushed = {brokers: cluster.flushes() for brokers, cluster in clusters.items()}

    for number in range(rounds):
        for brokers in list(clusters)[:: -1 if number % 2 else 1]:
            runs[brokers].append(run := measure(clusters[brokers], load, seconds))
            say(f"{name}; {brokers}: {run.rate:,.0f} confirmed/s")

    print(f"{name}: {load}")
    for brokers, done in runs.items():
        rate, cpu, client = (statistics.mean(values) for values in zip(*map(astuple, done), strict=True))
        flushes = clusters[brokers].flushes() - flushed[brokers]
        print(f"  {brokers}: {rate:,.0f}/s, CPU {cpu:.0f} µs (clients {client:.0f} µs), {flushes} flushes of the log")

    baseline, ours = ([run.rate for run in runs[brokers]] for brokers in clusters)
    print(f"  ratio: {paired_ratio(ours, baseline)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=6, help="four times as many halve a ratio's interval")
    parser.add_argument("--seconds", type=float, default=16, help="of publishing in each run")
    parser.add_argument("--load", choices=list(LOADS), action="append", help="repeatable; by default one and three")
    parser.add_argument("--baseline", type=checkout_at, metavar="CHECKOUT", help="compare with its plugin, not stock")
    arguments = parser.parse_args()

    if arguments.rounds < 1 or arguments.seconds <= 0:
        parser.error("--rounds and --seconds must be above 0")

    with plain_cluster(1, arguments.baseline) as baseline, plain_cluster(2, PROJECT) as ours:
        clusters = {"baseline" if arguments.baseline else "stock": baseline, OURS: ours}
        for cluster in clusters.values():
            cluster.add_team(VHOST)
        for name in arguments.load or ("one", "three"):
            compare(clusters, name, arguments.rounds, arguments.seconds)


if __name__ == "__main__":
    main()
