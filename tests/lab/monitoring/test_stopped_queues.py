"""`status` names a queue that has stopped serving, and not one that is merely busy. The runbook's remedies work."""

import re
import socket
from contextlib import suppress
from uuid import uuid4

import pytest
from pika.exceptions import AMQPError

from rabbitmq_ec2.cluster import health
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.operations.status import queue_warnings
from tests.lab.deployed import PROJECT
from tests.lab.ordinary_applications import queue, to
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, management, send, warnings_for
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("stopped queues")]

DELIVERY_LIMIT = 6
BLOCK = "spawn(fun() -> sys:replace_state('%2F_{}', fun(_) -> timer:sleep(infinity) end, infinity) end)."
SLOW_LOG = """
Wal = whereis(ra_log_wal),
register(slow_log, spawn(fun Slow() ->
    erlang:suspend_process(Wal), timer:sleep(4000), erlang:resume_process(Wal), timer:sleep(50), Slow()
end)).
"""
"""As if each fsync took 4 s."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=1, cluster=56) as brokers:
        ReconcileLimits().hold(Run(management(brokers), Declarations(Queues(10**6, 10**9, DELIVERY_LIMIT, 1000))))
        yield brokers


@pytest.fixture
def name():
    return uuid4().hex


def remedy(section, name):
    """The Erlang expression in this section of the runbook."""
    text = (PROJECT / "docs/runbook.md").read_text().partition(f"\n## {section}\n")[2]
    return re.search(r"rabbitmqctl eval '(.*?)'", text, re.DOTALL)[1].replace("VHOST", "/").replace("QUEUE", name)


def crashed(broker):
    return {name for _, name in health.crashed_queues(management(broker).quorum_statuses())}


def subscribe(channel, name, **options):
    """The list to which the delivery tags are added."""
    tags = []
    channel.basic_qos(prefetch_count=10)
    channel.basic_consume(name, lambda _, method, *__: tags.append(method.delivery_tag), **options)
    return tags


def serve_until(channel, holds, seconds=60):
    eventually(lambda: channel.connection.sleep(0.2) or holds(), seconds)


@pytest.mark.expects_crash(process="ra_server_sup", reason="shutdown_error reason: killed")
@pytest.mark.expects_crash(process="ra_server_proc", reason="killed")
def test_a_blocked_or_suspended_queue_is_named_and_a_busy_one_on_slow_storage_is_not(broker, monkeypatch):
    def publish_and_look():
        for _ in range(20):
            unconfirmed.basic_publish("", "busy", b"0")
        seen.update(crashed(broker))
        return seen >= stopped

    monkeypatch.setattr(health, "HUNG_SECONDS", 20)
    stopped, seen = {"blocked", "suspended"}, set()
    with broker.channel() as channel:
        for name in (*stopped, "busy", "idle"):
            queue(channel, name)
            send(channel, name, 5)

    with broker.channel() as channel:
        unconfirmed = channel.connection.channel()
        broker.evaluate(SLOW_LOG)
        try:
            publish_and_look()
            broker.evaluate("sys:suspend('%2F_suspended'), " + BLOCK.format("blocked"))
            serve_until(channel, publish_and_look, 120)
        finally:
            broker.evaluate("exit(whereis(slow_log), kill).")
    assert seen == stopped

    for name in stopped:
        broker.evaluate(remedy("Hung queues", name))
    eventually(lambda: not crashed(broker))
    with broker.channel() as channel:
        assert [drain(channel, name) for name in stopped] == [list(range(5))] * 2


@pytest.mark.drill
def test_a_leader_that_answers_but_commits_nothing_is_named(broker, name):
    with broker.channel() as channel:
        queue(channel, name)
        unconfirmed = channel.connection.channel()
        unconfirmed.basic_publish("", name, b"0")
        eventually(lambda: depth(channel, name))

        broker.evaluate("sys:suspend(ra_log_wal).")
        try:
            unconfirmed.basic_publish("", name, b"1")
            serve_until(channel, lambda: name in crashed(broker), 150)
        finally:
            broker.evaluate("sys:resume(ra_log_wal).")

        serve_until(channel, lambda: not crashed(broker))
        assert drain(channel, name) == [0, 1]


def resume_with_the_same_tag(broker, channel, name):
    first = subscribe(channel, name, consumer_tag="worker")
    with broker.channel() as standby:
        subscribe(standby, name)
        serve_until(channel, lambda: first)
        channel.basic_cancel("worker")
        tags = subscribe(channel, name, consumer_tag="worker")
    channel.basic_ack(first[0])
    return tags


def lose_a_consumer_that_gives_way(broker, channel, name):
    with broker.channel() as preferred:
        with suppress(AMQPError), broker.channel() as standby:
            first = subscribe(standby, name)
            serve_until(standby, lambda: first)
            again = subscribe(preferred, name, arguments={"x-priority": 10})
            standby.connection._impl._transport._sock.shutdown(socket.SHUT_RDWR)  # so that it sends no basic.cancel
        serve_until(preferred, lambda: again)
        preferred.basic_ack(again[0])
        return subscribe(channel, name)


def test_a_consumer_that_resumed_with_its_tag_is_named_until_it_reconnects(broker, name):
    with broker.channel() as channel:
        queue(channel, name, single_active_consumer=True)
        send(channel, name)
        tags = resume_with_the_same_tag(broker, channel, name)
        send(channel, name, 5)
        serve_until(channel, lambda: "get nothing while 5 messages are ready: none" in warnings_for(broker, name))
        assert tags == []

    with broker.channel() as channel:
        tags = subscribe(channel, name)
        serve_until(channel, lambda: len(tags) == 5 and not warnings_for(broker, name))


def test_an_active_consumer_that_has_disconnected_is_named_until_the_leader_restarts(broker, name):
    with broker.channel() as channel:
        queue(channel, name, single_active_consumer=True)
        send(channel, name)
        tags = lose_a_consumer_that_gives_way(broker, channel, name)
        send(channel, name, 5)
        serve_until(channel, lambda: "the single active consumer has disconnected" in warnings_for(broker, name))
        assert tags == []

        broker.evaluate(remedy("Consumers get no messages", name))
        serve_until(channel, lambda: len(tags) == 5 and not warnings_for(broker, name))


@pytest.mark.drill
def test_a_busy_retry_loop_gets_no_warning_about_dead_letters(broker, name):
    def retry(_, method, properties, __):
        laps.append((properties.headers or {}).get("x-death", [{"count": 0}])[0]["count"])
        channel.basic_reject(method.delivery_tag, requeue=False)

    def has_run_long_enough():
        assert not re.search("are waiting|dead-lettered above", warnings_for(broker, name) + warnings_for(broker, wait))
        letters = max(broker.api("GET", f"queues/%2F/{one}").get("messages_dlx", 0) for one in (name, wait))
        return letters >= queue_warnings.DEAD_LETTERS_IN_FLIGHT and max(laps, default=0) > 2 * DELIVERY_LIMIT

    laps, wait = [], f"{name}.wait"
    with broker.channel() as channel:
        queue(channel, name, **to(wait))
        queue(channel, wait, message_ttl=0, **to(name))
        send(channel, name, 200)
        channel.basic_consume(name, retry)
        serve_until(channel, has_run_long_enough, 120)
