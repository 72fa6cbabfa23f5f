"""Values that would overflow a timer or fail a conversion have the effect that their sender expects."""

import re
import time
from decimal import Decimal

import pika
import pytest

from tests.lab.delayed_messages.test_delayed_amqp10 import client
from tests.lab.deployed import PROJECT
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

NEVER = 2**63 - 1
AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish"}

LARGEST = """
Numbers = fun N(T) when is_integer(T) -> [T]; N(T) when is_tuple(T) -> N(tuple_to_list(T));
              N(T) when is_map(T) -> N(maps:to_list(T)); N([H | T]) -> N(H) ++ N(T); N(_) -> [] end,
{ok, {_, State}, _} = ra:local_query({'%%2F_%s', node()}, fun(S) -> S end),
lists:max(Numbers(State)).
"""
"""The largest number in a queue's replicated state."""

MODIFY = """
{ok, Receiver} = amqp10_client:attach_receiver_link(Session, <<"r">>, <<"/queues/%s">>, unsettled),
{ok, Message} = amqp10_client:get_msg(Receiver, 9000),
Returned = amqp10_client:settle_msg(Receiver, Message, {modified, false, false, #{<<"x-opt-delivery-time">> => %d}}),
Result = Outcome(Returned)
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=1, cluster=20) as broker:
        broker.load("rabbitmq_amqp_client")
        yield broker


def receive(channel, queue, seconds=10, **arguments):
    """The next delivery, which stays unacknowledged on a channel of its own."""
    own = channel.connection.channel()
    own.basic_qos(prefetch_count=1)
    return own, *next(own.consume(queue, inactivity_timeout=seconds, arguments=arguments))


@pytest.mark.parametrize(
    ("name", "of_queue", "of_consumer", "policy"),
    [
        ("consumer", {}, {"x-consumer-timeout": NEVER}, {}),
        ("queue", {"x-consumer-timeout": NEVER, "x-consumer-disconnected-timeout": NEVER}, {}, {}),
        ("retry", {"x-delayed-retry-type": "all", "x-delayed-retry-min": 1, "x-delayed-retry-max": NEVER}, {}, {}),
        ("policy", {}, {}, dict.fromkeys(("consumer-timeout", "message-ttl", "expires"), 10**30)),
        ("classic", {"x-queue-type": "classic"}, {}, dict.fromkeys(("message-ttl", "expires"), NEVER)),
    ],
)
def test_a_duration_that_means_never_is_accepted_and_stays_out_of_the_log(broker, name, of_queue, of_consumer, policy):
    if policy:
        broker.api("PUT", f"policies/%2F/{name}", {"pattern": f"^{name}$", "definition": policy})
    with broker.channel() as channel:
        for _ in range(2):
            channel.queue_declare(name, durable=True, arguments=of_queue)
        channel.basic_publish("", name, b"kept")
        consumer, _, _, body = receive(channel, name, **of_consumer)
        assert body == b"kept"
        assert name == "classic" or int(broker.evaluate(LARGEST % name)) < 2**62
        consumer.close()
        assert receive(channel, name)[3] == b"kept"


def test_a_delivery_time_in_microseconds_is_refused_and_the_message_stays(broker):
    microseconds = time.time_ns() // 1000
    with broker.channel() as channel:
        channel.queue_declare("micro", durable=True)
        channel.basic_publish("", "micro", b"kept")
        assert f"x-opt-delivery-time {microseconds} is more" in client(broker, MODIFY % ("micro", microseconds))
        assert receive(channel, "micro")[3] == b"kept"


def test_a_delivery_time_of_never_holds_only_that_message(broker):
    with broker.channel() as channel:
        channel.queue_declare("parked", durable=True)
        channel.basic_publish("", "parked", b"parked")
        assert client(broker, MODIFY % ("parked", NEVER)) == '"ok"'
        channel.basic_publish("", "parked", b"next")
        assert receive(channel, "parked")[3] == b"next"
        assert int(broker.evaluate(LARGEST % "parked")) < 2**62
        [release] = re.findall(r"eval '(.*retry_delayed.*)'", (PROJECT / "docs/runbook.md").read_text())
        broker.evaluate(release.replace("VHOST", "/").replace("QUEUE", "parked"))
        assert receive(channel, "parked")[3] == b"parked"


@pytest.mark.parametrize("route", ["direct", "at-least-once", "at-most-once"])
def test_any_numeric_delay_delays(broker, route):
    delays = [Decimal(1500), Decimal("1500.25"), "1500.5", "1500"]
    with broker.channel() as channel:
        channel.exchange_declare(route, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_declare(route, durable=True)
        channel.queue_bind(route, route)
        strategy = AT_LEAST_ONCE if route == "at-least-once" else {}
        channel.queue_declare(f"to-{route}", durable=True, arguments={"x-dead-letter-exchange": route, **strategy})
        for delay in [*delays, Decimal(-1500)]:
            properties = pika.BasicProperties(headers={"x-delay": delay})
            if route == "direct":
                channel.basic_publish(route, "", str(time.time()), properties)
            else:
                channel.basic_publish("", f"to-{route}", str(time.time()), properties)
                channel.basic_reject(channel.basic_get(f"to-{route}")[0].delivery_tag, requeue=False)
        deliveries = channel.consume(route, auto_ack=True, inactivity_timeout=20)
        assert next(deliveries)[1].headers["x-delay"] == Decimal(-1500)
        for _ in delays:
            _, properties, sent = next(deliveries)
            assert properties.headers["x-delay"] == -1500
            assert time.time() - float(sent) >= 1.499


def test_a_stream_keeps_decimals_as_exact_text_and_all_else_that_it_can_express(broker):
    headers = {"price": Decimal("-12.05"), "x-prices": [Decimal("0.001")], "x-amqp-1.0-footer": "no", "mine": 7}
    sent = pika.BasicProperties(headers=headers, message_id="urn:uuid:" + "z" * 36, app_id="shop")
    with broker.channel() as channel:
        channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream"})
        channel.basic_publish("", "log", b"body", sent)
        _, _, got, body = receive(channel, "log", **{"x-stream-offset": "first"})
    assert (body, got.message_id, got.app_id) == (b"body", sent.message_id, "shop")
    assert got.headers.pop("x-amqp-1.0-footer", "no") == "no"  # some versions cannot express it
    assert got.headers == {"price": "-12.05", "x-prices": ["0.001"], "mine": 7, "x-stream-offset": 0}
