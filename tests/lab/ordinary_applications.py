"""The table of test_ordinary_applications.py. Each application has a virtual host, and consumes from its `work`.

All of an application's names begin with its version `v`, so that it can start from scratch in the same virtual host.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

VERSIONS = ("first-", "restored-", "imported-")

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


def send(channel, number, exchange="", key="work", size=0, *, v, **properties):
    properties = pika.BasicProperties(delivery_mode=2, **properties)
    channel.basic_publish(exchange and v + exchange, v + key, str(number).ljust(size), properties)


@dataclass(frozen=True)
class Application:
    declare: Callable = lambda channel, v: queue(channel, v + "work")
    publish: Callable = send
    retries: bool = False
    """Whether a rejected message returns to `work`."""
    team: dict = field(default_factory=dict)
    """Its entry under `virtual_hosts`."""


def retry_by_ttl(channel, v):
    queue(channel, v + "work", **to(v + "wait"))
    queue(channel, v + "wait", **to(v + "work"), message_ttl=DELAY)


def retry_policy(name, target, **more):
    return {
        "pattern": f"^{name}$",
        "definition": {"dead-letter-exchange": "", "dead-letter-routing-key": target, **more},
    }


def retry_by_delayed_exchange(channel, v):
    delayed(channel, v + "retry")
    queue(channel, v + "work", dead_letter_exchange=v + "retry")
    channel.queue_bind(v + "work", v + "retry")


def symfony_delay(channel, number, v):
    delay = DELAY + number % 3
    queue(channel, f"{v}delay_{delay}", **to(v + "work"), message_ttl=delay, expires=delay + 10_000)
    send(channel, number, key=f"delay_{delay}", v=v)


def masstransit(channel, v):
    queue(channel, v + "work")
    for name in (v + "work", v + "Shop:Order"):
        channel.exchange_declare(name, "fanout", durable=True)
    delayed(channel, v + "Shop:Order_delay")
    channel.queue_bind(v + "work", v + "work")
    channel.exchange_bind(v + "work", v + "Shop:Order")
    channel.exchange_bind(v + "Shop:Order", v + "Shop:Order_delay")


def one_queue_too_many(channel, v):
    retry_by_delayed_exchange(channel, v)
    with pytest.raises(ChannelClosedByBroker, match=r"406.*queue limit"):
        delayed(channel.connection.channel(), v + "refused")


def with_delay(exchange):
    return lambda channel, number, v: send(channel, number, exchange, headers={"x-delay": DELAY * (number % 2)}, v=v)


def fanout_with(**arguments):
    """A publish is confirmed only if a second queue with these arguments takes it too."""

    def declare(channel, v):
        queue(channel, v + "work")
        queue(channel, v + "copy", **arguments)
        channel.exchange_declare(v + "events", "fanout", durable=True)
        for name in ("work", "copy"):
            channel.queue_bind(v + name, v + "events")

    return Application(declare, lambda channel, number, v: send(channel, number, "events", v=v))


POLICIES = {
    v + name: retry_policy(v + name, v + target, **more)
    for v in VERSIONS
    for name, target, more in (("work", "wait", {}), ("wait", "work", {"message-ttl": DELAY}))
}

APPLICATIONS = {
    "retry-by-ttl": Application(retry_by_ttl, retries=True),
    "retry-by-policy": Application(
        lambda channel, v: [queue(channel, v + name) for name in ("work", "wait")],
        retries=True,
        team={"policies": POLICIES},
    ),
    "retry-by-delay": Application(retry_by_delayed_exchange, with_delay(""), retries=True),
    "symfony": Application(publish=symfony_delay),
    "masstransit": Application(masstransit, with_delay("Shop:Order_delay")),
    "priorities": Application(
        lambda channel, v: queue(channel, v + "work", max_priority=5),
        lambda channel, number, v: send(channel, number, priority=number % 7, v=v),
    ),
    "drop-head": fanout_with(max_length=3, overflow="drop-head"),
    "limited-stream": fanout_with(queue_type="stream", max_length_bytes=50_000_000),
    "max-queues": Application(one_queue_too_many, with_delay("retry"), retries=True, team={"max_queues": 2}),
    "max-clients": Application(team={"max_connections": 1, "max_channels": 1, "max_consumers": 1}),
    "max-length": Application(lambda channel, v: queue(channel, v + "work", max_length=30, overflow="reject-publish")),
    "max-bytes": Application(
        publish=lambda channel, number, v: send(channel, number, size=30_000, v=v), team={"max_bytes": "1MiB"}
    ),
}
