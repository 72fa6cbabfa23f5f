"""Where both commands replay a letter that last died by expiring."""

# ruff: noqa: F811 - tests take the imported fixtures

from contextlib import nullcontext
from itertools import product

import pika
import pytest

from messaging.retry_loop import NEEDS_CONSUMER, WOULD_BLOCK
from messaging.sweep import Act
from rabbitmq_ec2.cluster.limits import DEAD_LETTER
from tests.lab.dead_letters.letter_fixtures import (  # noqa: F401
    channel,
    needed_consumer,
    only,
    ours,
    polled,
    stock,
    tool,
)
from tests.lab.queues.combinations.letter_tools import (
    await_ready,
    consuming,
    drained,
    ids,
    ready,
)

pytestmark = pytest.mark.lab

CLUSTERS = (92, 93)
EVERY_TOOL = ("operator ours", "operator stock", "library stock")


def forwarding(exchange, key):
    return {"x-dead-letter-exchange": exchange, "x-dead-letter-routing-key": key}


def park(channel, names, *, rejects, expiration=None):
    """Each message passes `wait` once, and the consumer of `work` then gives up on it."""
    for name in names:
        properties = pika.BasicProperties(message_id=name, expiration=expiration)
        channel.basic_publish("", "work" if rejects else "wait", b"", properties)
        if rejects:
            channel.basic_reject(channel.basic_get("work")[0].delivery_tag, requeue=False)
        await_ready(channel, "work", 1)
        channel.basic_publish(DEAD_LETTER, "", b"", channel.basic_get("work", auto_ack=True)[1])


@only("operator ours", "operator stock")
@pytest.mark.parametrize(("exchange", "rejects"), [("", True), ("", False), ("amq.fanout", True)])
def test_parked_letters_return_to_their_consumers_queue_as_far_as_it_has_room(tool, channel, exchange, rejects):
    channel.queue_declare("work", durable=True, arguments=forwarding("", "wait") | {"x-max-length": 2})
    channel.queue_declare("wait", durable=True, arguments=forwarding(exchange, "work") | {"x-message-ttl": 10})
    channel.queue_declare("audit", durable=True)
    channel.queue_bind("work", "amq.fanout")
    park(channel, "abc", rejects=rejects)
    channel.queue_bind("audit", "amq.fanout")

    for apply in (False, True):
        outcome = tool(Act.REPLAY, apply=apply)
        assert (outcome.counts, outcome.left) == ({("wait", "expired"): 2}, {"queue work refuses: it is full": 1})
        assert "passes expired messages on to work" in str(outcome.notes)

    received = drained(channel, "work")
    routes = {(sent.headers.get("x-retry-exchange", method.exchange), method.routing_key) for method, sent in received}
    assert (ids(received), routes) == (["a", "b"], {(exchange, "work")})
    assert (ids(drained(channel, DEAD_LETTER)), ready(channel, "audit")) == (["c"], 0)


@only("library stock")
@pytest.mark.parametrize(("exchange", "rejects"), [("", True), ("", False), ("amq.fanout", True)])
def test_the_library_returns_parked_letters_once_their_consumer_runs(tool, channel, exchange, rejects):
    channel.queue_declare("work", durable=True, arguments=forwarding("", "wait"))
    channel.queue_declare("wait", durable=True, arguments=forwarding(exchange, "work") | {"x-message-ttl": 10})
    channel.queue_declare("audit", durable=True)
    channel.queue_bind("work", "amq.fanout")
    park(channel, "ab", rejects=rejects)
    channel.queue_bind("audit", "amq.fanout")

    # Without a rejection in its history, --force would send a letter to the wait queue.
    [why] = tool(Act.REPLAY, apply=True).left
    assert why.startswith("queue work has no consumer")
    assert (why == NEEDS_CONSUMER.format("wait", "work")) is not rejects

    with consuming(tool, "work") as received:
        assert not tool(Act.REPLAY, apply=True).left
    routes = {(sent.headers.get("x-retry-exchange", method.exchange), method.routing_key) for method, sent in received}
    assert (ids(received), routes, ready(channel, "audit")) == (["a", "b"], {(exchange, "work")}, 0)


