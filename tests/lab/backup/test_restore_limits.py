"""A restore into a new cluster, of a queue whose unacknowledged messages put its backup above its limit."""

import pika
import pytest

from rabbitmq_ec2.operations.backup.transfer import Job, restore_definitions
from tests.lab.backup.test_message_backup import Team, nothing
from tests.lab.ordinary_applications import queue
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, send
from tests.lab.support.brokers import broker_image, plain_brokers
from tests.lab.teams.test_team_limits import deploy

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("restore limits")]

LIMIT = 10


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=1, cluster=92) as brokers:
        yield brokers


@pytest.fixture
def team(brokers, monkeypatch):
    team = Team(brokers, monkeypatch)
    deploy(brokers, team.vhost)
    yield team
    brokers.api("DELETE", f"vhosts/{team.vhost}")


def lose_and_declare_again(team, marks=None, **arguments):
    """Returns the job that restores twice the queue's limit."""
    with team.channel() as channel:
        queue(channel, "q", max_length=LIMIT, **arguments)
        for number in range(2 * LIMIT):
            channel.basic_publish("", "q", str(number))
            if number < LIMIT:
                channel.basic_get("q")
        backup = team.back_up()
        channel.queue_delete("q")

    [saved] = [one for one in team.definitions(backup.definitions())["queues"] if one["name"] == "q"]
    assert restore_definitions(team.api, {"queues": [saved | (marks or {})]}, nothing) == []
    return Job(backup, (team.vhost, "q"))


def test_a_queue_with_only_a_limit_keeps_all_and_later_drops_again(team):
    [outcome] = team.restore(lose_and_declare_again(team), running=False)

    with team.channel() as channel:
        channel.connection.sleep(6)  # its leader compares its settings
        assert (outcome.added, outcome.left, depth(channel, "q")) == (2 * LIMIT, 0, 2 * LIMIT)
        assert send(channel, "q") == 0

        for _ in range(LIMIT):
            channel.basic_get("q", auto_ack=True)
        eventually(lambda: channel.connection.sleep(0.5) or drops(team), 15)
        eventually(lambda: send(channel, "q", 2 * LIMIT) == 2 * LIMIT, 25)
        assert depth(channel, "q") == LIMIT


def drops(team):
    return "drop_head" in team.brokers.evaluate(f"{team.lookup('q')}, quorum_compat_queue:query(Q, overview).")


def test_a_queue_of_release_0_13_keeps_all_and_goes_on_refusing(team):
    [outcome] = team.restore(lose_and_declare_again(team, {"dead_letters_overflow": True}), running=False)

    with team.channel() as channel:
        assert (outcome.added, len(drain(channel, "q"))) == (2 * LIMIT, 2 * LIMIT)
        channel.connection.sleep(6)
        assert send(channel, "q", 2 * LIMIT) < 2 * LIMIT


def test_a_queue_that_cannot_keep_all_gets_the_rest_later(team):
    job = lose_and_declare_again(team, overflow="drop-head")

    [outcome] = team.restore(job, running=False)

    assert (outcome.added, outcome.left) == (LIMIT, LIMIT)
    assert "the queue is full" in outcome.reason
    with team.channel() as channel:
        first = drain(channel, "q")
        team.restore(job, running=False)
        assert sorted(first + drain(channel, "q")) == list(range(2 * LIMIT))


def test_a_classic_queue_that_was_full_by_its_bytes_takes_its_whole_backup(team):
    with team.channel() as channel:
        channel.queue_declare("q", durable=True, arguments={"x-queue-type": "classic", "x-max-length-bytes": 2 * LIMIT})
        for number in range(LIMIT):
            channel.basic_publish("", "q", f"{number:02}", pika.BasicProperties(delivery_mode=2))
        backup = team.back_up()
        channel.queue_purge("q")

    [outcome] = team.restore(Job(backup, (team.vhost, "q")), running=False)

    assert (outcome.added, outcome.left) == (LIMIT, 0)
