"""Stuck dead letters are told from passing ones, and exactly the policy changes that would delete them are refused."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from uuid import uuid4

import pytest

from rabbitmq_ec2.cluster import held_dead_letters as module
from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations, VirtualHost
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.held_dead_letters import Change, held_dead_letters, require_kept
from rabbitmq_ec2.cluster.limits import FILTER
from rabbitmq_ec2.migration.definitions import topology as migration
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.node.reconcile.topology import Topology
from tests.lab.ordinary_applications import queue, to
from tests.lab.queues.test_queue_semantics import depth, eventually, management, send
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

CAPS = Queues(10**6, 10**9, 20, 1000)
OWN = {"dead-letter-exchange": "blocked"}
KEEP = {**OWN, "dead-letter-strategy": "at-least-once"}


def declare_blocked(channel):
    """The exchange and queue `blocked`, which refuses every letter."""
    channel.exchange_declare("blocked", "fanout", durable=True)
    queue(channel, "blocked", queue_type="classic", max_length=0, overflow="reject-publish")
    channel.queue_bind("blocked", "blocked")


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=1, cluster=33) as brokers:
        ReconcileLimits().hold(Run(management(brokers), Declarations(CAPS)))
        with brokers.channel() as channel:
            declare_blocked(channel)
        yield brokers


@pytest.fixture
def name(monkeypatch):
    monkeypatch.setattr(module, "WAIT_SECONDS", 0.1)
    return uuid4().hex


def policy(name, definition, **more):
    return {"pattern": f"^{name}$", "apply-to": "queues", "priority": 5, "definition": definition, **more}


def held(broker, name):
    return sum(one.messages for one in held_dead_letters(management(broker), "/") if one.name == name)


def hold(broker, name, **arguments):
    with broker.channel() as channel:
        queue(channel, name, message_ttl=0, **arguments)
        send(channel, name, 5)
    eventually(lambda: held(broker, name) == 5)


@pytest.mark.parametrize(
    ("kind", "definition", "more", "arguments", "deletes"),
    [
        ("policies", OWN, {}, {}, True),
        ("policies", {"delayed-retry-type": "all", "delayed-retry-min": 10}, {}, {}, True),  # inherits FILTER
        ("policies", {**KEEP, "dead-letter-strategy": "at-most-once"}, {}, {}, True),
        ("policies", {**KEEP, "dead-letter-exchange": FILTER}, {}, {}, True),
        ("policies", {**KEEP, "overflow": "drop-head"}, {}, {}, False),
        ("policies", OWN, {}, {"dead_letter_strategy": "at-least-once"}, False),
        ("policies", OWN, {"priority": 0}, {}, False),
        ("policies", OWN, {"apply-to": "classic_queues"}, {}, False),
        ("policies", OWN, {"pattern": "^another$"}, {}, False),
        ("policies", {**OWN, "max-age": "1D"}, {}, {}, False),
        ("operator-policies", {"max-length": 99, "overflow": "drop-head"}, {}, {"overflow": "reject-publish"}, True),
        ("operator-policies", {"max-length": 99}, {}, {}, True),
        ("operator-policies", {"max-length": 99}, {}, {"overflow": "reject-publish"}, False),
    ],
)
def test_a_change_is_refused_if_rabbitmq_would_delete_them(broker, name, kind, definition, more, arguments, deletes):
    broker.api("PUT", f"policies/%2F/{name}-before", policy(name, KEEP, priority=1))
    hold(broker, name, **arguments)
    body = policy(name, definition, **more)
    with pytest.raises(Rejected, match=rf"queue {name} \(5\)") if deletes else nullcontext():
        require_kept(management(broker), "/", [Change(kind, name, body)])

    broker.api("PUT", f"{kind}/%2F/{name}", body)
    time.sleep(0.5)
    eventually(lambda: held(broker, name) == (0 if deletes else 5))


def test_a_deployment_or_migration_changes_the_policy_only_once_they_are_delivered(broker, name):
    def deploy(**policies):
        declared = Declarations(CAPS, {"/": VirtualHost("team", "quorum", CAPS, policies=policies)})
        run, topology = Run(management(broker), declared, ledger), Topology(declared)
        topology.read(run)
        topology.apply(run, "policies")
        topology.remove(run)
        return [name in problem.text and problem.is_final for problem in run.problems]

    ledger, unsafe = Ledger(), policy(name, OWN, priority=9)
    route = {"dead-letter-exchange": "", "dead-letter-routing-key": f"{name}.target"}
    assert deploy(own=policy(name, KEEP | route)) == []
    with broker.channel() as channel:
        queue(channel, f"{name}.target", queue_type="classic", max_length=0, overflow="reject-publish")
    hold(broker, name)
    assert deploy(own=unsafe) == deploy() == deploy(own=policy("another", KEEP)) == [True]
    copied = migration.Item("policy", "/", "copied", "PUT", "policies/%2F/copied", unsafe, unsafe)
    assert name in migration.apply(management(broker), [copied])[copied]

    with broker.channel() as channel:
        channel.queue_delete(f"{name}.target")
        queue(channel, f"{name}.target")
        assert deploy(own=policy(name, KEEP | route | {"max-length": 99})) == []
        eventually(lambda: depth(channel, f"{name}.target") == 5 and not held(broker, name))
    assert deploy(own=unsafe) == []


def test_letters_that_pass_through_neither_count_as_stuck_nor_block_a_change(broker):
    def publish():
        with broker.channel() as channel:
            while not done.is_set():
                send(channel, "busy", 10)

    def stuck():
        found = held_dead_letters(management(broker))
        return [one.name for one in found if one.name in ("busy", "waiting") and one.has_waited(8)]

    with broker.channel() as channel:
        queue(channel, "busy", message_ttl=0)
    hold(broker, "waiting", **to("blocked"))
    done = threading.Event()
    with ThreadPoolExecutor() as pool:
        try:
            publishers = [pool.submit(publish) for _ in range(3)]
            eventually(lambda: any(one.sent_at for one in held_dead_letters(management(broker), "/")))
            eventually(stuck)
            assert stuck() == ["waiting"]
            require_kept(management(broker), "/", [Change("policies", "busy", policy("busy", OWN))])
        finally:
            done.set()
    for publisher in publishers:
        publisher.result()


@pytest.mark.drill
def test_without_the_plugin_the_statistics_decide_also_in_the_default_virtual_host(tmp_path, name):
    with plain_brokers(broker_image(), tmp_path, count=1, plugins=(), cluster=34) as stock:
        run = Run(management(stock), Declarations(CAPS))
        ReconcileLimits().hold(run)
        assert run.problems == []
        with stock.channel() as channel:
            queue(channel, name, message_ttl=0, dead_letter_exchange="missing")
            send(channel, name, 5)
        eventually(lambda: stock.api("GET", f"queues/%2F/{name}").get("messages_dlx") == 5)
        with pytest.raises(Rejected, match=rf"queue {name} \(5\)"):
            require_kept(run.broker, "/", [Change("policies", name, policy(name, OWN))])
