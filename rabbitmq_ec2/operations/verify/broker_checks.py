"""What docs/queues.md and docs/delayed-messages.md promise to applications. Each check raises CheckError."""

import time
from typing import Any, NamedTuple

import pika
from pika.adapters.blocking_connection import BlockingChannel
from pika.exceptions import ChannelClosedByBroker, NackError

from rabbitmq_ec2.cluster.amqp import Endpoint
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DELAYED, operator_policies
from rabbitmq_ec2.cluster.probe import CLOCK_SKEW_SECONDS, probe
from rabbitmq_ec2.cluster.protocols import PROTOCOLS
from rabbitmq_ec2.operations.clients.broker import amqp_parameters
from rabbitmq_ec2.operations.status.survey import BrokerView
from rabbitmq_ec2.operations.status.virtual_hosts import stopped_virtual_hosts
from rabbitmq_ec2.operations.verify.sandbox import TAG, CheckError, Sandbox, require
from rabbitmq_ec2.settings.live_settings import declarations

_PLAIN = ("http:", *(f"{protocol.plain.scheme}:" for protocol in PROTOCOLS))

BODIES = [str(number) for number in range(20)]


class Delivery(NamedTuple):
    """A received message; `at` is on the monotonic clock."""

    body: str
    headers: dict[str, Any]
    at: float


def tls(box: Sandbox) -> str | None:
    """Connecting verifies the chain and the host name. Returns a note about listeners without TLS."""
    with box.channel():
        plain = [url for url in box.deployment.endpoints().values() if url.startswith(_PLAIN)]
    verified = "the AMQP certificate is valid; " if box.deployment.environment.access.amqp.tls else ""
    return f"{verified}not encrypted: {', '.join(plain)}" if plain else None


def service(box: Sandbox) -> None:
    """Runs the checks of the nodes' probe through the load balancer."""
    to = amqp_parameters(box.deployment, box.vhost, TAG, prefer_tls=True)
    user, tls = box.deployment.credentials("administrator"), to.ssl_options
    secured = (tls.context, tls.server_hostname) if tls else (None, None)
    endpoint = Endpoint(to.host, to.port, box.vhost, user.username, user.password, *secured)
    with box.channel():  # waits until the virtual host is ready
        probe(endpoint, "probe", delays=box.has_plugin)


def virtual_hosts(box: Sandbox) -> None:
    """Unlike the other checks, this one reads the state of the teams' own virtual hosts."""
    stopped = stopped_virtual_hosts(box.broker)
    require(not stopped, "; ".join(stopped))


def quorum_queues(box: Sandbox) -> None:
    """A queue declared without a type."""
    with box.channel() as channel:
        _fill(channel, "default")
        _require_replicated(box, "default", "quorum")
        _expect(box, channel, _subscribe(channel, "default"), BODIES)


def streams(box: Sandbox) -> None:
    """Two consumers read the same messages."""
    with box.channel() as channel:
        _fill(channel, "stream", {"x-queue-type": "stream"})
        _require_replicated(box, "stream", "stream")
        channel.basic_qos(prefetch_count=2 * len(BODIES))
        for offset in (0, 10):
            received = _subscribe(channel, "stream", arguments={"x-stream-offset": offset})
            _expect(box, channel, received, BODIES[offset:])


def delayed_exchange(box: Sandbox) -> str | None:
    """Returns a note if the exchange type is optional and absent."""
    archived = box.deployment.environment.versions.delayed_plugin
    if archived and not archived.required and "x-delayed-message" not in box.broker.exchange_types():
        return "not checked: the optional plugin is not installed"
    with box.channel() as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})
        channel.queue_declare("due", durable=True)
        channel.queue_bind("due", "later", "due.*")
        received, sent = _subscribe(channel, "due"), {}
        delays = {"due.tomorrow": 86_400_000, "due.now": 0, "unbound": 500, "due.first": 1500, "due.second": 3000}
        for key, delay in delays.items():
            sent[key] = time.monotonic()
            properties = pika.BasicProperties(delivery_mode=2, headers={"x-delay": delay})
            channel.basic_publish("later", key, key, properties, mandatory=box.has_plugin)
        _expect(box, channel, received, ["due.now", "due.first", "due.second"])
        for key, headers, at in received:
            early = sent[key] + delays[key] / 1000 - at
            require(early < CLOCK_SKEW_SECONDS, f"a message arrived {early:.1f} s early")
            require(not box.has_plugin or headers.get("x-delay") == -delays[key], f"x-delay is not negated: {headers}")
        if box.has_plugin:
            _require_replicated(box, f"{DELAYED}later", "quorum")
    return None


def caps(box: Sandbox) -> None:
    """Reads the configured limits and fills only a lower one, which no alarm watches."""
    limits = declarations(box.deployment.environment).queues
    with box.channel() as channel:
        applied = {one["name"]: one["definition"] for one in box.broker.get(f"operator-policies/{box.vhost}", list)}
        for name, policy in operator_policies(limits).items():
            for key, value in policy["definition"].items():
                found = applied.get(name, {}).get(key)
                require(found == value, f"operator policy {name} has {key} {found}, but {value} is configured")
        confirmed = _fill(channel, "capped", {"x-max-length": 5, "x-overflow": "reject-publish"})
        require(5 <= len(confirmed) < len(BODIES), f"a queue limited to 5 messages accepted {len(confirmed)}")
        _expect(box, channel, _subscribe(channel, "capped"), confirmed)


