"""`rabbitmq-ec2 dead-letters` and the library's command, on a broker with the plugin and on a stock one."""

# ruff: noqa: F811 - tests take the imported fixtures

import json
import re
import struct
import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from itertools import product

import pika
import pytest
from typer.testing import CliRunner

from messaging.own_retries import ENVELOPE
from messaging.queue_pages import WINDOW
from messaging.queue_probe import QueueProbe
from messaging.sweep import Act, SelectionError, Sweep
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, UNROUTABLE
from rabbitmq_ec2.operations.dead_letters.commands import OVER_AMQP, dead_letter_commands
from tests.lab.dead_letters.letter_fixtures import (  # noqa: F401 - fixtures
    NUMBERS,
    channel,
    letters,
    only,
    ours,
    polled,
    purge,
    run,
    stock,
    tool,
)
from tests.lab.plugin.values.encoding import uint
from tests.lab.plugin.values.team import Team
from tests.lab.queues.combinations.letter_tools import (
    Tool,
    await_ready,
    consuming,
    declare_without_ticks,
    drained,
    ids,
    make_letters,
    queue_work,
    ready,
    with_queue,
)
from tests.lab.queues.test_queue_semantics import eventually

pytestmark = pytest.mark.lab

CLUSTERS = (84, 85)
SLOW_RETRY = {"x-delayed-retry-type": "all", "x-delayed-retry-min": 3_600_000}
PARTS = {
    "amqp091": {"header": {"own": "1"}, "property": {"message-id": "m", "expiration": "600000", "priority": b"\7"}},
    "amqp10": {
        "property": {"subject": "paid", "group-id": "g", "group-sequence": uint(3)},
        "annotation": {"x-own": "1"},
        "body": {"value": uint(17)},
        "footer": {"x-sum": "abc"},
    },
    "mqtt": {"property": {"response-topic": "a/b", "correlation-data": struct.pack(">I", 2**32 - 1)}},
    "stomp": {"header": {"own": "1", "content-type": "text/plain"}},
}


def test_a_purge_deletes_what_was_shown_although_urgent_letters_arrive(tool, channel):
    names = letters(channel, 2 * WINDOW + 50)
    tool(Act.DELETE)
    shown = tool(Act.DELETE, limit=3).selection
    for _ in range(2):
        assert [letter.message_id for letter in tool(Act.LOOK, limit=3).done] == names[:3]

    make_letters(channel, "other", ["urgent"], priority=9)
    tool(Act.DELETE, limit=3, apply=True, expect=shown)
    tool(Act.REPLAY, apply=True, **polled(tool))

    assert ids(drained(channel, "orders")) == names[3:]
    assert ids(drained(channel, DEAD_LETTER)) == ["urgent"]


@only("operator ours", "operator stock")
def test_the_printed_purge_deletes_nothing_when_it_is_repeated(tool, channel, run):
    names = letters(channel, 5)
    options = re.search(r"add (.*) to delete exactly these", run("purge", "--limit", "2").output)[1].split()

    for unseen in (run("purge", "--yes"), run("purge", "--yes", "--limit=2")):
        assert (unseen.exit_code, "--yes needs --expect" in unseen.output) == (2, True)
    assert run("purge", *options).stdout == "2 deleted: from orders, rejected\n"
    repeated = run("purge", *options)
    assert (repeated.exit_code, "Nothing was deleted" in repeated.output) == (1, True)
    shown = json.loads(run("show", "--json", "--reason", "rejected").stdout)["messages"]
    assert [(one["exchange"], *one["routing_keys"]) for one in shown] == [("orders", name) for name in names[2:]]


