"""Canceling and purging delayed messages on one broker, and selecting a dead letter by its ID."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pika
import pytest

from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DELAYED
from rabbitmq_ec2.operations.backup.transfer import Job, restore_definitions
from tests.lab.backup import test_message_backup as backups
from tests.lab.delayed_messages.cancellations import EXCHANGE, FRONT, HOUR, Exchange, declare, schedule
from tests.lab.deployed import PROJECT
from tests.lab.monitoring.test_audit import rabbitmqctl
from tests.lab.monitoring.test_messages import Team
from tests.lab.queues.combinations.letter_tools import await_ready, drained, ids, make_letters
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.audit_trail import Trail
from tests.lab.support.brokers import API, broker_image, broker_version, plain_brokers

pytestmark = pytest.mark.lab

SOON = 16_000
"""Milliseconds. That leaves 6 s to cancel a message."""

WORKER = "Worker = map_get(Q, gen_server:call(delayed_exchange_manager, workers)),"

REPLACE_WORKER = """
{ok, Queue} = rabbit_amqqueue:lookup(Q),
{ok, _} = quorum_compat_queue:command(Queue, {remove, {<<"delayed_exchange">>, Worker}}),
{ok, _} = gen_server:start(delayed_exchange_worker, Q, []), ok.
"""
"""As a new leader does, whose request to leave does not reach a partitioned worker."""

SUSPEND_HELPER = """
{links, Links} = process_info(Worker, links),
[Helper] = [Pid || Pid <- Links, element(1, proc_lib:translate_initial_call(Pid)) =:= %s],
timer:sleep(200), persistent_term:put(Q, Helper), sys:suspend(Helper).
"""

RESUME_HELPER = "Helper = persistent_term:get(Q), sys:resume(Helper), catch sys:get_state(Helper), timer:sleep(200)"

HOLD_AND_HANG = """
{ok, Queue} = rabbit_amqqueue:lookup(Q),
Applied = quorum_compat_queue:applied(amqqueue:get_pid(Queue), 5000),
Deadline = erlang:monotonic_time(millisecond) + 20000,
{ok, Places} = inspect_index:find(Queue, <<"last">>, Applied, Deadline),
Caller = self(),
spawn(fun() -> delayed_exchange_removal:take(Queue, Places, Deadline), Caller ! taken, timer:sleep(120000) end),
receive taken -> ok end.
"""
"""As a cancellation does whose node is lost before it has given the other messages back."""

PURGE_WHEN_THREE = """
{ok, Queue} = rabbit_amqqueue:lookup(Q),
Await = fun Again() -> quorum_compat_queue:query(Queue, query_messages_total) =:= {ok, 3} orelse Again() end,
Purge = fun() ->
    Await(), timer:sleep(100), IsHung andalso sys:suspend(Worker),
    Result = rabbit_amqqueue:purge(Queue),
    catch sys:resume(Worker),
    persistent_term:put(Q, Result)
