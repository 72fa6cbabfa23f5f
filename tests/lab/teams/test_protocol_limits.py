"""Team isolation and limits over MQTT, STOMP and the stream protocol (docs/clients.md), on a real broker."""

import itertools
import re
import struct
from contextlib import ExitStack, contextmanager
from unittest import mock

import pika
import pytest

from rabbitmq_ec2.cluster import protocols
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.node.tasks.suspend_clients import CLOSE, OPEN
from rabbitmq_ec2.operations.verify.sandbox import CheckError
from tests.lab.deployed import PROJECT
from tests.lab.queues.test_queue_semantics import declare, depth, eventually
from tests.lab.support import brokers as plain
from tests.lab.support.wire_clients import CLOSED, SILENT, Mqtt, Stomp, Stream, string
from tests.lab.teams.test_team_limits import MIB, STREAM, closing_reason, deploy, enforce, fill, ignore, kept, sweep

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("protocol limits")]

CLUSTER = 13
PORTS = {
    name: base + plain.PORTS * CLUSTER + 1 for name, base in {"stream": 15640, "mqtt": 15650, "stomp": 15660}.items()
}
PROMETHEUS_PORT = 15670 + plain.PORTS * CLUSTER + 1
LARGE = "x" * 400_000  # three fill a queue
DELAYED = "amq.delayed.later"
BAD_LOGIN, FAILURE, QUOTA_EXCEEDED = 4, 0x80, 0x97  # MQTT
NO_STREAM, ACCESS_REFUSED, PRECONDITION_FAILED = 0x02, 0x10, 0x11  # stream protocol
HEARTBEAT = b"\0\x17\0\1"
CUT_OFF = r",320,\[\.\.\.\]"
"""A forced closure in a crash report of RabbitMQ 4.3.9, which leaves out its text."""

SEGMENT_SIZE = """
    {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"capped">>, queue, <<"events">>)),
    maps:get(max_segment_size_bytes, amqqueue:get_type_state(Q), 0).
"""

LEAK_AMQP10 = """
    {ok, Connection} = amqp10_client:open_connection(#{address => "127.0.0.1", port => PORT, container_id => <<"test">>,
        hostname => <<"vhost:TEAM">>, sasl => {plain, <<"TEAM">>, <<"TEAM">>}}),
    Open = fun() ->
        {ok, Session} = amqp10_client:begin_session_sync(Connection),
        {ok, Link} = amqp10_client:attach_receiver_link(Session, <<"receiver">>, <<"/queues/q">>, settled),
        receive {amqp10_event, {link, Link, attached}} -> ok after 5000 -> none end end,
    Closed = fun(Wait) -> receive {amqp10_event, {connection, _, {closed, Why}}} -> Why after Wait -> open end end,
    [ok, ok] = [Open(), Open()],
    vhost_client_limits:enforce(),
    open = Closed(500),
    catch Open(),
    lists:flatten(io_lib:format("~0p", [Closed(30000)])).
"""

