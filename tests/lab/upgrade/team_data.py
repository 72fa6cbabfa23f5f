"""What teams leave in a release's cluster. Each context stores it, and checks it after the upgrade."""

import sys
import time
from contextlib import contextmanager
from datetime import UTC, datetime
from urllib.parse import quote

import pytest

from messaging import Database, Leases, Outbox, OwnershipError, PikaPublisher, Relay
from messaging.schema import outbox_table
from messaging.testing.dynamodb import create_table
from rabbitmq_ec2.cluster.held_dead_letters import held_dead_letters
from rabbitmq_ec2.operations.clients.broker import broker_of
from tests.lab.amqp_client import connected, consume, publish
from tests.lab.queues.test_declarations import spilling
from tests.lab.queues.test_queue_semantics import declare, depth, drain, eventually, send
from tests.lab.terminal import Terminal

COUNT = 10

POLICIES = {
    "at-most-once": {"dead-letter-exchange": "at-most-once"},
    "at-least-once": {
        "dead-letter-exchange": "at-least-once",
        "dead-letter-strategy": "at-least-once",
        "overflow": "reject-publish",
    },
}
"""Each has a queue and an exchange of its name."""

PRODUCER = f"""
import sys, boto3
from messaging import Database, Event, Outbox, Transaction

outbox = Outbox(Database(boto3.client("dynamodb")), "shared")
for number in range(int(sys.argv[1]), int(sys.argv[1]) + {COUNT}):
    transaction = Transaction()
    transaction.emit(Event("events", "", str(number).encode(), key=sys.argv[1]))
    outbox.commit(transaction)
"""


def administrator(lab):
    return connected(lab.amqp_address()[0], lab.credentials())


def reject(channel, queue):
    publish(channel, queue, COUNT)
    for _ in range(COUNT):
        channel.basic_reject(channel.basic_get(queue)[0].delivery_tag, requeue=False)


def subscribe(channel, exchange):
    channel.exchange_declare(exchange, "fanout", durable=True)
    channel.queue_declare(f"from-{exchange}", durable=True)
    channel.queue_bind(f"from-{exchange}", exchange)


def held(lab):
    return {one.name: one.messages for one in held_dead_letters(broker_of(lab.deployment), "/")}


@contextmanager
def own_dead_lettering(checkouts):
    """Policies with the team's own dead-letter exchanges. One target is full, so its source holds the letters."""
    lab = checkouts.lab()
    for name, definition in POLICIES.items():
        policy = {"pattern": f"^{name}$", "apply-to": "queues", "priority": 7, "definition": definition}
        broker_of(lab.deployment).change("PUT", f"policies/%2F/{name}", policy)
    with administrator(lab) as channel:
        subscribe(channel, "at-most-once")
        channel.exchange_declare("at-least-once", "fanout", durable=True)
        channel.queue_declare("full", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        channel.queue_bind("full", "at-least-once")
        send(channel, "full", 5)
        reject(channel, "at-least-once")
    eventually(lambda: held(lab) == {"at-least-once": COUNT}, 60)

    yield

    lab = checkouts.lab()
    assert held(lab) == {"at-least-once": COUNT}
    with administrator(lab) as channel:
        subscribe(channel, "at-least-once")
        channel.queue_delete("full")
        reject(channel, "at-most-once")
    eventually(lambda: not held(lab), 120)
    for name in POLICIES:
        with administrator(lab) as channel:
            assert sorted(consume(channel, f"from-{name}", COUNT + 1)) == list(range(COUNT))


@contextmanager
def switched_queue(checkouts):
    """Release 0.13 makes a queue with its own limit and exchange drop its head. It keeps its messages, and refuses."""
    with administrator(checkouts.lab()) as channel:
        channel.confirm_delivery()
        declare(channel, "switched", spilling(channel, "switched"))
        assert send(channel, "switched", COUNT) == COUNT
        eventually(lambda: depth(channel, "switched.spill") == COUNT - 3)

    yield

    with administrator(checkouts.lab()) as channel:
        channel.confirm_delivery()
        assert drain(channel, "switched.spill") + drain(channel, "switched") == list(range(COUNT))
        eventually(lambda: send(channel, "switched", COUNT) < COUNT, 120)


@contextmanager
def earlier_backup(checkouts):
    """The release backs a queue up, and the working tree restores it."""
    with administrator(checkouts.lab()) as channel:
        publish(channel, "saved", COUNT)
    with Terminal(checkouts.old) as terminal:
        terminal.call(f"backup create --env {checkouts.name}")
    time.sleep(1)
    at = datetime.now(UTC).isoformat(timespec="seconds")
    with administrator(checkouts.lab()) as channel:
        channel.queue_delete("saved")

    yield

    with Terminal(checkouts.new) as terminal:
        output = terminal.call(f"restore --vhost / --queue saved --at {at} --yes --env {checkouts.name}")
    assert "restore complete" in output
    with administrator(checkouts.lab()) as channel:
        assert consume(channel, "saved", COUNT + 1) == list(range(COUNT))


@contextmanager
def shared_outbox(checkouts):
    """Two services leave events in one outbox. The first new relay publishes them all, and the other is refused."""
    client = checkouts.lab().deployment.aws.dynamodb
    create_table(client, outbox_table("shared"))
    for first in (0, COUNT):
        checkouts.run(checkouts.old, sys.executable, "-c", PRODUCER, str(first))

    yield

    lab = checkouts.lab()
    login, (host, port) = lab.credentials(), lab.amqp_address()

    def sweep(vhost):
        outbox = Outbox(Database(client), "shared")
        url = f"amqp://{login.username}:{quote(login.password, safe='')}@{host}:{port}/{vhost}"
        Relay(outbox, PikaPublisher([url]), Leases(outbox)).sweep()

    with administrator(lab) as channel:
        subscribe(channel, "events")
    sweep("%2F")
    with pytest.raises(OwnershipError):
        sweep("shop")
    with administrator(lab) as channel:
        assert sorted(consume(channel, "from-events", 2 * COUNT + 1)) == list(range(2 * COUNT))
