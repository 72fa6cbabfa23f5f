"""`verify`, `back` and `abort` fail if a queue on the target, or a link's queue, has expired with a backlog."""

import time
from datetime import timedelta
from unittest.mock import Mock

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.migration.cli import wave_commands
from rabbitmq_ec2.migration.clusters import source_token
from rabbitmq_ec2.migration.clusters.stored_state import Ledger
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.federate.link_expiry import LinkExpiry
from rabbitmq_ec2.migration.file.model import Service
from rabbitmq_ec2.migration.shovel import target_expiry
from rabbitmq_ec2.migration.shovel.expiry import Expirations
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import connect, consumer, disconnect_all, queue

MARKS = "exchanges/%2F/migration%20mark/bindings/source"
LINK = "federation: orders -> 4.3.5"


def expiring(messages=0):
    return queue("q", messages, arguments={"x-expires": 1000})


def count_publishes(api, count):
    api.lists["exchanges"] = [{**queue("orders"), "type": "topic", "message_stats": {"publish_in": count}}]


def federate(pair):
    pair.target.lists["policies"] = [{"vhost": "/", "name": "migration orders", "definition": {}}]


def lost(pair):
    losses = Expirations(pair.migration, pair.sides).losses(look(pair.sides.source), look(pair.sides.target))
    return [loss.removeprefix("queue ").partition(" (/)")[0] for loss in losses]


@pytest.fixture
def pair(monkeypatch):
    """`shop` publishes to `orders`, which feeds `q`. That can expire on the target."""
    pair = FakePair()
    pair.migration.services["shop"] = Service(owner="team", publishes=("orders",))
    binding = {"vhost": "/", "source": "orders", "destination": "q", "destination_type": "queue", "routing_key": ""}
    pair.source.lists["bindings"] = [binding]
    pair.target.holds(expiring())

    monkeypatch.setattr(time, "sleep", lambda _: None)
    monkeypatch.setattr(wave_commands, "open_sheet", lambda _: (pair.migration, pair.sides))
    monkeypatch.setattr(wave_commands.Move, "watch", Mock())
    return pair


def test_a_sighting_is_stored_as_release_0_13_stores_it():
    entry = 'target seen ["/", "q", true, false, false, 7, null, "ab"]'
    flags = {"is_marked": True, "is_in_use": False, "has_backlog": False}
    sighting = target_expiry._Sighting(vhost="/", name="q", published=7, shoveled=None, shovel_channels="ab", **flags)

    assert (sighting.entry, target_expiry._Sighting.of(entry)) == (entry, sighting)


@pytest.mark.parametrize("expired", ["q", LINK])
@pytest.mark.parametrize("command", ["verify", "back 1", "abort"])
def test_the_command_fails_until_the_loss_is_accepted(pair, command, expired):
    if expired == LINK:
        federate(pair)
        count_publishes(pair.source, 5)
        Ledger(pair.sides).note("federation")  # as 0.12 did
        LinkExpiry(pair.sides).record()
        pair.target.lists["policies"] = []
    else:
        pair.target.holds(expiring(5))
        pair.follow()
        pair.target.holds()

    words = ["migrate", *command.split(), "--absent", "app", "--absent", "shop"]
    for accepted, code in (([], 1), (["another"], 1), ([expired], 0), ([], 0)):
        result = CliRunner().invoke(app, [*words, *(f"--accept-expired={name}" for name in accepted)])
        assert result.exit_code == code, result.output
        assert (f"queue {expired} (/) expired" in " ".join(result.output.split())) == bool(code)
        assert not (code and "safe:" in result.output)


@pytest.mark.parametrize("count", [0, 5])
@pytest.mark.parametrize("by", ["its shovel", "a publisher"])
def test_an_empty_queue_is_lost_only_if_it_was_filled_while_no_command_ran(pair, by, count):
    connect(pair.target, "q")
    pair.follow()

    disconnect_all(pair.target)
    if by == "its shovel":
        pair.source.holds(queue("q", message_stats={"ack": count}))
    else:
        count_publishes(pair.target, count)
    pair.target.holds()

    assert lost(pair) == (["q"] if count else [])


@pytest.mark.parametrize("shovel", ["idle", "took some", "has reconnected"])
def test_what_returned_consumers_take_on_the_source_is_no_loss(pair, shovel):
    channel = {"name": "first", "user": "migration / forward q", "message_stats": {"deliver_get": 7}}
    pair.source.lists["channels"] = [channel]
    connect(pair.target, "q")
    pair.follow()

    pair.source.holds(queue("q", message_stats={"ack": 50}))
    channel |= {"idle": {}, "took some": {"message_stats": {"deliver_get": 8}}}.get(shovel, {"name": "second"})
    pair.target.holds()

    assert lost(pair) == ([] if shovel == "idle" else ["q"])


