"""A virtual host is as usable after a restore or an import as it was before. These tests share one plain broker."""

import time

import pytest
from pika.exceptions import ChannelClosedByBroker

from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.operations.backup import commands, transfer
from tests.lab.backup import test_restore_delivery
from tests.lab.backup.test_message_backup import declare_delays, drain, numbered, publish
from tests.lab.ordinary_applications import queue, to
from tests.lab.queues.test_queue_semantics import queue_names
from tests.lab.support.brokers import broker_image, plain_brokers, skip_before
from tests.lab.test_ordinary_applications import polls
from tests.unit.operations.backup.printed import follow

pytestmark = [pytest.mark.lab, pytest.mark.drill]

team = test_restore_delivery.team

HOUR = 3_600_000


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    plugins = NAME, "rabbitmq_consistent_hash_exchange"
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), 1, plugins=plugins, cluster=51) as brokers:
        yield brokers


def save_full_queue(team, kind, bodies, others=0):
    """Its limit is 5, and its backup has all these messages, because unacknowledged ones do not count."""
    with team.channel() as channel:
        queue(channel, "full", max_length=5, overflow="reject-publish", queue_type=kind)
        for body in bodies:
            publish(channel, "full", [body])
            assert channel.basic_get("full")[2] == body
        team.save(len(bodies) + others)
    team.lose()


def test_an_empty_quorum_queue_takes_a_backup_that_exceeds_its_limit(team):
    bodies = numbered(12, transfer.BATCH_BYTES // 3)  # several requests, of which the last finds the queue full
    save_full_queue(team, "quorum", bodies)

    team.run("--messages")

    with team.channel() as channel:
        assert drain(channel, "full") == bodies
        publish(channel, "full", [b"new"])


def test_the_remedy_for_a_full_queue_does_not_refill_an_expired_delay_queue(team):
    with team.channel() as channel:
        queue(channel, "jobs")
        queue(channel, "delay", **to("jobs"), message_ttl=15_000, expires=20_000)
        publish(channel, "delay", numbered(10))
    save_full_queue(team, "classic", numbered(12), others=10)

    output = team.run("--messages", code=4)
    assert team.received("jobs", 10) == numbered(10)
    assert any("delay" not in queue_names(team.api, team.vhost) for _ in polls())

    with team.channel() as channel:
        received = drain(channel, "full")
        for code in (4, 0):
            assert follow(output) == [code]
            received += drain(channel, "full")
        assert (received, drain(channel, "delay"), drain(channel, "jobs")) == (numbered(12), [], [])


def test_another_exchanges_unroutable_message_does_not_fail_one_queues_restore(team):
    with team.channel() as channel:
        declare_delays(channel)
        queue(channel, "orders")
        publish(channel, "orders", numbered(5))
        publish(channel, "a temporary queue", [b"ping"], "later", **{"x-delay": HOUR})
    team.save(6)
    team.lose()
    team.run("--definitions-only")

    for _ in range(2):
        team.run("--queue=orders")

    assert team.received("orders", 5) == numbered(5)


def test_a_queue_that_expires_during_planning_returns_with_its_binding(team):
    with team.channel() as channel:
        queue(channel, "session", expires=HOUR)
        channel.queue_bind("session", "amq.fanout")
        publish(channel, "session", numbered(3))
    team.save(3)

    def late(*arguments, make_plan=commands.make_plan):
        team.api.change("DELETE", f"queues/{team.vhost}/session", None)
        return make_plan(*arguments)

    team.monkeypatch.setattr(commands, "make_plan", late)
    team.run("--messages")

    with team.channel() as channel:
        publish(channel, "", [b"new"], "amq.fanout")
    assert team.received("session", 4) == [*numbered(3), b"new"]


@pytest.mark.parametrize("kind", ["x-consistent-hash", "x-delayed-message"])
def test_a_consistent_hash_exchange_keeps_each_key_in_its_queue(team, kind):
    bindings = [("c", "3"), ("a", "2"), ("d", "1"), ("b", "2"), ("c", "1")]

    def keys_by_queue():
        with team.channel() as channel:
            for key in numbered(60):
                publish(channel, key, [key], "ring")
            return {name: drain(channel, name) for name in "abcd"}

    with team.channel() as channel:
        channel.exchange_declare("ring", kind, durable=True, arguments={"x-delayed-type": "x-consistent-hash"})
        for name, weight in bindings:
            queue(channel, name)
            channel.queue_bind(name, "ring", weight)
    before = keys_by_queue()
    assert all(before.values())
    team.save(0)
    team.lose()

    assert "consistent-hash" not in team.run()
    assert keys_by_queue() == before

    team.api.change("DELETE", f"queues/{team.vhost}/a", None)
    assert "may send keys to other queues" in team.run()
    assert keys_by_queue() != before


def test_a_budget_holds_whatever_form_an_import_gives_the_tags(team):
    forms = {team.vhost: "shop, max-bytes=10", "untagged": None, "listed": ["shop"]}
    vhosts = [{"name": name, "metadata": {"tags": tags}} for name, tags in forms.items()]
    team.api.change("POST", "definitions", {"vhosts": vhosts}, timeout=60)

    listed = {one["name"]: one["tags"] for one in team.api.get("vhosts?columns=name,tags", list)}
    assert [listed[name] for name in forms] == [["shop", "max-bytes=10"], [], ["shop"]]
    with team.channel() as channel:
        queue(channel, "q")
        with pytest.raises(ChannelClosedByBroker, match="over its budget"):
            publish(channel, "q", (b"more than ten bytes" for _ in polls(60)))


def test_messages_with_a_delivery_time_keep_it_even_beyond_a_queues_limit(team):
    skip_before(4, 4, because="earlier ones delay no published message")
    bodies = numbered(12, transfer.BATCH_BYTES // 3)
    due = time.time() + 30
    with team.channel() as channel:
        queue(channel, "later")
        publish(channel, "later", bodies, **{"x-opt-delivery-time": int(1000 * due)})
        publish(channel, "later", [b"next year"], **{"x-opt-delivery-time": int(1000 * due) + 365 * 24 * HOUR})
        publish(channel, "later", [b"now"])
    limit = {"pattern": "^later$", "definition": {"max-length": 5, "overflow": "reject-publish"}}
    team.api.change("PUT", f"policies/{team.vhost}/limit", limit)
    team.save(14)
    team.lose()

    team.run("--messages")

    assert sum(team.back_up().manifest.counts.values()) == 14
    with team.channel() as channel:
        assert drain(channel, "later") == [b"now"]
    assert time.time() < due, "the restore took too long to show that nothing is early"
    assert team.received("later", 12) == bodies
    assert sum(team.back_up().manifest.counts.values()) == 1
