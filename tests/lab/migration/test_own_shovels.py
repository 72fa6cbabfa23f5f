"""A team's own shovel waits for a full destination, whatever its protocols and whichever broker runs it."""

import time
from itertools import product
from uuid import uuid4

import pika
import pytest

from rabbitmq_ec2.lab.images.debian import OLD_DEBIAN
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.brokers import AMQP, broker_image, broker_version, plain_brokers

pytestmark = [
    pytest.mark.lab,
    # RabbitMQ's AMQP client can fail when a shovel is stopped during a delivery.
    pytest.mark.expects_crash(
        process="amqp_gen_consumer",
        reason="unexpected_delivery_and_no_default_consumer|reached_max_restart_intensity",
        loops=True,
    ),
]

PROTOCOLS = ("amqp091", "amqp10", "local")
BACKLOG = 60
ROOM = 10
ENABLE = (
    "{ok, _, _} = rabbit_plugins:ensure(begin F = rabbit_plugins:enabled_plugins_file(),"
    " ok = rabbit_file:write_term_file(F, [[rabbitmq_shovel | rabbit_plugins:enabled_plugins()]]), F end)."
)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """It gets the shovel plugin while it runs, as a migration's target does."""
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("own"), 1, cluster=83) as started:
        started.evaluate(ENABLE)
        yield started


class Route:
    """A source queue that allows two failures, and a destination with room for ROOM messages."""

    def __init__(self, origin, destination, count=BACKLOG):
        self.origin, self.destination = origin, destination
        self.name = uuid4().hex
        self.source, self.full, self.letters = (f"{self.name}.{end}" for end in ("source", "full", "letters"))
        strict = {"x-delivery-limit": 2, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.letters}
        declare(origin, self.letters)
        declare(origin, self.source, strict)
        declare(destination, self.full, {"x-max-length": ROOM, "x-overflow": "reject-publish"})
        publish(origin, self.source, range(count))

    def start(self, runner, source="amqp091", destination="amqp091", **more):
        value = {"src-prefetch-count": 20} if source != "local" else {}
        value |= end("src", source, self.origin, self.source) | end("dest", destination, self.destination, self.full)
        value = {key: setting for key, setting in (value | more).items() if setting is not None}
        runner.api("PUT", f"parameters/shovel/%2F/{self.name}", {"value": value})

    def await_refusals(self):
        eventually(lambda: depth(self.destination, self.full) >= ROOM)

    def receive(self):
        """Everything that arrives until the backlog has, in or out of the destination."""
        numbers = []
        with self.destination.channel() as channel:
            channel.basic_consume(self.full, lambda *delivery: numbers.append(int(delivery[3])), auto_ack=True)

            def has_arrived():
                channel.connection.sleep(0.1)
                return len(set(numbers)) + depth(self.origin, self.letters) >= BACKLOG

            eventually(has_arrived)
        return sorted(numbers)


def end(prefix, protocol, side, queue):
    keys = {"address": f"/queues/{queue}"} if protocol == "amqp10" else {"queue": queue}
    if (prefix, protocol) == ("dest", "local"):  # with dest-queue, a message from AMQP 1.0 gets no routing key
        keys = {"exchange": "", "exchange-key": queue}
    uri = "amqp://" if protocol == "local" else f"amqp://guest:guest@127.0.0.1:{side.port(AMQP)}"
    return {f"{prefix}-{key}": value for key, value in {"protocol": protocol, "uri": uri, **keys}.items()}


def declare(side, queue, arguments=None):
    with side.channel() as channel:
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum", **(arguments or {})})


def publish(side, queue, numbers):
    with side.channel() as channel:
        for number in numbers:
            channel.basic_publish("", queue, str(number), pika.BasicProperties(delivery_mode=2))


def depth(side, queue):
    with side.channel() as channel:
        return channel.queue_declare(queue, passive=True).method.message_count


def test_a_full_destination_uses_up_no_delivery_limit(broker):
    routes = {protocols: Route(broker, broker) for protocols in product(PROTOCOLS, repeat=2)}
    for protocols, route in routes.items():
        route.start(broker, *protocols)
    for route in routes.values():
        route.await_refusals()
    time.sleep(2)

    assert [protocols for protocols, route in routes.items() if route.receive() != list(range(BACKLOG))] == []


def test_a_refused_message_is_repeated_slowly_and_blocks_no_other(broker):
    """Each attempt leaves a copy in the exchange's other queue."""
    route = Route(broker, broker, count=0)
    copies = f"{route.name}.copies"
    declare(broker, copies)
    with broker.channel() as channel:
        channel.exchange_declare(route.name, "topic", durable=True)
        channel.queue_bind(route.full, route.name, "refused")
        channel.queue_bind(copies, route.name, "*")
        channel.queue_bind(route.source, "amq.direct", "refused")
        with pytest.raises(pika.exceptions.NackError):
            publish(broker, route.full, range(BACKLOG))
        channel.basic_publish("amq.direct", "refused", "0")

    route.start(broker, **{"dest-queue": None, "dest-exchange": route.name})
    eventually(lambda: depth(broker, copies) > 3)
    time.sleep(2)
    assert depth(broker, copies) < 20

    with broker.channel() as channel:
        channel.queue_unbind(copies, route.name, "*")
        channel.queue_bind(copies, route.name, "taken")
        channel.queue_bind(route.source, "amq.direct", "taken")
        channel.queue_purge(copies)
        for number in range(200):
            channel.basic_publish("amq.direct", "taken", str(number))
    eventually(lambda: depth(broker, copies) >= 200)
    assert depth(broker, route.letters) == 0
    broker.api("DELETE", f"parameters/shovel/%2F/{route.name}")


