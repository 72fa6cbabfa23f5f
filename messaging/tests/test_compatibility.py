"""Programs written for a released version keep working."""

import json
import subprocess
import uuid
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock

import griffe
import pytest

from messaging import (
    CloudWatchMetrics,
    ConditionFailedError,
    Database,
    DynamoDBRecords,
    Event,
    Leases,
    Outbox,
    Parking,
    Record,
    Transaction,
    UnavailableError,
    VersionedRecords,
)
from messaging.message import NAMESPACE, derived_id
from messaging.outbox import event_item
from messaging.tests.bench import a_message, drain, emit, paid
from messaging.tests.fakes.amqp import AmqpServer
from messaging.tests.fakes.tables import ACCOUNTS, RECORDS
from messaging.tests.postgres import both
from messaging.tests.test_consumer import consuming
from messaging.tests.waiting import eventually

ROOT = Path(__file__).parents[2]
WATCHED_REPLAY = {
    # Undocumented parts of the replay into a queue with unseen policies, which is now refused.
    ("messaging.replay_target.UNSEEN_POLICY", "OBJECT_REMOVED"),
    ("messaging.replay_target.Obstacle.DROPPING", "OBJECT_REMOVED"),
    ("messaging.replay_target.Target.is_watched", "OBJECT_REMOVED"),
}
ACCEPTED = {
    "1d76e09": {
        # The two releases disagree with each other about these.
        ("messaging.worker.Process", "OBJECT_CHANGED_KIND"),  # a Protocol, then the equivalent Callable
        ("messaging.relay.RelayPolicy.__init__", "PARAMETER_MOVED"),
        # Both calling conventions work, as tested below.
        ("messaging.message.derived_id", "PARAMETER_MOVED"),
        ("messaging.message.derived_id", "PARAMETER_CHANGED_KIND"),
        ("messaging.transaction.Transaction.__init__", "PARAMETER_CHANGED_KIND"),
    },
    "a2d473c": set(),
    "763b4b4": set(),
    "b0769b4": set(),
    "9ba9afa": set(),
    "4caf491": set(),
    "ad50375": set(),
    "111420d1": set(),
    "61ab2d42": WATCHED_REPLAY,
    "d5982bcf": WATCHED_REPLAY,
    "d1ea2119": WATCHED_REPLAY,
}


def api(directory):
    package = griffe.load("messaging", search_paths=[directory], try_relative_path=False)
    package.members.pop("tests", None)
    return package


@pytest.mark.parametrize("release", ACCEPTED)
def test_the_public_api_of_a_release_is_intact(release, tmp_path):
    archive = subprocess.run(["git", "archive", release, "messaging"], cwd=ROOT, capture_output=True, check=False)
    assert not archive.returncode, f"{release} is not in this clone: run git fetch --unshallow"
    subprocess.run(["tar", "x", "--exclude=tests"], input=archive.stdout, cwd=tmp_path, check=True)
    breaks = [
        each.explain()
        for each in griffe.find_breaking_changes(api(tmp_path), api(ROOT))
        # griffe compares values and defaults as source text, so naming a constant would count as a break.
        if each.kind.name not in ("ATTRIBUTE_CHANGED_VALUE", "PARAMETER_CHANGED_DEFAULT")
        and (each.obj.path, each.kind.name) not in ACCEPTED[release]
    ]
    assert not breaks, "\n".join(breaks)


CARRIED = ["é", "", 0, -(2**63), True, None, 1.5, -1e300, [1, 0.5, "a"], {"nested": {"price": 9.99}}]
AS_TEXT = [float("nan"), float("-inf"), 2**64, "\ud83d", [2**64], json.loads("[" * 40 + "]" * 40)]
stored_headers = pytest.mark.parametrize(
    ("value", "published"),
    [(value, value) for value in CARRIED] + [(value, json.dumps(value)) for value in AS_TEXT],
    ids=lambda value: ascii(value)[:20],
)


