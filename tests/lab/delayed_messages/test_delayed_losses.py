"""Delayed messages when nodes are lost, and when the leader of their queue moves: three plain brokers."""

import random
import time
from collections import Counter
from collections.abc import Iterator

import pika
import pytest

from tests.lab.support.brokers import Brokers, broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]

COUNT = 400

MOVE = """
    {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"amq.delayed.{name}">>)),
    {{Ra, _}} = amqqueue:get_pid(Q),
    {{_, Node}} = ra_leaderboard:lookup_leader(Ra),
    [Next | _] = [N || N <- rabbit_nodes:list_running(), N =/= Node],
    ra:transfer_leadership({{Ra, Node}}, {{Ra, Next}}).
"""


@pytest.fixture(scope="module")
def brokers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Brokers]:
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=3) as brokers:
        yield brokers


def publish(brokers: Brokers, name: str, longest: int) -> None:
    """COUNT messages, all confirmed, with delays of up to `longest` milliseconds."""
    with brokers.channel() as channel:
        channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_declare(name, durable=True)
        channel.queue_bind(name, name)
        for number in range(COUNT):
            headers = {"x-delay": random.randrange(1, longest)}
            channel.basic_publish(
                name, "", str(number).encode(), pika.BasicProperties(headers=headers, delivery_mode=2)
            )


def received(brokers: Brokers, name: str, patience: float) -> Counter[int]:
    """How often each message came, until none has come for so many seconds."""
    found: Counter[int] = Counter()
    with brokers.channel() as channel:
        for method, _, body in channel.consume(name, inactivity_timeout=patience, auto_ack=True):
            if method is None:
                return found
            found[int(body)] += 1
    return found


def test_no_power_cut_loses_a_waiting_message(brokers: Brokers) -> None:
    publish(brokers, "cut", 25_000)
    for lost in ((1,), (2, 3)):
        for number in lost:
            brokers.kill(number)
        time.sleep(2)
        for number in lost:
            brokers.start(number)
        brokers.wait()
    assert len(received(brokers, "cut", 25)) == COUNT


def test_nothing_comes_twice_because_the_leader_moves(brokers: Brokers) -> None:
    publish(brokers, "moved", 20_000)
    for _ in range(6):
        time.sleep(2)
        assert brokers.evaluate(MOVE.format(name="moved")) == "ok"
    assert received(brokers, "moved", 10) == Counter(range(COUNT))


def test_nothing_comes_twice_either_where_another_queue_is_full(brokers: Brokers) -> None:
    """Only a note with the message says that this other queue alone still has to get it."""
    with brokers.channel() as channel:
        channel.exchange_declare("noted", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        channel.queue_bind("full", "noted")
        for _ in range(2):
            channel.basic_publish("", "full", b"x")
    publish(brokers, "noted", 10_000)
    for _ in range(5):
        time.sleep(2)
        assert brokers.evaluate(MOVE.format(name="noted")) == "ok"
    found = received(brokers, "noted", 10)
    with brokers.channel() as channel:
        channel.queue_delete("full")
    assert found == Counter(range(COUNT))


LEADER = """
    {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"amq.delayed.{name}">>)),
    {{Ra, _}} = amqqueue:get_pid(Q),
    {{ok, Consumers, {{_, Leader}}}} = ra:consistent_query({{Ra, node()}}, {{rabbit_fifo, query_consumers, []}}),
    Workers = [node(element(1, C)) || C <- maps:values(Consumers)],
"""
"""The leader's node, and those of the workers that consume."""


def until(brokers: Brokers, number: int, expression: str, limit: float = 60) -> None:
    """Until this is true on a broker."""
    deadline = time.monotonic() + limit
    while brokers.evaluate(f"try {expression} catch _:_ -> false end.", number) != "true":
        assert time.monotonic() < deadline, expression
        time.sleep(0.5)


def test_a_node_that_was_cut_off_delivers_again_when_it_leads_again(brokers: Brokers) -> None:
    """Its worker was replaced, and could not be told."""
    leader = LEADER.format(name="apart")
    lead = f"{leader} Leader =:= node() orelse ra:transfer_leadership({{Ra, Leader}}, {{Ra, node()}}) =:= none"
    with brokers.channel() as channel:
        channel.exchange_declare("apart", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_declare("apart", durable=True)
        channel.queue_bind("apart", "apart")
    until(brokers, 1, lead)
    until(brokers, 1, f"{leader} Workers =:= [node()]")
    for number in (2, 3):
        brokers.evaluate("erlang:set_cookie(b1@localhost, wrong), erlang:disconnect_node(b1@localhost).", number)
    until(brokers, 2, f"{leader} Leader =/= b1@localhost andalso Workers =:= [Leader]")
    successor = int(brokers.evaluate(f"{leader} Leader.", 2)[1])
    for number in (2, 3):
        brokers.evaluate("erlang:set_cookie(b1@localhost, brokers), net_kernel:connect_node(b1@localhost).", number)
    until(brokers, 1, lead)
    time.sleep(5)
    brokers.kill(successor)
    with brokers.channel() as channel:
        channel.basic_publish("apart", "", b"1", pika.BasicProperties(headers={"x-delay": 1000}, delivery_mode=2))
    found = received(brokers, "apart", 10)
    brokers.start(successor)
    brokers.wait()
    assert found == Counter([1])


def test_a_node_that_knows_no_leader_says_so_in_time(brokers: Brokers) -> None:
    """It cannot tell whether an exchange exists, and must not wait until it can."""
    found = 'delayed_exchange_message:targets(rabbit_misc:r(<<"/">>, exchange, <<"none">>), none)'
    # A leader of the metadata store that loses its majority still knows one: itself.
    move = "ra:transfer_leadership({rabbitmq_metadata, node()}, {rabbitmq_metadata, b2@localhost})"
    until(brokers, 1, f"{move} =:= already_leader")
    # Asked beforehand: the port mapper may end with the other nodes, and then nobody finds this one.
    brokers.evaluate(f"spawn(fun() -> timer:sleep(15000), persistent_term:put(found, {found}) end).")
    for number in (2, 3):
        brokers.kill(number)
    time.sleep(20)
    for number in (2, 3):
        brokers.start(number)
    brokers.wait()
    assert brokers.evaluate("persistent_term:get(found, waits).") == "unknown"
