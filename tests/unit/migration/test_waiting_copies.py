"""The target's copy of a queue is renewed for as long as the queue is in use on the source."""

import time

import pytest

from rabbitmq_ec2.operations.backup.expiry import LEASES_API
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import connect, disconnect_all, queue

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


def renewals_after(pair, monkeypatch, seconds):
    monkeypatch.setattr(time, "monotonic", lambda: seconds)
    pair.follow()
    return len(renewals(pair))


@pytest.mark.parametrize("user", ["app", pytest.param("none", id="a local shovel")])
def test_a_copy_is_renewed_while_the_source_queue_has_a_consumer(pair, user):
    connect(pair.source, "q", user=user)
    pair.follow()

    assert renewals(pair) == [RENEWAL]


@pytest.mark.parametrize("result", ["get", "get_no_ack", "get_empty"])
def test_a_copy_is_renewed_only_for_new_polls(pair, monkeypatch, result):
    counts = []
    for seconds, polls in ((0, 7), (20, 8), (40, 8)):
        pair.source.holds(queue("q", **EXPIRING, message_stats={result: polls}))
        counts.append(renewals_after(pair, monkeypatch, seconds))

    assert counts == [0, 1, 1]


def test_a_copy_gets_its_whole_period_after_the_last_consumer_has_left(pair, monkeypatch):
    connect(pair.source, "q")
    assert [renewals_after(pair, monkeypatch, seconds) for seconds in (0, 14)] == [1, 1]

    disconnect_all(pair.source)
    assert [renewals_after(pair, monkeypatch, seconds) for seconds in (15, 30, 45)] == [2, 2, 2]


@pytest.mark.parametrize("reason", ["its service has abandoned it", "consumed on the target", "no expiry"])
def test_no_other_copy_is_renewed(pair, reason):
    connect(pair.source, *([] if reason == "its service has abandoned it" else ["q"]))
    if reason == "consumed on the target":
        connect(pair.target, "q")
    elif reason == "no expiry":
        pair.target.holds(queue("q"))
    pair.follow()

    assert renewals(pair) == []


def test_the_copy_of_an_unlisted_queue_expires(pair):
    for side in (pair.source, pair.target):
        side.holds(queue("pod-a", **EXPIRING))
    connect(pair.source, "pod-a")
    pair.follow()

    assert renewals(pair) == []


def test_the_shorter_of_argument_and_policy_sets_the_interval(pair, monkeypatch):
    pair.target.holds(queue("q", **EXPIRING, effective_policy_definition={"expires": 20_000}))
    connect(pair.source, "q")

    assert [renewals_after(pair, monkeypatch, seconds) for seconds in (0, 4, 5, 9)] == [1, 1, 2, 2]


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
