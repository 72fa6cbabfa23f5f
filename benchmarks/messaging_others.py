"""The library beside two others on the same work: the idempotency of AWS Powertools, and faststream-outbox.

They are no dependencies. To have them in the tables, install them into a folder of their own:

    pip install --target /tmp/others aws-lambda-powertools 'faststream-outbox[asyncpg]' 'faststream[rabbit]'
    PYTHONPATH=/tmp/others python -m benchmarks.messaging
"""

import asyncio
import json
import shlex
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from importlib.util import find_spec
from itertools import count
from typing import Any

import pika
from rich.table import Table as Report
from sqlalchemy import MetaData, create_engine, text

from benchmarks.messaging_costs import ACCOUNTS, Metered
from messaging import Database, Event, Inbox, Leases, Message, Outbox, PikaPublisher, Relay, Table, Transaction
from messaging import postgresql as on_postgresql
from messaging.schema import inbox_table, outbox_table
from messaging.testing.postgresql import server

MESSAGES = 50
IN_PROGRESS_SECONDS = 0.2
"""What Powertools is told of the time that a function has left. After it, another try may begin."""
RECORDS = Table("idempotency", ("id",))

EVENTS = 2000
KILLED_AT = 1050
"""In the middle of a page."""
LEASE_SECONDS = 12
"""Of both relays, so that the second one need not wait for long."""

Consume = Callable[[str], None]


class _Death(BaseException):
    """The end of a process."""


class _Mortal:
    """A client whose process dies at a chosen point: before or after one of its calls."""

    def __init__(self, client: Metered, at: int = -1) -> None:
        self._client, self._at, self._points = client, at, count()
        self.points = 0

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(**request: Any) -> Any:
            self._pass()
            answer = getattr(self._client, name)(**request)
            self._pass()
            return answer

        return call

    def _pass(self) -> None:
        self.points += 1
        if next(self._points) == self._at:
            raise _Death


def with_inbox(client: Any) -> Consume:
    """This library."""
    outbox = Outbox(Database(client), "outbox", virtual_host="benchmark")
    inbox = Inbox(outbox.database, "inbox", consumer="benchmark", outbox=outbox)

    def handler(message: Message, transaction: Transaction) -> None:
        transaction.update(ACCOUNTS, {"account": "a"}, "ADD balance :one", values={":one": 1})

    return lambda name: void(inbox.process(Message(name, b"{}"), handler))


def with_powertools(client: Any) -> Consume:
    """`idempotent_function` around a function that makes the same business write."""
    from aws_lambda_powertools.utilities.idempotency import (  # type: ignore[import-not-found, unused-ignore]
        DynamoDBPersistenceLayer,
        IdempotencyConfig,
        idempotent_function,
    )

    class Context:
        def get_remaining_time_in_millis(self) -> int:
            return int(IN_PROGRESS_SECONDS * 1000)

    config = IdempotencyConfig(lambda_context=Context())
    store = DynamoDBPersistenceLayer(RECORDS.name, boto3_client=client)

    @idempotent_function(data_keyword_argument="name", persistence_store=store, config=config)  # type: ignore[untyped-decorator, unused-ignore]
    def handle(name: str) -> None:
        client.update_item(
            TableName=ACCOUNTS.name,
            Key={"account": {"S": "a"}},
            UpdateExpression="ADD balance :one",
            ExpressionAttributeValues={":one": {"N": "1"}},
        )

    return lambda name: void(handle(name=name))


def void(_: object) -> None:
    """Drops a result."""


