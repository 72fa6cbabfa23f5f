"""What becomes of a message that a full queue refuses, when its publisher awaits no confirm (docs/queues.md)."""

import time

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from rabbitmq_ec2.cluster.dropped_messages import dropped_messages
from rabbitmq_ec2.cluster.limits import DEAD_LETTER
from tests.lab.ordinary_applications import queue, to
from tests.lab.plugin.values.amqp import DETACH, TRUE
from tests.lab.plugin.values.outcomes import RefusedError
from tests.lab.plugin.values.team import MQTT, STOMP, Team, broker_with_all_protocols
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, management, send, warnings_for
from tests.lab.support.wire_clients import CLOSED, Mqtt, Stomp, string
from tests.lab.teams.test_team_limits import MIB, deploy, fill

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("refusals")]

CAP = 1000
HOUR = 3_600_000
REASON = "a full queue refused a message; consume or purge queue"
each_type = pytest.mark.parametrize("kind", ["quorum", "classic"])


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    with broker_with_all_protocols(tmp_path_factory.mktemp("broker"), cluster=41) as broker:
        team = Team(broker, "shop")
        deploy(broker, team.name, queues={"max_length": CAP, "max_length_bytes": MIB})
        yield team


@pytest.fixture
def channel(team):
    with team.broker.channel(vhost=team.name) as channel:
        channel.queue_purge(DEAD_LETTER)
        yield channel


@pytest.fixture
def name(team):
    return team.new_name()


class Publisher:
    """A channel without confirms."""

    def __init__(self, beside):
        self.channel = beside.connection.channel()
        self.returned = []
        self.channel.add_on_return_callback(lambda *returned: self.returned.append(int(returned[3])))

    def send(self, key, count, exchange="", *, mandatory=False):
        for number in range(count):
            self.channel.basic_publish(exchange, key, str(number), mandatory=mandatory)
            if number % 50 == 49:
                self.settle(0.05)
        self.settle(0.5)

    def settle(self, seconds):
        """Raises if the broker has closed the channel."""
        self.channel.basic_qos()
        time.sleep(seconds)
        self.channel.basic_qos()
        self.channel.connection.process_data_events()


@pytest.fixture
def publisher(channel):
    return Publisher(channel)


