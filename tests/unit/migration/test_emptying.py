"""What still waits on a cluster is seen, is not used up by looking, and comes back when services do."""

import time
from unittest.mock import Mock

import pytest

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.migration.cli import wave_commands
from rabbitmq_ec2.migration.clusters.stored_state import ARRIVED, Ledger
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.procedure.abort import return_all
from rabbitmq_ec2.migration.procedure.drain import Emptying
from rabbitmq_ec2.migration.procedure.leftovers import full_queues
from rabbitmq_ec2.operations.errors import OperationError
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import FakeApi, connect, consumer, queue

EXPIRING = {"x-message-ttl": 1000, "x-dead-letter-exchange": "orders"}


@pytest.fixture(autouse=True)
def no_waiting(monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: None)


def abort(pair, say=print):
    return return_all(pair.migration, pair.sides, Federation(pair.migration, pair.sides, say), say)


def test_only_a_queue_that_seems_empty_is_looked_into() -> None:
    lengths = {"counted": 5, "miscounted": 0, "empty": 0, "consumed": 0}
    api = FakeApi(queues=[queue(name, length, type="quorum") for name, length in lengths.items()])
    api.lists["overview"] = {"rabbitmq_version": "4.0.5"}
    api.lists["queues"].append(queue("stream") | {"type": "stream"})
    api.lists["consumers"] = [consumer("consumed")]
    api.messages = {"miscounted", "consumed"}
    side = api.side("source")
    assert full_queues(side, look(side)) == {("/", "counted"): 5, ("/", "miscounted"): 1}
    assert sorted(api.looked_into) == ["empty", "miscounted"]


def test_a_classic_queue_is_looked_into_only_if_it_does_not_say_its_length():
    api = FakeApi(queues=[queue(name, type="classic") for name in ("empty", "late", "unlisted", "down")])
    side = api.side("source")
    view = look(side)

    api.lists["queues"] = [queue("empty"), queue("late", 2), queue("down", state="down")]
    api.messages = {"unlisted"}

    assert full_queues(side, view) == {("/", "late"): 2, ("/", "unlisted"): 1}
    assert sorted(api.looked_into) == ["down", "unlisted"]


def test_all_classic_queues_are_looked_into_if_one_keeps_them_from_saying_their_lengths(monkeypatch):
    api = FakeApi(queues=[queue("late", type="classic")])
    side = api.side("source")
    view = look(side)

    api.messages = {"late"}
    monkeypatch.setattr(side.broker, "get", Mock(side_effect=Unreachable("timed out")))

    assert full_queues(side, view) == {("/", "late"): 1}


def test_a_queue_that_refuses_a_peek_is_counted_again():
    single = {"type": "quorum", "arguments": {"x-single-active-consumer": True}}
    api = FakeApi(queues=[queue(name, **single) for name in ("empty", "late", "down")])
    side = api.side("source")
    view = look(side)

    api.lists["queues"] = [queue("empty"), queue("late", 2), queue("down", state="minority")]
    unchecked = []
    assert full_queues(side, view, unchecked=unchecked) == {("/", "late"): 2}
    assert unchecked == ["queue down (/) looks empty, but cannot be read: it reports no length"]
    assert not api.looked_into


def test_a_work_queue_with_a_ttl_moves_but_a_delay_queue_and_a_relayed_queue_do_not():
    pair = FakePair()
    for side in (pair.source, pair.target):
        side.holds(*(queue(name, 5, arguments=EXPIRING) for name in ("q", "later")), queue("errors"), queue("relayed"))
    pair.source.lists["consumers"] = [consumer("relayed", "none")]
    Ledger(pair.sides).note(ARRIVED)
    Emptying(pair.migration, pair.sides).look_after()
    assert pair.shovels() == ["forward errors", "forward q"]


