"""`rabbitmq-ec2 messages`, and `dead-letters` with a team's own login."""

import json
import re
import shlex
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from uuid import uuid4

import pika
import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster.declarations import read_only_tag
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, HOLDING_QUEUES, UNROUTABLE
from rabbitmq_ec2.operations.dead_letters import commands as dead_letters
from rabbitmq_ec2.operations.messages import cancel, command
from tests.lab.dead_letters.test_held_dead_letters import declare_blocked
from tests.lab.queues.combinations.letter_tools import await_ready, drained, ids, make_letters, ready
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.brokers import broker_image, plain_brokers
from tests.lab.support.logins import login_at

pytestmark = pytest.mark.lab

HOUR = 3_600_000
ALL = dict.fromkeys(("configure", "write", "read"), ".*")

IN_EACH_STATE_VERSION = """
QName = rabbit_misc:r(<<"/">>, queue, <<"q">>),
Msg = mc:prepare(store, element(2, mc_amqpl:message(QName, <<>>, rabbit_basic:build_content(
    rabbit_basic:properties([]), <<"body">>)))),
lists:usort([begin
    Machine = rabbit_fifo:which_module(Version),
    Meta = #{index => 1, term => 1, system_time => 0, machine_version => Version, reply_mode => await_consensus},
    Empty = Machine:init(#{name => q, queue_resource => QName, created => 0}),
    Queue = element(1, Machine:apply(Meta, Machine:make_enqueue(undefined, undefined, Msg), Empty)),
    inspect_state:answer(QName, {window, 0, 10}, Meta, Queue) =:= {ok, [{ready, <<1:64, 0:64>>}]}
end || Version <- lists:seq(8, rabbit_fifo:version())]).
"""
"""Whether a queue with one message is readable, from the state version of RabbitMQ 4.3 on."""


class Team:
    """A virtual host with a user of the same name, and a read-only user."""

    def __init__(self, brokers):
        self.brokers = brokers
        self.name = f"team-{uuid4().hex[:8]}"
        self.viewer = f"{self.name}-viewer"

        brokers.api("PUT", f"vhosts/{self.name}", {})
        with brokers.channel(vhost=self.name) as channel:
            for name, arguments in HOLDING_QUEUES.items():
                channel.exchange_declare(name, "fanout", durable=True, arguments=arguments)
                channel.queue_declare(name, durable=True)
                channel.queue_bind(name, name)

        brokers.api("PUT", f"users/{self.name}", {"password": self.name, "tags": ""})
        tags = [read_only_tag(self.name), "managed:test"]
        brokers.api("PUT", f"users/{self.viewer}", {"password": self.viewer, "tags": tags})
        self.permit()

    def permit(self, **patterns):
        self.brokers.api("PUT", f"permissions/{self.name}/{self.name}", ALL | patterns)

    def permit_topics(self, exchange, read=".*", write=".*"):
        body = {"exchange": exchange, "read": read, "write": write}
        self.brokers.api("PUT", f"topic-permissions/{self.name}/{self.name}", body)

    def run(self, *arguments, user=None):
        """As the team's user, unless `user` names another."""
        name = None if user == "guest" else user or self.name
        with pytest.MonkeyPatch.context() as patch:
            for module in (cancel, command, dead_letters):
                patch.setattr(module, "log_in", lambda *_: login_at(self.brokers, name, self.name))
            return CliRunner().invoke(app, arguments, catch_exceptions=False)

    def look(self, *options, user=None):
        return json.loads(self.run("messages", *options, "--json", user=user).stdout)

    def states(self, *options, user=None):
        return [(one["message_id"], one["state"]) for one in self.look(*options, user=user)["messages"]]


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("messages"), 1, cluster=75) as brokers:
        yield brokers


@pytest.fixture
def team(broker):
    return Team(broker)


@pytest.fixture
def channel(team):
    with team.brokers.channel(vhost=team.name) as opened:
        yield opened


def send(channel, key, name, body=b"secret body", exchange="", **properties):
    channel.basic_publish(exchange, key, body, pika.BasicProperties(message_id=name, delivery_mode=2, **properties))


def fill(channel, queue, count, body=b"secret body", arguments=None):
    channel.queue_declare(queue, durable=True, arguments=arguments)
    with channel.connection.channel() as unconfirmed:
        for number in range(count):
            send(unconfirmed, queue, f"{queue}-{number}", body)
        await_ready(channel, queue, count)


def delayed_exchange(channel, name="later"):
    channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})


