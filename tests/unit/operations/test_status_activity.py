"""How `status --teams` and `status --vhost` rank the plugin's answer, and what they say is missing."""

import io
import itertools
import threading

import pytest

from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.clients.login import Login
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.status.activity import ATTEMPTS, LOAD_FLOORS, Activity, measure
from rabbitmq_ec2.operations.status.activity_screen import MAX_ROWS, teams_screen, vhost_screen
from rabbitmq_ec2.terminal import Console

COUNTS = ("queue_count", "unseen_queues", "blocked_connections", "uncounted_connections")
UNROUTABLE = ("unroutable_dropped", "unroutable_returned")


def team(vhost, **numbers):
    zeros = dict.fromkeys((*LOAD_FLOORS, *COUNTS, *UNROUTABLE), 0)
    return {"vhost": vhost, "owner": "", "is_over_budget": False, "queues": [], **zeros, **numbers}


def queue(name, messages):
    numbers = dict.fromkeys(("messages", "unacknowledged", "consumers", "bytes"), messages)
    return {"name": name, "type": "quorum", "publish_rate": 0, "deliver_rate": 0, **numbers}


def answer(*teams, states=("answered",) * 3):
    nodes = {f"rabbit@{zone}": state for zone, state in zip("abc", states, strict=True)}
    return {"nodes": nodes, "alarms": [], "teams": list(teams), "connections": [], "is_confined": False}


def text(parts, width=200):
    console = Console(file=io.StringIO(), width=width)
    for part in parts:
        console.print(part, crop=False)
    return console.file.getvalue()


def test_teams_rank_by_their_largest_share_of_anything_that_matters():
    teams = [
        team("heartbeats", connections=5, bytes_in_rate=8),
        team("trickle", publish_rate=1),
        team("leak", connections=600),
        team("backlog", messages=900_000),
    ]

    ranked = [(one["vhost"], one["is_idle"]) for one in Activity.of(answer(*teams)).teams]

    assert ranked == [("backlog", False), ("leak", False), ("trickle", False), ("heartbeats", True)]


@pytest.mark.parametrize(
    ("states", "words", "code"),
    [
        (("answered", "answered", "away"), "not seen: c is down or cut off", ExitCode.UNKNOWN),
        (("answered", "late", "answered"), "not seen: b did not answer in time", ExitCode.UNKNOWN),
        (("answered", "earlier_release", "earlier_release"), "not seen: b runs an earlier release", ExitCode.UNKNOWN),
        (("answered", "away", "away"), "problem: the node that answered has no majority", ExitCode.NOT_READY),
    ],
)
def test_a_missing_node_comes_first(states, words, code):
    activity = Activity.of(answer(team("shop"), states=states))

    assert text(teams_screen(activity)).startswith(words)
    assert activity.exit_code == code


def test_a_queue_without_numbers_does_not_pass_for_empty():
    activity = Activity.of(answer(team("shop", unseen_queues=1, queues=[queue("a", 0), queue("lost", None)])))

    assert "0+?" in text(teams_screen(activity))
    assert text(vhost_screen(activity)).splitlines()[-2].split()[:3] == ["lost", "quorum", "?"]
    assert activity.exit_code == ExitCode.UNKNOWN


def test_a_narrow_terminal_breaks_no_number():
    activity = Activity.of(answer(team("billing", messages=1_250_000, publish_rate=12_000)))

    assert {"billing", "12,000", "1,250,000"} <= set(text(teams_screen(activity), width=60).split())


def test_a_long_list_keeps_the_longest_queues_and_counts_the_rest():
    queues = [queue(f"q{n}", n) for n in range(MAX_ROWS + 2)]

    *_, shortest, rest = text(vhost_screen(Activity.of(answer(team("shop", queues=queues))))).splitlines()

    assert (shortest.split()[0], rest) == ("q2", "and 2 more queues, which --json lists")


def test_a_request_that_goes_to_a_lost_node_delays_nothing():
    numbers, is_over = itertools.count(), threading.Event()

    def request(*_, **__):
        if next(numbers) == 0:
            is_over.wait(60)
            return Answer(504, "")
        return Answer(200, answer(team("shop")))

    try:
        assert measure(Login(None, "dev", "shop", request), "shop").teams[0]["vhost"] == "shop"
        assert next(numbers) == 2
    finally:
        is_over.set()


def test_each_node_gets_one_try():
    requests = []

    def request(*words, **_):
        requests.append(words)
        return Answer(503, "")

    with pytest.raises(OperationError, match="reached no node"):
        measure(Login(None, "dev", "shop", request), None)
    assert len(requests) == ATTEMPTS


@pytest.mark.parametrize("leak", ["connections", "channels", "consumers"])
def test_a_leak_is_not_idle_however_much_the_other_teams_hold(leak):
    activity = Activity.of(
        answer(team("leak", **{leak: 1500}), team("large", **{leak: 50_000}), team("small", **{leak: 20}))
    )

    assert {one["vhost"]: one["is_idle"] for one in activity.teams} == {"large": False, "leak": False, "small": True}
    assert "1,500" in text(teams_screen(activity))


def test_the_bytes_of_connections_that_closed_unread_do_not_pass_for_none():
    activity = Activity.of(answer(team("php", connect_rate=80, unmeasured_connections=80)))

    assert text(teams_screen(activity)).splitlines()[-1].split()[4:6] == ["0+?", "0+?"]
    assert "leave out 80 connections" in activity.notes[0]
    assert activity.exit_code == ExitCode.OK