@pytest.mark.parametrize("uncounted", ["MQTT", "no rates"])
@pytest.mark.parametrize("is_used", [False, True])
def test_without_counts_only_an_unused_copy_may_expire(pair, uncounted, is_used):
    if uncounted == "MQTT":
        connect(pair.target, user="sensor", protocol="MQTT 5.0")
    else:
        pair.target.lists["overview"]["rates_mode"] = "none"
    if is_used:
        connect(pair.target, user="shop")
    pair.follow()
    pair.target.holds()

    assert lost(pair) == (["q"] if is_used else [])


@pytest.mark.parametrize("has_publisher", [False, True])
def test_federated_copies_may_expire(pair, has_publisher):
    federate(pair)
    connect(pair.source, "q")
    for count in (0, 5):
        pair.target.holds(expiring(count))
        count_publishes(pair.target, count)
        pair.follow()

    if has_publisher:
        connect(pair.target, user="shop")
    count_publishes(pair.target, 9)
    pair.target.holds()

    assert lost(pair) == (["q"] if has_publisher else [])


@pytest.mark.parametrize("has_caught_up", [False, True])
def test_a_length_of_0_is_believed_only_once_the_statistics_have_caught_up(pair, monkeypatch, has_caught_up):
    pair.follow()
    count_publishes(pair.target, 5)
    pair.follow()
    if has_caught_up:
        monkeypatch.setattr(target_expiry, "_STATISTICS_LAG", timedelta())
    pair.follow()
    pair.target.holds()

    assert lost(pair) == ([] if has_caught_up else ["q"])


@pytest.mark.parametrize("side", ["source", "target"])
def test_a_queue_that_was_declared_again_has_lost_its_mark(pair, side):
    api = getattr(pair, side)
    api.holds(expiring(5))
    marks = MARKS if side == "source" else MARKS.replace("mark", f"mark%20{source_token.issue(pair.sides.source)}")
    api.lists[marks] = [{"destination": "q"}]
    pair.follow()
    assert lost(pair) == []

    api.lists[marks] = []
    assert lost(pair) == ["q"]


@pytest.mark.parametrize("returns_with_its_mark", [True, False])
def test_a_mark_may_be_missing_while_the_source_queues_node_is_down(pair, returns_with_its_mark):
    pair.source.holds(expiring(5))
    pair.follow()
    marks = pair.source.lists.pop(MARKS)

    pair.source.holds({key: value for key, value in expiring().items() if key != "messages"})
    pair.follow()
    assert lost(pair) == []

    pair.source.holds(expiring(5))
    if returns_with_its_mark:
        pair.source.lists[MARKS] = marks
    assert lost(pair) == ([] if returns_with_its_mark else ["q"])


@pytest.mark.parametrize("command", ["verify", "abort"])
def test_a_queue_that_was_only_just_declared_again_keeps_the_migration_open(pair, command):
    pair.source.holds(expiring(5))
    pair.follow()
    pair.source.lists[MARKS] = []
    pair.source.holds({key: value for key, value in expiring().items() if key != "messages"})

    words = ["migrate", command, "--absent", "app", "--absent", "shop"]
    result = CliRunner().invoke(app, words)
    assert result.exit_code == 1
    assert "may have expired" in result.output

    pair.source.holds(expiring())
    assert lost(pair) == ["q"]
    assert CliRunner().invoke(app, [*words, "--accept-expired=q"]).exit_code == 0


@pytest.mark.parametrize("count", [0, 5])
@pytest.mark.parametrize("is_given_up", [False, True])
def test_a_links_queue_is_lost_if_its_exchange_got_messages_and_the_link_is_still_wanted(pair, count, is_given_up):
    federate(pair)
    pair.source.holds(queue("q"), queue(LINK))
    pair.source.lists |= {MARKS: [{"destination": LINK}], "consumers": [consumer(LINK, "migration federation /")]}
    pair.follow()

    count_publishes(pair.source, count)
    assert lost(pair) == []

    pair.source.lists[MARKS] = []
    if is_given_up:
        pair.target.lists["policies"] = []
    assert lost(pair) == ([LINK] if count and not is_given_up else [])
