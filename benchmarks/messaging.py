"""What inbox and outbox cost, and how many messages a second a consumer takes.

    python -m benchmarks.messaging --env local      needs a deployed lab: RabbitMQ is real, DynamoDB emulated
    python -m benchmarks.messaging --amqp URL       with any RabbitMQ, and DynamoDB in memory

messaging_costs.py has what DynamoDB bills, messaging_others.py the comparison with two other libraries.

The emulated DynamoDB handles one request at a time, some milliseconds each. So the tables also show the time inside its
calls, the most that it can do, and the same with a fake that answers after 5 ms, about what DynamoDB itself takes.
"""

import argparse
import statistics
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from typing import Any

import pika
from rich.console import Console
from rich.table import Table as Report

from benchmarks import messaging_costs, messaging_others
from examples.orders.lab import amqp_url, dynamodb
from messaging import (
    Consumer,
    Database,
    DeadLetters,
    Event,
    Inbox,
    Leases,
    Message,
    Outbox,
    PikaPublisher,
    Relay,
    RelayPolicy,
    Table,
    Transaction,
    Worker,
)
from messaging.inbox import Outcome
from messaging.publishing import Outgoing
from messaging.schema import inbox_table, outbox_table
from messaging.testing import FakeDynamoDB, FaultyClient
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from rabbitmq_ec2.settings.load import load_environment

ONE_BY_ONE = 300
"""Messages for each row of the first table."""
CONSUMED = 400
"""Messages for each row of the second."""
IN_FLIGHT = (1, 10, 100)
ANSWER_SECONDS = 0.005

Process = Callable[[Message], Any]


class Timed:
    """A DynamoDB client that counts its calls and the time inside them."""

    def __init__(self, client: Any) -> None:
        self._client = client
        self.calls = 0
        self.seconds = 0.0

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(**request: Any) -> Any:
            started = time.perf_counter()
            answer = getattr(self._client, name)(**request)
            self.seconds += time.perf_counter() - started
            self.calls += 1
            return answer

        return call


class InMemory(FakeDynamoDB):
    """DynamoDB without a lab."""

    def delete_table(self, **request: Any) -> None:
        self.backend.delete_table(request["TableName"])


class QuickDynamoDB:
    """Answers every call after 5 ms: nothing was there, everything succeeds. It shows the library and the broker."""

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(**request: Any) -> Any:
            time.sleep(ANSWER_SECONDS)
            asked = request.get("Key", {}).get("sk", {})
            return {"Item": {"shards": {"N": "8"}}} if asked == {"S": "outbox"} else {}

        return call


class Resources:
    """Tables, queue and exchange of one row, in the lab. New for each: the emulator is the slower the more it holds."""

    def __init__(self, url: str, client: Any) -> None:
        self.url = url
        self.prefix = f"benchmark-{uuid.uuid4().hex[:8]}-"
        self.queue, self.exchange = f"{self.prefix}in", f"{self.prefix}events"
        self.accounts = Table(f"{self.prefix}accounts", ("account",))
        self._client = client
        self._tables = (self.accounts, inbox_table(f"{self.prefix}inbox"), outbox_table(f"{self.prefix}outbox"))

    @contextmanager
    def set_up(self) -> Iterator[Resources]:
        """Create them; delete them when the context ends."""
        for table in self._tables:
            self._client.create_table(
                TableName=table.name,
                KeySchema=[
                    {"AttributeName": name, "KeyType": kind}
                    for name, kind in zip(table.key, ("HASH", "RANGE"), strict=False)
                ],
                AttributeDefinitions=[{"AttributeName": name, "AttributeType": "S"} for name in table.key],
                BillingMode="PAY_PER_REQUEST",
            )
        with self.channel() as channel:
            channel.exchange_declare(self.exchange, "direct", durable=True)
            for queue in (self.queue, f"{self.prefix}out"):
                channel.queue_declare(queue, durable=True, arguments={"x-queue-type": "quorum"})
            channel.queue_bind(f"{self.prefix}out", self.exchange, "paid")
        yield self
        with self.channel() as channel:
            for queue in (self.queue, f"{self.prefix}out"):
                channel.queue_delete(queue)
            channel.exchange_delete(self.exchange)
        for table in self._tables:
            self._client.delete_table(TableName=table.name)

    @contextmanager
    def channel(self) -> Iterator[Any]:
        """A channel over a connection of its own."""
        with pika.BlockingConnection(pika.URLParameters(self.url)) as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def outbox(self, client: Any) -> Outbox:
        """The outbox over a client."""
        return Outbox(Database(client), self._tables[2].name, virtual_host=pika.URLParameters(self.url).virtual_host)

    def bare(self, client: Any) -> Process:
        """What a consumer without the patterns does: its business write."""
        database = Database(client)

        def process(message: Message) -> Outcome:
            transaction = Transaction()
            self.deposit(message, transaction)
            database.commit(transaction.writes)
            return Outcome.PROCESSED

        return process

    def once(self, client: Any, *, emit: bool = True, check_first: bool = True) -> Process:
        """The same with an inbox, and with an event."""
        outbox = self.outbox(client)
        outbox.open()
        inbox = Inbox(outbox.database, self._tables[1].name, consumer="b", outbox=outbox, check_first=check_first)

        def handler(message: Message, transaction: Transaction) -> None:
            self.deposit(message, transaction)
            if emit:
                account = message.headers["account"]
                transaction.emit(Event(self.exchange, "paid", message.body, key=account))

        return partial(inbox.process, handler=handler)

    def deposit(self, message: Message, transaction: Transaction) -> None:
        """The business write: no two messages in work want the same item."""
        transaction.update(
            self.accounts, {"account": message.headers["account"]}, "ADD balance :one", values={":one": 1}
        )