SOME_CHANNELS = """
    Channels = [Pid || {Pid, Infos} <- ets:tab2list(channel_created), lists:member({vhost, <<"closing">>}, Infos),
                       proplists:get_value(number, Infos) > 20],
    length([ok = sys:ACTION(Pid) || Pid <- Channels]).
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    listeners = "".join(f"{name}.listeners.tcp.1 = 127.0.0.1:{port}\n" for name, port in PORTS.items())
    listeners += f"prometheus.tcp.ip = 127.0.0.1\nprometheus.tcp.port = {PROMETHEUS_PORT}\n"
    configuration = plain.CONFIGURATION + listeners + (PROJECT / "userdata/rabbitmq/mqtt.conf").read_text()
    image = plain.broker_image()
    plugins = [NAME, "rabbitmq_prometheus", "rabbitmq_shovel", *(one.plugin for one in protocols.OPTIONAL)]
    with (
        mock.patch.object(plain, "CONFIGURATION", configuration),
        plain.plain_brokers(image, tmp_path_factory.mktemp("broker"), 1, plugins=plugins, cluster=CLUSTER) as found,
    ):
        yield found


def team(broker, name, **settings):
    """A virtual host, and a user of the same name with access to it alone."""
    deploy(broker, name, **settings)
    broker.api("PUT", f"users/{name}", {"password": name, "tags": ""})
    broker.api("PUT", f"permissions/{name}/{name}", dict.fromkeys(("configure", "write", "read"), ".*"))
    return name


@pytest.fixture(scope="module")
def shop(broker):
    return team(broker, "shop")


@pytest.fixture
def capped(broker):
    """Declared anew for each test, because declaring another team gives this one the default caps."""
    return team(broker, "capped", queues={"max_length_bytes": MIB})


@contextmanager
def mqtt(name, client_id="", **options):
    with Mqtt(PORTS["mqtt"]) as client:
        assert client.connect(f"{name}:{name}", client_id, **options) == 0
        yield client


@contextmanager
def stomp(name):
    with Stomp(PORTS["stomp"]) as client:
        assert client.connect(name, name).startswith("CONNECTED")
        yield client


@contextmanager
def stream(name):
    with Stream(PORTS["stream"]) as client:
        client.connect(name, name)
        yield client


def accepted(user, vhost):
    """The protocols that let this user in."""
    found = set()
    with Mqtt(PORTS["mqtt"]) as client:
        found |= {"mqtt"} if client.connect(f"{vhost}:{user}") == 0 else set()
    with Stomp(PORTS["stomp"]) as client:
        found |= {"stomp"} if client.connect(user, vhost).startswith("CONNECTED") else set()
    with Stream(PORTS["stream"]) as client:
        try:
            client.connect(user, vhost)
        except CheckError:
            return found
    return found | {"stream"}


def bound_queue(channel, name):
    declare(channel, name)
    channel.queue_bind(name, "amq.topic", name)


def test_a_team_reaches_only_its_own_virtual_host(broker, shop):
    other = team(broker, "other")
    assert accepted(shop, shop) == set(PORTS)
    assert accepted(shop, other) == accepted(shop, "/") == set()


def test_mqtt_needs_a_login_even_where_guest_exists(broker):
    with Mqtt(PORTS["mqtt"]) as client:
        assert client.connect("") == BAD_LOGIN


def test_mqtt_client_ids_topics_and_retained_messages_belong_to_one_team(broker, shop):
    with mqtt(shop, "same") as ours, mqtt(team(broker, "neighbor"), "same") as theirs:
        assert ours.publish("kept", retain=True) == 0
        assert theirs.subscribe("#", qos=0) == 0
        assert ours.publish("live") == 0
        assert theirs.answer(2) == SILENT


def test_retained_mqtt_messages_are_limited_in_size_and_number(broker):
    name = team(broker, "retaining", max_retained_messages=2000, max_retained_bytes=MIB)
    with mqtt(name) as client:
        for topic in ("first", "second", "second"):
            assert client.publish(topic, LARGE.encode(), retain=True) == 0
        assert client.publish("third", LARGE.encode(), retain=True) == CLOSED
    with mqtt(name) as client:
        for number in range(1950):
            client.send(0x31, string(f"topic/{number}") + b"x")
        assert client.publish("not retained", seconds=120) == 0

    def retain(topic, body=b"x"):
        with mqtt(name, version=5) as client:
            return client.publish(topic, body, retain=True) != CLOSED

    topics = (f"more/{number}" for number in itertools.count())
    assert 40 <= sum(retain(next(topics)) for _ in range(80)) <= 55  # the store is written asynchronously
    assert retain("topic/1", b"replaced")
    assert all(retain(f"topic/{number}", b"") for number in range(100))
    eventually(lambda: retain(next(topics)))


@pytest.mark.parametrize(
    ("clean", "qos", "kind"), [(True, 0, "rabbit_mqtt_qos0_queue"), (True, 1, "classic"), (False, 1, "quorum")]
)
def test_only_a_persistent_mqtt_session_is_replicated(broker, shop, clean, qos, kind):
    with mqtt(shop, kind, clean=clean) as subscriber, mqtt(shop) as publisher:
        assert subscriber.subscribe(kind, qos) == qos
        assert publisher.publish(kind, b"body") == 0
        assert subscriber.answer()[1].endswith(b"body")
        assert broker.api("GET", f"queues/shop/mqtt-subscription-{kind}qos{qos}")["type"] == kind


def test_a_stomp_topic_subscription_works_although_the_default_type_is_quorum(shop):
    with stomp(shop) as subscriber, stomp(shop) as publisher:
        assert subscriber.subscribe("/topic/news").startswith("RECEIPT")
        assert publisher.publish("/topic/news", "body").startswith("RECEIPT")
        assert subscriber.answer().endswith("body")


def test_a_stomp_reply_reaches_a_temporary_queue(shop):
    with stomp(shop) as server, stomp(shop) as client:
        assert server.subscribe("/queue/requests").startswith("RECEIPT")
        assert client.publish("/queue/requests", **{"reply-to": "/temp-queue/replies"}).startswith("RECEIPT")
        assert server.publish(re.search(r"reply-to:(.*)", server.answer())[1], "reply").startswith("RECEIPT")
        assert client.answer().endswith("reply")


def test_a_stomp_queue_has_the_default_type_of_its_virtual_host(broker):
    broker.api("PUT", f"vhosts/{team(broker, 'classics')}", {"default_queue_type": "classic"})
    with stomp("classics") as client:
        assert client.publish("/queue/plain").startswith("RECEIPT")
    assert broker.api("GET", "queues/classics/plain")["type"] == "classic"


def test_an_exclusive_consumer_keeps_stomp_subscribers_out(broker, shop):
    with broker.channel(vhost=shop, user=shop) as channel, stomp(shop) as client:
        declare(channel, "mine")
        channel.basic_consume("mine", ignore, exclusive=True)
        assert "in exclusive use" in client.subscribe("/amq/queue/mine")


def test_a_stomp_queue_cannot_dead_letter_into_the_queue_of_a_delayed_exchange(shop):
    with stomp(shop) as client:
        headers = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": DELAYED}
        assert "refused" in client.publish("/queue/smuggler", **headers).lower()


def test_no_protocol_reaches_the_queue_of_a_delayed_exchange(broker, shop):
    with broker.channel(vhost=shop, user=shop) as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        with stomp(shop) as client:
            assert client.publish("/exchange/later/key", **{"x-delay": 600_000}).startswith("RECEIPT")
        for destination in (f"/amq/queue/{DELAYED}", f"/queue/{DELAYED}"):
            for act in (Stomp.publish, Stomp.subscribe):
                with stomp(shop) as client:
                    assert "refused" in act(client, destination).lower()
        with stream(shop) as client:
            answers = [act(DELAYED) for act in (client.declare_publisher, client.subscribe, client.delete)]
            assert set(answers) <= {ACCESS_REFUSED, NO_STREAM}
            assert client.create("amq.delayed.next") == PRECONDITION_FAILED
        with mqtt(shop) as client:  # it publishes only to amq.topic
            assert client.publish(DELAYED) == 0
        eventually(lambda: broker.api("GET", f"queues/shop/{DELAYED}").get("messages") == 1, 60)


@pytest.mark.parametrize(("version", "refusal"), [(5, QUOTA_EXCEEDED), (4, SILENT)])
def test_a_full_queue_never_acknowledges_an_mqtt_publish(broker, capped, version, refusal):
    queue = f"full{version}"
    with broker.channel(vhost=capped, user=capped) as channel, mqtt(capped, version=version) as client:
        bound_queue(channel, queue)
        answers = [client.publish(queue, LARGE.encode(), seconds=30 if number < 3 else 3) for number in range(6)]
        assert (answers[-1], answers.count(0)) == (refusal, depth(channel, queue))


@pytest.mark.expects_crash(process="rabbit_stomp_reader", reason="function_clause.*basic.nack")  # it handles no nack
def test_a_full_queue_closes_a_stomp_connection_without_a_receipt(broker, capped):
    with broker.channel(vhost=capped, user=capped) as channel, stomp(capped) as client:
        answers = [client.publish("/queue/full", LARGE).partition("\n")[0] for _ in range(6)]
        assert (answers[-1], answers.count("RECEIPT")) == (CLOSED, depth(channel, "full"))


@pytest.mark.expects_crash(process="rabbit_stomp_reader", reason=f"server_initiated_close(.*is deleted|{CUT_OFF})")
def test_a_deleted_user_loses_its_stomp_connection(broker):
    name = team(broker, "dismissed")
    with stomp(name) as client:
        eventually(lambda: broker.api("GET", f"vhosts/{name}/connections"))
        broker.api("DELETE", f"users/{name}")
        assert CLOSED in [client.answer(10), client.answer(10)]


def test_a_stream_can_neither_ask_for_more_than_the_cap_nor_keep_more(broker, capped):
    with stream(capped) as client:
        precondition_failed = 17
        assert client.create("events", {"max-length-bytes": str(100 * MIB)}) == precondition_failed
        assert client.create("events") == 1
    assert broker.evaluate(SEGMENT_SIZE) == str(MIB // 4)
    with stream(capped) as client, broker.channel(vhost=capped, user=capped) as channel:
        assert client.declare_publisher("events") == 1
        assert all(client.publish(b"x" * 100_000) for _ in range(50))
        eventually(lambda: MIB / 2 <= kept(channel, "events") <= 1.5 * MIB + 100_000)


def test_a_lower_cap_restarts_no_stream_that_has_a_consumer(broker):
    name, size = team(broker, "consumed"), SEGMENT_SIZE.replace("capped", "consumed")
    with stream(name) as client:
        assert (client.create("events"), client.subscribe("events")) == (1, 1)
        before = broker.evaluate(size)
        team(broker, name, queues={"max_length_bytes": MIB})
        sweep(broker)
        while (answer := client.answer(0.5)) == HEARTBEAT:
            pass
        assert (answer, broker.evaluate(size)) == (SILENT, before)
    eventually(lambda: broker.evaluate(size) == str(MIB // 4))


def test_streams_have_a_lower_cap_than_queues(broker):
    name = team(broker, "retention", queues={"max_stream_bytes": MIB})
    with broker.channel(vhost=name, user=name) as channel:
        for queue, arguments in (("stream", STREAM), ("quorum", {})):
            declare(channel, queue, arguments)
            fill(channel, queue, 30)
        assert depth(channel, "quorum") == 30
        assert MIB / 2 <= kept(channel, "stream") <= 1.5 * MIB + 100_000


def test_the_queue_limit_holds(broker):
    name = team(broker, "few", max_queues=1)
    with stream(name) as client:
        assert [client.create(one) for one in ("first", "second")] == [1, PRECONDITION_FAILED]
    with mqtt(name, "persistent", version=5, clean=False) as client:
        assert client.subscribe("topic", 1) == QUOTA_EXCEEDED
    with stomp(name) as client:
        assert "queue limit" in client.publish("/queue/second")


def test_two_exclusive_queues_of_each_connection_do_not_count_toward_the_queue_limit(broker):
    name = team(broker, "devices", max_queues=1)
    with mqtt(name) as first, mqtt(name) as second, broker.channel(vhost=name, user=name) as channel:
        assert [client.subscribe(f"topic{qos}", qos) for client in (first, second) for qos in (0, 1)] == [0, 1, 0, 1]
        declare(channel, "work")
        for _ in range(2):
            channel.queue_declare("", exclusive=True)
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="queue limit"):
            channel.queue_declare("", exclusive=True)


@pytest.mark.parametrize("connect", [mqtt, stomp, stream])
def test_each_protocol_counts_toward_the_connection_limit_and_obeys_it(broker, connect):
    name = team(broker, f"one-{connect.__name__}", max_connections=1)
    with connect(name):
        eventually(lambda: broker.api("GET", f"vhosts/{name}/connections"))
        assert accepted(name, name) == set()


def test_only_the_connection_that_leaks_channels_is_closed(broker, shop):
    name = team(broker, "channels", max_channels=6)
    with ExitStack() as stack:
        neighbor, modest, leaking = (stack.enter_context(broker.channel(vhost=v, user=v)) for v in (shop, name, name))
        for _ in range(10):
            neighbor.connection.channel()
            modest.connection.channel().close()
        for _ in range(4):
            leaking.connection.channel()
        enforce(broker, leaking)
        reason = closing_reason(leaking, leaking.connection.channel)
        assert "over max_channels (6 on one node), and this connection holds 6 of them" in reason
        enforce(broker, modest, neighbor)


def test_a_connection_that_is_closing_neither_counts_nor_shields_another(broker):
    name = team(broker, "closing")
    with broker.channel(vhost=name, user=name) as largest, broker.channel(vhost=name, user=name) as second:
        for channel, total in ((largest, 35), (second, 20)):
            for _ in range(total - 1):
                channel.connection.channel()
        assert broker.evaluate(SOME_CHANNELS.replace("ACTION", "suspend")) == "15"  # these cannot end

        deploy(broker, name, max_channels=21)
        for _ in range(2):
            enforce(broker, second)

        second.connection.channel()
        assert "this connection holds 22 of them" in closing_reason(second, second.connection.channel)

        assert broker.evaluate(SOME_CHANNELS.replace("ACTION", "resume")) == "15"
        assert "this connection holds 35 of them" in closing_reason(largest, ignore)


@pytest.mark.parametrize("kind", ["quorum", *(pytest.param(k, marks=pytest.mark.drill) for k in ("classic", "stream"))])
def test_only_consumers_that_still_exist_count_toward_the_limit(broker, kind):
    name = team(broker, f"consumers-{kind}", max_consumers=3)
    with broker.channel(vhost=name, user=name) as channel, broker.channel(vhost=name, user=name) as modest:
        channel.basic_qos(prefetch_count=1)
        modest.basic_qos(prefetch_count=1)
        for queue in ("gone", "q", "q", "q"):
            declare(channel, queue, {"x-queue-type": kind})
            channel.basic_consume(queue, ignore)
            channel.queue_delete(queue)
        declare(channel, "q", {"x-queue-type": kind})
        for _ in range(4):
            channel.basic_cancel(channel.basic_consume("q", ignore))
            with channel.connection.channel() as brief:
                brief.basic_qos(prefetch_count=1)
                brief.basic_consume("q", ignore)
        for one in (modest, channel, channel):
            one.basic_consume("q", ignore)
        enforce(broker, channel)
        assert "over max_consumers (3 on" in closing_reason(channel, lambda: channel.basic_consume("q", ignore))
        enforce(broker, modest)


@pytest.mark.parametrize("limit", ["max_channels", "max_consumers"])
def test_amqp_1_0_sessions_and_receivers_are_limited(broker, limit):
    name = team(broker, limit, definitions={"queues": [{"name": "q"}]}, **{limit: 2})
    broker.load("amqp10_client")
    script = LEAK_AMQP10.replace("PORT", str(broker.port(plain.AMQP))).replace("TEAM", name)
    assert f"over {limit} (2 on one node)" in broker.evaluate(script)


@pytest.mark.expects_crash(
    process="rabbit_stomp_reader", reason=f"server_initiated_close(.*over max_consumers|{CUT_OFF})"
)
def test_stomp_and_stream_subscriptions_are_limited(broker):
    name = team(broker, "subscriptions", max_consumers=2, definitions={"queues": [{"name": "s", "arguments": STREAM}]})
    with stomp(name) as client:
        answers = [client.ask("SUBSCRIBE", {"destination": "/queue/q", "id": n, "receipt": "1"}) for n in range(3)]
        assert "over max_consumers" in answers[-1] + client.answer()
        assert client.answer() == CLOSED
    with stream(name) as client:
        for number in range(3):
            assert client.request(0x07, bytes([number]) + string("s") + struct.pack(">HHI", 1, 1, 0)) == 1
        eventually(lambda: client.answer(1) == CLOSED)


def test_mqtt_subscribers_are_limited(broker):
    name = team(broker, "subscribers", max_consumers=1)
    with mqtt(name, "a", clean=False) as first, mqtt(name, "b", clean=False) as second:
        assert first.subscribe("topic") == second.subscribe("topic") == 1
        eventually(lambda: CLOSED in (first.answer(0.5), second.answer(0.5)))
        enforce(broker)
        assert {first.answer(0.5), second.answer(0.5)} == {CLOSED, SILENT}


SLOW_REGISTRY = "spawn(fun() -> sys:replace_state(pg_local, fun(State) -> timer:sleep(3000), State end) end)."
"""Holds up the process that lists the connections, as a busy node does."""


def test_a_team_over_its_budget_is_refused_but_its_streams_are_not(broker):
    name = team(broker, "over", max_bytes=MIB)
    with broker.channel(vhost=name, user=name) as channel:
        bound_queue(channel, "backlog")
        fill(channel, "backlog", 11)
        eventually(lambda: broker.evaluate('vhost_budget:is_over(<<"over">>).') == "true", 60)
        for version in (4, 5):
            broker.evaluate(SLOW_REGISTRY)
            with mqtt(name, version=version) as client:
                assert client.publish("backlog") == CLOSED
        with stomp(name) as client:
            assert "over its budget" in client.publish("/amq/queue/backlog")
        with stream(name) as client:
            assert (client.create("events"), client.declare_publisher("events"), client.publish(b"x")) == (1, 1, True)
        assert depth(channel, "backlog") == 11
        with mqtt(name, will="backlog"):
            broker.evaluate(SLOW_REGISTRY)
        eventually(lambda: depth(channel, "backlog") == 12, 10)


def test_a_node_that_is_cut_off_closes_every_protocol_and_opens_it_again(broker):
    name, close = team(broker, "away"), CLOSE
    for protocol in protocols.OPTIONAL:
        close = close.replace(str(protocol.plain.port), str(PORTS[protocol.name]))
    stuck = pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", broker.port(plain.AMQP)))
    tell_amqp = "[catch sys:%s(Pid) || Pid <- rabbit_networking:local_connections()]."
    broker.evaluate(tell_amqp % "suspend")
    with mqtt(name) as first, stomp(name) as second, stream(name) as third:
        try:
            broker.evaluate(close)
            for client in (first, second, third):
                assert CLOSED in [client.answer(10), client.answer(10)]
            for port in PORTS.values():
                with pytest.raises(ConnectionRefusedError):
                    Mqtt(port)
        finally:
            broker.evaluate(tell_amqp.removesuffix(".") % "resume" + "," + OPEN)
    with pytest.raises(pika.exceptions.ConnectionClosedByBroker):
        stuck.sleep(10)
    eventually(lambda: not broker.api("GET", f"vhosts/{name}/connections"))
    assert accepted(name, name) == set(PORTS)
