"""When a policy change may proceed. tests/lab/dead_letters compares the prediction of its effect with RabbitMQ."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from rabbitmq_ec2.cluster import held_dead_letters, limits
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.loopback import Answer


@pytest.mark.parametrize(
    ("reading", "is_refused"),
    [
        pytest.param(lambda poll: {"messages": 3, "seconds": 0, "sent_at": 1 + poll}, False, id="passing through"),
        pytest.param(lambda _: {"messages": 3, "seconds": 0, "sent_at": 1}, True, id="never confirmed"),
        pytest.param(lambda _: {"messages": 9000, "seconds": 0}, True, id="backlog"),
        pytest.param(lambda _: {"messages": None}, True, id="no answer"),
        pytest.param(None, True, id="without the plugin"),
    ],
)
def test_only_letters_that_pass_through_let_a_change_proceed(monkeypatch, reading, is_refused):
    def request(_method, path, **_):
        body = {
            "held-dead-letters": reading and [{"vhost": "shop", "name": "wait", **reading(len(slept))}],
            "queues": [{"name": "wait", "arguments": {"x-overflow": "reject-publish"}, "messages_dlx": 3}],
            "policies": [{"name": name, **policy} for name, policy in limits.policies().items()],
            "operator-policies": [],
            "plugin-status": [],
        }[path.split("/")[2]]
        return Answer(400 if body is None else 200, body)

    slept = []
    monkeypatch.setattr(held_dead_letters, "time", SimpleNamespace(sleep=slept.append, monotonic=lambda: sum(slept)))
    change = held_dead_letters.Change("policies", limits.QUORUM_QUEUES, None)
    with pytest.raises(Rejected, match="queue wait") if is_refused else nullcontext():
        held_dead_letters.require_kept(Broker(request), "shop", [change])
    assert sum(slept) <= 10


NEW, OLD = {"inherits_dead_lettering": True}, {}


@pytest.mark.parametrize(
    ("nodes", "is_refused"),
    [
        pytest.param([NEW, NEW, NEW], False, id="all inherit"),
        pytest.param([NEW, OLD, NEW], True, id="during a roll"),
        pytest.param([NEW, NEW], True, id="one does not answer"),
        pytest.param([], True, id="without the plugin"),
    ],
)
def test_a_policy_without_an_exchange_may_cover_held_letters_only_if_every_node_inherits(nodes, is_refused):
    def request(_method, path, **_):
        bodies = {
            "held-dead-letters": [{"vhost": "shop", "name": "jobs", "messages": 3, "seconds": 60}],
            "queues": [{"name": "jobs", "arguments": {"x-overflow": "reject-publish"}}],
            "policies": [{"name": name, **policy} for name, policy in limits.policies().items()],
            "operator-policies": [],
            "plugin-status": nodes,
            "nodes?columns=name": [{"name": name} for name in "abc"],
        }
        return Answer(200, bodies[path.split("/")[2]])

    policy = {"pattern": "^jobs", "apply-to": "queues", "priority": 0, "definition": {"max-length": 50_000}}
    with pytest.raises(Rejected, match="queue jobs") if is_refused else nullcontext():
        held_dead_letters.require_kept(Broker(request), "shop", [held_dead_letters.Change("policies", "ui", policy)])


@pytest.mark.parametrize(("kind", "is_refused"), [("operator-policies", True), ("policies", False)])
def test_only_an_operators_drop_head_deletes_held_letters(kind, is_refused):
    def request(_method, path, **_):
        bodies = {
            "held-dead-letters": [{"vhost": "shop", "name": "jobs", "messages": 3, "seconds": 60}],
            "queues": [{"name": "jobs", "arguments": {"x-dead-letter-exchange": "failed"}}],
            "policies": [{"name": name, **policy} for name, policy in limits.policies().items()],
            "operator-policies": [{"name": "cap", "pattern": ".*", "definition": {"overflow": "reject-publish"}}],
            "plugin-status": [],
        }
        return Answer(200, bodies[path.split("/")[2]])

    merged = limits.policies()[limits.QUORUM_QUEUES]["definition"]
    policy = {"pattern": "^jobs", "priority": 1, "definition": {**merged, "max-length": 100, "overflow": "drop-head"}}
    with pytest.raises(Rejected, match="queue jobs") if is_refused else nullcontext():
        held_dead_letters.require_kept(Broker(request), "shop", [held_dead_letters.Change(kind, "own", policy)])
