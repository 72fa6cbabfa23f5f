"""The delivery limit neither strands nor drops a message in a retry loop, and lets no loop spin without a client."""

import time

import pytest

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from tests.lab.apart.brokers import broker_image, plain_brokers
from tests.lab.apart.test_queue_semantics import depth, drain, eventually, management, send
from tests.lab.ordinary_applications import queue, to

pytestmark = pytest.mark.lab

LIMIT, COUNT = 2, 40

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


def exceed_the_limit(broker, channel, name):
    assert send(channel, name, COUNT) == COUNT
    for _ in range(LIMIT + 1):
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


@pytest.mark.parametrize(("name", "arguments", "target"), [("self", to("self"), "self"), ("poison", {}, "dead-letter")])
def test_messages_reach_the_target_of_a_single_queue(broker, name, arguments, target):
    with broker.channel() as channel:
        queue(channel, name, **arguments)
        exceed_the_limit(broker, channel, name)
        eventually(lambda: depth(channel, target) == COUNT)
        assert sorted(drain(channel, target)) == list(range(COUNT))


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
