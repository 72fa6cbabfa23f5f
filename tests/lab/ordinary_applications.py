"""The table of test_ordinary_applications.py. Each application has a virtual host, and consumes from its `work`."""

from collections.abc import Callable
from dataclasses import dataclass, field

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

DELAY = 20_000
"""Milliseconds for which a retry or a delayed message waits, so that an event finds messages on their way."""


def queue(channel, name, **arguments):
    """Classic queues stay on one node, because they drop a dead letter whose target is down."""
    arguments = {f"x-{key.replace('_', '-')}": value for key, value in arguments.items()}
    channel.queue_declare(name, durable=True, arguments={"x-queue-leader-locator": "client-local", **arguments})


def to(name):
    return {"dead_letter_exchange": "", "dead_letter_routing_key": name}


def delayed(channel, name, kind="fanout"):
    channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": kind})


def send(channel, number, exchange="", key="work", size=0, **properties):
    channel.basic_publish(exchange, key, str(number).ljust(size), pika.BasicProperties(delivery_mode=2, **properties))


@dataclass(frozen=True)
class Application:
    declare: Callable = lambda channel: queue(channel, "work")
    publish: Callable = send
    retries: bool = False
    """Whether a rejected message returns to `work`."""
    team: dict = field(default_factory=dict)
    """Its entry under `virtual_hosts`."""


def retry_by_ttl(channel):
    queue(channel, "work", **to("wait"))
    queue(channel, "wait", **to("work"), message_ttl=DELAY)


def retry_policy(name, target, **more):
    return {
        "pattern": f"^{name}$",
        "definition": {"dead-letter-exchange": "", "dead-letter-routing-key": target, **more},
    }


def retry_by_delayed_exchange(channel):
    delayed(channel, "retry")
    queue(channel, "work", dead_letter_exchange="retry")
    channel.queue_bind("work", "retry")


def symfony_delay(channel, number):
    delay = DELAY + number % 3
    queue(channel, f"delay_{delay}", **to("work"), message_ttl=delay, expires=delay + 10_000)
    send(channel, number, key=f"delay_{delay}")


def masstransit(channel):
    queue(channel, "work")
    for name in ("work", "Shop:Order"):
        channel.exchange_declare(name, "fanout", durable=True)
    delayed(channel, "Shop:Order_delay")
    channel.queue_bind("work", "work")
    channel.exchange_bind("work", "Shop:Order")
    channel.exchange_bind("Shop:Order", "Shop:Order_delay")


def one_queue_too_many(channel):
    retry_by_delayed_exchange(channel)
    with pytest.raises(ChannelClosedByBroker, match=r"406.*queue limit"):
        delayed(channel.connection.channel(), "refused")


def with_delay(exchange):
    return lambda channel, number: send(channel, number, exchange, headers={"x-delay": DELAY * (number % 2)})


POLICIES = {"work": retry_policy("work", "wait"), "wait": retry_policy("wait", "work", **{"message-ttl": DELAY})}

APPLICATIONS = {
    "retry-by-ttl": Application(retry_by_ttl, retries=True),
    "retry-by-policy": Application(
        lambda channel: [queue(channel, name) for name in POLICIES], retries=True, team={"policies": POLICIES}
    ),
    "retry-by-delay": Application(retry_by_delayed_exchange, with_delay(""), retries=True),
    "symfony": Application(publish=symfony_delay),
    "masstransit": Application(masstransit, with_delay("Shop:Order_delay")),
    "priorities": Application(
        lambda channel: queue(channel, "work", max_priority=5),
        lambda channel, number: send(channel, number, priority=number % 7),
    ),
    "max-queues": Application(one_queue_too_many, with_delay("retry"), retries=True, team={"max_queues": 2}),
    "max-clients": Application(team={"max_connections": 1, "max_channels": 1, "max_consumers": 1}),
    "max-length": Application(lambda channel: queue(channel, "work", max_length=30)),
    "max-bytes": Application(
        publish=lambda channel, number: send(channel, number, size=30_000), team={"max_bytes": "1MiB"}
    ),
}