@pytest.mark.parametrize("source", PROTOCOLS)
def test_a_message_that_the_destination_cannot_route_still_becomes_a_dead_letter(broker, source):
    if broker_version() < (4, 3, 7):
        pytest.skip("shovels requeue such a message only from RabbitMQ 4.3.7 on")

    route = Route(broker, broker, count=3)
    route.start(broker, source, "amqp10", **{"dest-address": "/exchanges/amq.direct/nowhere"})
    eventually(lambda: depth(broker, route.letters) == 3)


def test_the_rejections_of_another_brokers_shovel_do_not_count_but_an_applications_do(broker):
    """The client properties are those of RabbitMQ's Erlang client. The next test has a real shovel."""
    clients = [("Erlang", "Shovel x", False), ("Python", "Shovel x", True), ("Erlang", "worker", True)]
    for platform, name, is_counted in clients:
        route = Route(broker, broker, count=1)
        properties = {"platform": platform, "connection_name": name}
        with pika.BlockingConnection(
            pika.ConnectionParameters("127.0.0.1", broker.port(AMQP), client_properties=properties)
        ) as connection:
            channel = connection.channel()
            for _ in range(3):
                eventually(lambda route=route: depth(broker, route.source))
                channel.basic_reject(channel.basic_get(route.source)[0].delivery_tag)
                channel.basic_qos()  # its answer follows the rejection
        expected = route.letters if is_counted else route.source
        eventually(lambda expected=expected: depth(broker, expected) == 1)


@pytest.mark.drill
def test_a_shovel_on_a_stock_broker_uses_up_no_delivery_limit_here(broker, tmp_path):
    with plain_brokers(broker_image(), tmp_path, 1, plugins=("rabbitmq_shovel",), cluster=84) as stock:
        route = Route(broker, stock)
        route.start(stock)
        route.await_refusals()
        time.sleep(2)
        assert route.receive() == list(range(BACKLOG))


@pytest.mark.drill
def test_a_source_that_counts_every_requeue_loses_nothing(broker, tmp_path):
    with plain_brokers(broker_image(OLD_DEBIAN), tmp_path, 1, plugins=(), cluster=84) as old:
        routes = [Route(old, broker), Route(old, broker)]
        for route, prefetch in zip(routes, (1, 40), strict=True):
            route.start(broker, **{"src-prefetch-count": prefetch})
            route.await_refusals()
        time.sleep(3)

        for route in routes:
            assert route.receive() == list(range(BACKLOG))
            eventually(lambda route=route: old.api("GET", f"queues/%2F/{route.source}").get("messages") == 0)
            broker.api("DELETE", f"parameters/shovel/%2F/{route.name}")


@pytest.mark.drill
@pytest.mark.parametrize("source", PROTOCOLS)
def test_a_long_wait_reaches_no_consumer_timeout(broker, source):
    route = Route(broker, broker)
    policy = {"pattern": route.source, "definition": {"consumer-timeout": 25_000}}
    broker.api("PUT", f"policies/%2F/{route.name}", policy)
    route.start(broker, source, **({"src-prefetch-count": BACKLOG} if source != "local" else {}))
    route.await_refusals()
    time.sleep(30)

    assert route.receive() == list(range(BACKLOG))
    assert route.name not in str([node["consumer_timeouts"] for node in broker.api("GET", "plugin-status")])


@pytest.mark.drill
def test_a_long_wait_skips_no_message_of_a_stream(broker):
    """A stream never delivers a returned message again, so the exchange's other queue would miss it."""
    routes = {source: Route(broker, broker, count=0) for source in PROTOCOLS}
    for source, route in routes.items():
        route.source = f"{route.name}.stream"
        declare(broker, route.source, {"x-queue-type": "stream"})
        declare(broker, f"{route.name}.copies")
        with broker.channel() as channel:
            channel.exchange_declare(route.name, "fanout", durable=True)
            for queue in (route.full, f"{route.name}.copies"):
                channel.queue_bind(queue, route.name)
            with pytest.raises(pika.exceptions.NackError):
                publish(broker, route.full, range(BACKLOG))
        route.start(broker, source, **{"dest-queue": None, "dest-exchange": route.name, "dest-exchange-key": "any"})

    def has_started(route):
        publish(broker, route.source, [-1])
        return depth(broker, f"{route.name}.copies")

    for route in routes.values():
        eventually(lambda route=route: has_started(route))
        publish(broker, route.source, range(BACKLOG))
    time.sleep(25)

    with broker.channel() as channel:
        for route in routes.values():
            channel.queue_unbind(route.full, route.name)
    time.sleep(5)

    missing = {}
    with broker.channel() as channel:
        for source, route in routes.items():
            missing[source] = set(range(BACKLOG))
            while body := channel.basic_get(f"{route.name}.copies", auto_ack=True)[2]:
                missing[source].discard(int(body))
    assert {source: len(numbers) for source, numbers in missing.items()} == dict.fromkeys(PROTOCOLS, 0)