@pytest.mark.parametrize("backlog", [0, 5])
def test_a_rollback_lasts_while_its_consumers_are_away_and_ends_when_they_move(backlog):
    pair = FakePair()
    pair.source.holds(queue("q", backlog), queue("errors"))
    pair.target.holds(queue("q"), queue("errors"))
    Ledger(pair.sides).note(ARRIVED)
    pair.follow(unconsumed={("/", "q"): "back"})
    emptying = Emptying(pair.migration, pair.sides)

    assert emptying.look_after().returning == ["q"]
    assert not emptying.end().is_over
    assert pair.shovels() == ["back q"]

    pair.target.serves("q")
    emptying.look_after()
    assert not emptying.look_after().returning
    assert pair.shovels() == ["forward errors", "forward q"]


def test_stopped_consumers_keep_their_backlog_until_a_consumer_has_moved():
    pair = FakePair()
    pair.target.holds(queue("q"), queue("errors"), queue("native"))
    pair.target.lists["consumers"] = [consumer("native")]
    pair.target.lists["connections"] = [{"name": "app", "user": "app", "vhost": "/"}]
    pair.source.holds(queue("q", 5), queue("errors", 5))
    emptying = Emptying(pair.migration, pair.sides)
    state = emptying.look_after()
    assert (pair.shovels(), state.is_over) == ([], False)
    assert state.is_early

    pair.target.serves("q")
    assert not emptying.look_after().is_early
    assert pair.shovels() == ["forward errors", "forward q"]


def test_intermittent_services_count_as_moved_from_a_complete_run_until_a_rollback(monkeypatch):
    pair = FakePair()
    for side in (pair.source, pair.target):
        side.holds(queue("q", type="stream"), queue("errors"))
    monkeypatch.setattr(wave_commands, "open_sheet", lambda _: (pair.migration, pair.sides))
    emptying = Emptying(pair.migration, pair.sides)

    wave_commands.run(absent=["app"])
    emptying.look_after()
    assert pair.shovels() == ["forward errors"]

    pair.target.holds(queue("q", type="stream"), queue("new", 3))
    with pytest.raises(OperationError, match="not complete"):
        wave_commands.abort(absent=["app"])
    pair.target.holds(queue("q", type="stream"), queue("errors"))
    emptying.look_after()
    assert pair.shovels() == []