@pytest.mark.parametrize("route", [(DEAD_LETTER, ""), ("", DEAD_LETTER)])
def test_a_queue_that_expires_messages_into_the_dead_letters_is_no_wait_queue(tool, channel, route):
    channel.queue_declare("first", durable=True, arguments=forwarding("", "second"))
    channel.queue_declare("second", durable=True, arguments=forwarding(*route) | {"x-message-ttl": 10})
    channel.basic_publish("", "first", b"")
    channel.basic_reject(channel.basic_get("first")[0].delivery_tag, requeue=False)
    await_ready(channel, DEAD_LETTER, 1)

    [why] = tool(Act.REPLAY, apply=True).left
    assert why.startswith("it could expire in queue second")


def move_expired_order(channel):
    channel.queue_declare("overdue", durable=True)
    channel.queue_declare("orders", durable=True, arguments=forwarding("", "overdue") | {"x-message-ttl": 60_000})
    deaths = {"x-death": [{"queue": "orders", "reason": "expired", "routing-keys": ["orders"]}]}
    channel.basic_publish(DEAD_LETTER, "", b"", pika.BasicProperties(message_id="late", headers=deaths))


def test_a_polled_queue_that_looks_like_a_wait_queue_is_named_and_gets_its_letter_by_force(tool, channel):
    move_expired_order(channel)

    assert "queue orders has no consumer and passes expired messages on to overdue" in str(tool(Act.REPLAY).notes)
    tool(Act.REPLAY, "orders", apply=True, force=True)

    assert (ids(drained(channel, "orders")), ready(channel, "overdue")) == (["late"], 0)


def test_a_queue_with_a_consumer_is_no_wait_queue(tool, channel):
    move_expired_order(channel)

    with consuming(tool, "orders") as received:
        tool(Act.REPLAY, apply=True)
    assert ids(received) == ["late"]


def as_rascal(channel, *, fails):
    """Takes one message as Rascal 21 does with `immediateNack`. Returns its headers if the handler ran."""
    await_ready(channel, "work", 1)
    method, properties, _ = channel.basic_get("work")
    headers = dict(properties.headers or {})
    mark = headers.get("rascal", {}).get("recovery", {}).get("work", {})
    rejections = sum(death["count"] for death in headers.get("x-death", []) if death["reason"] == "rejected")

    if "immediateNack" in mark and rejections <= mark["xDeath"]["count"]:
        channel.basic_reject(method.delivery_tag, requeue=False)
        return None

    if fails:
        recovery = {"work": {"immediateNack": True, "xDeath": {"count": rejections}}, "earlier": {"republished": 2}}
        properties.headers = headers | {"rascal": {"recovery": recovery, "error": {"message": "no"}}}
        channel.basic_publish("", "work", b"", properties)
    channel.basic_ack(method.delivery_tag)
    return headers


@pytest.mark.parametrize("is_moved", [False, True])
def test_each_replay_reaches_a_rascal_handler_with_a_fresh_history(tool, channel, is_moved):
    channel.queue_declare("work", durable=True, arguments=forwarding(DEAD_LETTER, ""))
    channel.basic_publish("", "work", b"")

    runs = [as_rascal(channel, fails=True)]
    for fails in (True, False):
        assert as_rascal(channel, fails=True) is None
        await_ready(channel, DEAD_LETTER, 1)
        if is_moved:  # as by a shovel, which leaves the history only in the headers
            channel.basic_publish(DEAD_LETTER, "", b"", channel.basic_get(DEAD_LETTER, auto_ack=True)[1])

        assert tool(Act.REPLAY, apply=True, **polled(tool)).counts == {("work", "rejected"): 1}
        runs.append(as_rascal(channel, fails=fails))
        assert runs[-1] is not None

    rascal = {"recovery": {"work": {}, "earlier": {"republished": 2}}, "error": {"message": "no"}}
    assert [(headers["rascal"], "x-death" in headers) for headers in runs[1:]] == [(rascal, False)] * 2
    assert (ready(channel, "work"), ready(channel, DEAD_LETTER)) == (0, 0)


