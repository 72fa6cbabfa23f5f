"""Fills a virtual host with seeded, unusual objects: whatever names, arguments and headers the broker accepts."""

import struct
from collections import Counter
from contextlib import ExitStack, contextmanager, suppress
from copy import copy
from dataclasses import dataclass
from random import Random
from unittest.mock import patch
from urllib.parse import quote

import pika
import pika.data
from pika.exceptions import AMQPChannelError, AMQPConnectionError, AMQPError

from rabbitmq_ec2.cluster.errors import Rejected, Unreachable
from rabbitmq_ec2.drills.crashes import Pattern

FAR_TIMER = Pattern("ra_server_proc", "erlang.start_timer.*ra_server", loops=True)
"""The crash report of a queue whose deadline overflows a timer."""
UNLISTABLE = (
    Pattern("request_process", "invalid_byte.*thoas_encode"),
    Pattern("request_process", "json:unexpected_utf8"),  # 4.4
    Pattern("request_process", "rabbit_mgmt_format:pack_binding_props"),
    Pattern("request_process", "list_to_binary.*in call from rabbit_mgmt_util"),
)
"""The crash reports of management requests that list such objects, or name one in a refusal."""

LATIN_1 = b"caf\xe9"
TEXTS = (
    ".",
    "..",
    "a~b",
    "~",
    "/",
    "%2F",
    "%",
    "a b+c",
    "?#&=",
    '"\\',
    "} 1",
    "\0",
    "\t\x1b[2J",
    "[red]",
    "{{x}}",
    "é😀",
)
TEXTS += ("\u2028", "\ufffe", "(", "*.#", "null", "undefined", "-1", "é" * 60, "x" * 200)
BYTES = (LATIN_1, b"\xff\xfe", b"\xed\xa0\x80", b"\xc3")
NUMBERS = (0, 1, -1, 2, 255, 2**31, 2**32, 2**53 + 1, 2**63 - 1, -(2**63))

QUEUE_ARGUMENTS = (
    *("message-ttl", "expires", "max-length", "max-length-bytes", "max-priority", "delivery-limit", "overflow"),
    *("dead-letter-exchange", "dead-letter-routing-key", "dead-letter-strategy", "single-active-consumer"),
    *("quorum-initial-group-size", "quorum-target-group-size", "initial-cluster-size", "queue-leader-locator"),
    *("max-age", "stream-max-segment-size-bytes", "stream-filter-size-bytes", "consumer-timeout", "queue-version"),
    *("delayed-retry-type", "delayed-retry-min", "delayed-retry-max", "consumer-disconnected-timeout"),
)
WORDS = ("drop-head", "reject-publish", "at-least-once", "all", "1D", "0s", "balanced", "dead-letter", "")
HEADERS = (
    "x-death",
    "x-delay",
    "x-delivery-count",
    "x-first-death-queue",
    "x-last-death-reason",
    "x-opt-delivery-time",
)
HEADERS += ("x-stream-offset", "x-stream-filter-value", "x-failed-queue", "x-failed-at", "CC", "BCC")
EXCHANGE_TYPES = ("direct", "fanout", "topic", "headers", "x-delayed-message")


@dataclass(frozen=True)
class Field:
    """An encoded field value. pika by itself writes few of the AMQP types."""

    raw: bytes


def sized(tag, content):
    return Field(tag + struct.pack(">I", len(content)) + content)


def nested(depth):
    field = Field(b"V")
    for _ in range(depth):
        field = sized(b"F", b"\1k" + field.raw)
    return field


@contextmanager
def typed_fields():
    """Lets pika encode a Field."""
    encode = pika.data._encode_value

    def encode_value(pieces, value, depth):
        if not isinstance(value, Field):
            return encode(pieces, value, depth)
        pieces.append(value.raw)
        return len(value.raw)

    with patch.object(pika.data, "_encode_value", encode_value):
        yield


