"""What the applications declare and publish, and what they do with a delivery.

A message's fate depends only on its number modulo `cycle`, never on timing. So one cycle without a migration shows what
must become of every later message.
"""

from unittest.mock import patch

import pika

from rabbitmq_ec2.migration.definitions.drops import HEADER_BYTES
from tests.lab import ordinary_applications
from tests.lab.migration.combinations.choices import Choice
from tests.lab.queues.combinations.features import BODY, LENGTH

DEFAULT_EXCHANGE = "amq.default"
USER = "shop"
WINDOW = 25
"""Unfinished messages at which a producer waits."""

ORDINARY = [name for name in ordinary_applications.APPLICATIONS if name not in ("max-queues", "max-clients")]
"""The other two exist to reach limits that only a deployment sets."""
NEED_DELAYED_EXCHANGE = ("retry-by-delay", "masstransit")


def application(text, prefix, pace):
    """`text` is a `Choice`, or the name of an ordinary application with habits, as in `symfony type=quorum`."""
    name, _, habits = text.partition(" ")
    if name in ORDINARY:
        return Ordinary(name, Choice.parse(f"0 {habits}"), prefix, pace)
    return Generated(Choice.parse(text), prefix, pace)


def ordinary_delays(pace):
    return patch.object(ordinary_applications, "DELAY", pace.delay * 1000)


def _has_died(properties):
    return "x-death" in (properties.headers or {})


class Ordinary:
    """One of tests/lab/ordinary_applications.py."""

    cycle = 2 * 3 * 7
    window = WINDOW
    expects_refusals = False
    other_queues = ()

    def __init__(self, name, choice, prefix, pace):
        self.choice = choice
        self.work = prefix + "work"
        self._prefix = prefix
        self._pace = pace
        self._application = ordinary_applications.APPLICATIONS[name]

        exchange = {"masstransit": "Shop:Order_delay", "drop-head": "events", "limited-stream": "events"}.get(name)
        self.exchange = prefix + exchange if exchange else DEFAULT_EXCHANGE

    def policies(self):
        if "policies" in self._application.team:
            wait = self._prefix + "wait"
            delay = {"message-ttl": self._pace.delay * 1000}
            yield self.work, ordinary_applications.retry_policy(self.work, wait)["definition"]
            yield wait, ordinary_applications.retry_policy(wait, self.work, **delay)["definition"]

    def declare(self, channel):
        self._application.declare(channel, self._prefix)

    def publish(self, channel, number):
        self._application.publish(channel, number, v=self._prefix)

    def verdict(self, number, properties):
        fails = self._application.retries and number % 3 == 0 and not _has_died(properties)
        return "reject" if fails else "ack"