@only("operator ours", "operator stock")
def test_each_command_says_once_on_standard_error_that_it_falls_back(tool, channel, run, stock):
    letters(channel, 1)
    channel.queue_declare(UNROUTABLE, durable=True)

    results = [run(command) for command in ("show", "replay", "purge")]
    results.append(CliRunner().invoke(dead_letter_commands, ["list"]))

    warning = OVER_AMQP + "\n" if tool.brokers is stock else ""
    assert [(result.exit_code, result.stderr) for result in results] == [(0, warning)] * 4


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_a_replay_pushes_nothing_out_of_a_drop_head_queue(tool, channel, kind):
    names = letters(channel, 50, {"x-queue-type": kind, "x-max-length": 10, "x-overflow": "drop-head"})
    for _ in range(5):
        channel.basic_publish("", "orders", b"", pika.BasicProperties(message_id="live"))

    for apply in (False, True):
        assert tool(Act.REPLAY, apply=apply, **polled(tool)).left == {"queue orders refuses: it is full": 45}

    assert ids(drained(channel, "orders")) == ["live"] * 5 + names[:5]
    assert sorted(ids(drained(channel, DEAD_LETTER)), key=int) == names[5:]


def delay_first(channel, queue, count):
    """Returns so many ready messages to a queue that delays its retries."""
    tags = [channel.basic_get(queue)[0].delivery_tag for _ in range(count)]
    channel.basic_nack(tags[-1], multiple=True)


def await_delayed(tool, queue, count):
    with closing(QueueProbe(tool.parameters())) as probe:
        eventually(lambda: probe.delayed(queue) == count)


@only("operator ours", "library ours")
def test_a_replay_counts_the_delayed_messages_of_a_drop_head_queue(tool, channel):
    names = letters(channel, 10, {"x-max-length": 10, "x-overflow": "drop-head", **SLOW_RETRY})
    for _ in range(6):
        channel.basic_publish("", "orders", b"")
    delay_first(channel, "orders", 6)
    await_delayed(tool, "orders", 6)

    for apply in (False, True):
        assert tool(Act.REPLAY, apply=apply, **polled(tool)).left == {"queue orders refuses: it is full": 6}

    assert ids(drained(channel, "orders")) == names[:4]
    assert ids(drained(channel, DEAD_LETTER)) == names[4:]


@only("operator ours", "library ours")
def test_a_replay_of_scheduled_letters_overfills_no_drop_head_queue(tool, channel):
    """From RabbitMQ 4.4 on, they wait in the queue although its consumer is idle."""
    channel.queue_declare("orders", durable=True, arguments={"x-max-length": 5, "x-overflow": "drop-head"})
    headers = {"x-failed-queue": "orders", "x-opt-delivery-time": int(1000 * (time.time() + 3600))}
    for _ in range(8):
        channel.basic_publish(DEAD_LETTER, "", b"", pika.BasicProperties(headers=headers))

    with consuming(tool, "orders") as received:
        outcome = tool(Act.REPLAY, apply=True)

    assert outcome.counts.total() >= 3
    await_delayed(tool, "orders", outcome.counts.total() - len(received))
    await_ready(channel, DEAD_LETTER, 8 - outcome.counts.total())


@only("operator ours", "library ours")
def test_a_purge_counts_and_reports_the_letters_that_wait_for_a_retry(tool, channel):
    channel.queue_delete(DEAD_LETTER)
    channel.queue_declare(DEAD_LETTER, durable=True, arguments=SLOW_RETRY)
    channel.queue_bind(DEAD_LETTER, DEAD_LETTER)
    letters(channel, 3)
    delay_first(channel, DEAD_LETTER, 3)
    await_delayed(tool, DEAD_LETTER, 3)

    outcome = purge(tool)

    assert (outcome.waiting, outcome.counts.total()) == (3, 0)
    assert "for a retry or" in " ".join([*outcome.left, *outcome.notes])
    channel.queue_delete(DEAD_LETTER)  # later deployments to this broker declare it without these arguments


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_a_queue_with_a_ttl_needs_a_consumer_or_force(tool, channel, kind):
    names = letters(channel, 30, {"x-queue-type": kind, "x-message-ttl": 60_000})
    assert tool(Act.REPLAY, apply=True).left.total() == 30

    with consuming(tool, "orders", prefetch=1) as received:
        assert not tool(Act.REPLAY, limit=20, apply=True).left
    assert not tool(Act.REPLAY, apply=True, force=True).left

    assert ids(received + drained(channel, "orders")) == names