def last_index(team, queue):
    return team.brokers.evaluate(
        f'{{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{team.name}">>, queue, <<"{queue}">>)),'
        "map_get(last_index, ra:key_metrics(amqqueue:get_pid(Q)))."
    )


def test_looking_shows_the_order_of_delivery_and_changes_nothing(team, channel):
    fill(channel, "jobs", 5, arguments={"x-delivery-limit": 1})
    send(channel, "jobs", "urgent", b"x" * 100_000, priority=9)
    expected = ["urgent", *(f"jobs-{number}" for number in range(5))]
    before = last_index(team, "jobs")

    for _ in range(3):
        assert team.states("--queue", "jobs") == [(name, "ready") for name in expected]
        assert team.states("--queue", "jobs", "--limit", "3") == [(name, "ready") for name in expected[:3]]
        assert team.states("--id", "jobs-4") == [("jobs-4", "ready")]

    assert last_index(team, "jobs") == before
    received = drained(channel, "jobs")
    assert ids(received) == expected
    assert not any(method.redelivered or properties.headers for method, properties in received)


def test_each_state_is_shown_and_found(team, channel):
    declare_blocked(channel)
    holding = {"x-dead-letter-exchange": "blocked", "x-dead-letter-strategy": "at-least-once"}
    retrying = {"x-delayed-retry-type": "all", "x-delayed-retry-min": HOUR, "x-delayed-retry-max": HOUR}
    fill(channel, "jobs", 4, arguments=holding | retrying | {"x-overflow": "reject-publish"})
    tags = [channel.basic_get("jobs")[0].delivery_tag for _ in range(3)]
    channel.basic_reject(tags[0], requeue=False)
    channel.basic_reject(tags[1], requeue=True)

    expected = [("jobs-3", "ready"), ("jobs-2", "unacknowledged"), ("jobs-1", "delayed"), ("jobs-0", "held")]
    eventually(lambda: team.states("--queue", "jobs") == expected)
    assert [found for name, _ in expected for found in team.states("--id", name)] == expected
    assert "1 ready, 1 unacknowledged, 1 delayed, 1 held" in team.run("messages", "--queue", "jobs").output

    [retried] = team.look("--id", "jobs-1")["messages"]
    assert datetime.fromisoformat(retried["due"]).timestamp() == pytest.approx(time.time() + 3600, abs=60)


def test_a_queue_is_readable_before_and_after_its_state_is_upgraded(broker):
    assert broker.evaluate(IN_EACH_STATE_VERSION) == "[true]"


def test_a_delayed_exchange_shows_the_messages_that_are_due_first(team, channel):
    delayed_exchange(channel)
    for hours in (5, 2, 4, 1, 3):
        send(channel, "key", str(hours), exchange="later", headers={"x-delay": hours * HOUR})
    send(channel, "key", "never", exchange="later", headers={"x-delay": 2**63 - 1})

    for _ in range(2):  # before and after the worker has returned them to their queue
        first = team.look("--exchange", "later", "--limit", "3")["messages"]
        hours = [round((datetime.fromisoformat(one["due"]).timestamp() - time.time()) / 3600) for one in first]
        assert hours == [1, 2, 3]
        time.sleep(1.5)

    found = team.run("messages", "--id", "never").output
    assert f"delayed exchange later in {team.name}: delayed until 9999-12-31" in found


def test_a_dead_letter_is_found_with_its_reason(team, channel):
    make_letters(channel, "orders", ["order-1"])

    assert "dead letter from orders, rejected" in team.run("messages", "--id", "order-1").output


def test_a_celery_task_is_found_and_its_arguments_are_shown_only_on_request(team, channel):
    channel.queue_declare("celery", durable=True)
    headers = {"task": "mail", "argsrepr": "('secret',)"}
    send(channel, "celery", None, b"secret \x1b[2J\xff", correlation_id="task\x1b[31m", headers=headers)

    for form in ([], ["--json"]):
        plain = team.run("messages", "--id", "task\x1b[31m", *form)
        whole = team.run("messages", "--id", "task\x1b[31m", "--bodies", *form)
        assert (plain.exit_code, "mail" in plain.output, plain.output.count("secret")) == (0, True, 0)
        assert whole.output.count("secret") == 2
        assert "[31m" in plain.output
        assert "\x1b" not in plain.output + whole.output