end,
spawn(Purge), ok.
"""
"""Calls what `rabbitmqctl purge_queue` calls, while the worker still has the last messages."""

RETURNS = """
{ok, Queue} = rabbit_amqqueue:lookup(Q),
{ok, {_, State}, _} = ra:local_query(amqqueue:get_pid(Queue), fun(Whole) -> element(18, Whole) end),
lists:sum([map_get(acquired_count, Header) || [_ | Header] <- gb_trees:values(element(2, State))]).
"""
"""How often the queue has delivered its waiting messages."""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("cancel"), 1, cluster=28) as brokers:
        yield brokers


@pytest.fixture
def team(broker):
    return Team(broker)


@pytest.fixture
def channel(team):
    with team.brokers.channel(vhost=team.name) as opened:
        declare(opened)
        yield opened


@pytest.fixture
def later(team, channel):
    return Exchange(team.brokers, team.name)


def waiting(team):
    return sorted(name for name, _ in team.states("--exchange", EXCHANGE, "--limit", "100"))


@pytest.fixture
def trail(team, channel):
    return Trail(team.brokers)


def audited(trail):
    return [(action, user, int(count)) for action, user, count in trail.read("action", "user", "count") if count]


def test_only_the_canceled_messages_are_not_delivered(team, channel, later, trail):
    start = time.time()
    schedule(channel, "imminent", 9000)
    for name in ("before", "retry", "retry", "after"):
        schedule(channel, name, SOON)
    schedule(channel, "with a TTL", SOON, exchange=FRONT, expiration="600000")

    assert later.post("retry", team.name).body == {
        "outcome": "canceled",
        "canceled": 2,
        "too_late": 0,
        "dry_run": False,
    }
    assert later.cancel("with a TTL", team.name) == "canceled"
    assert later.cancel("retry", team.name) == "not_found"
    assert later.cancel("imminent", team.name) == "too_late"
    schedule(channel, "retry", 11_000, correlation_id="the later one")

    await_ready(channel, "due", 2)
    eventually(lambda: later.overview() == [0, 0])
    delivered = [properties for _, properties in drained(channel, "due")]
    assert time.time() >= start + SOON / 1000
    assert sorted((one.message_id, one.correlation_id or "") for one in delivered) == [
        ("after", ""),
        ("before", ""),
        ("imminent", ""),
        ("retry", "the later one"),
    ]
    assert {header for one in delivered for header in one.headers} <= {"x-delay", "x-delivery-count"}
    assert later.cancel("imminent", team.name) == "not_found"
    assert audited(trail) == [("cancel", team.name, 2), ("cancel", team.name, 1)]


def test_a_correlation_id_counts_only_without_a_message_id(team, channel, later):
    schedule(channel, None, correlation_id="task")
    schedule(channel, "step", correlation_id="task")
    schedule(channel, "task-2")

    assert later.post("task").body["canceled"] == 1
    assert waiting(team) == ["step", "task-2"]


def test_one_imminent_copy_makes_the_answer_too_late(channel, later):
    schedule(channel, "twice", 9000)
    schedule(channel, "twice")

    assert later.post("twice").body == {"outcome": "too_late", "canceled": 1, "too_late": 1, "dry_run": False}


def test_it_takes_read_and_write_on_the_whole_exchange(team, channel, later):
    schedule(channel, "retry")
    stranger = Team(team.brokers)

    assert [later.post("retry", user).status for user in (team.viewer, stranger.name)] == [403, 403]
    for permission in ("read", "write"):
        team.permit(**{permission: "^due$"})
        assert later.post("retry", team.name).status == 403
    team.permit(configure="^$")
    for permission in ("read", "write"):
        team.permit_topics(EXCHANGE, **{permission: "^due$"})
        assert later.post("retry", team.name).status == 403

    team.permit_topics(EXCHANGE)
    assert later.cancel("retry", team.name) == "canceled"


def test_a_wrong_request_cancels_nothing_and_is_not_called_not_found(team, channel, later):
    schedule(channel, "retry")
    schedule(channel, None)

    changes = [{"id": ""}, {"id": None}, {"id": 7}, {"queue": "due"}, {"dry_run": "yes"}, {"exchange": "amq.topic"}]
    assert [later.post("retry", **change).status for change in changes] == [400] * len(changes)
    assert waiting(team) == ["", "retry"]


def test_the_command_does_a_dry_run_first_and_takes_an_id_as_it_is_printed(team, channel, trail):
    schedule(channel, b"\xff\x00")
    cancel = ("cancel", "--exchange", EXCHANGE, "--id", r"\xff\x00")

    dry_run, refused = team.run(*cancel), team.run(*cancel, "--yes", user=team.viewer)
    applied, repeated = team.run(*cancel, "--yes"), team.run(*cancel, "--yes")
    misspelled = team.run("cancel", "--exchange", "latre", "--id", "x")

    assert [one.exit_code for one in (dry_run, refused, applied, repeated, misspelled)] == [0, 5, 0, 1, 2]
    assert dry_run.stdout.startswith("would be canceled: 1 message\n")
    assert applied.stdout == "canceled: 1 message\n"
    assert repeated.stdout.startswith("not found: ")
    assert audited(trail) == [("cancel", team.name, 1)]


def test_the_manuals_request_cancels_a_message(team, channel):
    channel.exchange_declare("reminders", "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})
    schedule(channel, "order-17", exchange="reminders")
    section = (PROJECT / "docs/delayed-messages.md").read_text().partition("## Cancel a delayed message")[2]
    names = {
        "secret": {"username": team.name, "password": team.name, "vhost": team.name},
        "management_url": f"http://127.0.0.1:{team.brokers.port(API)}",
        "authority": None,
    }

    exec(section.partition("```python\n")[2].partition("```")[0], names)

    assert names["outcome"] == "canceled"


def test_a_later_backup_does_not_bring_it_back(broker, monkeypatch):
    team = backups.Team(broker, monkeypatch)
    with team.channel() as channel:
        declare(channel)
        schedule(channel, "kept", exchange=FRONT, expiration="600000")
        for name in ("retry", "kept"):
            schedule(channel, name)
    assert Exchange(broker, team.vhost).cancel("retry") == "canceled"

    backup, source, vhost = team.back_up(), (team.vhost, DELAYED + EXCHANGE), team.new_vhost()
    assert restore_definitions(team.api, team.definitions(backup.definitions(), vhost), backups.nothing) == []
    [outcome] = team.restore(Job(backup, source, (vhost, source[1])))

    restored = Exchange(broker, vhost)
    assert (outcome.added, restored.cancel("retry"), restored.post("kept").body["canceled"]) == (2, "not_found", 2)


def test_concurrent_cancellations_among_shuffled_messages_leave_the_others_waiting(team, later):
    later.fill(12_000)
    found = team.look("--id", "m11999")
    assert (found["complete"], [one["message_id"] for one in found["messages"]]) == (True, ["m11999"])
    assert sum(queue["read"] for queue in found["queues"]) == 12_000

    with ThreadPoolExecutor(4) as pool:
        outcomes = list(pool.map(later.cancel, [f"m{number}" for number in range(0, 12_000, 1500)] * 2))

    assert sorted(outcomes) == ["canceled"] * 8 + ["not_found"] * 8
    later.await_waiting(12_000 - 8)
    assert team.run("messages", "--id", "m1500").exit_code == 1
    if broker_version() >= (4, 4):
        assert int(later.evaluate(RETURNS)) <= 12_000 + 8 * 64


def test_an_exchange_that_is_declared_again_gets_a_new_index(team, channel, later):
    for name in ("a", "b", "c"):
        schedule(channel, name)
    assert later.cancel("a") == "canceled"

    later.evaluate("{ok, Queue} = rabbit_amqqueue:lookup(Q), rabbit_amqqueue:delete(Queue, false, false, <<>>).")
    schedule(channel, "d", HOUR * 24 * 365 * 50)

    assert [later.cancel(name) for name in ("b", "d")] == ["not_found", "canceled"]


def test_a_replaced_worker_does_not_deliver_what_was_canceled_since(team, channel, later):
    """A destination that does not answer keeps the worker busy, or it would notice that it has been replaced."""
    channel.queue_declare("hung", durable=True)
    channel.queue_bind("hung", EXCHANGE, "hung")
    hung = f"'{team.name}_hung'"
    schedule(channel, "first", 1, key="hung")
    await_ready(channel, "hung", 1)
    later.evaluate(f"sys:suspend({hung}).")
    schedule(channel, "in flight", 1, key="hung")

    later.evaluate(WORKER + SUSPEND_HELPER % "delayed_exchange_reader")
    due = time.time() + SOON / 1000
    schedule(channel, "retry", SOON)
    schedule(channel, "kept", SOON + 1000)
    later.evaluate(WORKER + REPLACE_WORKER)
    assert later.cancel("retry") == "canceled"

    time.sleep(max(0, due - 4 - time.time()))
    later.evaluate(f"{RESUME_HELPER}, sys:resume({hung}).")
    eventually(lambda: later.overview() == [0, 0])
    assert ids(drained(channel, "due")) == ["kept"]


def test_a_replaced_worker_does_not_revive_a_canceled_message_with_its_copy(channel, later):
    """It freezes as late as it can, with the copy on its way to the queue."""
    schedule(channel, "kept", exchange=FRONT, expiration="600000")
    later.await_waiting(1)

    later.evaluate(WORKER + SUSPEND_HELPER % "delayed_exchange_sender")
    schedule(channel, "retry", exchange=FRONT, expiration="600000")
    later.evaluate(WORKER + "timer:sleep(200)," + REPLACE_WORKER)
    assert later.cancel("retry") == "canceled"

    later.evaluate(f"{RESUME_HELPER}.")
    assert (later.cancel("retry"), later.overview()) == ("not_found", [1, 1])


def test_a_replaced_original_takes_no_disk_space(team, channel, later):
    properties = pika.BasicProperties(headers={"x-delay": HOUR}, expiration="600000")
    for _ in range(100):
        channel.basic_publish(FRONT, "due", bytes(1_000_000), properties)
    later.await_waiting(100)

    later.evaluate("ra_log_wal:force_roll_over(ra_log_wal), timer:sleep(3000).")
    configs = team.brokers.root.glob("srv/1/data/*/quorum/*/*/config")
    [queue] = [file.parent for file in configs if f"{team.name}_{DELAYED}{EXCHANGE}" in file.read_text()]
    assert 100e6 < sum(file.stat().st_size for file in queue.glob("*.segment")) < 125e6


def test_a_new_worker_takes_back_what_a_lost_cancellation_held(channel, later):
    for name in ("first", "second", "last"):
        schedule(channel, name)
    later.await_waiting(3)

    later.evaluate(HOLD_AND_HANG)
    assert later.overview() == [0, 3]
    later.evaluate(WORKER + "delayed_exchange_worker:leave(Worker).")

    later.await_waiting(3, 15)


@pytest.mark.parametrize("namesakes", [0, 1])
def test_a_message_is_found_while_the_worker_replaces_it_with_a_copy(channel, later, namesakes):
    """The worker makes the copy during the 2 s in which the index reads the large messages."""
    for _ in range(64):
        channel.basic_publish(EXCHANGE, "due", bytes(1_000_000), pika.BasicProperties(headers={"x-delay": HOUR}))
    for _ in range(namesakes):
        schedule(channel, "with a TTL")
    later.await_waiting(64 + namesakes)

    later.evaluate(WORKER + "sys:suspend(Worker), spawn(fun() -> timer:sleep(1000), sys:resume(Worker) end), ok.")
    schedule(channel, "with a TTL", exchange=FRONT, expiration="600000")

    assert later.post("with a TTL").body["canceled"] == 1 + namesakes
    later.await_waiting(64)


@pytest.mark.parametrize("is_hung", ["false", "true"])
def test_a_purge_includes_the_messages_that_the_worker_holds(channel, later, is_hung):
    schedule(channel, "waiting")
    later.await_waiting(1)
    later.evaluate(f"IsHung = {is_hung}," + WORKER + PURGE_WHEN_THREE)
    schedule(channel, "nearly due", 4900)
    schedule(channel, "new")

    eventually(lambda: later.evaluate("persistent_term:get(Q, none).") != "none")
    assert later.evaluate("persistent_term:get(Q).") == "{ok,3}"

    schedule(channel, "afterward", 5000)
    await_ready(channel, "due", 1)
    eventually(lambda: later.overview() == [0, 0])
    assert ids(drained(channel, "due")) == ["afterward"]


def test_a_purge_includes_the_messages_that_a_cancellation_holds(channel, later, trail):
    for name in ("first", "second", "last"):
        schedule(channel, name)
    later.await_waiting(3)
    later.evaluate(HOLD_AND_HANG)

    rabbitmqctl(later.brokers, "purge_queue", DELAYED + EXCHANGE, "--vhost", later.vhost)

    assert later.overview() == [0, 0]
    assert audited(trail) == [("purge", "rmq-cli", 3)]


def test_dead_letters_are_shown_replayed_and_purged_by_their_id(team, channel):
    make_letters(channel, "jobs", ["a", "b", "c", "d"])
    channel.queue_declare("jobs", durable=True)
    trail = Trail(team.brokers)

    def run(command, *options):
        return team.run("dead-letters", command, team.name, *options)

    shown = json.loads(run("show", "--id", "c", "--json").stdout)
    assert [letter["message_id"] for letter in shown["messages"]] == ["c"]
    assert run("replay", "--id", "b", "--yes").exit_code == 0
    selection = json.loads(run("purge", "--id", "c", "--json").stdout)["selection"]
    assert run("purge", "--id", "c", "--yes", "--expect", selection).exit_code == 0
    assert [run("replay", "--id", name, "--yes").exit_code for name in ("b", "")] == [1, 2]
    team.look("--queue", "jobs")
    team.look("--queue", DEAD_LETTER, "--bodies", user=team.viewer)

    assert (ids(drained(channel, "jobs")), ids(drained(channel, DEAD_LETTER))) == (["b"], ["a", "d"])
    lines = audited(trail)
    assert (lines[0], lines[-1]) == (("read", team.name, 1), ("read", team.viewer, 2))
    assert [line for line in lines if line[1] == team.viewer] == lines[-1:]
    assert [line for line in lines if line[0] != "read"] == [("replay", team.name, 1), ("purge", team.name, 1)]
