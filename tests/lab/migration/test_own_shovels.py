"""A team's own shovel waits for a full destination, whatever its protocols and whichever broker runs it."""

import time
from itertools import product
from uuid import uuid4

import pika
import pytest

from rabbitmq_ec2.lab.images.debian import OLD_DEBIAN
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.brokers import AMQP, broker_image, plain_brokers, skip_before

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
FROM_FIRST = {"src-consumer-args": {"x-stream-offset": "first"}}
ENABLE = (
    "{ok, _, _} = rabbit_plugins:ensure(begin F = rabbit_plugins:enabled_plugins_file(),"
    " ok = rabbit_file:write_term_file(F, [[rabbitmq_shovel | rabbit_plugins:enabled_plugins()]]), F end)."
)
BLOCKED = (
    "[binary_to_atom(Name) || {{_, Name}, _, {running, Info}, _, _} <- rabbit_shovel_status:status(),"
    " lists:member({blocked_status, blocked}, Info)]."
)


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """It gets the shovel plugin while it runs, as a migration's target does."""
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("own"), 1, cluster=83) as started:
        started.evaluate(ENABLE)
        yield started


class Route:
    """A source queue that allows two failures, and a destination with room for ROOM messages."""

    def __init__(self, origin, destination, count=BACKLOG, *, kind="quorum"):
        self.origin, self.destination = origin, destination
        self.name = uuid4().hex
        self.source, self.full, self.letters = (f"{self.name}.{end}" for end in ("source", "full", "letters"))
        strict = {"x-delivery-limit": 2, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": self.letters}
        declare(origin, self.letters)
        declare(origin, self.source, strict)
        declare(destination, self.full, {"x-queue-type": kind, "x-max-length": ROOM, "x-overflow": "reject-publish"})
        publish(origin, self.source, range(count))

    def start(self, runner, source="amqp091", destination="amqp091", **more):
        value = {"src-prefetch-count": 20} if source != "local" else {}
        value |= end("src", source, self.origin, self.source) | end("dest", destination, self.destination, self.full)
        value = {key: setting for key, setting in (value | more).items() if setting is not None}
        runner.api("PUT", f"parameters/shovel/%2F/{self.name}", {"value": value})

    def start_into_exchange(self, source, destination, **more):
        """The exchange has the route's name."""
        keys = {"dest-queue": None, "dest-exchange": self.name, "dest-exchange-key": "any"}
        if destination == "amqp10":
            keys = {"dest-address": f"/exchanges/{self.name}/any"}
        self.start(self.destination, source, destination, **keys, **more)

    def add_exchange(self, **headers):
        """It routes the header `to: full` to the full queue, and to one more queue for each of `headers`."""
        with self.destination.channel() as channel:
            channel.exchange_declare(self.name, "headers", durable=True)
            channel.queue_bind(self.full, self.name, arguments={"to": "full"})
            for queue, header in headers.items():
                declare(self.destination, f"{self.name}.{queue}")
                channel.queue_bind(f"{self.name}.{queue}", self.name, arguments={"to": header})

    def count(self, queue):
        return depth(self.destination, f"{self.name}.{queue}")

    def stop(self, runner):
        runner.api("DELETE", f"parameters/shovel/%2F/{self.name}")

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


def publish(side, queue, numbers, to="full"):
    with side.channel() as channel:
        for number in numbers:
            channel.basic_publish("", queue, str(number), pika.BasicProperties(delivery_mode=2, headers={"to": to}))


def depth(side, queue, vhost="/"):
    with side.channel(vhost=vhost) as channel:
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
    route.stop(broker)


def test_many_refused_messages_hold_up_no_other_and_are_not_acknowledged_with_them(broker):
    """More than a prefetch of other messages follows the refused ones. Each attempt leaves a copy."""
    routes = {protocols: Route(broker, broker, kind="classic") for protocols in product(PROTOCOLS, repeat=2)}
    for route in routes.values():
        route.add_exchange(copies="full", healthy="healthy")
        publish(broker, route.source, range(120), to="healthy")

    began = time.monotonic()
    for (source, destination), route in routes.items():
        route.start_into_exchange(source, destination, **({"src-prefetch-count": 80} if source != "local" else {}))
    for route in routes.values():
        eventually(lambda route=route: route.count("healthy") >= 120, 15)
    copies = {protocols: route.count("copies") for protocols, route in routes.items()}

    assert max(copies.values()) < BACKLOG + 15 + time.monotonic() - began, copies
    assert [protocols for protocols, route in routes.items() if route.receive() != list(range(BACKLOG))] == []
    assert {route.count("healthy") for route in routes.values()} == {120}


def test_a_queue_that_has_room_again_does_not_wait_for_one_that_stays_full(broker):
    stuck, freed = Route(broker, broker, count=0, kind="classic"), Route(broker, broker, count=0, kind="classic")
    with broker.channel() as channel:
        channel.exchange_declare(stuck.name, "direct", durable=True)
        for route in (stuck, freed):
            channel.queue_bind(route.full, stuck.name, route.name)
            channel.queue_bind(stuck.source, "amq.direct", route.name)
            for number in range(BACKLOG):
                channel.basic_publish("amq.direct", route.name, str(number))
    stuck.start(broker, **{"dest-queue": None, "dest-exchange": stuck.name, "src-prefetch-count": 2 * BACKLOG})
    freed.await_refusals()

    began = time.monotonic()
    assert freed.receive() == list(range(BACKLOG))
    assert time.monotonic() - began < 15
    stuck.stop(broker)


def test_a_full_queue_does_not_slow_down_a_stream_for_the_other_queues(broker):
    routes = {protocols: Route(broker, broker, count=0, kind="classic") for protocols in product(PROTOCOLS, repeat=2)}
    for protocols, route in routes.items():
        route.source = f"{route.name}.stream"
        declare(broker, route.source, {"x-queue-type": "stream"})
        publish(broker, route.source, range(BACKLOG))
        route.add_exchange(copies="full")
        route.start_into_exchange(*protocols, **FROM_FIRST)

    for route in routes.values():
        eventually(lambda route=route: route.count("copies") >= BACKLOG, 15)
    assert {route.count("copies") for route in routes.values()} == {BACKLOG}


def test_a_team_over_its_budget_uses_up_no_delivery_limit(broker):
    """A stream is not skipped either. A `local` destination is not subject to budgets."""
    broker.api("PUT", "vhosts/team", {"tags": ["max-bytes=1000"]})
    broker.api("PUT", "permissions/team/guest", dict.fromkeys(("configure", "write", "read"), ".*"))
    address = f"amqp://guest:guest@127.0.0.1:{broker.port(AMQP)}"
    destinations = [
        ("amqp091", "amqp:///team"),
        ("amqp091", f"{address}/team"),
        ("amqp10", f"{address}?hostname=vhost:team"),
    ]
    with broker.channel(vhost="team") as channel:
        channel.queue_declare("backlog", durable=True, arguments={"x-queue-type": "quorum"})
        channel.basic_publish("", "backlog", bytes(2000))
        routes = {ends: Route(broker, broker) for ends in product((*PROTOCOLS, "stream"), destinations)}
        for route in routes.values():
            channel.queue_declare(route.full, durable=True, arguments={"x-queue-type": "quorum"})
    eventually(lambda: broker.evaluate('vhost_budget:is_over(<<"team">>).') == "true")

    for (source, (destination, uri)), route in routes.items():
        more = {"dest-uri": uri, "reconnect-delay": 1}
        if source == "stream":
            route.source = f"{route.name}.stream"
            declare(broker, route.source, {"x-queue-type": "stream"})
            publish(broker, route.source, range(BACKLOG))
            more |= FROM_FIRST
        route.start(broker, source.replace("stream", "amqp091"), destination, **more)
    time.sleep(6)
    reported = broker.evaluate(BLOCKED)
    assert {depth(broker, route.full, "team") for route in routes.values()} == {0}

    broker.api("PUT", "vhosts/team", {"tags": ["max-bytes=1000000"]})
    for route in routes.values():
        eventually(lambda route=route: depth(broker, route.full, "team") + depth(broker, route.letters) >= BACKLOG)
    arrived = {ends: depth(broker, route.full, "team") for ends, route in routes.items()}
    assert arrived == dict.fromkeys(routes, BACKLOG)
    assert [ends for ends, route in routes.items() if route.name not in reported] == []

    with broker.channel(vhost="team") as channel:
        orders = {
            ends: [int(channel.basic_get(route.full, auto_ack=True)[2]) for _ in range(BACKLOG)]
            for ends, route in routes.items()
        }
    assert [ends for ends, order in orders.items() if order != list(range(BACKLOG))] == []


@pytest.mark.expects_crash(
    process="rabbit_shovel_dyn_worker_sup", reason="restart|closing|message size|noproc", loops=True
)
def test_a_message_that_is_too_large_still_becomes_a_dead_letter(broker):
    """It closes the channel as a budget does."""
    route = Route(broker, broker, count=0)
    with broker.channel() as channel:
        channel.basic_publish("", route.source, bytes(2000))
    limit = broker.evaluate("persistent_term:get(max_message_size).")
    broker.evaluate("persistent_term:put(max_message_size, 1000).")
    try:
        route.start(broker, **{"reconnect-delay": 1})
        eventually(lambda: depth(broker, route.letters) == 1)
    finally:
        broker.evaluate(f"persistent_term:put(max_message_size, {limit}).")
        route.stop(broker)


@pytest.mark.parametrize("source", PROTOCOLS)
def test_a_message_that_the_destination_cannot_route_still_becomes_a_dead_letter(broker, source):
    skip_before(4, 3, 7, because="earlier shovels do not requeue such a message")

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
        routes = {source: Route(broker, stock) for source in ("amqp091", "amqp10")}
        for source, route in routes.items():
            route.start(stock, source)
            route.await_refusals()
        time.sleep(2)
        assert [source for source, route in routes.items() if route.receive() != list(range(BACKLOG))] == []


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
            route.stop(broker)


@pytest.mark.drill
def test_a_long_wait_reaches_no_consumer_timeout_and_stays_slow(broker):
    routes = {source: Route(broker, broker, kind="classic") for source in PROTOCOLS}
    began = time.monotonic()
    for source, route in routes.items():
        policy = {"pattern": route.source, "definition": {"consumer-timeout": 25_000}}
        broker.api("PUT", f"policies/%2F/{route.name}", policy)
        route.add_exchange(copies="full")
        route.start_into_exchange(source, "amqp091", **({"src-prefetch-count": BACKLOG} if source != "local" else {}))
        route.await_refusals()
    time.sleep(30)

    copies = {source: route.count("copies") for source, route in routes.items()}
    assert max(copies.values()) < BACKLOG + 15 + time.monotonic() - began, copies
    assert [source for source, route in routes.items() if route.receive() != list(range(BACKLOG))] == []
    timeouts = str([node["consumer_timeouts"] for node in broker.api("GET", "plugin-status")])
    assert [source for source, route in routes.items() if route.name in timeouts] == []