@only("operator ours", "library stock")
def test_nothing_expires_behind_a_stuck_consumer(tool, channel):
    names = letters(channel, 10, {"x-message-ttl": 3000})
    with consuming(tool, "orders", prefetch=2, acknowledges=False) as received:
        assert tool(Act.REPLAY, apply=True).left.total() == 8

    assert sorted(ids(received + drained(channel, DEAD_LETTER))) == names


@only("library stock")
@pytest.mark.parametrize(
    ("arguments", "ttl"),
    [({}, 3000), ({"x-queue-type": "classic"}, 600_000), ({"x-single-active-consumer": True}, 3000)],
)
def test_a_stuck_consumer_and_an_unseen_ttl_cause_no_loss_or_duplicate(tool, channel, arguments, ttl):
    names = letters(channel, 3)
    channel.queue_delete("orders")
    tool.brokers.api("PUT", f"policies/{tool.vhost}/ttl", {"pattern": "orders", "definition": {"message-ttl": ttl}})
    channel.queue_declare("orders", durable=True, arguments=arguments)

    with consuming(tool, "orders", prefetch=1, acknowledges=False) as received:
        assert tool(Act.REPLAY, apply=True).left.total() == 2
        await_ready(channel, "orders", 0)

    assert ids(received + drained(channel, DEAD_LETTER)) == names


@only("library stock")
@pytest.mark.parametrize(("body", "fields"), [(b"live", {}), (b"", {"type": "live"}), (b"", {"headers": {"own": 1}})])
def test_the_library_takes_back_no_other_message_than_its_own(tool, channel, body, fields):
    channel.queue_declare("orders", durable=True)
    channel.basic_publish("", "orders", body, pika.BasicProperties(**fields))

    with closing(QueueProbe(tool.parameters())) as probe:
        assert not probe.take_back("orders", b"", pika.BasicProperties(headers={}))
        await_ready(channel, "orders", 1)


@only("library stock")
def test_a_message_that_the_library_requeues_does_not_look_delivered(tool, channel):
    channel.queue_declare("orders", durable=True, arguments={"x-delivery-limit": -1})
    channel.basic_publish("", "orders", b"changed by the broker")
    await_ready(channel, "orders", 1)

    with closing(QueueProbe(tool.parameters())) as probe:
        for _ in range(15):
            assert not probe.take_back("orders", b"", pika.BasicProperties())
            assert probe.counts("orders")[0] == 1


@only("library stock")
@pytest.mark.parametrize("definition", [{"max-length": 5}, {"message-ttl": 1000}, {"expires": 60_000}])
def test_the_library_sends_nothing_to_a_queue_without_a_consumer(tool, channel, definition):
    names = letters(channel, 10)
    tool.brokers.api("PUT", f"policies/{tool.vhost}/unseen", {"pattern": "orders", "definition": definition})

    [why] = tool(Act.REPLAY, apply=True).left
    assert why.startswith("queue orders has no consumer")
    assert (ready(channel, "orders"), ids(drained(channel, DEAD_LETTER))) == (0, names)


@only("operator ours", "operator stock")
def test_retries_of_messenger_need_force_and_hold_up_no_other_letter(tool, channel, run):
    channel.queue_declare("jobs", durable=True, arguments={"x-dead-letter-exchange": DEAD_LETTER})
    for count, expiration in enumerate([None, None, None, "0"], start=1):
        properties = pika.BasicProperties(message_id="expired" if expiration else "retried", expiration=expiration)
        channel.basic_publish("", "jobs", ENVELOPE.encode(), properties)
        if not expiration:
            await_ready(channel, "jobs", 1)
            channel.basic_reject(channel.basic_get("jobs")[0].delivery_tag, requeue=False)
        await_ready(channel, DEAD_LETTER, count)
    names = letters(channel, 3)

    planned = run("replay").output
    assert "3 would be skipped: Symfony Messenger rejected it in queue jobs" in planned
    assert "3 would be replayed: from orders" in planned

    assert run("replay", "--limit=2", "--yes").exit_code == 0
    assert (ready(channel, "jobs"), ready(channel, "orders")) == (1, 1)
    assert run("replay", "--yes").exit_code == 1
    assert (ids(drained(channel, "jobs")), ids(drained(channel, "orders"))) == (["expired"], names)

    assert run("replay", "--queue=jobs", "--force", "--yes").exit_code == 0
    assert ids(drained(channel, "jobs")) == ["retried"] * 3


