"""One step of the fault `redeclare_during`, in a process that can reach a node's own address.

Settings come on standard input. It prints the bodies that it has read from each queue, as JSON.
"""

import json
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import pika
from pika.adapters.blocking_connection import BlockingChannel

from rabbitmq_ec2.drills.clients import Endpoint

ARGUMENTS = {"x-queue-type": "quorum", "x-queue-leader-locator": "client-local"}

READ_LIMIT, QUIET = 30.0, 1.0
"""Seconds for the expected number of messages, and in which no further one may come."""


def replace(channel: BlockingChannel, queue: str, bodies: Sequence[str]) -> None:
    """Deletes the queue if it exists. The new one has its leader on the channel's node."""
    channel.queue_delete(queue)
    channel.queue_declare(queue, durable=True, arguments=ARGUMENTS)
    for body in bodies:
        channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2), mandatory=True)


def read(channel: BlockingChannel, queue: str, count: int) -> list[str]:
    """As a consumer, which gets its messages from the replica on its own node."""
    bodies: list[str] = []
    tag = channel.basic_consume(queue, lambda *delivery: bodies.append(delivery[3].decode()), auto_ack=True)

    deadline = time.monotonic() + READ_LIMIT
    while len(bodies) < count and time.monotonic() < deadline:
        channel.connection.process_data_events(0.1)
    channel.connection.sleep(QUIET)

    channel.basic_cancel(tag)
    return bodies


def run(channel: BlockingChannel, step: str, queues: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    """`step` is `replace`, `read` or `delete`. `queues` has the bodies to publish, or those that are expected."""
    if step == "read":
        return {queue: read(channel, queue, len(bodies)) for queue, bodies in queues.items()}

    if step == "delete":
        for queue in queues:
            channel.queue_delete(queue)
        return {}

    channel.confirm_delivery()
    for queue, bodies in queues.items():
        replace(channel, queue, bodies)
    return {}


def main() -> None:
    """`node` counts from 0, in the order of the nodes' names."""
    settings = json.loads(sys.stdin.readline())
    step = settings.pop("step")
    queues = settings.pop("queues")
    node = settings.pop("node")

    with Endpoint(Path(settings.pop("addresses")), **settings).connect(node) as connection:
        print(json.dumps(run(connection.channel(), step, queues)), flush=True)


if __name__ == "__main__":
    main()