@pytest.mark.parametrize("rascal", ["text", {"recovery": 1}, {"recovery": {"work": [1]}}])
def test_another_header_named_rascal_is_replayed_unchanged(tool, channel, rascal):
    channel.queue_declare("work", durable=True, arguments=forwarding(DEAD_LETTER, ""))
    channel.basic_publish("", "work", b"", pika.BasicProperties(headers={"rascal": rascal}))
    channel.basic_reject(channel.basic_get("work")[0].delivery_tag, requeue=False)
    await_ready(channel, DEAD_LETTER, 1)

    tool(Act.REPLAY, apply=True, **polled(tool))

    assert [sent.headers["rascal"] for _, sent in drained(channel, "work")] == [rascal]


def retry_once_more(channel):
    channel.basic_publish("", "wait", b"", pika.BasicProperties(message_id="later", expiration="10"))


def test_a_letter_with_its_own_ttl_returns_to_its_consumer_and_blocks_no_retry(tool, channel):
    channel.queue_declare("work", durable=True)
    channel.queue_declare("wait", durable=True, arguments=forwarding("", "work"))
    park(channel, "a", rejects=False, expiration="10")

    with needed_consumer(tool, "work") as received:
        assert not tool(Act.REPLAY, apply=True).left
    assert ids(received + drained(channel, "work")) == ["a"]

    retry_once_more(channel)
    await_ready(channel, "work", 1)


def test_a_letter_with_its_own_ttl_stays_if_several_consumers_could_have_parked_it(tool, channel):
    channel.queue_declare("wait", durable=True, arguments=forwarding("amq.fanout", "work"))
    for queue in ("work", "audit"):
        channel.queue_declare(queue, durable=True)
        channel.queue_bind(queue, "amq.fanout")
    park(channel, "a", rejects=False, expiration="10")

    for apply in (False, True):
        assert tool(Act.REPLAY, apply=apply).left == {WOULD_BLOCK.format("wait"): 1}

    retry_once_more(channel)
    await_ready(channel, "work", 1)
    assert (ids(drained(channel, "work")), ids(drained(channel, DEAD_LETTER))) == (["later"], ["a"])


def leave_wait_queue(channel, how):
    """Makes the letter `a` of a wait queue without a message TTL, and leaves the retry loop empty and intact."""
    kind = "x-modulus-hash" if how == "parked behind a hash" else "direct"
    alternate = {"alternate-exchange": DEAD_LETTER} if how in ("alternate exchange", "overflow") else {}
    limit = {"x-max-length": 2, "x-overflow": "drop-head"} if how == "overflow" else {}
    if how != "no exchange":
        channel.exchange_declare("retry", kind, arguments=alternate)
    channel.queue_declare("work", durable=True)
    channel.queue_declare("wait", durable=True, arguments=forwarding("retry", "work") | limit)

    if how == "parked behind a hash":
        channel.queue_bind("work", "retry", "work")
        park(channel, "a", rejects=False, expiration="10")
        return

    for name in "abc" if limit else "a":
        properties = pika.BasicProperties(message_id=name, expiration="600000" if limit else "10")
        channel.basic_publish("", "wait", b"", properties)
    await_ready(channel, DEAD_LETTER, 1)

    channel.queue_purge("wait")
    channel.exchange_declare("retry", kind, arguments=alternate)
    channel.queue_bind("work", "retry", "work")


@pytest.mark.parametrize(
    ("tool", "how"),
    [
        *product(EVERY_TOOL, ["parked behind a hash", "alternate exchange", "overflow"]),
        *product(["operator ours", "library ours"], ["no binding", "no exchange"]),
    ],
    indirect=["tool"],
)
def test_a_letter_that_would_block_its_wait_queue_stays_until_that_has_a_ttl(tool, channel, how):
    leave_wait_queue(channel, how)

    for apply in (False, True):
        assert tool(Act.REPLAY, apply=apply).left == {WOULD_BLOCK.format("wait"): 1}
    retry_once_more(channel)
    await_ready(channel, "work", 1)

    policy = {"pattern": "^wait$", "definition": {"message-ttl": 50}}
    tool.brokers.api("PUT", f"policies/{tool.vhost}/longest-delay", policy)
    assert not tool(Act.REPLAY, "wait", apply=True, force=True).left
    await_ready(channel, "work", 2)
    assert (ids(drained(channel, "work")), ready(channel, DEAD_LETTER)) == (["later", "a"], 0)