@only("operator ours")
def test_an_undecodable_letter_does_not_hide_the_retries_behind_it(tool, channel):
    make_letters(channel, "jobs", ["undecodable"])
    channel.queue_declare("jobs", durable=True)
    death = {"x-death": [{"queue": "jobs", "reason": "rejected"}]}
    channel.basic_publish(DEAD_LETTER, "", ENVELOPE.encode(), pika.BasicProperties(headers=death))
    await_ready(channel, DEAD_LETTER, 2)

    assert tool(Act.REPLAY, apply=True).left.total() == 2
    assert ready(channel, "jobs") == 0


@only("library stock")
def test_the_library_deletes_nothing_that_has_overtaken_the_shown_letters(tool, channel):
    channel.queue_declare("dead", durable=True, arguments={"x-queue-type": "classic", "x-max-priority": 9})
    channel.basic_publish("", "dead", b"shown")
    shown = Sweep(tool.parameters(), "dead", Act.DELETE, dry_run=True).run().selection
    channel.basic_publish("", "dead", b"new", pika.BasicProperties(priority=9))

    with pytest.raises(SelectionError, match="not those of the dry run"):
        Sweep(tool.parameters(), "dead", Act.DELETE, limit=1, expect=shown).run()
    assert ready(channel, "dead") == 2


@only("operator ours")
def test_a_letter_that_another_consumer_holds_is_not_replaced_by_the_next(tool, channel):
    names = letters(channel, 5)
    channel.basic_get(DEAD_LETTER)

    reason = "another consumer of the dead-letter queue has it, or it waits there for a retry or its delivery time"
    assert purge(tool, limit=2).left == {reason: 1}
    assert ids(drained(channel, DEAD_LETTER)) == names[2:]


@only("operator ours")
def test_looking_delivers_nothing(tool, channel):
    letters(channel, WINDOW + 1)
    for act in Act:
        tool(act)

    assert [method.redelivered for method, _ in drained(channel, DEAD_LETTER)] == [False] * (WINDOW + 1)


@only("operator ours")
def test_a_replay_reaches_one_queue_with_its_first_route_and_history(tool, channel):
    channel.queue_declare("wait", durable=True, arguments={"x-message-ttl": 0, "x-dead-letter-exchange": "amq.fanout"})
    for queue in ("orders", "audit"):
        channel.queue_declare(queue, durable=True, arguments={"x-dead-letter-exchange": DEAD_LETTER})
        channel.queue_bind(queue, "amq.fanout")
    channel.basic_publish("", "wait", b"", pika.BasicProperties(user_id="guest", headers={"CC": ["audit"]}))

    seen = []
    for _ in range(3):
        await_ready(channel, "orders", 1)
        method, properties, _ = channel.basic_get("orders")
        seen.append((method.exchange, method.routing_key, method.redelivered, vars(properties)))
        channel.basic_reject(method.delivery_tag, requeue=True)
        await_ready(channel, "orders", 1)
        channel.basic_reject(channel.basic_get("orders")[0].delivery_tag, requeue=False)
        await_ready(channel, DEAD_LETTER, 1)
        tool(Act.REPLAY, apply=True)

    assert seen == [seen[0]] * 3
    assert ready(channel, "audit") == 2


@only("operator ours")
def test_letters_of_the_library_and_of_a_shovel_get_their_route_back(tool, channel):
    channel.queue_declare("orders", durable=True)
    failed = {"x-failed-queue": "orders", "x-failed-exchange": "shop", "x-failed-routing-key": "paid"}
    moved = {"x-death": [{"queue": "orders", "exchange": "shop", "routing-keys": ["paid"]}]}
    for headers in (failed, moved, {"x-death": 1}, {"x-death": [{"queue": 1}]}):
        channel.basic_publish(DEAD_LETTER, "", b"", pika.BasicProperties(headers=headers | {"own": 1}))

    assert tool(Act.REPLAY, apply=True).left == {"it names no queue that it came from": 2}
    found = [(method.exchange, method.routing_key, sent.headers) for method, sent in drained(channel, "orders")]
    assert found == [("shop", "paid", {"own": 1})] * 2


