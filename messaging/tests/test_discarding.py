"""`python -m messaging discard` deletes the event that blocks a key, and no other."""

import base64
import json

import pytest

from messaging.__main__ import WRONG_USE, main
from messaging.message import Event
from messaging.parking import Parking
from messaging.tests.bench import drain, emit
from messaging.tests.postgres import both

pytestmark = both


@pytest.fixture(autouse=True)
def relay(bench, monkeypatch):
    """The event `bad` is parked, with two more of its key behind it."""
    monkeypatch.setattr("messaging.commands._existing_outbox", lambda _: bench.outbox)
    bench.emit(Event("events", "nowhere", b"\xff body", key="k", id="bad"))
    emit(bench, "second", "third")

    relay = bench.relay()
    assert drain(bench, relay) == []
    return relay


def parked(bench):
    return sorted(item["id"] for item in Parking(bench.outbox).all())


def test_the_rest_of_the_key_is_published_in_order(bench, relay, capsys):
    assert main(["discard", "--id", "bad", "--yes"]) == 0
    assert "release --key=k --yes" in capsys.readouterr().err

    emit(bench, "fourth")
    assert drain(bench, relay) == []

    assert main(["release", "--key=k", "--yes"]) == 0
    assert (drain(bench, relay), parked(bench)) == (["second", "third", "fourth"], [])


@pytest.mark.parametrize(
    ("arguments", "code", "said"),
    [
        (["--id=bad"], 0, "dry run"),
        (["--key=k", "--yes"], WRONG_USE, "requires --id"),
        (["--id=", "--all", "--yes"], WRONG_USE, "requires --id"),
        (["--id=ba", "--yes"], WRONG_USE, "no parked event"),
        (["--id=bad", "--key=", "--yes"], WRONG_USE, "no parked event"),
        (["--id=pending", "--yes"], WRONG_USE, "no parked event"),
        (["--id=second", "--yes"], WRONG_USE, "only waits behind 'bad'"),
        (["--id=bad", "--save=", "--yes"], WRONG_USE, "nothing was discarded"),
    ],
)
def test_nothing_else_is_deleted(bench, capsys, arguments, code, said):
    emit(bench, "pending", key=None)

    assert main(["discard", *arguments]) == code

    assert said in capsys.readouterr().err
    assert (parked(bench), bench.waiting()) == (["bad", "second", "third"], 1)


def test_an_event_behind_a_pending_one_stays(bench):
    main(["release", "--id=bad", "--yes"])

    assert main(["discard", "--id=second", "--yes"]) == WRONG_USE
    assert parked(bench) == ["second", "third"]


@pytest.mark.parametrize(("flags", "left"), [([], 2), (["--key=other"], 1), (["--all"], 0)])
def test_an_id_that_two_events_share_needs_a_choice(bench, relay, flags, left):
    emit(bench, "bad", key="other", routing_key="nowhere")
    drain(bench, relay)

    main(["discard", "--id=bad", "--yes", *flags])

    assert parked(bench) == ["bad"] * left + ["second", "third"]


def test_the_saved_copy_is_private_and_never_overwritten(bench, tmp_path):
    file = tmp_path / "event.json"
    assert main(["discard", "--id=bad", f"--save={file}", "--yes"]) == 0
    assert main(["discard", "--id=second", f"--save={file}", "--yes"]) == WRONG_USE

    [saved] = json.loads(file.read_text())
    assert (saved["routing_key"], base64.b64decode(saved["body"])) == ("nowhere", b"\xff body")
    assert (file.stat().st_mode & 0o777, parked(bench)) == (0o600, ["second", "third"])