def duplicates() -> Report:
    """One business write for each message, which is delivered again after a crash at each point."""
    report = Report(
        "one business write", "write units", "read units", "ms", "a copy", "effects after a crash, at each point"
    )
    report.title, report.title_justify = f"{MESSAGES} messages, DynamoDB in memory", "left"
    for name, module, make in (
        ("messaging: inbox", "messaging", with_inbox),
        ("aws-lambda-powertools: idempotent_function", "aws_lambda_powertools", with_powertools),
    ):
        if not find_spec(module):
            report.add_row(name, "not installed")
            continue
        client = _tables()
        consume = make(client)
        consume("first")  # opens what is opened once
        client.reset()
        started = time.perf_counter()
        for number in range(MESSAGES):
            consume(f"m{number}")
        each = (time.perf_counter() - started) / MESSAGES * 1000
        writes, reads = client.writes / MESSAGES, client.reads / MESSAGES
        before = _effects(client)
        consume("m1")
        copy = "no effect" if _effects(client) == before else "a second effect"
        report.add_row(name, f"{writes:.0f}", f"{reads:.0f}", f"{each:.1f}", copy, ", ".join(_crashes(make)))
    return report


def _tables() -> Metered:
    return Metered(ACCOUNTS, RECORDS, inbox_table("inbox"), outbox_table("outbox"))


def _effects(client: Metered) -> int:
    return sum(int(item["balance"]["N"]) for item in client.fake.items(ACCOUNTS.name))


def _crashes(make: Callable[[Any], Consume]) -> Iterator[str]:
    """How often a message takes effect that is delivered once more after its process died."""
    whole = _Mortal(_tables())
    make(whole)("m")
    for point in range(whole.points):
        client = _tables()
        with suppress(_Death):
            make(_Mortal(client, point))("m")
        refused = 0
        while True:
            try:
                make(client)("m")
                break
            except Exception:  # Powertools: "already in progress"
                refused += 1
                time.sleep(IN_PROGRESS_SECONDS / 4)
        yield f"{_effects(client)}{' (late)' if refused else ''}"


def relays(amqp: str) -> Report:
    """A backlog in PostgreSQL, published to a quorum queue: how fast, in which order, and with a kill in the middle."""
    report = Report("relay", "events a second", "order", "killed in the middle: copies", "have the same", "order")
    report.title, report.title_justify = f"{EVENTS} events of one key in PostgreSQL, one publisher", "left"
    for name, module in (("messaging: postgresql.Outbox", "messaging"), ("faststream-outbox", "faststream_outbox")):
        if not find_spec(module):
            report.add_row(name, "not installed")
            continue
        rate, arrived, _ = _relayed(module, amqp)
        ordered = "kept" if arrived == sorted(arrived) else "changed"
        _, again, ids = _relayed(module, amqp, kill=True)
        first = list(dict.fromkeys(again))
        report.add_row(
                name, f"{rate:.0f}", ordered, str(len(again) - len(first)), ids,
                "kept" if first == sorted(first) else "changed",
            )  # fmt: skip
    return report