def test_an_id_is_found_in_each_form_in_which_a_consumer_gets_it(team, channel):
    plain, urn = str(uuid4()), uuid4().urn
    channel.queue_declare("jobs", durable=True)
    for name in (plain, urn, b"raw\xff", "Order"):
        send(channel, "jobs", name)

    forms = [f"urn:uuid:{plain}", plain.upper(), urn, urn.removeprefix("urn:uuid:"), "raw\udcff"]
    assert [len(team.states("--id", form)) for form in forms] == [1] * len(forms)
    assert team.run("messages", "--id", "order").exit_code == 1


@pytest.mark.parametrize(
    "name", [b"caf\xe9", b"\x00\xff\x07\x80", b"\xff" * 255, rb"App\xe9", b"\\x41\x1b", "\U0010ffe9é\u200b".encode()]
)
def test_an_id_is_found_as_it_is_printed(team, channel, name):
    channel.queue_declare("jobs", durable=True)
    send(channel, "jobs", name, b"wanted")
    send(channel, "jobs", "café", b"other")

    printed = re.search(r"message id +(.+)", team.run("messages", "--queue", "jobs").output)[1]

    assert [one["body"] for one in team.look("--id", printed, "--bodies")["messages"]] == ["wanted"]


def test_a_message_that_has_expired_behind_another_is_not_called_ready(team, channel):
    channel.queue_declare("jobs", durable=True, arguments={"x-dead-letter-exchange": "amq.fanout"})
    for name, ttl in (("first", None), ("expired", "1"), ("later", str(HOUR))):
        send(channel, "jobs", name, expiration=ttl)

    expected = [("first", "ready"), ("expired", "expired"), ("later", "ready")]
    eventually(lambda: team.states("--queue", "jobs") == expected)
    text = team.run("messages", "--id", "expired").output
    assert re.search(r"expired at \S+: it goes to the exchange amq.fanout once it is first", text)
    assert ids(channel.basic_get("jobs", auto_ack=True)[:2] for _ in range(2)) == ["first", "later"]


def test_a_message_in_a_wait_queue_shows_when_it_leaves_and_where_to(team, channel):
    fill(channel, "wait", 2, arguments={"x-message-ttl": HOUR, "x-dead-letter-exchange": "amq.topic"})
    channel.basic_reject(channel.basic_get("wait")[0].delivery_tag)  # RabbitMQ then stores the expiry in another form
    await_ready(channel, "wait", 2)

    for name in ("wait-0", "wait-1"):
        [found] = team.look("--id", name)["messages"]
        assert datetime.fromisoformat(found["expires"]).timestamp() == pytest.approx(time.time() + 3600, abs=60)
        text = team.run("messages", "--id", name).output
        assert f"ready until {found['expires']}: then it expires, and goes to the exchange amq.topic" in text


def test_a_classic_queue_makes_a_search_inconclusive_only_while_it_holds_a_message(team, channel):
    channel.queue_declare("pidbox", exclusive=True)
    assert team.run("messages", "--id", "ping").exit_code == 1
    assert "no messages" in team.run("messages", "--queue", "pidbox").output

    send(channel, "pidbox", "ping")
    assert team.run("messages", "--id", "ping").exit_code == 6
    tag = channel.basic_get("pidbox")[0].delivery_tag
    assert "pidbox in " + team.name + " (0 of 1 message read)" in team.run("messages", "--id", "ping").output

    channel.basic_ack(tag)
    eventually(lambda: team.run("messages", "--id", "ping").exit_code == 1)


def test_not_found_says_what_was_searched_and_what_was_not(team, channel):
    fill(channel, "jobs", 3)
    complete = team.run("messages", "--id", "other")
    assert complete.exit_code == 1
    assert re.search(
        rf"searched 3 messages in \d queues and 0 delayed exchanges of virtual host {team.name}", complete.output
    )

    channel.queue_declare("log", durable=True, arguments={"x-queue-type": "stream"})
    team.permit(read="^(?!jobs)")
    partial = team.run("messages", "--id", "jobs-1")
    assert partial.exit_code == 6
    assert f"can be read:\n  queue log in {team.name}" in partial.output
    assert "not searched: 1 queue that this user may not read" in partial.output
    assert team.run("messages", "--queue", "jobs").exit_code == 5
    assert team.run("messages", "--queue", "absent").exit_code == 2


def test_a_search_that_reaches_a_limit_can_be_continued(team, channel):
    fill(channel, "large", 20, b"x" * 8_000_000)
    fill(channel, "small", 1)
    assert team.states("--id", "small-0") == [("small-0", "ready")]

    result = team.run("messages", "--id", "large-19")
    assert result.exit_code == 6
    for _ in range(20):
        options = re.search("to continue, pass: (.*)", result.output)[1]
        result = team.run("messages", *shlex.split(options))
        if result.exit_code != 6:
            break
    assert f"queue large in {team.name}: ready" in result.output
    channel.queue_delete("large")


