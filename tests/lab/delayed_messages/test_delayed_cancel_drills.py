"""A cancellation lasts through leader changes, rolls and a downgrade, and works among a million messages."""

import itertools
import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.lab.delayed_messages.cancellations import EXCHANGE, FRONT, Exchange, declare, schedule
from tests.lab.monitoring.test_messages import Team
from tests.lab.queues.combinations.letter_tools import await_ready, drained, ids
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.brokers import broker_image, plain_brokers
from tests.lab.support.logins import login_at
from tests.lab.upgrade.test_inheritance_upgrade import Cluster

pytestmark = [pytest.mark.lab, pytest.mark.drill]

WITHOUT_CANCELLATIONS = "6e23a86b"
"""Release 0.13."""

LEADER = "{ok, Queue} = rabbit_amqqueue:lookup(Q), element(2, quorum_compat_queue:leader(Queue))."


def leader_of(later):
    return int(later.evaluate(LEADER)[1])


def stored(brokers, number):
    """The IDs in one node's replica, as any release lists them."""
    request = {"vhost": "/", "queue": f"amq.delayed.{EXCHANGE}", "id": None, "limit": 100, "skip": 0, "bodies": False}
    answer = login_at(brokers, number=number).ask("messages", request)
    return sorted(message["message_id"] for message in answer["messages"])


def test_the_answers_are_true_while_the_leader_loses_power(tmp_path):
    with plain_brokers(broker_image(), tmp_path, 3, cluster=93) as brokers:
        with brokers.channel() as channel:
            declare(channel)
            due = time.time() + 90
            for number in range(600):
                schedule(channel, str(number), int((due - time.time()) * 1000) + number * 7919 % 5000)

        victim = leader_of(Exchange(brokers, "/"))
        later = Exchange(brokers, "/", victim % 3 + 1)
        numbers, outcomes, done = itertools.count(0, 2), {}, threading.Event()

        def cancel():
            while not done.is_set() and (number := next(numbers)) < 600:
                outcomes[str(number)] = later.cancel(str(number))

        with ThreadPoolExecutor(3) as pool:
            clients = [pool.submit(cancel) for _ in range(3)]
            try:
                eventually(lambda: len(outcomes) >= 20)
                brokers.kill(victim)
                before = list(outcomes.values()).count("canceled")
                eventually(lambda: list(outcomes.values()).count("canceled") >= before + 20, 60)
            finally:
                done.set()
        assert [client.result() for client in clients] == [None] * 3

        brokers.start(victim)
        eventually(lambda: later.overview() == [0, 0], 150)
        with brokers.channel(later.number) as channel:
            delivered = set(ids(drained(channel, "due")))

    print({outcome: list(outcomes.values()).count(outcome) for outcome in set(outcomes.values())})
    canceled = {name for name, outcome in outcomes.items() if outcome == "canceled"}
    unknown = {name for name, outcome in outcomes.items() if outcome == "unconfirmed"}
    assert "not_found" not in outcomes.values()
    assert delivered - unknown == {str(number) for number in range(600)} - canceled - unknown


def test_nothing_is_canceled_during_an_upgrade_and_a_downgrade_revives_nothing(tmp_path):
    with plain_brokers(broker_image(), tmp_path, 3, cluster=93) as brokers:
        cluster, later = Cluster(brokers, tmp_path / "old", WITHOUT_CANCELLATIONS), Exchange(brokers, "/")
        with brokers.channel() as channel:
            declare(channel)
            for name in ("old and canceled", "old and kept"):
                schedule(channel, name)
        later.await_waiting(2)
        assert later.post("old and canceled").status in (404, 405)

        for number in (1, 2):
            cluster.replace(number, "new")
        assert later.cancel("old and canceled") == "upgrading"
        cluster.replace(3, "new")
        assert later.cancel("old and canceled") == "canceled"

        with brokers.channel() as channel:
            for name in ("new and canceled", "new and kept"):
                schedule(channel, name, 40_000)
            schedule(channel, "a copy", 40_000, exchange=FRONT, expiration="600000")
        assert later.cancel("new and canceled") == "canceled"

        # One is due on the old release alone.
        cluster.replace(1, "old")
        cluster.lead(1)
        for number in (2, 3):
            cluster.replace(number, "old")
        later.await_waiting(1, 60)
        assert [stored(brokers, number) for number in (1, 2, 3)] == [["old and kept"]] * 3
        with brokers.channel() as channel:
            assert set(ids(drained(channel, "due"))) == {"new and kept", "a copy"}


def test_one_of_a_million_shuffled_messages_is_found_and_canceled(tmp_path):
    count = 1_000_000
    with plain_brokers(broker_image(), tmp_path, 1, cluster=93) as brokers:
        team = Team(brokers)
        later = Exchange(brokers, team.name)
        with brokers.channel(vhost=team.name) as channel:
            declare(channel)
        later.fill(count)

        found = team.run("messages", "--id", "m765432", "--json")
        assert [one["message_id"] for one in json.loads(found.stdout)["messages"]] == ["m765432"]
        assert team.run("cancel", "--exchange", EXCHANGE, "--id", "m765432", "--yes").stdout == "canceled: 1 message\n"
        later.await_waiting(count - 1, 300)
        assert team.run("messages", "--id", "m765432").exit_code == 1

        with brokers.channel(vhost=team.name) as channel:
            schedule(channel, "m765432", 100)
            await_ready(channel, "due", 1)