def test_a_consumer_of_any_protocol_gets_the_same_bytes_again(ours):
    team = Team(ours, "protocols")
    tool = Tool("operator", ours, team.name)

    def delivery(client):
        message = next(filter(None, (client.delivery() for _ in range(300))))
        return re.sub(rb"\n(ack|message-id):T_.*", b"", message)  # STOMP numbers its deliveries

    for producer, consumer in product(PARTS, ("amqp091", "amqp10", "stomp")):
        queue = team.new_name()
        with tool.channel() as channel, team.client(producer) as sender, team.client(consumer) as receiver:
            channel.queue_declare(queue, durable=True)
            channel.queue_bind(queue, "amq.topic", f"to{queue}")
            sender.produce("amq.topic", f"to{queue}", b"body", PARTS[producer])
            receiver.listen(queue, {})
            first = delivery(receiver)
            receiver.reject({}, requeue=False)
            await_ready(channel, DEAD_LETTER, 1)

            assert [letter.routing_keys for letter in tool(Act.LOOK).done] == [(f"to{queue}",)]
            listing = {"vhost": team.name, "queue": DEAD_LETTER, "id": None, "limit": 1, "skip": 0, "bodies": True}
            [shown] = ours.api("POST", "messages", listing)["messages"]
            assert (shown["source_queue"], bool(shown["properties"])) == (queue, True)
            tool(Act.REPLAY, apply=True)
            assert delivery(receiver) == first, f"from {producer} to {consumer}"


@pytest.mark.parametrize(("producer", "part"), [("amqp091", "header"), ("amqp10", "annotation")])
def test_a_replay_resets_a_delivery_count_that_the_publisher_set(ours, producer, part):
    team = Team(ours, f"counted{next(NUMBERS)}")
    tool = Tool("operator", ours, team.name)

    with tool.channel() as channel, team.client(producer) as sender:
        channel.queue_declare("orders", durable=True)
        channel.queue_bind("orders", "amq.topic", "paid")
        sender.produce("amq.topic", "paid", b"body", {part: {"x-delivery-count": "18", "x-own": "1"}})
        await_ready(channel, "orders", 1)
        channel.basic_reject(channel.basic_get("orders")[0].delivery_tag, requeue=False)
        await_ready(channel, DEAD_LETTER, 1)

        tool(Act.REPLAY, apply=True)
        [(_, properties)] = drained(channel, "orders")

    assert (properties.headers.get("x-delivery-count", 0), properties.headers["x-own"]) == (0, "1")


def test_the_api_refuses_an_incomplete_request(ours):
    with pytest.raises(urllib.error.HTTPError, match="400"):
        ours.api("POST", "dead-letters", {"vhost": "/", "queue": DEAD_LETTER, "act": "delete", "apply": True})


@only("operator ours")
def test_the_administrator_needs_permissions_in_the_virtual_host(tool, run):
    with tool.channel() as channel:  # a change of permissions can close the user's connections
        letters(channel, 2)
    shown = tool(Act.DELETE, limit=1).selection
    path = f"permissions/{tool.vhost}/guest"

    def allowed():
        results = {"show": run("show"), "replay": run("replay", "--limit=1", "--yes")}
        results["purge"] = run("purge", "--limit=1", "--yes", f"--expect={shown}")
        assert all("needs the read permission" in one.output for one in results.values() if one.exit_code)
        return [name for name, one in results.items() if not one.exit_code]

    tool.brokers.api("DELETE", path)
    assert allowed() == []
    tool.brokers.api("PUT", path, {"configure": ".*", "write": ".*", "read": "^orders$"})
    assert allowed() == []
    tool.brokers.api("PUT", path, {"configure": "", "write": "", "read": "^dead-letter$"})
    assert allowed() == ["show", "purge"]
    tool.brokers.api("PUT", path, {"configure": "", "write": "^amq.default$", "read": "^dead-letter$"})
    assert run("replay", "--yes").output == "1 replayed: from orders, rejected\n"