def test_every_position_of_a_partly_consumed_queue_can_be_searched(team, channel):
    fill(channel, "jobs", 6)
    channel.basic_get("jobs")
    for number in range(6, 9):
        send(channel, "jobs", f"jobs-{number}")

    for skip in range(1, 9):
        options = ("--queue", "jobs", "--skip", str(skip), "--id")
        assert team.look(*options, f"jobs-{skip}")["queues"][0]["read"] == 9 - skip
        assert [len(team.states(*options, f"jobs-{number}")) for number in (skip - 1, skip, 8)] == [0, 1, 1]


def test_a_search_holds_no_raft_round_for_an_idle_queue(team, channel):
    for number in range(20):
        channel.queue_declare(f"idle-{number}", durable=True)
    function = "{quorum_compat_queue, confirm_leader, 2}"

    team.brokers.evaluate(f"1 = erlang:trace_pattern({function}, true, [call_count]).")
    assert team.run("messages", "--id", "other").exit_code == 1
    rounds = team.brokers.evaluate(f"element(2, erlang:trace_info({function}, call_count)).")

    assert int(rounds) < 10


def test_a_replica_of_an_earlier_queue_of_the_same_name_gives_no_complete_answer(team, channel):
    fill(channel, "jobs", 1)
    assert team.run("messages", "--id", "other").exit_code == 1

    # What a node holds after a partition during which the queue was deleted and declared again.
    team.brokers.evaluate(
        f'rabbit_amqqueue:update(rabbit_misc:r(<<"{team.name}">>, queue, <<"jobs">>),'
        'fun(Q) -> amqqueue:set_type_state(Q, #{nodes => #{node() => <<"later">>}}) end), ok.'
    )

    assert team.run("messages", "--id", "other").exit_code == 6
    assert team.states("--queue", "jobs") == []


def test_looking_works_during_a_memory_alarm(team, channel):
    fill(channel, "jobs", 1)
    team.brokers.evaluate("rabbit_alarm:set_alarm({{resource_limit, memory, node()}, []}).")
    try:
        assert team.states("--id", "jobs-0") == [("jobs-0", "ready")]
    finally:
        team.brokers.evaluate("rabbit_alarm:clear_alarm({resource_limit, memory, node()}).")


def test_a_stuck_queue_hides_no_other_and_one_user_cannot_keep_others_from_looking(team, channel):
    other = Team(team.brokers)
    fill(channel, "stuck", 1)
    fill(channel, "jobs", 1)
    request = {"vhost": team.name, "queue": None, "id": "jobs-0", "limit": 10, "skip": 0, "bodies": False}

    def ask(user, vhost):
        return login_at(team.brokers, user).ask("messages", request | {"vhost": vhost})

    team.brokers.evaluate(f"sys:suspend('{team.name}_stuck').")
    try:
        with ThreadPoolExecutor(5) as pool:
            answers = list(pool.map(ask, *[[team.name] * 4 + [other.name]] * 2))
    finally:
        team.brokers.evaluate(f"sys:resume('{team.name}_stuck').")

    [served] = [answer for answer in answers[:4] if answer.get("error") != "busy"]
    assert [one["message_id"] for one in served["messages"]] == ["jobs-0"]
    assert {one["name"]: one["stopped"] for one in served["queues"] if one["stopped"]} == {"stuck": "unavailable"}
    assert answers[4]["messages"] == []


def test_a_login_learns_nothing_of_another_team(team, channel):
    fill(channel, "jobs", 1)
    make_letters(channel, "orders", ["order-1"])
    delayed_exchange(channel)
    other = Team(team.brokers)
    commands = [("messages", "--id", "jobs-0"), ("messages", "--queue", "jobs"), ("messages", "--queue", "absent")]
    commands += [("messages", "--exchange", "later"), ("dead-letters", "show"), ("dead-letters", "replay", "--yes")]
    commands += [("dead-letters", "purge"), ("dead-letters", "purge", "--yes", "--expect", "0")]

    for user in (other.name, other.viewer):
        for arguments in commands:
            real, absent = (other.run(*arguments, vhost, user=user) for vhost in (team.name, "nobody"))
            assert (real.exit_code, real.output.replace(team.name, "nobody")) == (5, absent.output)

        request = {"vhost": None, "queue": None, "id": "jobs-0", "limit": 10, "skip": 0, "bodies": True}
        everywhere = login_at(team.brokers, user).ask("messages", request)
        assert (everywhere["messages"], everywhere["refused"]) == ([], 0)
        assert {queue["vhost"] for queue in everywhere["queues"]} == {other.name}
        assert other.run("dead-letters", "list", user=user).output == f"{other.name}: 0 waiting in dead-letter\n"

    assert ready(channel, DEAD_LETTER) == 1
    assert team.name in [one["vhost"] for one in other.look("--id", "order-1", user="guest")["messages"]]