def test_a_wait_queue_that_forwards_by_a_policy_is_not_blocked(tool, channel):
    policy = {"pattern": "^wait$", "definition": {"dead-letter-exchange": "retry"}}
    tool.brokers.api("PUT", f"policies/{tool.vhost}/retry", policy)
    channel.exchange_declare("retry", "direct", arguments={"alternate-exchange": DEAD_LETTER})
    channel.queue_declare("wait", durable=True)
    retry_once_more(channel)
    await_ready(channel, DEAD_LETTER, 1)

    assert tool(Act.REPLAY, apply=True).left == {WOULD_BLOCK.format("wait"): 1}


@pytest.mark.parametrize("is_polled", [False, True])
def test_an_ordinary_queue_with_its_own_exchange_gets_its_letter_without_the_ttl(tool, channel, is_polled):
    channel.exchange_declare("failed", "fanout")
    channel.queue_bind(DEAD_LETTER, "failed")
    channel.queue_declare("orders", durable=True, arguments={"x-dead-letter-exchange": "failed"})
    channel.basic_publish("", "orders", b"", pika.BasicProperties(message_id="late", expiration="0"))
    await_ready(channel, DEAD_LETTER, 1)
    assert tool(Act.REPLAY, apply=True).left == {WOULD_BLOCK.format("orders"): 1}

    with nullcontext([]) if is_polled else consuming(tool, "orders") as received:
        assert not tool(Act.REPLAY, "orders", apply=True, force=is_polled).left
    assert (ids(received + drained(channel, "orders")), ready(channel, DEAD_LETTER)) == (["late"], 0)


@only("operator ours", "operator stock")
def test_a_letter_without_a_ttl_returns_to_the_idle_queue_that_it_overflowed(tool, channel):
    channel.exchange_declare("failed", "fanout")
    channel.queue_bind(DEAD_LETTER, "failed")
    arguments = {"x-dead-letter-exchange": "failed", "x-max-length": 1, "x-overflow": "drop-head"}
    channel.queue_declare("orders", durable=True, arguments=arguments)
    for name in "ab":
        channel.basic_publish("", "orders", b"", pika.BasicProperties(message_id=name))
    await_ready(channel, DEAD_LETTER, 1)
    channel.queue_purge("orders")

    assert not tool(Act.REPLAY, apply=True).left
    assert ids(drained(channel, "orders")) == ["a"]


def test_a_letter_that_expired_while_its_consumer_was_down_returns_to_its_queue(tool, channel):
    channel.queue_declare("orders", durable=True, arguments={"x-dead-letter-exchange": DEAD_LETTER})
    channel.basic_publish("", "orders", b"", pika.BasicProperties(message_id="late", expiration="10"))
    await_ready(channel, DEAD_LETTER, 1)

    assert not tool(Act.REPLAY, apply=True, **polled(tool)).left
    assert ids(drained(channel, "orders")) == ["late"]


@only("operator ours")
def test_a_dead_letter_exchange_that_was_changed_later_does_not_get_the_letter(tool, channel):
    channel.queue_declare("orders", durable=True, arguments={"x-dead-letter-exchange": DEAD_LETTER})
    channel.basic_publish("", "orders", b"", pika.BasicProperties(message_id="late", expiration="10"))
    await_ready(channel, DEAD_LETTER, 1)

    channel.queue_delete("orders")
    channel.queue_declare("failed", durable=True)
    channel.queue_declare("orders", durable=True, arguments=forwarding("", "failed"))

    assert tool(Act.REPLAY, apply=True).left == {WOULD_BLOCK.format("orders"): 1}
    with consuming(tool, "orders") as received:
        tool(Act.REPLAY, apply=True)
    assert (ids(received), ready(channel, "failed")) == (["late"], 0)