def test_a_limited_replay_gets_past_letters_that_have_no_queue(tool, channel, run):
    channel.basic_publish(DEAD_LETTER, "", b"no origin")
    make_letters(channel, "gone", ["gone"] * 70)
    names = letters(channel, 4)

    for name in names[:2]:
        planned, done = (tool(Act.REPLAY, limit=1, apply=apply, **polled(tool)) for apply in (False, True))
        assert (planned.counts, planned.left) == (done.counts, done.left)
        assert done.left == {"it names no queue that it came from": 1, "there is no queue gone any more": 70}
        assert ids(drained(channel, "orders")) == [name]

    assert [run("replay", f"--limit={limit}", "--yes").exit_code for limit in (1, 2)] == [0, 1]
    assert (ready(channel, "orders"), ready(channel, DEAD_LETTER)) == (2, 71)


@only("operator ours")
def test_a_letter_that_the_queue_took_back_is_not_reported_as_replayed(tool, channel):
    """The queue takes back all ten, as after a node's stall, while the first waits for a busy consumer."""
    names = letters(channel, 10, {"x-message-ttl": 600_000})
    channel.basic_publish("", "orders", b"live")
    channel.basic_qos(prefetch_count=1)
    next(channel.consume("orders"))
    take_back = """
        {ok, Consumers} = quorum_compat_queue:query(Q, query_consumers),
        [Key] = maps:keys(Consumers),
        {ok, _, _} = ra:process_command(amqqueue:get_pid(Q), rabbit_fifo:make_return(Key, lists:seq(0, 9)))"""

    with ThreadPoolExecutor() as pool:
        replay = pool.submit(tool, Act.REPLAY, apply=True)
        await_ready(channel, DEAD_LETTER, 0)
        with_queue(tool, take_back)
        with consuming(tool, "orders") as received:
            outcome = replay.result()

    assert (outcome.counts.total(), outcome.left.total()) == (9, 1)
    assert "another replay sends it twice" in str(outcome.left)
    assert (ids(received), ids(drained(channel, DEAD_LETTER))) == (names, names[:1])


@only("operator ours")
def test_the_work_per_skipped_letter_does_not_grow(tool, channel):
    declare_without_ticks(tool)
    channel.queue_bind(DEAD_LETTER, DEAD_LETTER)

    work = []
    for more in (2000, 18_000):
        make_letters(channel, "skipped", list(map(str, range(more))))
        make_letters(channel, "wanted", ["wanted"])

        shown = tool(Act.DELETE, "wanted").selection
        before = queue_work(tool)
        outcome = tool(Act.DELETE, "wanted", apply=True, expect=shown)
        work.append((queue_work(tool) - before) / outcome.waiting)
        assert outcome.counts.total() == 1

    print("reductions per letter:", work)
    assert work[1] < 2 * work[0]


@only("operator ours")
def test_a_command_whose_client_has_gone_stops_skipping(tool, channel):
    make_letters(channel, "skipped", list(map(str, range(3000))))
    letters(channel, 1)
    leave_after_first_delivery = """
        Client = spawn(fun Watch() ->
            case quorum_compat_queue:query(Q, overview) of {ok, #{num_checked_out := 0}} -> Watch(); _ -> gone end
        end),
        dead_letters_sweep:run(#{queue => amqqueue:get_name(Q), act => delete, apply => true, force => false,
                                 origin => <<"orders">>, reason => <<>>, limit => null, expect => <<>>}, Client)"""

    assert with_queue(tool, leave_after_first_delivery) == "#{error => abandoned}"
    were_held = [method.redelivered for method, _ in drained(channel, DEAD_LETTER)]
    assert len(were_held) == 3001
    assert 0 < sum(were_held) < 3000
