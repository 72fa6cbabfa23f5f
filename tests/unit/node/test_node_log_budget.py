"""A flood of log lines is bounded, reported, and costs no other line its place."""

import json
import random
import string
from types import SimpleNamespace

import pytest

from rabbitmq_ec2.node.logs import budget
from rabbitmq_ec2.node.logs.budget import Budget
from rabbitmq_ec2.node.logs.journal_lines import Line
from rabbitmq_ec2.node.logs.shipper import Shipper
from tests.unit.node.test_node_logs import Logs

HOURLY = 20_000
NEW_ERROR = "[error] <0.9.0> exception exit: enospc"


@pytest.fixture(autouse=True)
def _small(monkeypatch):
    monkeypatch.setattr(budget, "HOURLY_BYTES", HOURLY)


def line(message, service="rabbitmq", minute=0, cursor=0):
    return Line(str(cursor), "b1", 1 + 60_000 * minute, "").saying(service, message)


def crashes(count=2000):
    return [line(f"[error] <0.{n}.0> queue 'q{'x' * (n % 9)}' crashed: {{badarg,{n}}}", cursor=n) for n in range(count)]


@pytest.fixture
def flooded():
    found = Budget()
    sent = [one for one in crashes() if found.admit(one)]
    assert sent == crashes(len(sent))
    assert HOURLY - 200 < sum(len(one.text) + 26 for one in sent) <= HOURLY
    return found


@pytest.mark.parametrize(
    ("other", "times"),
    [
        (line("[ERROR] no leader", "consul"), 50),
        (line("[info] <0.1.0> user 'a' authenticated"), 50),
        (line(NEW_ERROR), 5),
    ],
)
def test_a_crash_loop_starves_no_other_service_level_or_error(flooded, other, times):
    assert sum(flooded.admit(other) == other for _ in range(50)) == times


def test_the_next_hour_has_a_new_allowance(flooded):
    assert flooded.admit(line(crashes(1)[0].message, minute=59)) is None
    assert flooded.admit(line(crashes(1)[0].message, minute=60))


def test_lines_that_are_all_different_are_bounded_and_a_new_error_passes_a_minute_later(flooded):
    letters = random.Random(1)
    noise = [line("[error] " + "".join(letters.choices(string.ascii_letters, k=20))) for _ in range(2000)]
    assert 0 < sum(len(one.text) for one in noise if flooded.admit(one)) <= budget.RESERVE_BYTES
    for _ in range(10):
        flooded.admit(line(NEW_ERROR))
    assert flooded.admit(line(NEW_ERROR, minute=1))


def test_a_new_error_that_is_larger_than_the_reserve_is_shortened(flooded):
    assert json.loads(flooded.admit(line(NEW_ERROR + " x" * 90_000)).text)["message"].startswith(NEW_ERROR)


@pytest.mark.parametrize(
    ("message", "is_sent"),
    [
        ("[info] <0.1.0> user 'p' authenticated and granted access to vhost 'rabbitmq-ec2-probe'", False),
        ("[notice] <0.1.0> queue 'q' in vhost 'rabbitmq-ec2-probe': candidate -> leader", False),
        ("[info] <0.1.0> ra: deleting 'rabbitmq-ec2-probe_q'", False),
        ("[warning] <0.1.0> queue 'q' in vhost 'rabbitmq-ec2-probe': timeout", True),
        ("[info] <0.1.0> Adding vhost 'rabbitmq-ec2-probe2'", True),
        ("[info] <0.1.0> connection rabbitmq-ec2-probe: user 'a' granted access to vhost 'shop'", True),
    ],
)
def test_the_routine_of_the_probe_is_neither_sent_nor_reported(message, is_sent):
    found = Budget()
    assert bool(found.admit(line(message))) == is_sent
    assert found.report() == []


@pytest.mark.parametrize("silent_seconds", [0, 100])
def test_every_dropped_line_is_reported_once_also_if_nothing_follows(clock, programs, tmp_path, silent_seconds):
    programs.on("journalctl", "--sync")
    logs, flood, before_the_end = Logs(), crashes(), []

    def journal(cursor, *, follow):
        parts = [flood[int(cursor or -1) + 1 :]]

        def read(seconds):
            if parts:
                return parts.pop()
            if follow and seconds is not None and seconds < silent_seconds:
                clock.sleep(seconds)
                return []
            if follow:
                before_the_end.extend(logs.streams.get("n/b1", ()))
                shipper.end()
            return None

        return SimpleNamespace(read=read, stop=lambda: None)

    shipper = Shipper(logs, "group", "n", tmp_path / "cursor", clock=clock, run=programs, open_journal=journal)
    shipper.ship()
    *sent, report = logs.streams["n/b1"]
    assert json.loads(report)["service"] == "rabbitmq"
    assert f"log limit: dropped {len(flood) - len(sent):,} lines" in report
    assert flood[len(sent)].message in report
    assert (report in before_the_end) == bool(silent_seconds)