def dead_lettering(box: Sandbox) -> None:
    """Consumes dead letters as they arrive, so that they cannot fire the held-messages alarm."""
    with box.channel() as channel:
        dead = _subscribe(channel, DEAD_LETTER, auto_ack=True)
        channel.queue_declare("failing", durable=True, arguments={"x-delivery-limit": 2})
        channel.basic_publish("", "failing", "expired", pika.BasicProperties(expiration="1"))
        box.wait(lambda: not _depth(channel, "failing"), "a message to expire", channel)
        channel.basic_consume(
            "failing",
            lambda _, method, __, body: channel.basic_reject(method.delivery_tag or 0, requeue=body == b"poison"),
        )
        for body in ("rejected", "poison"):
            channel.basic_publish("", "failing", body)
        _expect(box, channel, dead, ["rejected", "poison"])


def compatibility(box: Sandbox) -> str | None:
    """These depend on RabbitMQ internals, so a new series is most likely to break them."""
    if not box.has_plugin:
        return "not checked: needs RabbitMQ 4.3 or later"
    if any(node["parts"]["compatibility"] == "off" for node in box.broker.plugin_status()):
        return "not checked: off in broker.plugin_parts"
    with box.channel() as channel:
        lease = {"x-expires": 5000}
        _fill(channel, "leased", lease)
        for _ in range(11):  # the lease, and the 5 s between RabbitMQ's expiry checks
            channel.connection.sleep(1)
            kept = channel.queue_declare("leased", durable=True, arguments=lease).method.message_count
            require(kept, "a queue with x-expires lost its messages although it was redeclared")

        _fill(channel, "newest", {"x-max-length": 5, "x-overflow": "drop-head"})
        channel.basic_qos(prefetch_count=1, global_qos=True)
        received = _subscribe(channel, "newest", exclusive=True)
        channel.basic_qos(prefetch_count=5, global_qos=True)
        box.wait(lambda: len(received) > 1, "a higher global prefetch to take effect", channel)
        _expect(box, channel, received, BODIES[-5:])
        try:
            _subscribe(channel, "newest", exclusive=True)
        except ChannelClosedByBroker:
            return None
        raise CheckError("a second exclusive consumer was accepted")


def plugin(box: Sandbox) -> str | None:
    """Has each node try the private data that the plugin reads at run time. Returns a note about parts that are off."""
    if not box.has_plugin:
        return "not checked: needs RabbitMQ 4.3 or later"
    if not box.broker.plugin_status():
        return "not checked: the nodes run a release before 0.4"
    with box.channel() as channel:
        for kind in ("quorum", "stream", "classic"):
            _fill(channel, f"shapes-{kind}", {"x-queue-type": kind})
            if kind != "classic":
                _require_replicated(box, f"shapes-{kind}", kind)
            for found in _of_all_nodes(box, f"plugin-status/{box.vhost}/shapes-{kind}"):
                where, count = f"{kind} queue on {found['node']}", found["messages"]
                require(not found["misfits"], f"{where}: {' '.join(found['misfits'])}")
                require(
                    count is False or count == len(BODIES),
                    f"{where}: a backup would hold {count} of {len(BODIES)} messages",
                )
    view = BrokerView({}, {}, (), plugin=_of_all_nodes(box, "plugin-status"))
    require(not view.plugin_faults(), "; ".join(view.plugin_faults()))
    return f"off: {'; '.join(off)}" if (off := view.plugin_parts("off")) else None


def _of_all_nodes(box: Sandbox, path: str) -> list[dict[str, Any]]:
    """The plugin leaves out a node that is slow to answer."""
    found: list[dict[str, Any]] = []

    def is_complete() -> bool:
        found[:] = box.broker.get(path, list)
        return len(found) == len(box.deployment.environment.nodes)

    box.wait(is_complete, f"all nodes' answers to /api/{path}", pause=1)
    return found


def _fill(channel: BlockingChannel, queue: str, arguments: dict[str, Any] | None = None) -> list[str]:
    """Declares a queue and publishes BODIES until one is refused. Returns the confirmed ones."""
    channel.queue_declare(queue, durable=True, arguments=arguments)
    for count, body in enumerate(BODIES):
        try:
            channel.basic_publish("", queue, body, pika.BasicProperties(delivery_mode=2), mandatory=True)
        except NackError:
            return BODIES[:count]
    return BODIES


def _depth(channel: BlockingChannel, queue: str) -> int:
    return channel.queue_declare(queue, passive=True).method.message_count or 0


def _subscribe(channel: BlockingChannel, queue: str, **options: Any) -> list[Delivery]:
    """A list that grows as messages arrive."""
    received: list[Delivery] = []

    def record(_channel: Any, _method: Any, properties: Any, body: bytes) -> None:
        received.append(Delivery(body.decode(), properties.headers or {}, time.monotonic()))

    channel.basic_consume(queue, record, **options)
    return received


def _expect(box: Sandbox, channel: BlockingChannel, received: list[Delivery], bodies: list[str]) -> None:
    """Duplicates are allowed: delivery is at least once."""
    box.wait(lambda: len({one.body for one in received}) >= len(bodies), f"{len(bodies)} deliveries", channel)
    found = list(dict.fromkeys(one.body for one in received))
    require(found == bodies, f"received {', '.join(found)} instead of {', '.join(bodies)}")


def _require_replicated(box: Sandbox, queue: str, kind: str) -> None:
    count = len(box.deployment.environment.nodes)

    def is_replicated() -> bool:
        found = box.broker.get(f"queues/{box.vhost}/{queue}?disable_stats=true", dict)
        require(found["type"] == kind, f"queue {queue} has the type {found['type']}, not {kind}")
        return len(found.get("online") or ()) == count

    box.wait(is_replicated, f"{count} online replicas of queue {queue}", pause=1)
