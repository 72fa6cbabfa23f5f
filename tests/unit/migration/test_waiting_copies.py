"""The target's copy of a queue is renewed for as long as the queue is in use on the source."""

import time

import pytest

from rabbitmq_ec2.operations.backup.expiry import LEASES_API
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import connect, queue

EXPIRING = {"arguments": {"x-expires": 60_000}}
RENEWAL = [("/", "q")]


def renewals(pair):
    return [body["queues"] for _, path, body in pair.target.calls if path == LEASES_API]


@pytest.fixture
def pair():
    pair = FakePair()
    pair.source.holds(queue("q", **EXPIRING))
    pair.target.holds(queue("q", **EXPIRING))
    return pair


@pytest.mark.parametrize("user", ["a consumer", "a service that polls", "a local shovel"])
def test_a_copy_is_renewed_while_the_source_queue_is_in_use(pair, user):
    queues = [] if user == "a service that polls" else ["q"]
    connect(pair.source, *queues, user="none" if user == "a local shovel" else "app")
    pair.follow()

    assert renewals(pair) == [RENEWAL]


@pytest.mark.parametrize("reason", ["abandoned", "gone from the source", "consumed on the target", "no expiry"])
def test_no_other_copy_is_renewed(pair, reason):
    if reason != "abandoned":
        connect(pair.source)
    if reason == "gone from the source":
        pair.source.holds()
    elif reason == "consumed on the target":
        connect(pair.source, "q")
        connect(pair.target, "q")
    elif reason == "no expiry":
        pair.target.holds(queue("q"))
    pair.follow()

    assert renewals(pair) == []


def test_the_shorter_of_argument_and_policy_sets_the_interval(pair, monkeypatch):
    pair.target.holds(queue("q", **EXPIRING, effective_policy_definition={"expires": 20_000}))
    connect(pair.source, "q")

    counts = []
    for now in (100, 104, 105, 109):
        monkeypatch.setattr(time, "monotonic", lambda now=now: now)
        pair.follow()
        counts.append(len(renewals(pair)))

    assert counts == [1, 1, 2, 2]


def test_a_failed_renewal_delays_no_shovel_and_is_repeated(pair):
    pair.source.holds(queue("q", **EXPIRING), queue("moved"))
    pair.target.holds(queue("q", **EXPIRING), queue("moved"))
    connect(pair.source, "q")
    connect(pair.target, "moved", user="other")

    pair.target.refuses = LEASES_API
    pair.follow()
    assert pair.shovels() == ["forward moved"]

    pair.target.refuses = ""
    pair.follow()
    assert renewals(pair) == [RENEWAL]
