"""A queue that gets more than it may hold."""

import time

import pika
from pika.exceptions import NackError

from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.drills.cluster import WatchedCluster
from rabbitmq_ec2.drills.faults import Fault, Options
from rabbitmq_ec2.operations.clients.broker import amqp_parameters, broker_of
from rabbitmq_ec2.operations.errors import OperationError

QUEUE = "drill-flood"

CAP = 20_000
"""Messages. Small, so that it is reached within seconds; what happens at a cap does not depend on its size."""

MOST = 500_000
"""Messages that are sent at all."""

DELAYED_BATCH, DELAYED_PAUSE = 500, 0.5
"""Messages, and seconds between batches: up to 1,000 a second."""

BODY = b"x" * 1024


def fill_queue(seconds: float) -> Fault:
    """Nobody consumes, and a publisher that waits for nothing goes on for a while after the queue is full."""

    def fault(cluster: WatchedCluster, _: Options) -> None:
        with pika.BlockingConnection(amqp_parameters(cluster.deployment, "/", QUEUE)) as connection:
            channel, properties = connection.channel(), pika.BasicProperties(delivery_mode=2)
            arguments = {"x-queue-type": "quorum", "x-max-length": CAP, "x-overflow": "reject-publish"}
            channel.queue_declare(QUEUE, durable=True, arguments=arguments)
            try:
                cluster.mark(f"a queue without a consumer is filled: at most {CAP} messages")
                sent, end = 0, time.monotonic() + seconds
                while sent < MOST and time.monotonic() < end:
                    channel.basic_publish("", QUEUE, BODY, properties)
                    sent += 1
                held = channel.queue_declare(QUEUE, passive=True).method.message_count
                cluster.mark(f"it holds {held} of {sent} messages")
            finally:
                channel.queue_delete(QUEUE)

    return fault


def fill_delayed_exchange(seconds: float) -> Fault:
    """Delayed messages come due for a full queue. They must stop at the exchange's cap, which is lowered to CAP."""

    def fault(cluster: WatchedCluster, _: Options) -> None:
        broker = broker_of(cluster.deployment)
        policy = broker.get("operator-policies/%2F/delayed-messages", dict)
        policy["definition"]["max-length"] = CAP
        policy["priority"] += 1
        broker.change("PUT", f"vhosts/{QUEUE}", {})
        try:
            broker.change("PUT", f"operator-policies/{QUEUE}/{QUEUE}", policy)
            cluster.mark(f"delayed messages pile up behind a full queue: at most {CAP}")
            with pika.BlockingConnection(amqp_parameters(cluster.deployment, QUEUE, QUEUE)) as connection:
                sent, nacks = _publish_delayed(connection, seconds)
            held = broker.get(f"queues/{QUEUE}/{DELAYED}{QUEUE}", dict)["messages"]
            memory = max(node["mem_used"] / node["mem_limit"] for node in broker.get("nodes", list))
            outcome = f"{held} of {sent} wait, {nacks} probes got a nack, memory is at {memory:.0%} of the watermark"
            cluster.mark(outcome)
        finally:
            broker.change("DELETE", f"vhosts/{QUEUE}", None, timeout=60)
        if not nacks or memory >= 1:
            raise OperationError(f"the cap did not push back: {outcome}", "Check the operator policy delayed-messages.")

    return fault


def _publish_delayed(connection: pika.BlockingConnection, seconds: float) -> tuple[int, int]:
    """Returns the number of messages sent and of nacks. Only one probe in each batch asks for a confirm."""
    flood, probe = connection.channel(), connection.channel()
    probe.confirm_delivery()
    flood.exchange_declare(QUEUE, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    flood.queue_declare(QUEUE, durable=True, arguments={"x-max-length": 100, "x-overflow": "reject-publish"})
    flood.queue_bind(QUEUE, QUEUE)
    properties = pika.BasicProperties(delivery_mode=2, headers={"x-delay": 1000})
    sent, nacks, end = 0, 0, time.monotonic() + seconds
    while time.monotonic() < end:
        for _ in range(DELAYED_BATCH - 1):
            flood.basic_publish(QUEUE, "", BODY, properties)
        try:
            probe.basic_publish(QUEUE, "", BODY, properties)
        except NackError:
            nacks += 1
        sent += DELAYED_BATCH
        if not nacks and sent < 2 * CAP:  # the time counts from the first nack, however slow the machine is
            end = time.monotonic() + seconds
        connection.sleep(DELAYED_PAUSE)
    return sent, nacks