def of_release_0_1(value):
    """That release stored any header that `json.dumps` takes; later ones stored fewer."""
    event = Event("events", "paid", b"", key="k", id="old")
    object.__setattr__(event, "headers", {"h": value})
    assert event_item(event)["headers"] == json.dumps({"h": value})
    return event


@both
@stored_headers
def test_an_event_with_any_stored_header_is_published(bench, value, published):
    bench.emit(of_release_0_1(value))
    assert drain(bench, bench.relay(), 1) == ["old"]
    assert bench.broker.published[0].headers["h"] == published


@stored_headers
def test_a_record_with_any_stored_header_loads(bench, value, published):
    store = DynamoDBRecords(bench.database, RECORDS)
    store.save("r", Record(1, 1, outgoing=(of_release_0_1(value),)))
    records = VersionedRecords(store, bench.broker, consumer="c", now=bench.clock)
    records.process(a_message(), "r", lambda state, _: (state + 1, []))
    assert [message.headers["h"] for message in bench.broker.published] == [published]
    assert (store.load("r").state, store.load("r").outgoing) == (2, ())


def test_a_float_header_can_be_emitted_as_in_release_0_2():
    assert Event("e", "r", b"", headers={"price": 9.99}).headers == {"price": 9.99}


def test_event_ids_of_release_0_1():
    assert {
        Transaction("c", "m").emit(paid("m")),
        Transaction("c", message_id="m").emit(paid("m")),
        Transaction(consumer="c", message_id="m").emit(paid("m")),
        derived_id("c", "m", 0),
        derived_id(consumer="c", message_id="m", index=0),
    } == {str(uuid.uuid5(NAMESPACE, '["c", "m", 0]'))}


def test_a_record_store_without_a_name_and_tries(bench):
    store = Mock(spec=["load", "save"], load=lambda _: Record(), save=Mock(side_effect=[True, False, False]))
    with pytest.deprecated_call(match="without `name`"):
        records = VersionedRecords(store, bench.broker, consumer="c", tries=2)
    records.process(a_message(), "k", lambda *_: (1, [paid("m")]))
    assert len(bench.broker.published) == 1
    with pytest.raises(UnavailableError, match="2 write conflicts"):
        records.process(a_message(), "k", lambda *_: (1, []))


def test_reruns(bench):
    handler = Mock(side_effect=lambda _, writes: writes.check(ACCOUNTS, {"account": "a"}, "attribute_exists(account)"))
    with pytest.raises(ConditionFailedError):
        bench.inbox(reruns=1).process(a_message(), handler)
    assert handler.call_count == 2


def test_new_token_and_keep_sequences(bench):
    database = Database(bench.client, new_token=lambda: "mine")
    bench.outbox = Outbox(database, "outbox", keep_sequences=timedelta(seconds=7), now=lambda: 100)
    emit(bench, "e1")
    assert bench.client.calls[-1][1]["ClientRequestToken"] == "mine"
    assert [item["expires_at"] for item in bench.items("outbox") if "last" in item] == [{"N": "107"}]


def test_unroutable_attempts_and_level_seconds(bench, caplog):
    caplog.set_level("DEBUG", "messaging")
    emit(bench, "e1", routing_key="nowhere")
    drain(bench, bench.relay(unroutable_seconds=240, unroutable_attempts=2, level_seconds=1), sweeps=4)
    assert len(list(Parking(bench.outbox).all())) == 1
    assert caplog.text.count("ParkedEvents =") == 4


def test_holds(bench):
    leases = Leases(bench.outbox, clock=bench.clock)
    assert not leases.holds(0)
    for _ in range(5):
        leases.renew_if_due()
        assert leases.holds(0, 10)
        bench.clock.sleep(10)


def test_seconds_between_metrics():
    client = Mock()
    CloudWatchMetrics(client, outbox="o", seconds=0).level("Level", 1)
    eventually(lambda: client.put_metric_data.called)


def test_backoff_between_connections(bench):
    backoff = Mock(delay=Mock(return_value=0))
    with AmqpServer(bench.broker) as server, consuming(server, Mock(), backoff=backoff):
        eventually(lambda: server.connections)
        server.drop()
        eventually(lambda: backoff.delay.called)