class Generated:
    """The queue `work` with the chosen features, beside a healthy subscriber and a queue for dead letters."""

    cycle = 12

    def __init__(self, choice, prefix, pace):
        self.choice = choice
        self.work = prefix + "work"
        self._prefix = prefix
        self._pace = pace
        self._has = has = choice.has

        self._first_exchange = prefix + ("front" if has("route", "chain", "alternate") else "events")
        self._is_direct = has("route", "default") and not has("delayed_exchange")
        self.exchange = prefix + "later" if has("delayed_exchange") else self._first_exchange
        if self._is_direct:
            self.exchange = DEFAULT_EXCHANGE

        # A queue that drops its head, or to which messages return, would lose some whenever it is full.
        returns = has("dlx", "loop", "long-loop", "self") or has("failure", "republish") or has("delayed_exchange")
        self.expects_refusals = has("limit") and not (has("drop_head") or has("policy_drop_head") or returns)
        self.window = LENGTH - 2 if has("limit") and not self.expects_refusals else WINDOW

        has_subscriber = not (has("route", "default", "hash") or has("failure", "republish"))
        self._subscriber = prefix + "subscriber" if has_subscriber else None
        self.dead = prefix + "dead" if has("dlx", "at-least-once", "at-most-once") else None
        self.other_queues = [queue for queue in (self._subscriber, self.dead) if queue]

    def _settings(self):
        settings = self.choice.features.settings()
        for key in settings.keys() & {"message-ttl", "expires", "consumer-timeout"}:
            settings[key] = self._pace.lifetime * 1000

        if self._has("limit", "bytes") and not self.expects_refusals:  # its window must fit as a quorum queue counts it
            settings["max-length-bytes"] = LENGTH * (len(BODY) + HEADER_BYTES)
        if self._has("dlx"):
            settings["dead-letter-exchange"] = self._prefix + "failed"
        if self._has("limit") or self._has("dlx"):
            settings.setdefault("x-overflow", "reject-publish")  # which is not the default of stock RabbitMQ
        if self._has("type", "classic"):
            settings.pop("dead-letter-strategy", None)
        return settings

    def policies(self):
        definition = {key: value for key, value in self._settings().items() if not key.startswith("x-")}
        if self._has("policy") and definition:
            yield self.work, definition

    def declare(self, channel):
        settings = self._settings()
        arguments = {key: value for key, value in settings.items() if key.startswith("x-")}
        if not self._has("policy"):
            arguments |= {f"x-{key}": value for key, value in settings.items() if key not in arguments}

        channel.queue_declare(self.work, durable=True, arguments=arguments)
        for queue in self.other_queues:
            channel.queue_declare(queue, durable=True)

        if not self._is_direct:
            self._declare_route(channel)
        if self._has("dlx"):
            self._declare_dead_lettering(channel, settings["dead-letter-exchange"])

    def _declare_route(self, channel):
        kind, key, arguments = {
            "headers": ("headers", "", {"x-match": "all", "shop": "books"}),
            "hash": ("x-consistent-hash", "1", None),
        }.get(self.choice.habits["route"], ("topic", "order.*", None))

        events = self._prefix + "events"
        channel.exchange_declare(events, kind, durable=True)
        channel.queue_bind(self.work, events, key, arguments)
        if self._subscriber:
            channel.queue_bind(self._subscriber, events, "subscriber" if self._has("route", "cc") else key, arguments)

        if self._has("route", "chain"):
            channel.exchange_declare(self._first_exchange, "fanout", durable=True)
            channel.exchange_bind(events, self._first_exchange)
        elif self._has("route", "alternate"):
            arguments = {"alternate-exchange": events}
            channel.exchange_declare(self._first_exchange, "direct", durable=True, arguments=arguments)

        if self._has("delayed_exchange"):
            ordinary_applications.delayed(channel, self.exchange)
            channel.exchange_bind(self._first_exchange, self.exchange)

    def _declare_dead_lettering(self, channel, exchange):
        """Each step routes by the message's own key, so one that lost its key goes missing."""

        def route(source, queue):
            channel.exchange_declare(source, "topic", durable=True)
            channel.queue_bind(queue, source, self.work if self._is_direct else "order.*")

        for stage in range(self._has("dlx", "loop") + 2 * self._has("dlx", "long-loop")):
            queue = f"{self._prefix}wait{stage}"
            arguments = {"x-message-ttl": self._pace.delay * 500, "x-dead-letter-exchange": f"{queue}-over"}
            channel.queue_declare(queue, durable=True, arguments=arguments)
            route(exchange, queue)
            exchange = f"{queue}-over"

        if self._has("dlx", "unroutable"):
            channel.exchange_declare(exchange, "topic", durable=True)
        else:
            route(exchange, self.dead or self.work)

    def publish(self, channel, number):
        step = number % self.cycle
        headers = {"shop": "books", "lines": [step, {"gift": True}]}
        properties = pika.BasicProperties(
            delivery_mode=2, content_type="text/plain", correlation_id=f"step {step}", timestamp=step, headers=headers
        )
        if self._has("priority"):
            properties.priority = (None, 0, 5, 9)[step % 4]
        if self._has("ttl", "message") and step % 2:
            properties.expiration = str(self._pace.lifetime * 1000)
        if self._has("user_id", "yes"):
            properties.user_id = USER
        if self._has("delayed_exchange"):
            headers["x-delay"] = self._pace.delay * 1000 if step == 0 else 0
        if self._has("route", "cc"):
            headers["CC"] = ["subscriber"]

        exchange, key = ("", self.work) if self._is_direct else (self.exchange, f"order.{step}")
        channel.basic_publish(exchange, key, str(number).ljust(len(BODY)), properties)

    def verdict(self, number, properties):
        if _has_died(properties) or "retried" in properties.headers:
            return "ack"

        step = number % self.cycle
        if step % 4 == 2 and self._has("failure", "republish"):
            return "republish"
        if self._has("auto_ack"):
            return "ack"
        if step % 4 == 2 and self._has("failure", "requeue"):
            return "requeue"
        if step % 4 == 1 and self._has("dlx") and not self._has("dlx", "unroutable"):
            return "reject"
        if step == 3 and self._has("delivery_limit", "low") and self.dead:
            return "poison"
        return "ack"