def _relayed(module: str, amqp: str, *, kill: bool = False) -> tuple[float, list[int], str]:
    """Events a second, their numbers as they arrived, and which properties tell a copy. In a database of its own."""
    with server() as url, _queue(amqp) as (channel, queue):
        FILL[module](url, queue)
        command = [sys.executable, "-m", "benchmarks.messaging_others", module, url, amqp, queue]
        start = partial(subprocess.Popen, command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        relay = start()
        numbers: list[int] = []
        ids: dict[str, set[str]] = {"message_id": set(), "correlation_id": set()}
        times: list[float] = []
        try:
            while len(set(numbers)) < EVENTS:
                method, properties, body = channel.basic_get(queue, auto_ack=True)
                if method:
                    times.append(time.perf_counter())
                    numbers.append(json.loads(body)["number"])
                    for name, seen in ids.items():
                        seen.add(getattr(properties, name))
                elif relay.poll() is None:
                    time.sleep(0.002)
                else:
                    sys.exit(f"it ended by itself: {shlex.join(command)}")
                if kill and len(numbers) == KILLED_AT:
                    kill = False
                    relay.kill()
                    relay.wait()
                    relay = start()
        finally:
            relay.terminate()
            relay.wait()
    same = [name for name, seen in ids.items() if len(seen) == EVENTS]
    return EVENTS / (times[-1] - times[0]), numbers, ", ".join(same)


@contextmanager
def _queue(amqp: str) -> Iterator[tuple[Any, str]]:
    with pika.BlockingConnection(pika.URLParameters(amqp)) as connection:
        channel, queue = connection.channel(), f"benchmark-{uuid.uuid4().hex[:8]}"
        channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
        yield channel, queue
        channel.queue_delete(queue)


def _fill(url: str, queue: str) -> None:
    engine = create_engine(url)
    on_postgresql.create_tables(engine)
    outbox = on_postgresql.Outbox(engine, "benchmark")
    with engine.begin() as connection:
        outbox.add(connection, *(Event.of("", queue, {"number": n}, key="one") for n in range(EVENTS)))
    engine.dispose()


def _relay(url: str, amqp: str, queue: str) -> None:
    outbox = on_postgresql.Outbox(create_engine(url), "benchmark")
    publisher = PikaPublisher([amqp], confirm_seconds=LEASE_SECONDS / 2)
    Relay(outbox, publisher, Leases(outbox, seconds=LEASE_SECONDS)).run(threading.Event())


def _faststream_table() -> Any:
    from faststream_outbox import make_outbox_table  # type: ignore[import-not-found, unused-ignore]

    return make_outbox_table(MetaData(), table_name="faststream_outbox")


def _fill_faststream(url: str, queue: str) -> None:
    from faststream_outbox import OutboxBroker
    from sqlalchemy.ext.asyncio import create_async_engine

    async def fill() -> None:
        engine, table = create_async_engine(_for_asyncpg(url)), _faststream_table()
        broker = OutboxBroker(engine, outbox_table=table)
        async with engine.begin() as connection:
            await connection.run_sync(table.metadata.create_all)
            await connection.execute(text("TRUNCATE faststream_outbox"))
            for number in range(EVENTS):
                await broker.publish({"number": number}, queue="relay", session=connection)
        await engine.dispose()

    asyncio.run(fill())


def _relay_faststream(url: str, amqp: str, queue: str) -> None:
    from faststream import FastStream  # type: ignore[import-not-found, unused-ignore]
    from faststream.rabbit import (  # type: ignore[import-not-found, unused-ignore]
        QueueType,
        RabbitBroker,
        RabbitQueue,
    )
    from faststream_outbox import OutboxBroker
    from sqlalchemy.ext.asyncio import create_async_engine

    outbox = OutboxBroker(create_async_engine(_for_asyncpg(url)), outbox_table=_faststream_table(), logger=None)
    rabbit = RabbitBroker(amqp, logger=None)
    target = RabbitQueue(queue, queue_type=QueueType.QUORUM, durable=True)

    # One worker: with more, events overtake each other.
    @rabbit.publisher(target, persist=True)  # type: ignore[untyped-decorator, unused-ignore]
    @outbox.subscriber("relay", fetch_batch_size=100, max_fetch_interval=5, lease_ttl_seconds=LEASE_SECONDS)  # type: ignore[untyped-decorator, unused-ignore]
    async def relay(body: dict[str, Any]) -> dict[str, Any]:
        return body

    asyncio.run(FastStream(outbox, on_startup=[rabbit.connect]).run())


def _for_asyncpg(url: str) -> str:
    return url.replace("+psycopg", "+asyncpg")


FILL = {"messaging": _fill, "faststream_outbox": _fill_faststream}
RELAY = {"messaging": _relay, "faststream_outbox": _relay_faststream}


def main(arguments: Sequence[str]) -> None:
    """One relay, in a process of its own, until it is killed."""
    module, url, amqp, queue = arguments
    RELAY[module](url, amqp, queue)


if __name__ == "__main__":
    main(sys.argv[1:])