class OddObjects(ExitStack):
    """Its connections, with their consumers and exclusive queues, stay open until the context ends.

    `parameters` and `broker` are of a user who has the virtual host and the policymaker tag.
    """

    def __init__(self, seed, parameters, broker):
        super().__init__()
        self.random, self.parameters, self.broker = Random(seed), parameters, broker
        self.accepted, self.history = Counter(), []
        self.queues, self.exchanges = [], ["amq.headers", "amq.topic"]
        self._channel = None

    def fill(self, count):
        """The objects that are known to break listings, and then `count` random attempts."""
        with typed_fields():
            for action in (self.known, *self.random.choices(self.actions(), k=count)):
                try:
                    action()
                    self.accepted[action.__name__] += 1
                except (AMQPChannelError, AMQPConnectionError, Unreachable) as error:
                    if action == self.known:
                        raise
                    self.history.append(f"  refused: {error!r}"[:200])

    def actions(self):
        return (
            *[self.queue] * 4,
            self.exchange,
            self.binding,
            self.binding,
            self.consumer,
            self.by_http,
            self.delivery,
            *[self.message] * 3,
        )

    def connect(self, properties=None):
        parameters = copy(self.parameters)
        parameters.client_properties, parameters.heartbeat = properties, 0
        connection = pika.BlockingConnection(parameters)
        self.callback(self._close, connection)
        return connection.channel()  # without confirms, which a crashed queue would never send

    def _close(self, connection):
        with suppress(AMQPError):
            connection.close()

    def call(self, method, *arguments, **more):
        self.history.append((method, arguments, repr(more)[:300]))
        if not (self._channel and self._channel.is_open):
            if self._channel:
                self._close(self._channel.connection)
            self._channel = self.connect()
        getattr(self._channel, method)(*arguments, **more)
        self._channel.basic_qos()  # raises if a publish has closed the channel

    def put(self, kind, name, body):
        self.history.append((kind, name, body))
        self.broker.change("PUT", f"{kind}/{quote(self.parameters.virtual_host, safe='')}/{quote(name, safe='')}", body)

    def known(self):
        self.call("queue_declare", "latin", durable=True, arguments={LATIN_1: "yes"})
        self.call("queue_declare", "deep", durable=True, arguments={"k": nested(10_000)})
        self.call(
            "queue_declare", "..", durable=True, arguments={"x-queue-type": "stream", "x-initial-cluster-size": 1}
        )
        self.call("exchange_declare", "latin", durable=True, arguments={LATIN_1: "yes"})
        self.call("queue_bind", "latin", "amq.headers", "", {LATIN_1: "yes"})
        self.call("queue_bind", "latin", "amq.match", "a~b", {"k": 1})
        with suppress(Rejected):  # from 4.3.9 on
            self.put("queues", LATIN_1, {"durable": True, "arguments": {"x-queue-type": "classic"}})
        policy = {"pattern": "^latin$", "definition": {"max-length": 5}, "priority": 0, "apply-to": "queues"}
        self.put("policies", LATIN_1, policy)
        self.put("parameters/operator_policy", LATIN_1, {"value": policy})
        channel = self.connect({LATIN_1: "yes", "connection_name": sized(b"S", LATIN_1)})
        channel.basic_consume("latin", print, arguments={LATIN_1: "yes"})

    def crash(self, queue, evaluate):
        """No known value crashes a queue, so this stops its replicas as Ra would, and turns their restarts off."""
        self.call("queue_declare", queue, durable=True)
        evaluate(
            "Nodes = rabbit_nodes:list_running(),"
            "erpc:multicall(Nodes, application, set_env, [rabbitmq_quorum_delayed_exchange, off, [quorum_repair]]),"
            f"[ok = ra:stop_server(quorum_queues, {{'{self.parameters.virtual_host}_{queue}', N}}) || N <- Nodes]."
        )

    def name(self):
        return self.random.choice(TEXTS) + self.random.choice(("", str(self.random.randrange(100))))

    def key(self):
        return self.random.choice(BYTES) if self.random.random() < 0.3 else self.name()

    def value(self, depth=0):
        pick = self.random.choice
        kind = pick("SSxllbBsuIiTtVdfD" + "FA" * (depth < 3))
        if kind in "Sx":
            text = pick((self.key(), pick(WORDS)))
            return sized(kind.encode(), text if isinstance(text, bytes) else text.encode())
        if kind == "A":
            return sized(b"A", b"".join(self.value(depth + 1).raw for _ in range(self.random.randrange(3))))
        if kind == "F":
            pieces = []
            pika.data.encode_table(pieces, self.table(depth=depth + 1))
            return Field(b"F" + b"".join(pieces))
        if kind in "df":
            return Field(kind.encode() + struct.pack(f">{kind}", pick((0.0, -1.5, 1e38, 1e-38))))
        size = {"V": 0, "b": 1, "B": 1, "t": 1, "s": 2, "u": 2, "I": 4, "i": 4, "D": 5, "l": 8, "T": 8}[kind]
        return Field(kind.encode() + (pick(NUMBERS) % 256**size).to_bytes(size, "big"))

    def table(self, meaningful=(), depth=0):
        """Names that mean something to the broker mostly get a value of a type that it accepts."""
        found = {self.key(): self.value(depth) for _ in range(self.random.randrange(3))}
        for name in self.random.sample(meaningful, self.random.randrange(3) if meaningful else 0):
            number = Field(b"l" + struct.pack(">q", self.random.choice(NUMBERS)))
            found[name] = self.random.choice((number, number, self.random.choice(WORDS), self.value()))
        return found

    def queue(self):
        name, kind = self.name(), self.random.choice(("quorum", "quorum", "classic", "stream"))
        arguments = self.table([f"x-{one}" for one in QUEUE_ARGUMENTS]) | {"x-queue-type": kind}
        self.call("queue_declare", name, durable=True, arguments=arguments)
        self.queues.append(name)

    def exchange(self):
        name, arguments = (
            self.name(),
            {"x-delayed-type": "topic"} | self.table(("alternate-exchange", "x-delayed-type")),
        )
        self.call("exchange_declare", name, self.random.choice(EXCHANGE_TYPES), durable=True, arguments=arguments)
        self.exchanges.append(name)

    def binding(self):
        kind, targets = self.random.choice((("queue", [*self.queues, "deep"]), ("exchange", self.exchanges)))
        ends = self.random.choice(targets), self.random.choice(self.exchanges)
        self.call(f"{kind}_bind", *ends, self.name(), self.table(("x-match", "x-other")))

    def consumer(self):
        self.history.append("consumer")
        channel = self.connect(self.table(("connection_name", "product")))
        queue = channel.queue_declare("", exclusive=True, arguments=self.table()).method.queue
        channel.basic_consume(queue, print, consumer_tag=self.name(), arguments=self.table(("x-priority", "x-other")))

    def by_http(self):
        name = self.random.choice(BYTES) + self.name().encode()
        kind = self.random.choice(("quorum", "classic", "stream"))
        policy = {"pattern": self.name(), "definition": {"message-ttl": self.random.choice((*NUMBERS, 10**700))}}
        bodies = {
            "queues": {"durable": True, "arguments": {"x-queue-type": kind}},
            "exchanges": {"durable": True, "type": "fanout"},
            "policies": policy,
        }
        collection = self.random.choice(list(bodies))
        self.put(collection, name, bodies[collection])

    def message(self):
        properties = pika.BasicProperties(
            headers=self.table(HEADERS), message_id=self.key(), expiration=self.random.choice((None, None, "0"))
        )
        to_queue = "", self.random.choice([*self.queues, "dead-letter"])
        route = self.random.choice((to_queue, to_queue, (self.random.choice(self.exchanges), self.key())))
        self.call("basic_publish", *route, self.random.choice(BYTES), properties)

    def delivery(self):
        """A consumer holds a message, or returns it, so that the queue's timers and dead-lettering run."""
        queue, outcome = self.random.choice([*self.queues, "latin"]), self.random.choice(("hold", "requeue", "reject"))
        self.call("basic_publish", "", queue, b"", pika.BasicProperties(headers=self.table()))
        self.history.append((outcome, queue))
        channel = self.connect()
        channel.basic_qos(prefetch_count=1)
        method, _, _ = next(channel.consume(queue, inactivity_timeout=0.2))
        if method and outcome != "hold":
            channel.basic_reject(method.delivery_tag, requeue=outcome == "requeue")