def test_an_interrupted_rollback_of_one_wave_already_stops_the_drain(monkeypatch):
    pair = FakePair()
    monkeypatch.setattr(wave_commands, "open_sheet", lambda _: (pair.migration, pair.sides))
    wave_commands.run(absent=["app"])
    emptying = Emptying(pair.migration, pair.sides)
    assert not emptying.look_after().is_early

    monkeypatch.setattr(wave_commands.Move, "watch", Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        wave_commands.back(1, absent=["app"])
    assert emptying.look_after().is_early


def test_shovels_stay_for_a_service_on_the_source_but_not_for_a_stream():
    pair = FakePair()
    pair.source.holds(queue("q"), queue("history", 5, type="stream"))
    pair.source.lists["connections"] = [{"name": "app", "user": "app", "vhost": "/"}]
    pair.target.serves("q")
    emptying = Emptying(pair.migration, pair.sides)
    assert not emptying.look_after().is_over

    pair.source.lists["connections"] = []
    assert emptying.end().is_over
    assert pair.shovels() == []


def test_what_was_published_on_the_target_with_a_delay_returns_too(monkeypatch):
    """An order waits there until it expires, and comes into the queue before the statistics show it."""
    pair = FakePair()
    pair.target.holds(queue("q"), queue("later", 1, arguments=EXPIRING))
    shovels = set()

    def pass_time(_):
        shovels.update(pair.shovels())
        pair.target.holds(queue("q"))
        pair.target.messages = set() if shovels else {"q"}

    monkeypatch.setattr(time, "sleep", pass_time)
    said = []
    assert abort(pair, said.append) == []
    assert said == ["1 messages on the target are not due yet; the shovels bring them once they are"]
    assert (shovels, pair.shovels()) == ({"back q"}, [])


def test_an_abort_names_what_cannot_return():
    pair = FakePair()
    pair.target.holds(queue("q"), queue("new", 3), queue("native", 4))
    pair.target.serves("native")
    assert abort(pair) == ["3 messages stay on the target in new (/): the source has no such queue. Declare it there."]


def test_a_shovel_stays_for_a_backlog_that_the_statistics_do_not_show_yet(monkeypatch):
    pair = FakePair()
    pair.source.holds(queue("q"))
    pair.target.serves("q")
    emptying = Emptying(pair.migration, pair.sides)
    assert emptying.look_after().is_over

    monkeypatch.setattr("time.sleep", lambda _: pair.source.holds(queue("q", 20)))

    assert not emptying.end().is_over
    assert pair.shovels() == ["forward q"]


def test_shovels_stay_while_their_queue_is_unavailable():
    pair = FakePair()
    pair.target.serves("q")
    emptying = Emptying(pair.migration, pair.sides)
    emptying.look_after()
    pair.source.holds(queue("q", state="minority"))

    with pytest.raises(OperationError, match="reports no length"):
        emptying.end()
    assert pair.shovels() == ["forward q"]


def test_an_abort_keeps_its_shovel_for_a_backlog_that_the_statistics_do_not_show_yet(monkeypatch):
    pair = FakePair()
    pair.follow(unconsumed={("/", "q"): "back"})
    shovels = []

    def pass_time(_):
        pair.target.holds(queue("q", 0 if shovels else 20))
        shovels.append(pair.shovels())

    monkeypatch.setattr(time, "sleep", pass_time)
    assert abort(pair) == []
    assert shovels[:2] == [["back q"], ["back q"]]


@pytest.mark.parametrize("client", [{"published": 5}, {"protocol": "MQTT 5-0"}, {"protocol": "AMQP 1-0"}])
@pytest.mark.parametrize("ignored", ["cron", "ops", "10.0.0.1"])
def test_shovels_stay_for_an_unlisted_publisher_unless_it_is_ignored(client, ignored):
    pair = FakePair()
    pair.target.serves("q")
    connect(pair.source, user="ops", name="cron-12", **client)
    emptying = Emptying(pair.migration, pair.sides, ["another"])

    assert emptying.look_after().publishers == ["cron-12 (user ops)"]
    assert not emptying.end().is_over
    assert pair.shovels() == ["forward q"]

    assert Emptying(pair.migration, pair.sides, [ignored]).end().is_over
    assert pair.shovels() == []


def test_an_idle_client_and_another_virtual_host_do_not_delay_the_end():
    pair = FakePair()
    pair.target.serves("q")
    connect(pair.source, user="ops", name="monitor", protocol="AMQP 0-9-1")
    connect(pair.source, user="ops", published=5, vhost="other")
    emptying = Emptying(pair.migration, pair.sides)
    emptying.look_after()

    assert emptying.end().idle_clients == ["monitor (user ops)"]
    assert pair.shovels() == []


def test_a_drain_without_shovels_does_not_end_while_a_service_is_on_the_source():
    pair = FakePair()
    connect(pair.source, "q")

    assert not Emptying(pair.migration, pair.sides).look_after().is_over


def test_shovels_stay_for_a_publisher_that_connects_for_each_message(monkeypatch):
    pair = FakePair()
    pair.target.serves("q")
    emptying = Emptying(pair.migration, pair.sides)
    emptying.look_after()

    def publish(_):
        pair.source.holds(queue("q", message_stats={"ack": 1}))
        pair.source.lists["exchanges"] = [{"vhost": "/", "name": "", "message_stats": {"publish_in": 1}}]

    monkeypatch.setattr(time, "sleep", publish)
    assert emptying.end().receiving == ["q"]
    assert pair.shovels() == ["forward q"]
