"""A sweep against the fake broker. tests/lab/dead_letters/test_dead_letter_commands.py has real brokers
and queue limits."""

from collections.abc import Iterator
from typing import Any

import pika
import pytest

from messaging.delayed_retries import restored
from messaging.errors import UnavailableError
from messaging.message import Message
from messaging.own_retries import ENVELOPE
from messaging.publishing import Fate, Receipt
from messaging.queue_pages import WINDOW
from messaging.replay_target import Limits
from messaging.sweep import Act, Outcome, SelectionError, Sweep
from messaging.tests.bench import Bench
from messaging.tests.fakes.amqp import AmqpServer, Way
from messaging.worker import DeadLetters, Delivery


@pytest.fixture
def server(bench: Bench) -> Iterator[AmqpServer]:
    with AmqpServer(bench.broker) as started:
        yield started


def add(server: AmqpServer, queue: str, count: int) -> list[str]:
    names = [f"{queue}{number}" for number in range(count)]
    for name in names:
        delivery = Delivery(Message(name, b"", exchange="shop", routing_key=f"key.{name}"), queue)
        DeadLetters(server.broker, "", "orders.dead").accept(delivery, consumer="billing", reason="bug")
    return names


def sweep(server: AmqpServer, act: Act, **choice: Any) -> Outcome:
    return Sweep(pika.URLParameters(server.url), "orders.dead", act, **choice).run()


def ids(server: AmqpServer, queue: str) -> list[str]:
    return [message.id for message in server.broker.queues[queue]]


def test_a_handler_gets_replayed_messages_in_order_and_with_their_route(server: AmqpServer) -> None:
    names = add(server, "orders", WINDOW + 1)
    assert sweep(server, Act.REPLAY, force=True).counts == {("orders", "bug"): WINDOW + 1}

    handled = [(one.exchange, one.routing_key, one.headers) for one in map(restored, server.broker.queues["orders"])]
    assert handled == [("shop", f"key.{name}", {}) for name in names]
    assert ids(server, "orders.dead") == []


def test_what_no_queue_takes_stays(server: AmqpServer, monkeypatch: pytest.MonkeyPatch) -> None:
    names = add(server, "gone", 1) + add(server, "", 1) + add(server, "orders", 2)
    monkeypatch.setattr(server.broker, "publish", lambda _: [Receipt(Fate.NACKED)])

    assert sweep(server, Act.REPLAY, force=True).left == {
        "there is no queue gone any more": 1,
        "it names no queue that it came from": 1,
        "queue orders refuses: it is full": 2,
    }
    assert ids(server, "orders.dead") == names


def test_a_filter_passes_over_any_number_and_keeps_their_order(server: AmqpServer) -> None:
    others = add(server, "other", 2 * WINDOW + 3)
    mine = add(server, "orders", 10)

    choice = {"wanted": lambda letter: letter.queue == "orders", "limit": 7}
    sweep(server, Act.DELETE, expect=sweep(server, Act.DELETE, dry_run=True, **choice).selection, **choice)
    sweep(server, Act.LOOK, limit=1)

    assert ids(server, "orders.dead") == others + mine[7:]


@pytest.mark.parametrize("version", ["4.2.9", "4.3.0"])
def test_a_purge_needs_the_digest_of_a_dry_run(server: AmqpServer, version: str) -> None:
    server.version = version
    names = add(server, "orders", WINDOW + 1)
    selection = sweep(server, Act.DELETE, limit=1, dry_run=True).selection

    with pytest.raises(SelectionError, match="not those of the dry run"):
        sweep(server, Act.DELETE, limit=1)
    sweep(server, Act.DELETE, limit=1, expect=selection)

    assert sorted(ids(server, "orders.dead")) == sorted(names[1:])