def overhead(url: str, client: Any) -> Report:
    """Of inbox and outbox for each message, one after the other, no broker."""
    rows: dict[str, Callable[[Resources, Any], Process]] = {
        "bare transaction": Resources.bare,
        "+ inbox, no pre-check": partial(Resources.once, emit=False, check_first=False),
        "+ inbox": partial(Resources.once, emit=False),
        "+ inbox + outbox, no pre-check": partial(Resources.once, check_first=False),
        "+ inbox + outbox": Resources.once,
    }
    report = Report("for each message, in ms", "median", "beyond bare", "emulator", "library", "calls", "items")
    report.title, report.title_justify = f"overhead, {ONE_BY_ONE} messages one after the other", "left"
    bare = 0.0
    for name, make in rows.items():
        timed = Timed(client)
        times = []
        with Resources(url, client).set_up() as resources:
            process = make(resources, timed)
            timed.calls, timed.seconds = 0, 0.0
            for _ in range(ONE_BY_ONE):
                message = Message(uuid.uuid4().hex, b"{}", headers={"account": uuid.uuid4().hex})
                started = time.perf_counter()
                process(message)
                times.append(time.perf_counter() - started)
        median, inside = statistics.median(times) * 1000, timed.seconds / ONE_BY_ONE * 1000
        bare = bare or median
        own = statistics.mean(times) * 1000 - inside
        items = 1 + ("inbox" in name) + 2 * ("outbox" in name)
        report.add_row(
            name, f"{median:.2f}", f"{median - bare:.2f}", f"{inside:.2f}", f"{own:.2f}",
            f"{timed.calls / ONE_BY_ONE:.0f}", str(items),
        )  # fmt: skip
    return report


def rates(url: str, client: Any) -> Report:
    """Messages a second from RabbitMQ, with so many in work at a time."""
    rows: dict[str, Callable[[Resources], Process]] = {
        "acknowledge only": lambda resources: lambda message: Outcome.PROCESSED,
        "bare transaction, emulated DynamoDB": lambda resources: resources.bare(client),
        "inbox + outbox, emulated DynamoDB": lambda resources: resources.once(client),
        "bare transaction, fake DynamoDB, 5 ms": lambda resources: resources.bare(QuickDynamoDB()),
        "inbox + outbox, fake DynamoDB, 5 ms": lambda resources: resources.once(QuickDynamoDB()),
    }
    report = Report("messages/s, by concurrency", *(str(number) for number in IN_FLIGHT))
    report.title, report.title_justify = f"consuming {CONSUMED} messages from a quorum queue", "left"

    def row(name: str, measure: Callable[[Resources, int], float]) -> None:
        figures = []
        for number in IN_FLIGHT:
            with Resources(url, client).set_up() as resources:
                figures.append(f"{measure(resources, number):.0f}")
        report.add_row(name, *figures)

    row("(the emulator's ceiling: four items a transaction, no broker)", partial(emulator_rate, client=client))
    for name, make in rows.items():
        row(name, partial(consume, make=make))
    return report


