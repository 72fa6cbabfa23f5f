"""Messages that wait inside a quorum queue are neither ready nor unacknowledged, and a peek misses them."""

import time

from rabbitmq_ec2.migration.clusters.queue_state import Queue
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.procedure.leftovers import full_queues
from rabbitmq_ec2.migration.procedure.stalls import stalled_consumers
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import queue


def test_a_queue_is_not_empty_if_the_statistics_have_missed_its_delayed_messages(monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: None)
    pair = FakePair("4.4.2")
    pair.source.holds(queue("q", 0, type="quorum"))
    outdated = look(pair.sides.source)

    pair.source.holds(queue("q", 3, type="quorum", messages_delayed=3))
    assert full_queues(pair.sides.source, outdated) == {("/", "q"): 3}


def test_they_are_not_taken_for_messages_that_a_stalled_consumer_holds():
    pair = FakePair()
    pair.target.holds(queue("q", 20, messages_ready=2, messages_delayed=18))
    pair.target.serves("q")
    assert stalled_consumers([("/", "q")], pair.sides.target, look(pair.sides.target)) == []


def test_they_fill_a_queue():
    limit = {"x-max-length": 10, "x-overflow": "reject-publish"}
    assert Queue.of(queue("q", 10, messages_delayed=10, arguments=limit)).reached_limit == "max-length 10"
