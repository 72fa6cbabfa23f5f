"""Takes one of three plain brokers away, and subscribes on it with every kind of unreplicated queue."""

import os
import signal
import time
from contextlib import contextmanager, suppress
from pathlib import Path
from unittest import mock

import pika

from rabbitmq_ec2.lab.system import clean_environment
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.deployed import PROJECT
from tests.lab.support import brokers as plain
from tests.lab.support.wire_clients import CLOSED, SILENT, Mqtt, Stomp

MQTT, STOMP = 15650, 15660
LOCAL = {"x-queue-leader-locator": "client-local"}

TEMPORARY = {
    "exclusive": {"exclusive": True},
    "durable-exclusive": {"exclusive": True, "durable": True},
    "auto-delete": {"auto_delete": True},
    "not-durable": {},
}
DURABLE = {
    "durable-auto-delete": {"durable": True, "auto_delete": True},
    "durable-classic": {"durable": True, "arguments": {"x-queue-type": "classic"}},
}

AMQP_10 = """
Caller = self(),
spawn(fun() ->
    {ok, Connection} = amqp10_client:open_connection(#{
        address => "127.0.0.1", port => PORT, container_id => <<"test">>, sasl => {plain, <<"guest">>, <<"guest">>}}),
    {ok, Session} = amqp10_client:begin_session_sync(Connection),
    {ok, Pair} = rabbitmq_amqp_client:attach_management_link_pair_sync(Session, <<"management">>),
    {ok, _} = rabbitmq_amqp_client:declare_queue(Pair, <<"NAME">>, #{exclusive => true}),
    ok = rabbitmq_amqp_client:bind_queue(Pair, <<"NAME">>, <<"amq.topic">>, <<"KEY">>, #{}),
    Caller ! declared,
    receive {amqp10_event, {connection, _, {closed, _}}} -> persistent_term:put({closed, <<"NAME">>}, true) end
end),
receive declared -> ok after 20000 -> error(not_declared) end.
"""

EXCHANGES = """
IsListedExactly = rabbit_feature_flags:is_enabled(tie_binding_to_dest_with_keep_while_cond),
[binary_to_atom(element(4, Name)) || Name <- rabbit_exchange:list_names(),
 IsListedExactly orelse rabbit_khepri:exists(rabbit_db_exchange:khepri_exchange_path(Name))].
"""
"""Without that flag, stock RabbitMQ 4.4.2 goes on listing an auto-delete exchange that its store has deleted."""


@contextmanager
def three_brokers(directory, cluster, disabled_flag=""):
    """With MQTT and STOMP."""
    text = plain.CONFIGURATION + (PROJECT / "userdata/rabbitmq/mqtt.conf").read_text()
    for protocol, base in {"mqtt": MQTT, "stomp": STOMP}.items():
        text += f"{protocol}.listeners.tcp.1 = 127.0.0.1:{(base + plain.PORTS * cluster) // 10}{{number}}\n"

    plugins = [NAME, "rabbitmq_mqtt", "rabbitmq_stomp"]
    flags = {"RABBITMQ_FEATURE_FLAGS": f"-{disabled_flag}"} if disabled_flag else {}
    with (
        mock.patch.object(plain, "clean_environment", lambda settings: clean_environment(settings | flags)),
        mock.patch.object(plain, "CONFIGURATION", text),
        plain.plain_brokers(plain.broker_image(), directory, 3, plugins=plugins, cluster=cluster) as brokers,
    ):
        yield brokers


@contextmanager
def cut_off(brokers, number, peers):
    """With a wrong cookie, no connection between them succeeds. Clients still reach every broker."""
    nodes = ",".join(f"b{peer}@localhost" for peer in peers)
    cut = f"[erlang:set_cookie(N, wrong) || N <- [{nodes}]], [erlang:disconnect_node(N) || N <- [{nodes}]]."
    brokers.evaluate(cut, number)
    try:
        yield
    finally:
        brokers.evaluate(f"[{{erlang:set_cookie(N, brokers), net_adm:ping(N)}} || N <- [{nodes}]].", number)


