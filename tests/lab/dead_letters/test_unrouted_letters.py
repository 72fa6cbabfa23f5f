"""A dead letter that cannot be delivered neither holds up its queue's others nor disappears (docs/queues.md)."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from pika.exceptions import ChannelClosedByBroker

from rabbitmq_ec2.cluster.held_dead_letters import held_dead_letters
from rabbitmq_ec2.cluster.limits import DEAD_LETTER
from tests.lab.ordinary_applications import queue, to
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, management, send
from tests.lab.support.brokers import broker_image, plain_brokers
from tests.lab.teams.test_team_limits import MIB, deploy, fill

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("unrouted letters")]

NUMBERS = count()
GRACE = 10
"""Seconds for which a letter waits for a binding."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("broker"), count=1, cluster=44) as broker:
        yield broker


@pytest.fixture
def vhost(broker):
    name = f"team{next(NUMBERS)}"
    deploy(broker, name)
    yield name
    broker.api("DELETE", f"vhosts/{name}")


@pytest.fixture
def channel(broker, vhost):
    with broker.channel(vhost=vhost) as channel:
        yield channel


def held(broker, vhost):
    return sum(one.messages or 0 for one in held_dead_letters(management(broker), vhost))


def reject(channel, name, number):
    for _ in range(number):
        channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)


def set_policy(broker, vhost, definition):
    broker.api("PUT", f"policies/{vhost}/own", {"pattern": "^work", "apply-to": "queues", "definition": definition})


def test_letters_without_a_route_hold_up_no_others(broker, vhost, channel):
    set_policy(broker, vhost, {"message-ttl": 86_400_000})
    queue(channel, "work", dead_letter_exchange="amq.direct")
    channel.queue_bind("work", "amq.topic", "#")
    queue(channel, "retry")
    channel.queue_bind("retry", "amq.direct", "order")
    send(channel, "metric", 200, "amq.topic")
    send(channel, "order", 5, "amq.topic")

    reject(channel, "work", 205)

    eventually(lambda: depth(channel, "retry") == 5, 2 * GRACE)
    eventually(lambda: depth(channel, DEAD_LETTER) == 200 and not held(broker, vhost))
    assert sorted(drain(channel, DEAD_LETTER)) == list(range(200))


def test_letters_reach_a_queue_that_is_bound_a_few_seconds_late(channel):
    queue(channel, "work", dead_letter_exchange="late")
    send(channel, "work", 40)
    reject(channel, "work", 40)

    time.sleep(3)
    queue(channel, "retry")
    channel.exchange_declare("late", "fanout")
    channel.queue_bind("retry", "late")

    eventually(lambda: depth(channel, "retry") == 40, GRACE)
    assert depth(channel, DEAD_LETTER) == 0


def test_letters_in_a_cycle_move_at_once(channel):
    queue(channel, "first", message_ttl=0, **to("second"))
    queue(channel, "second", message_ttl=0, **to("first"))

    send(channel, "first", 100)

    eventually(lambda: depth(channel, DEAD_LETTER) == 100, GRACE)


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_an_at_most_once_letter_without_a_route_is_kept(broker, vhost, channel, kind):
    set_policy(broker, vhost, {"dead-letter-exchange": "own"})
    queue(channel, "work", queue_type=kind)
    send(channel, "work", 30)

    steps = [lambda: None, lambda: channel.exchange_declare("own"), lambda: channel.exchange_delete("own")]
    for done, step in enumerate(steps, 1):
        step()
        reject(channel, "work", 10)
        eventually(lambda done=done: depth(channel, DEAD_LETTER) == 10 * done)


@pytest.mark.parametrize("exchange", ["missing", "amq.direct"])
def test_an_overflow_without_a_route_leaves_room_for_other_letters(broker, vhost, channel, exchange):
    deploy(broker, vhost, queues={"max_length": 1000})
    queue(channel, "ring", max_length=1, overflow="drop-head", dead_letter_exchange=exchange)
    for _ in range(15):
        send(channel, "ring", 100)
        time.sleep(0.1)

    kept = depth(channel, DEAD_LETTER)
    assert 500 <= kept < 800
    reject(channel, "ring", 1)
    eventually(lambda: depth(channel, DEAD_LETTER) == kept + 1)


def test_expired_letters_without_a_route_wait_once_they_fill_half(broker, vhost, channel):
    deploy(broker, vhost, queues={"max_length": 1000})
    queue(channel, "ticks", message_ttl=0, dead_letter_exchange="amq.direct")
    send(channel, DEAD_LETTER, 500)

    send(channel, "ticks", 200)
    time.sleep(GRACE + 4)

    moved = depth(channel, DEAD_LETTER) - 500
    assert moved < 100
    channel.queue_purge(DEAD_LETTER)
    eventually(lambda: depth(channel, DEAD_LETTER) == 200 - moved, 3 * GRACE)


def test_a_refused_message_without_a_route_leaves_room_for_other_letters(broker, vhost, channel):
    deploy(broker, vhost, queues={"max_length": 1000})
    queue(channel, "work", max_length=1, dead_letter_exchange="amq.direct")
    publisher = channel.connection.channel()

    def flood():
        for _ in range(100):
            send(publisher, "work", 20)
            publisher.connection.sleep(0.1)

    with pytest.raises(ChannelClosedByBroker, match="a full queue refused"):
        flood()
    assert 500 <= depth(channel, DEAD_LETTER) < 800


