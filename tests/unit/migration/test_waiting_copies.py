"""The target's copy of a queue is renewed for as long as the queue is in use, or a rollback needs it."""

import time
from itertools import pairwise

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


def renewals_after(pair, monkeypatch, seconds, **intent):
    monkeypatch.setattr(time, "monotonic", lambda: seconds)
    pair.follow(**intent)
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


def test_a_rollback_renews_a_copy_whose_consumers_are_on_neither_cluster(pair, monkeypatch):
    assert [renewals_after(pair, monkeypatch, seconds, kept=RENEWAL) for seconds in (0, 14, 15, 90)] == [1, 1, 2, 3]


def test_a_queue_that_is_abandoned_during_its_wave_expires(pair, monkeypatch):
    moving = {("/", "q"): "forward"}
    connect(pair.source, "q")
    assert renewals_after(pair, monkeypatch, 0, moving=moving) == 1

    disconnect_all(pair.source)
    assert [renewals_after(pair, monkeypatch, seconds, moving=moving) for seconds in (15, 30)] == [1, 1]


def test_a_queue_that_is_abandoned_on_the_target_gets_no_renewal(pair, monkeypatch):
    connect(pair.target, "q")
    assert renewals_after(pair, monkeypatch, 0) == 0

    disconnect_all(pair.target)
    assert [renewals_after(pair, monkeypatch, seconds) for seconds in (15, 30)] == [0, 0]


class SlowShovels:
    """Thirty other queues, whose shovels take 5 s each to start or stop."""

    def __init__(self, pair, monkeypatch):
        self.now = 0
        self.renewed = []
        self.seconds_to_renew = 0
        self.queues = [f"other{number}" for number in range(30)]
        for side in (pair.source, pair.target):
            side.holds(queue("q", **EXPIRING), *map(queue, self.queues))

        change = pair.sides.target.broker.change

        def timed(method, path, *rest):
            if path == LEASES_API:
                self.renewed.append(self.now)
                self.now += self.seconds_to_renew
            elif path.startswith("parameters/shovel"):
                self.now += 5
            return change(method, path, *rest)

        monkeypatch.setattr(pair.sides.target.broker, "change", timed)
        monkeypatch.setattr(time, "monotonic", lambda: self.now)


@pytest.mark.parametrize("side", ["source", "target"])
@pytest.mark.parametrize("work", ["start", "stop"])
def test_renewals_go_on_during_a_long_pass(pair, monkeypatch, side, work):
    """The consumer on the target may leave right after the look that the pass works from."""
    slow = SlowShovels(pair, monkeypatch)
    connect(pair.target, *slow.queues, user="other")
    if work == "stop":
        pair.follow()
        connect(pair.source, *slow.queues, user="other")
    connect(getattr(pair, side), "q")

    start = slow.now
    pair.follow()

    assert slow.now - start >= 150
    assert max(later - earlier for earlier, later in pairwise([start, *slow.renewed, slow.now])) <= 20


def test_failing_renewals_take_at_most_half_of_a_pass(pair, monkeypatch):
    slow = SlowShovels(pair, monkeypatch)
    slow.seconds_to_renew = 30
    pair.target.refuses = LEASES_API
    connect(pair.target, *slow.queues, user="other")
    connect(pair.source, "q")
    pair.follow()

    assert len(pair.shovels()) == 30
    assert slow.now <= 2 * 150 + 30