@contextmanager
def frozen(brokers, number):
    processes = descendants(brokers.processes[number].pid)
    for process in processes:
        if Path(f"/proc/{process}/comm").read_text().startswith("beam"):
            os.kill(process, signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            with suppress(ProcessLookupError):
                os.kill(process, signal.SIGCONT)


def descendants(process):
    files = Path(f"/proc/{process}/task").glob("*/children")
    children = [int(child) for file in files for child in file.read_text().split()]
    return children + [one for child in children for one in descendants(child)]


def queues(brokers, number=1):
    """The names in that broker's own copy of the metadata. The management API would wait for an absent node."""
    names = brokers.evaluate("[binary_to_atom(element(4, Name)) || Name <- rabbit_amqqueue:list_names()].", number)
    return {name.strip(" \n'") for name in names.strip("[]").split(",") if name}


def exchanges(brokers, prefix):
    """The names that begin with `prefix`, without it."""
    found = brokers.evaluate(EXCHANGES)
    names = (name.strip(" \n'") for name in found.strip("[]").split(","))
    return {name.removeprefix(prefix) for name in names if name.startswith(prefix)}


def is_confirmed(channel, key):
    try:
        channel.basic_publish("amq.topic", key, b"x", pika.BasicProperties(delivery_mode=2))
    except pika.exceptions.NackError:
        return False
    return True


class Subscriber:
    """An AMQP 0-9-1 consumer of a queue on its own broker, which is bound to `amq.topic`.

    `through` has the names and types of auto-delete exchanges between the two, which it declares first.
    """

    def __init__(self, brokers, number, queue, key, flags, through=()):
        port = brokers.port(plain.AMQP, number)
        self.connection = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", port, heartbeat=0))
        self.queue = queue
        self.events = []

        channel = self.channel = self.connection.channel()
        source = "amq.topic"
        for exchange, kind in through:
            channel.exchange_declare(exchange, kind, auto_delete=True)
            channel.exchange_bind(exchange, source, key)
            source = exchange

        channel.queue_declare(queue, **flags | {"arguments": flags.get("arguments", {}) | LOCAL})
        channel.queue_bind(queue, source, key)
        channel.add_on_cancel_callback(lambda _: self.events.append("canceled"))
        channel.basic_consume(queue, lambda *_: self.events.append("served"), auto_ack=True)

    def outcome(self, seconds=10):
        """What has happened since the last call: served, canceled, disconnected, or else deaf."""
        deadline = time.monotonic() + seconds
        try:
            while "served" not in self.events and time.monotonic() < deadline:
                self.connection.process_data_events(0.1)
            self.connection.process_data_events(0.2)
        except pika.exceptions.AMQPConnectionError:
            return "disconnected"

        events, self.events = self.events, []
        return events[-1] if events else "deaf"

    def close(self):
        with suppress(pika.exceptions.AMQPError):
            self.connection.close()


class MqttSubscriber(Mqtt):
    def __init__(self, brokers, number, client_id, key, qos):
        super().__init__(brokers.port(MQTT, number))
        self.queue = f"mqtt-subscription-{client_id}qos{qos}"
        assert self.connect("guest", client_id) == 0
        assert self.subscribe(key, qos) == qos

    def outcome(self, seconds=10):
        return {CLOSED: "disconnected", SILENT: "deaf"}.get(self.answer(seconds), "served")

    def close(self):
        self.socket.close()


class StompSubscriber(Stomp):
    def __init__(self, brokers, number, key, headers=None):
        super().__init__(brokers.port(STOMP, number))
        before = queues(brokers, number)
        assert self.connect("guest", "/").startswith("CONNECTED")
        headers = {"destination": f"/topic/{key}", "id": "1", "receipt": "1", **(headers or {})}
        assert self.ask("SUBSCRIBE", headers).startswith("RECEIPT")
        self.queue = next(iter(queues(brokers, number) - before), None)

    def outcome(self, seconds=10):
        answer = self.answer(seconds)
        has_error = answer.startswith("ERROR")
        while answer.startswith("ERROR"):
            answer = self.answer(seconds)
        return {CLOSED: "disconnected", SILENT: "canceled" if has_error else "deaf"}.get(answer, "served")

    def close(self):
        self.socket.close()


def subscribe_with_temporary_queues(brokers, number, key):
    """By kind. The same key gives the same queue names."""
    return {kind: Subscriber(brokers, number, f"{key}-{kind}", key, flags) for kind, flags in TEMPORARY.items()} | {
        "mqtt-0": MqttSubscriber(brokers, number, f"{key}-0", key, qos=0),
        "mqtt-1": MqttSubscriber(brokers, number, f"{key}-1", key, qos=1),
        "stomp": StompSubscriber(brokers, number, key),
    }


def declare_over_amqp_10(brokers, number, key):
    """Returns the name of the exclusive queue. The client is RabbitMQ's own, inside the first broker."""
    name = f"{key}-amqp10"
    brokers.load("rabbitmq_amqp_client")
    port = str(brokers.port(plain.AMQP, number))
    brokers.evaluate(AMQP_10.replace("PORT", port).replace("NAME", name).replace("KEY", key))
    return name