def test_a_broker_that_confirms_nothing_ends_the_replay(server: AmqpServer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("messaging.queue_probe.ANSWER_SECONDS", 1)
    add(server, "orders", 1)
    server.break_at("Basic.Publish", Way.HALF_OPEN)

    with pytest.raises(UnavailableError, match="no answer for 1 s after 0 messages"):
        sweep(server, Act.REPLAY, force=True)


@pytest.mark.parametrize(
    ("consumers", "limits", "advice"),
    [
        (0, Limits(size=10**8, is_complete=True), "repeat when it is empty"),
        (1, Limits(), "--force if no policy gives it a TTL or a drop-head limit"),
        (1, Limits(ttl_seconds=60, is_complete=True), "it could expire"),
    ],
)
def test_a_backlog_stops_a_replay_with_the_true_reason(
    server: AmqpServer, monkeypatch: pytest.MonkeyPatch, consumers: int, limits: Limits, advice: str
) -> None:
    monkeypatch.setattr("messaging.replay_target.PATIENCE_SECONDS", 0)
    monkeypatch.setattr("messaging.queue_probe.QueueProbe.counts", lambda *_: (1, consumers))
    names = add(server, "orders", 2)

    [reason] = sweep(server, Act.REPLAY, limits_of=lambda _: limits).left

    assert advice in reason
    assert ids(server, "orders.dead") == names


def test_a_caller_that_ignores_the_outcome_is_warned(server: AmqpServer, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("WARNING", "messaging.sweep")
    add(server, "gone", 2)
    sweep(server, Act.REPLAY, dry_run=True)
    sweep(server, Act.REPLAY)

    assert caplog.messages.count("orders.dead: 2 not replayed: there is no queue gone any more") == 1


def test_a_replay_without_a_consumer_needs_force_unless_the_policies_are_known(server: AmqpServer) -> None:
    names = add(server, "orders", 2)
    for dry_run in (True, False):
        [(why, count)] = sweep(server, Act.REPLAY, dry_run=dry_run).left.items()
        assert (why.startswith("queue orders has no consumer"), count) == (True, 2)
    assert (ids(server, "orders"), ids(server, "orders.dead")) == ([], names)

    sweep(server, Act.REPLAY, limit=1, limits_of=lambda _: Limits(is_complete=True))
    sweep(server, Act.REPLAY, force=True)
    assert (ids(server, "orders"), ids(server, "orders.dead")) == (names, [])


def test_a_limited_replay_gets_past_a_retry_of_messenger(server: AmqpServer) -> None:
    death = {"x-death": [{"queue": "orders", "reason": "rejected"}]}
    server.broker.queues["orders.dead"].append(Message("retried", ENVELOPE.encode(), headers=death))
    names = add(server, "orders", 1)

    [why] = sweep(server, Act.REPLAY, limit=1, limits_of=lambda _: Limits(is_complete=True)).left
    assert why.startswith("Symfony Messenger rejected it in queue orders")
    assert (ids(server, "orders"), ids(server, "orders.dead")) == (names, ["retried"])


def test_the_stricter_of_argument_and_policy_counts() -> None:
    arguments = {"x-max-length": 10, "x-overflow": "reject-publish"}
    policy = {"max-length": 5, "overflow": "drop-head", "message-ttl": 0}
    assert Limits.of(arguments, policy) == Limits(length=5, ttl_seconds=0, overflow="drop-head", is_complete=True)


@pytest.mark.parametrize(
    ("asked", "overflow"), [({}, "drop-head"), ({"x-overflow": "reject-publish"}, "reject-publish")]
)
def test_a_replay_expects_no_nack_from_a_queue_with_only_a_limit(asked: dict[str, str], overflow: str) -> None:
    arguments = {"x-max-length-bytes": 100, **asked}
    assert Limits.of(arguments, {"overflow": "reject-publish"}).overflow == overflow


def test_an_empty_queue_is_no_trouble(server: AmqpServer) -> None:
    assert sweep(server, Act.REPLAY) == Outcome()