def test_a_team_replays_and_purges_and_its_read_only_user_only_looks(team, channel):
    make_letters(channel, "orders", ["first", "second"])
    channel.queue_declare("orders", durable=True)
    digest = json.loads(team.run("dead-letters", "purge", team.name, "--limit=1", "--json").stdout)["selection"]
    purge = ("dead-letters", "purge", team.name, "--limit=1", "--yes", "--expect", digest)
    replay = ("dead-letters", "replay", team.name, "--yes")

    assert "2 waiting in dead-letter" in team.run("dead-letters", "list", user=team.viewer).output
    assert "second" in team.run("dead-letters", "show", team.name, user=team.viewer).output
    assert team.states("--id", "second", user=team.viewer) == [("second", "ready")]
    assert [team.run(*arguments, user=team.viewer).exit_code for arguments in (purge, replay)] == [5, 5]
    assert ready(channel, DEAD_LETTER) == 2

    assert [team.run(*arguments).exit_code for arguments in (purge, replay)] == [0, 0]
    assert (ids(drained(channel, "orders")), ready(channel, DEAD_LETTER)) == (["second"], 0)


def test_a_replay_writes_only_where_its_user_could_publish(team, channel):
    channel.queue_declare("orders", durable=True)
    for exchange, key in (("payments", "own.paid"), ("amq.topic", "other.paid"), ("amq.topic", "own.paid")):
        death = {"queue": "orders", "reason": "rejected", "exchange": exchange, "routing-keys": [key]}
        send(channel, DEAD_LETTER, f"{exchange} {key}", headers={"x-death": [death]})
    team.permit_topics("amq.topic", write=r"^own\.")
    replay = ("dead-letters", "replay", team.name, "--yes")

    team.permit(write=r"^amq\.topic$")
    assert team.run(*replay).exit_code == 5

    team.permit(write=r"^amq\.")
    result = team.run(*replay)
    assert result.exit_code == 1
    assert "2 skipped: it came from queue orders, and this user may not publish" in result.output
    assert (ids(drained(channel, "orders")), ready(channel, DEAD_LETTER)) == (["amq.topic own.paid"], 2)


def test_topic_permissions_cover_delayed_messages(team, channel):
    delayed_exchange(channel)
    for key in ("own.paid", "other.paid"):
        properties = pika.BasicProperties(message_id=key, headers={"x-delay": 1})
        channel.basic_publish("later", key, b"", properties, mandatory=True)
    send(channel, "other.paid", "waiting", exchange="later", headers={"x-delay": HOUR})
    await_ready(channel, UNROUTABLE, 2)
    channel.queue_declare("orders", durable=True)
    channel.queue_bind("orders", "later", "#")
    team.permit_topics("later", read=r"^own\.", write=r"^own\.")

    assert team.states("--id", "waiting") == []
    assert team.run("messages", "--queue", "amq.delayed.later").exit_code == 5
    assert team.run("dead-letters", "replay", team.name, "--unroutable", "--yes").exit_code == 1
    assert (ids(drained(channel, "orders")), ready(channel, UNROUTABLE)) == (["own.paid"], 1)


@pytest.mark.drill
def test_messages_are_found_with_a_node_away_and_without_a_majority(tmp_path):
    with plain_brokers(broker_image(), tmp_path, 3, cluster=81) as brokers:
        team = Team(brokers)
        for number in (1, 2, 3):
            with brokers.channel(number, vhost=team.name) as channel:
                fill(channel, f"led-by-{number}", 1)

        for away in (3, 2):
            brokers.kill(away)
            for number in (1, 2, 3):
                start = time.monotonic()
                assert team.states("--id", f"led-by-{number}-0") == [(f"led-by-{number}-0", "ready")]
                assert time.monotonic() - start < 5

            if away == 3:
                eventually(lambda: team.run("messages", "--id", "other").exit_code == 1)

        result = team.run("messages", "--id", "other")
        assert (result.exit_code, "possibly out of date" in result.output) == (6, True)
