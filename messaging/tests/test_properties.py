"""Whatever its properties and headers, a message is processed or dead-lettered, and the next one goes on."""

import json
import threading
from contextlib import contextmanager

import pytest
from pika import BasicProperties

from messaging import (
    Consumer,
    DeadLetters,
    DelayedRetries,
    Message,
    PikaPublisher,
    RejectedError,
    UnavailableError,
    Worker,
)
from messaging.__main__ import main
from messaging.properties import DROPPED
from messaging.tests import arbitrary
from messaging.tests.bench import paid
from messaging.tests.fakes.amqp import AmqpServer
from messaging.tests.postgres import both
from messaging.tests.waiting import eventually
from messaging.worker import Delivery

KEPT = (
    "message_id",
    "type",
    "content_type",
    "content_encoding",
    "correlation_id",
    "reply_to",
    "priority",
    "app_id",
    "timestamp",
)


def sent(seed):
    decoded = BasicProperties().decode(arbitrary.properties(seed).encode()[0])
    return {name: getattr(decoded, name) for name in KEPT}


def fill(queue, seeds):
    queue.extend(Message("", b"%d" % seed, properties={"encoded": arbitrary.properties(seed)}) for seed in seeds)


@contextmanager
def consuming(url, inbox, queue="orders", dead="orders.dead"):
    """Rejects every third seed. Yields the seeds that were processed."""
    processed = []

    def handler(message, transaction):
        if int(message.body) % 3 == 0:
            raise RejectedError("😀" * 3000)
        transaction.emit(paid(message.id))

    def process(message):
        outcome = inbox.process(message, handler)
        processed.append(int(message.body))
        return outcome

    publisher, stop = PikaPublisher([url]), threading.Event()
    worker = Worker(process, consumer="c", dead_letters=DeadLetters(publisher, "", dead), pause=stop.wait)
    thread = threading.Thread(target=Consumer([url], queue, worker, concurrency=1, stop=stop).run, daemon=True)
    thread.start()
    try:
        yield processed
    finally:
        stop.set()
        thread.join()
        publisher.close()


@both
@pytest.mark.parametrize("seeds", [range(40), pytest.param(range(40, 240), marks=pytest.mark.proof)], ids=str)
def test_each_message_is_processed_or_dead_lettered_and_replays_unchanged(bench, seeds):
    queue, dead = bench.broker.queues["orders"], bench.broker.queues["orders.dead"]
    fill(queue, seeds)
    with AmqpServer(bench.broker) as server:
        with consuming(server.url, bench.inbox()) as processed:
            for count in range(len(seeds)):
                eventually(lambda count=count: len(processed) + len(dead) > count)
        assert len(server.connections) == 2
        assert sorted(processed + [int(letter.body) for letter in dead]) == list(seeds)
        reasons = {letter.headers["x-failed-reason"].split()[0] for letter in dead}
        assert reasons - {"delivered"} == {"RejectedError:", "MissingMessageIdError:", "undecodable"}
        assert main(["replay", "orders.dead", "--yes", "--force", "--url", server.url]) == 0
    assert len(queue) == len(seeds) - len(processed)
    for message in queue:
        seed = int(message.body)
        assert arbitrary.is_undecodable(seed) or message.properties == sent(seed)
        assert seed % 10 or DROPPED in message.headers


@pytest.mark.parametrize("option", ["--json", "--messages"])
def test_any_message_can_be_listed(bench, capsys, option):
    fill(bench.broker.queues["orders.dead"], range(150))
    with AmqpServer(bench.broker) as server:
        assert main(["dead", "orders.dead", option, "--url", server.url]) == 0
    printed = capsys.readouterr().out
    assert printed.replace("\n", "").isprintable()
    assert (len(json.loads(printed)["messages"]) if option == "--json" else printed.count("  payload ")) == 150


@pytest.mark.parametrize("message_id", [None, b"\xff"])
def test_a_returned_dead_letter_is_not_taken_for_confirmed(bench, message_id):
    delivery = Delivery(Message("text", b"", properties={"message_id": message_id}), "orders")
    with AmqpServer(bench.broker) as server, pytest.raises(UnavailableError, match="NO_ROUTE"):
        DeadLetters(PikaPublisher([server.url]), "", "missing").accept(delivery, consumer="c", reason="")


def test_a_dead_letter_fits_a_lower_frame_max(bench):
    delivery = Delivery(Message("m", b"", headers={"large": "x" * 8000, "small": 1}), "orders")
    with AmqpServer(bench.broker) as server:
        publisher = PikaPublisher([f"{server.url}?frame_max=8192"])
        DeadLetters(publisher, "", "orders.dead").accept(delivery, consumer="c", reason="😀" * 3000)
    [letter] = bench.broker.queues["orders.dead"]
    assert (letter.headers["small"], letter.headers[DROPPED]) == (1, "large")


def test_a_delayed_retry_keeps_the_properties(bench):
    bench.broker.bindings["retries", "orders"] = ["orders"]
    assert DelayedRetries(bench.broker, "retries").accept(Message("m", b"", properties=sent(4)), "orders")
    assert bench.broker.queues["orders"][0].properties == sent(4)