def emulator_rate(resources: Resources, threads: int, *, client: Any) -> float:
    """Transactions a second that the emulated DynamoDB takes from so many threads, each of four items."""

    def transact(_: int) -> None:
        names = [uuid.uuid4().hex for _ in range(4)]
        items: Any = [
            {"Put": {"TableName": resources.accounts.name, "Item": {"account": {"S": name}}}} for name in names
        ]
        client.transact_write_items(TransactItems=items, ClientRequestToken=uuid.uuid4().hex)

    started = time.perf_counter()
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(transact, range(CONSUMED)))
    return CONSUMED / (time.perf_counter() - started)


def consume(resources: Resources, concurrency: int, *, make: Callable[[Resources], Process]) -> float:
    """Messages a second, from the start of the consumer to the last message's end."""
    process = make(resources)
    publish(resources, CONSUMED)
    stop, left, lock = threading.Event(), [CONSUMED], threading.Lock()

    def counted(message: Message) -> Any:
        outcome = process(message)
        with lock:
            left[0] -= 1
            if not left[0]:
                done.set()
        return outcome

    done = threading.Event()
    publisher = PikaPublisher([resources.url])
    worker = Worker(counted, consumer="b", dead_letters=DeadLetters(publisher, "", resources.queue), pause=stop.wait)
    consumer = Consumer([resources.url], resources.queue, worker, concurrency=concurrency, stop=stop)
    thread = threading.Thread(target=consumer.run)
    started = time.perf_counter()
    thread.start()
    finished = done.wait(300)
    elapsed = time.perf_counter() - started
    stop.set()
    thread.join()
    publisher.close()
    if not finished:
        sys.exit(f"{left[0]} of {CONSUMED} messages were not processed within 300 s")
    return CONSUMED / elapsed


def publish(resources: Resources, count: int) -> None:
    """Messages for the consumer, each of an account of its own."""
    publisher = PikaPublisher([resources.url])
    messages = [
        Outgoing("", resources.queue, b"{}", uuid.uuid4().hex, headers={"account": uuid.uuid4().hex})
        for _ in range(count)
    ]
    receipts = publisher.publish(messages)
    publisher.close()
    if any(receipt.fate.value != "confirmed" for receipt in receipts):
        sys.exit("the cluster did not confirm the benchmark's own messages: is it healthy?")


def relaying(url: str, client: Any) -> Report:
    """Events a second from the outbox to the broker, confirmed and removed."""
    report = Report("one relay publishes a backlog", "events a second", "of it in the emulator")
    report.title, report.title_justify = f"{CONSUMED} events that wait in the outbox", "left"
    for name, has_one_key, in_flight in (
        ("of different keys", False, 1),
        ("of one key", True, 1),
        ("of one key, 100 in flight", True, 100),
    ):
        timed, publisher = Timed(client), PikaPublisher([url])
        with Resources(url, client).set_up() as resources:
            outbox = resources.outbox(client)
            for _ in range(CONSUMED // 20):
                transaction = Transaction()
                for _ in range(20):
                    key = "one" if has_one_key else uuid.uuid4().hex
                    transaction.emit(Event(resources.exchange, "paid", b"{}", key=key))
                outbox.commit(transaction)
            policy = RelayPolicy(in_flight=in_flight)
            relay = Relay(resources.outbox(timed), publisher, Leases(resources.outbox(timed)), policy=policy)
            started = time.perf_counter()
            while relay.sweep():
                pass
            elapsed = time.perf_counter() - started
        publisher.close()
        report.add_row(name, f"{CONSUMED / elapsed:.0f}", f"{100 * timed.seconds / elapsed:.0f} %")
    return report


def backends(name: str) -> tuple[str, Any]:
    """URL of the lab's broker, and a client of its DynamoDB."""
    try:
        environment = load_environment(name)
        if not environment.is_emulated:
            sys.exit(f"{environment.name} is on AWS: this benchmark is for the lab")
        return amqp_url(Deployment(environment)), dynamodb(environment)
    except (EnvironmentErrors, OperationError) as error:
        print(error, file=sys.stderr)
        sys.exit(2)


def main(arguments: Sequence[str] | None = None) -> None:
    """Runs everything once and prints the tables."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--amqp", metavar="URL", help="a broker to use instead of the lab")
    parser.add_argument("--own", action="store_true", help="without the comparison with other libraries")
    options = parser.parse_args(arguments)
    url, client = (options.amqp, FaultyClient(InMemory())) if options.amqp else backends(options.env)
    console = Console(width=140)
    console.print(messaging_costs.idle(), messaging_costs.messages())
    for table in (overhead, rates, relaying):
        console.print(table(url, client))
    if not options.own:
        console.print(messaging_others.duplicates(), messaging_others.relays(url))


if __name__ == "__main__":
    main()
