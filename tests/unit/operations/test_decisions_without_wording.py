"""Decisions rest on fields, and what older nodes have stored as text still reads the same."""

from types import SimpleNamespace

import pytest

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.backup.state import State
from rabbitmq_ec2.cluster.broker import Answer, Broker
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import VirtualHost, pack
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.report import QueueReport
from rabbitmq_ec2.migration.clusters.sides import remove
from rabbitmq_ec2.operations.maintenance.replace import objections, remedied_by_replacing
from tests.unit.operations.test_survey import NAMES, NOW, health, node, survey


def test_only_a_peers_own_fault_keeps_a_replacement_from_passing_an_alarm():
    slow = survey(health={name: health(n, write_ms=900.0 if n == 1 else 1.0) for n, name in enumerate(NAMES)})
    assert [finding.node for finding in slow.findings] == [NAMES[1]]
    assert remedied_by_replacing(slow, node(1))
    assert not remedied_by_replacing(slow, node(0))

    user_named_like_a_node = QueueReport(NOW.isoformat(), unfinished=[f"{NAMES[1]}: the last rotation was interrupted"])
    assert remedied_by_replacing(survey(queues=[user_named_like_a_node]), node(0))


@pytest.mark.parametrize(
    ("state", "is_reported"),
    [
        (State(error="stopped for a drain", gave_way=True), False),
        (State(error="gave way under the load", gave_way=False), True),
        (State(error="gave way because this node is being replaced"), False),
        (State(error="HTTP 500"), True),
    ],
)
def test_a_backup_that_gave_way_to_a_drain_is_no_finding(state, is_reported):
    assert bool(survey(backups={"messages": state}).findings) == is_reported


@pytest.mark.parametrize(("line", "blocks"), [("reworded", True), ("erlang-cookie: its revocation is overdue", False)])
def test_a_node_says_whether_its_unfinished_rotation_blocks(line, blocks):
    report = QueueReport(NOW.isoformat(), unfinished=[line], rotation_blocks_joining=blocks)
    assert bool(objections(survey(alarms=["mq-unfinished-rotation: "], queues=[report]))) == blocks


def stored(packed):
    return Ledger.read(SimpleNamespace(get=lambda _: {"packed": packed}))


def test_a_rotation_finds_its_users_problem_in_new_and_older_ledgers():
    new = Ledger(problems=["limits: no", "reworded"], problem_users=["", "orders"])
    assert stored(new.packed()).problem_of("orders") == "reworded"

    problems = ["virtual host orders: no", "user orders-eu: no", "user orders: no secret"]
    old = stored(pack({"owned": [], "applied": {}, "pending_versions": [], "problems": problems}))
    assert (old.problem_of("orders"), old.problem_of("billing")) == ("user orders: no secret", None)


def answering(status, reason):
    return Broker(lambda *_, **__: Answer(status, {"reason": reason}))


def test_a_refusal_carries_its_status_and_its_whole_reason():
    reason = f"not_renewed {list(range(500))}"
    with pytest.raises(Rejected) as refusal:
        answering(400, reason).change("POST", "anything", {})
    assert (refusal.value.status, refusal.value.reason) == (400, reason)


def test_only_the_status_says_that_an_object_is_gone():
    remove(answering(404, "Not Found"), "queues/shop/orders")
    with pytest.raises(Rejected):
        remove(answering(401, "access to queue 'HTTP 404' refused"), "queues/shop/HTTP%20404")


def test_a_virtual_hosts_digest_is_that_of_earlier_releases():
    objects = {"limits": {"max-queues": 4}, "queues": {"q": {"durable": True}}, "bindings": [{"source": "x"}]}
    assert VirtualHost("team", "quorum", Queues(1, 2, 3), max_bytes=5, **objects).digest_text() == (
        "VirtualHost(owner='team', default_queue_type='quorum', caps=Queues(max_length=1, max_length_bytes=2, "
        "delivery_limit=3, max_delayed_messages=1000000), dead_lettering=True, limits={'max-queues': 4}, policies={}, "
        "exchanges={}, queues={'q': {'durable': True}}, bindings=[{'source': 'x'}], monitored_queues=())"
    )
