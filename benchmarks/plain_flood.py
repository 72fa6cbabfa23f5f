"""What one team's 500 publishers do to another team's confirms, and to the brokers' memory.

    RABBITMQ=4.4.2 python -m benchmarks.plain_flood [--size BYTES] [--confirms] [--stock | --checkout PATH]

It starts three plain brokers on the local disk, with TLS between them and the memory limit of a 4 GiB instance.
It needs root and up to 12 GiB of memory, but no deployed lab, and takes about two minutes.
"""

import argparse
import time
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pika
from pika import spec

from benchmarks.floods import (
    PUBLISHERS,
    QUEUE,
    QUIET,
    QUIET_LIMIT_SECONDS,
    SECONDS,
    SETTLED_SECONDS,
    VHOST,
    Flooder,
    frames,
    slowest_confirm,
)
from benchmarks.plain_clusters import NODES, Cluster, checkout_at, plain_cluster
from benchmarks.progress import say
from tests.lab.deployed import PROJECT

LARGEST = 16 * 1024**2


def stored(cluster: Cluster) -> int | None:
    """The queue's length once that stays the same, or None after QUIET_LIMIT_SECONDS. A busy queue answers 0."""
    deadline, last, since = time.monotonic() + QUIET_LIMIT_SECONDS, 0, time.monotonic()

    with cluster.brokers.channel(vhost=VHOST) as channel:
        while time.monotonic() < deadline:
            count = channel.queue_declare(QUEUE, passive=True).method.message_count or 0
            if count != last or not count:
                last, since = count, time.monotonic()
            elif time.monotonic() - since > SETTLED_SECONDS:
                return count
            channel.connection.sleep(1)
    return None


def flood(cluster: Cluster, size: int, *, confirms: bool) -> None:
    """The first broker leads both queues. The quiet team goes on until the brokers have stored what they have read."""
    for vhost, queue in ((VHOST, QUEUE), (QUIET, QUIET)):
        cluster.add_team(vhost)
        cluster.declare(NODES[0], vhost, queue)

    flooders = [Flooder(cluster.address(NODES[index % len(NODES)], VHOST)) for index in range(PUBLISHERS)]
    for flooder in flooders if confirms else ():
        flooder.call(spec.Confirm.Select(), spec.Confirm.SelectOk)

    port = cluster.address(NODES[1], QUIET).port
    quiet = pika.URLParameters(f"amqp://127.0.0.1:{port}/{QUIET}?heartbeat=0")
    quiet.blocked_connection_timeout = QUIET_LIMIT_SECONDS
    message, before, stop, done = frames(size), cluster.peak_mebibytes(), Event(), Event()

    with ThreadPoolExecutor(PUBLISHERS + 1) as pool:
        try:
            say(f"{PUBLISHERS} publishers send for {SECONDS} s")
            slowest = pool.submit(slowest_confirm, quiet, done)
            sending = [pool.submit(flooder.flood, message, stop) for flooder in flooders]
            time.sleep(SECONDS)
            stop.set()
            for one in sending:
                one.result()
            count = stored(cluster)
        finally:
            stop.set()
            done.set()

    logs = (output.read_text(errors="replace") for output in cluster.brokers.root.glob("srv/*/output"))
    print(f"the other team's longest wait: {slowest.result():.1f} s")
    print(f"peak memory of the brokers: {cluster.peak_mebibytes()} MiB, and {before} before")
    print(f"memory alarm: {'yes' if any('memory resource limit alarm set' in log for log in logs) else 'no'}")
    print("stored: still rising" if count is None else f"stored: {count:,} messages, {count * size / 1024**2:,.0f} MiB")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=1024**2, metavar="BYTES", help="of a message; by default 1 MiB")
    parser.add_argument("--confirms", action="store_true", help="the publishers ask for confirms, but await none")
    other = parser.add_mutually_exclusive_group()
    other.add_argument("--stock", action="store_true", help="flood stock RabbitMQ instead")
    other.add_argument(
        "--checkout", type=checkout_at, default=PROJECT, metavar="PATH", help="flood that clone's plugin"
    )
    arguments = parser.parse_args()

    if not 1 <= arguments.size <= LARGEST:
        parser.error(f"--size must be from 1 to {LARGEST}")

    with plain_cluster(1, None if arguments.stock else arguments.checkout) as cluster:
        flood(cluster, arguments.size, confirms=arguments.confirms)


if __name__ == "__main__":
    main()