def test_expired_letters_without_a_route_leave_half_of_the_budget(broker, vhost, channel):
    deploy(broker, vhost, max_bytes=2 * MIB)
    queue(channel, "ticks", queue_type="classic", message_ttl=0, dead_letter_exchange="amq.direct")

    for _ in range(50):
        fill(channel, "ticks", 1)
        time.sleep(0.15)

    assert 10 <= depth(channel, DEAD_LETTER) < 16


def test_a_queue_that_asks_for_at_least_once_loses_none_where_dead_lettering_is_off(broker, vhost, channel):
    deploy(broker, vhost, dead_lettering=False)
    queue(channel, "work", dead_letter_exchange="amq.direct", dead_letter_strategy="at-least-once")
    send(channel, "work", 20)

    reject(channel, "work", 20)

    eventually(lambda: depth(channel, DEAD_LETTER) == 20, 2 * GRACE)


def test_a_queue_of_an_earlier_release_loses_no_stuck_letters_where_dead_lettering_is_off(broker, vhost, channel):
    deploy(broker, vhost, dead_lettering=False)
    queue(channel, "work", dead_letter_exchange="amq.direct")
    broker.evaluate(
        f'rabbit_amqqueue:update(rabbit_misc:r(<<"{vhost}">>, queue, <<"work">>),'
        " fun(Q) -> quorum_compat_marks:restored(true, Q) end)."
    )
    send(channel, "work", 20)

    reject(channel, "work", 20)

    eventually(lambda: depth(channel, DEAD_LETTER) == 20, 2 * GRACE)


def test_restarts_of_a_consumer_lose_nothing_under_a_policys_own_exchange(broker, vhost, channel):
    set_policy(broker, vhost, {"dead-letter-exchange": "amq.direct", "delivery-limit": 2})
    queue(channel, "work")
    send(channel, "work", 10)

    for _ in range(3):
        eventually(lambda: depth(channel, "work") == 10)
        with channel.connection.channel() as worker:
            assert all(worker.basic_get("work")[0] for _ in range(10))

    eventually(lambda: depth(channel, DEAD_LETTER) == 10)


def test_they_are_discarded_where_dead_lettering_is_off(broker, vhost, channel):
    deploy(broker, vhost, dead_lettering=False)
    queue(channel, "work", message_ttl=0, **to("work"))
    queue(channel, "work.classic", queue_type="classic", message_ttl=0, dead_letter_exchange="missing")

    assert send(channel, "work", 40) + send(channel, "work.classic", 40) == 80

    eventually(lambda: not held(broker, vhost))
    assert depth(channel, DEAD_LETTER) == 0


def retry_loop(channel):
    queue(channel, "work")
    channel.queue_bind("work", "amq.fanout")
    queue(channel, "wait", message_ttl=100, dead_letter_exchange="amq.fanout")


@pytest.mark.parametrize("how", ["deleted", "unbound"])
def test_letters_keep_flowing_after_one_of_their_targets_has_left(broker, vhost, channel, how):
    retry_loop(channel)
    queue(channel, "audit", max_length=5, overflow="reject-publish")
    channel.queue_bind("audit", "amq.fanout")
    send(channel, "audit", 10)
    send(channel, "wait", 120)
    eventually(lambda: depth(channel, "work") == 32)

    channel.queue_delete("audit") if how == "deleted" else channel.queue_unbind("audit", "amq.fanout")

    eventually(lambda: depth(channel, "work") >= 120 and not held(broker, vhost), GRACE)
    assert (sorted(drain(channel, "work")), depth(channel, DEAD_LETTER)) == (list(range(120)), 0)


def test_temporary_subscribers_of_a_dead_letter_exchange_stop_no_letters(broker, vhost, channel):
    def tap():
        try:
            for _ in range(60):
                with broker.channel(vhost=vhost) as own:
                    own.queue_bind(own.queue_declare("", exclusive=True).method.queue, "amq.fanout")
                    time.sleep(0.03)
        finally:
            done.set()

    retry_loop(channel)
    done = threading.Event()
    sent = 0
    with ThreadPoolExecutor(1) as pool:
        taps = pool.submit(tap)
        while not done.is_set():
            sent += send(channel, "wait", 10)
    taps.result()

    eventually(lambda: depth(channel, "work") >= sent and not held(broker, vhost))


def test_letters_wait_for_a_target_that_is_full_or_has_no_leader(broker, vhost, channel):
    """Their queues' own limits, which they never reach, change nothing about that."""

    def replica(action):
        broker.evaluate(f"ok = ra:{action}(quorum_queues, {{'{vhost}_leaderless', node()}}).")

    queue(channel, "full", queue_type="classic", max_length=10, overflow="reject-publish")
    queue(channel, "leaderless")
    targets = {"full": [], "leaderless": []}
    replica("stop_server")
    for target in targets:
        queue(channel, f"work.{target}", max_length=100_000, **to(target))
        send(channel, f"work.{target}", 20)
        reject(channel, f"work.{target}", 20)

    time.sleep(GRACE + 2)
    assert (held(broker, vhost), depth(channel, DEAD_LETTER)) == (30, 0)
    replica("restart_server")

    def have_arrived():
        for target, received in targets.items():
            received += drain(channel, target)
        return all(set(received) == set(range(20)) for received in targets.values())

    eventually(have_arrived, 60)
    assert depth(channel, DEAD_LETTER) == 0
