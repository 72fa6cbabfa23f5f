"""The delivery limit neither strands nor drops a message in a retry loop, and lets no loop spin without a client."""

import time

import pytest

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from tests.lab.ordinary_applications import queue, to
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, management, send, set_policy
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

LIMIT, COUNT = 2, 40
IMMEDIATE_LAPS = 10

IS_CYCLE_IN_THE_OLD_FORMAT = """
{ok, New} = mc_amqpl:message(rabbit_misc:r(<<"/">>, exchange, <<>>), <<>>,
                             rabbit_basic:build_content(rabbit_basic:properties([]), <<>>)),
Msg = lists:foldl(fun({Q, Why}, M) -> timer:sleep(2), mc:record_death(Why, atom_to_binary(Q), M) end,
                  mc:set_annotation(deaths, {deaths, none, none, #{}}, New), [%s]),
element(2, rabbit_dead_letter:detect_cycles(expired, Msg, [rabbit_misc:r(<<"/">>, queue, <<"b">>)])) =:= [].
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=1, cluster=31) as brokers:
        ReconcileLimits().hold(Run(management(brokers), Declarations(Queues(1000, 10**6, LIMIT, 1000))))
        yield brokers


def exceed_the_limit(broker, channel, name, laps=0):
    assert send(channel, name, COUNT) == COUNT
    for _ in range(LIMIT + 1 + laps):
        eventually(lambda: depth(channel, name) == COUNT)
        with broker.channel() as consumer:
            assert all(consumer.basic_get(name)[0] for _ in range(COUNT))


@pytest.mark.parametrize(
    ("name", "wait"),
    [("quorum", {}), ("classic", {"queue_type": "classic"}), ("once", {"dead_letter_strategy": "at-most-once"})],
)
def test_messages_return_from_their_wait_queue_with_their_true_history(broker, name, wait):
    with broker.channel() as channel:
        queue(channel, name, **to(f"{name}.wait"))
        queue(channel, f"{name}.wait", **to(name), message_ttl=100, **wait)
        exceed_the_limit(broker, channel, name)
        eventually(lambda: depth(channel, name) == COUNT)
        deaths = channel.basic_get(name)[1].headers["x-death"]
        assert [death["reason"] for death in deaths] == ["expired", "delivery_limit"]


@pytest.mark.parametrize(
    ("name", "arguments"),
    [("poison", {}), ("self", to("self")), ("self-once", {**to("self-once"), "dead_letter_strategy": "at-most-once"})],
)
def test_messages_that_no_loop_takes_reach_the_dead_letter_queue(broker, name, arguments):
    with broker.channel() as channel:
        queue(channel, name, **arguments)
        exceed_the_limit(broker, channel, name, laps=IMMEDIATE_LAPS if arguments else 0)
        eventually(lambda: depth(channel, "dead-letter") == COUNT)
        assert sorted(drain(channel, "dead-letter")) == list(range(COUNT))


def held(broker, name):
    return sum(item["messages"] for item in broker.api("GET", "held-dead-letters/%2F") if item["name"] == name)


def fail_once(channel, name):
    """Returns whether the queue had a message."""
    if delivery := channel.basic_get(name)[0]:
        channel.basic_reject(delivery.delivery_tag, requeue=True)
    return bool(delivery)


def fail(channel, name, times):
    for _ in range(times):
        eventually(lambda: fail_once(channel, name))


def shared_loop(channel, name, waits, subscribers, **wait):
    """The subscribers of the exchange `name` dead-letter to a chain of wait queues, which leads back to it."""
    channel.exchange_declare(name, "fanout")
    onward = {"dead_letter_exchange": name}
    for number in range(waits):
        queue(channel, f"{name}.wait{number}", **{"message_ttl": 20, **onward, **wait})
        onward = to(f"{name}.wait{number}")
    for subscriber in subscribers:
        queue(channel, subscriber, **onward)
        channel.queue_bind(subscriber, name)
    send(channel, "", exchange=name)


@pytest.mark.parametrize("kind", ["quorum", "classic"])
@pytest.mark.parametrize("waits", [1, 3])
@pytest.mark.parametrize("failing", [1, 2])
def test_later_laps_through_a_shared_exchange_reach_only_the_queue_that_failed(broker, kind, waits, failing):
    name = f"shared-{kind}-{waits}-{failing}"
    healthy, *poisoned = (f"{name}.{number}" for number in range(failing + 1))
    with broker.channel() as channel:
        shared_loop(channel, name, waits, [healthy, *poisoned], queue_type=kind)
        for subscriber in poisoned * (LIMIT + 8):
            fail(channel, subscriber, 1)

        # As on stock RabbitMQ, each subscriber's first lap gives every other one a copy.
        eventually(lambda: all(depth(channel, subscriber) == failing for subscriber in poisoned), 10)
        assert depth(channel, healthy) == 1 + failing


def test_a_loop_without_a_wait_gives_other_subscribers_one_copy_at_its_end(broker):
    with broker.channel() as channel:
        shared_loop(channel, "direct", 0, ["direct.work", "direct.other"])
        fail(channel, "direct.work", LIMIT + IMMEDIATE_LAPS)
        assert depth(channel, "direct.other") == 1

        fail(channel, "direct.work", 1)
        eventually(lambda: depth(channel, "direct.other") == 2)
        assert depth(channel, "direct.work") == 0


def test_a_lap_that_finds_its_queue_full_ends_when_there_is_room(broker):
    with broker.channel() as channel:
        shared_loop(channel, "full", 1, ["full.work", "full.other"])
        fail(channel, "full.work", LIMIT + 1)
        eventually(lambda: depth(channel, "full.work") == 1)
        poison = channel.basic_get("full.work")[0]
        set_policy(broker, "full.work", {"max-length": 1, "dead-letter-strategy": "at-least-once"})
        eventually(lambda: not send(channel, "full.work"))
        channel.basic_reject(poison.delivery_tag, requeue=True)
        eventually(lambda: held(broker, "full.wait0") == 1)

        channel.queue_purge("full.work")
        eventually(lambda: held(broker, "full.wait0") == 0)
        assert (depth(channel, "full.work"), depth(channel, "full.other")) == (1, 2)


def test_a_later_cycle_of_ttls_does_not_spin(broker):
    with broker.channel() as channel:
        channel.exchange_declare("around", "fanout")
        queue(channel, "entry", **to("ttl"))
        queue(channel, "ttl", dead_letter_exchange="around", message_ttl=10)
        queue(channel, "laps")
        for name in ("ttl", "laps"):
            channel.queue_bind(name, "around")
        exceed_the_limit(broker, channel, "entry")
        eventually(lambda: depth(channel, "laps") >= COUNT)
        time.sleep(1)
        assert depth(channel, "laps") == COUNT


@pytest.mark.parametrize(
    ("deaths", "is_cycle"),
    [("{b, delivery_limit}, {c, expired}", "false"), ("{a, delivery_limit}, {b, expired}, {c, expired}", "true")],
)
def test_deaths_in_the_older_format_count_in_the_same_way(broker, deaths, is_cycle):
    assert broker.evaluate(IS_CYCLE_IN_THE_OLD_FORMAT % deaths) == is_cycle