def full_at_the_cap(channel, name, kind, **arguments):
    """Ten large messages reach the cluster's limit in bytes. Returns how many the queue holds."""
    queue(channel, name, queue_type=kind, **arguments)
    fill(channel, name, MIB // 100_000)
    channel.basic_publish("", name, bytes(MIB % 100_000 + (kind == "quorum")))
    return depth(channel, name)


def limit_by_policy(team, name, **more):
    policy = {"pattern": f"^{name}$", "apply-to": "queues", "definition": {"max-length": 10} | more}
    team.broker.api("PUT", f"policies/{team.name}/{name}", policy)


def dropped(team, name):
    found = dropped_messages(management(team.broker).plugin_status())
    return sum(one.last_hour for one in found if one.name == name)


@each_type
def test_a_mandatory_message_is_returned(team, channel, publisher, name, kind):
    queue(channel, name, queue_type=kind)

    publisher.send(name, CAP + 500, mandatory=True)

    eventually(lambda: depth(channel, name) + len(publisher.returned) == CAP + 500 or publisher.settle(0))
    assert CAP <= depth(channel, name) <= CAP + 100
    assert publisher.returned == list(range(depth(channel, name), CAP + 500))
    assert dropped(team, name) == 0


@each_type
@pytest.mark.parametrize(
    "arguments", [{}, {"overflow": "reject-publish"}, {"overflow": "reject-publish", "max_length": 500}]
)
def test_the_channel_closes_at_the_clusters_limit(team, channel, publisher, name, kind, arguments):
    held = full_at_the_cap(channel, name, kind, **arguments)

    with pytest.raises(ChannelClosedByBroker, match=f"406.*{REASON} '{name}'"):
        publisher.send(name, 20)

    assert depth(channel, name) == held
    channel.queue_purge(name)
    with team.broker.channel(vhost=team.name) as reconnected:
        Publisher(reconnected).send(name, 20)
    assert drain(channel, name) == list(range(20))


def test_the_channel_closes_at_the_limit_of_a_delayed_exchange(team, channel, publisher, name):
    channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    properties = pika.BasicProperties(headers={"x-delay": 600_000})

    def flood():
        for _ in range(100):
            publisher.channel.basic_publish(name, "", bytes(100_000), properties)
            publisher.settle(0.1)

    with pytest.raises(ChannelClosedByBroker, match=f"{REASON} 'amq.delayed.{name}'"):
        flood()


@each_type
@pytest.mark.parametrize("asked", ["a policy's limit", "reject-publish"])
def test_a_queue_at_its_own_limit_has_accepted_the_loss_which_is_counted(team, channel, publisher, name, kind, asked):
    if asked == "reject-publish":
        queue(channel, name, queue_type=kind, max_length=10, overflow="reject-publish")
    else:
        limit_by_policy(team, name)
        queue(channel, name, queue_type=kind)

    publisher.send(name, 200)

    lost = 200 - depth(channel, name)
    assert lost >= 100
    eventually(lambda: dropped(team, name) == lost)
    assert f"dropped {lost} messages without a nack" in warnings_for(team.broker, name)


@each_type
def test_one_full_subscriber_stops_no_other(team, channel, publisher, name, kind):
    channel.exchange_declare(name, "fanout")
    full_at_the_cap(channel, f"{name}.full", kind)
    queue(channel, f"{name}.healthy")
    for subscriber in ("full", "healthy"):
        channel.queue_bind(f"{name}.{subscriber}", name)

    publisher.send("", 100, name, mandatory=True)

    assert (publisher.returned, drain(channel, f"{name}.healthy")) == ([], list(range(100)))
    eventually(lambda: dropped(team, f"{name}.full") == 100)


def test_a_publisher_is_told_if_all_subscribers_are_full(channel, publisher, name):
    channel.exchange_declare(name, "fanout")
    for number, kind in enumerate(("quorum", "classic", "classic")):
        full_at_the_cap(channel, f"{name}.{number}", kind)
        channel.queue_bind(f"{name}.{number}", name)

    publisher.send("", 20, name, mandatory=True)
    assert sorted(publisher.returned) == list(range(20))
    with pytest.raises(ChannelClosedByBroker, match=REASON):
        publisher.send("", 1, name)


@pytest.mark.parametrize(("kind", "arguments"), [("quorum", {}), ("classic", {"overflow": "reject-publish"})])
def test_a_refused_message_goes_to_the_queues_own_exchange(team, channel, publisher, name, kind, arguments):
    limit_by_policy(team, name)
    queue(channel, f"{name}.spill")
    queue(channel, name, queue_type=kind, **to(f"{name}.spill"), **arguments)

    publisher.send(name, 200, mandatory=True)

    kept = drain(channel, name)
    assert 10 <= len(kept) <= 100
    eventually(lambda: depth(channel, f"{name}.spill") == 200 - len(kept))
    _, properties, first = channel.basic_get(f"{name}.spill", auto_ack=True)
    assert [*kept, int(first), *drain(channel, f"{name}.spill")] == list(range(200))
    assert [(death["queue"], death["reason"]) for death in properties.headers["x-death"]] == [(name, "maxlen")]
    assert (publisher.returned, dropped(team, name)) == ([], 0)


@each_type
@pytest.mark.parametrize("ttl_of", ["queue", "message"])
def test_the_clusters_limit_ends_no_wait_early(channel, publisher, name, kind, ttl_of):
    queue(channel, f"{name}.work")
    full_at_the_cap(channel, name, kind, **to(f"{name}.work"), **({"message_ttl": HOUR} if ttl_of == "queue" else {}))
    properties = pika.BasicProperties(expiration=str(HOUR) if ttl_of == "message" else None)

    publisher.channel.basic_publish("", name, b"0", properties)

    with pytest.raises(ChannelClosedByBroker, match=f"{REASON} '{name}'"):
        publisher.settle(1)
    assert depth(channel, f"{name}.work") == 0


@pytest.mark.parametrize("limit", ["its own, with a TTL", "the cluster's, without one"])
def test_other_refusals_are_still_dead_lettered(channel, publisher, name, limit):
    queue(channel, f"{name}.spill")
    if limit.startswith("its own"):
        queue(channel, name, max_length=10, message_ttl=HOUR, **to(f"{name}.spill"))
        send(channel, name, 20)
    else:
        full_at_the_cap(channel, name, "quorum", **to(f"{name}.spill"))

    publisher.send(name, 20)

    eventually(lambda: depth(channel, f"{name}.spill") == 20)


def test_a_nacked_message_is_not_dead_lettered_too(channel, name):
    queue(channel, f"{name}.spill")
    queue(channel, name, max_length=10, **to(f"{name}.spill"))

    confirmed = send(channel, name, 100)

    assert confirmed < 20
    assert (depth(channel, name), depth(channel, f"{name}.spill")) == (confirmed, 0)


@each_type
def test_the_overflow_stops_at_the_limit_of_its_target(channel, publisher, name, kind):
    queue(channel, f"{name}.spill", queue_type=kind)
    queue(channel, name, max_length=10, **to(f"{name}.spill"))

    with pytest.raises(ChannelClosedByBroker, match=f"{REASON} '{name}'"):
        publisher.send(name, 5 * CAP)

    assert CAP <= depth(channel, f"{name}.spill") <= CAP + 100
    assert send(channel, name, 20) == 0


@pytest.mark.parametrize("route", ["missing", "unbound", "itself"])
def test_an_overflow_without_a_route_is_kept(channel, publisher, name, route):
    exchange = {"missing": "missing", "unbound": "amq.direct", "itself": ""}[route]
    queue(channel, name, max_length=10, dead_letter_exchange=exchange)

    publisher.send(name, 200)

    eventually(lambda: depth(channel, name) + depth(channel, DEAD_LETTER) == 200)
    assert depth(channel, name) <= 100


@pytest.mark.parametrize("has_confirms", [True, False])
def test_a_burst_does_not_stop_a_retry_loop(channel, publisher, name, has_confirms):
    queue(channel, name, max_length=10, **to(f"{name}.wait"))
    queue(channel, f"{name}.wait", message_ttl=200, **to(name))

    accepted = send(channel, name, 200) if has_confirms else publisher.send(name, 200) or 200

    eventually(lambda: depth(channel, name) + depth(channel, DEAD_LETTER) == accepted)
    assert sorted(drain(channel, name) + drain(channel, DEAD_LETTER)) == list(range(accepted))
    assert send(channel, name, 5) == 5
    for method in [channel.basic_get(name)[0] for _ in range(5)]:
        channel.basic_reject(method.delivery_tag, requeue=False)
    eventually(lambda: depth(channel, name) == 5, 10)


@each_type
def test_other_protocols_get_their_own_errors(team, channel, name, kind):
    held = full_at_the_cap(channel, name, kind)
    channel.queue_bind(name, "amq.topic", name)

    with Mqtt(team.broker.port(MQTT)) as client:
        assert client.connect(f"{team.name}:{team.name}") == 0
        client.send(0x30, string(name) + b"x")
        assert client.answer(10) == CLOSED

    with Stomp(team.broker.port(STOMP)) as client:
        client.connect(team.name, team.name)
        assert REASON in client.ask("SEND", {"destination": f"/amq/queue/{name}"}, "x")

    with team.client("amqp10") as client:
        link = client.attach([], [f"/queues/{name}"], settled=True)
        for _ in range(1 if kind == "quorum" else 2):  # a classic queue's refusal ends the link at its next message
            client.transfer(link, client.message(b"x", {}), TRUE)
            time.sleep(0.5)
        with pytest.raises(RefusedError, match=f"resource-limit-exceeded.*{REASON}"):
            client.until(DETACH)

    assert depth(channel, name) == held


def test_a_settled_message_of_amqp_1_0_goes_to_the_queues_own_exchange(team, channel, name):
    queue(channel, f"{name}.spill")
    queue(channel, name, max_length=3, **to(f"{name}.spill"))
    send(channel, name, 10)

    with team.client("amqp10") as client:
        link = client.attach([], [f"/queues/{name}"], settled=True)
        for number in range(20):
            client.transfer(link, client.message(str(number).encode(), {}), TRUE)
        with pytest.raises(RefusedError, match="maxlen"):
            client.produce("", name, b"20", {})

    eventually(lambda: depth(channel, f"{name}.spill") == 20)
    assert drain(channel, f"{name}.spill") == list(range(20))


@each_type
def test_a_refused_link_ends_no_other_link(team, channel, name, kind):
    full_at_the_cap(channel, name, kind)
    queue(channel, f"{name}.healthy")

    with team.client("amqp10") as client:
        refused, healthy = (client.attach([], [f"/queues/{one}"], settled=True) for one in (name, f"{name}.healthy"))
        for number in range(20):  # as if they were on their way when the link ended
            for link in (refused, healthy):
                client.transfer(link, client.message(str(number).encode(), {}), TRUE)
            time.sleep(0.05)
        with pytest.raises(RefusedError, match=REASON):
            client.until(DETACH)

        client.produce("", f"{name}.healthy", b"20", {})

    assert drain(channel, f"{name}.healthy") == list(range(21))
