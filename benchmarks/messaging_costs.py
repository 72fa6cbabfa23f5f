"""What DynamoDB bills for inbox and outbox: by the month for an idle outbox, and for each message.

    python -m benchmarks.messaging_costs

Every request that the library makes is counted, with the units that AWS reckons for it. DynamoDB is a fake.
https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/read-write-operations.html
"""

import threading
import time
from collections.abc import Callable
from functools import partial
from math import ceil
from typing import Any

from rich.console import Console
from rich.table import Table as Report

from messaging import Database, DeadLetters, Event, Inbox, Leases, Message, Outbox, Relay, RelayPolicy, Table, Worker
from messaging.schema import inbox_table, outbox_table
from messaging.testing import Clock, FakeBroker, FakeDynamoDB
from messaging.transaction import Transaction
from messaging.worker import Delivery
from messaging.writes import size
from rabbitmq_ec2.operations.capacity.prices import DYNAMODB_READ, DYNAMODB_WRITE, HOURS, READ_ON, REGION

MESSAGES = 50
QUIET_SECONDS = 600
"""Until a relay looks as seldom as it ever does."""
COUNTED_SECONDS = 600
ACCOUNTS = Table("accounts", ("account",))


class Metered:
    """A fake DynamoDB that adds up read and write units. One thread at a time uses it."""

    def __init__(self, *tables: Table) -> None:
        self.fake = FakeDynamoDB(tables)
        self.reads = self.writes = self.requests = 0.0
        self._lock = threading.RLock()

    def __getattr__(self, name: str) -> Callable[..., Any]:
        def call(**request: Any) -> Any:
            with self._lock:
                self.requests += 1
                before = self._written(name, request)
                answer = getattr(self.fake, name)(**request)
                after = self._written(name, request)
                factor = 2 if name.startswith("transact") else 1
                self.writes += factor * sum(max(pair) for pair in zip(before, after, strict=True))
                self.reads += factor * _read(name, request, answer)
                return answer

        return call

    def usd(self, per: float) -> float:
        """What all of it costs, `per` times."""
        return per * (self.reads * DYNAMODB_READ.usd + self.writes * DYNAMODB_WRITE.usd) / 1_000_000

    def reset(self) -> None:
        """Begin to count."""
        self.reads = self.writes = self.requests = 0

    def _written(self, name: str, request: Any) -> list[int]:
        """KiB of each item that a request writes, as it is now; at least one."""
        if name == "transact_write_items":
            writes = [write for each in request["TransactItems"] for write in each.values()]
        elif name == "batch_write_item":
            deletions = request["RequestItems"].items()
            writes = [{"TableName": table, **each["DeleteRequest"]} for table, some in deletions for each in some]
        else:
            writes = [request] if name in ("put_item", "update_item", "delete_item") else []
        return [self._units(write) for write in writes]

    def _units(self, write: Any) -> int:
        table = self.fake.backend.get_table(write["TableName"])
        key = {name: write.get("Key", write.get("Item"))[name] for name in table.attribute_keys if name}
        item = self.fake.get_item(TableName=write["TableName"], Key=key).get("Item", {})
        return max(1, ceil(size(item) / 1024))


def _read(name: str, request: Any, answer: Any) -> float:
    """Units of 4 KiB that a request reads; half of one for reads that may be late."""
    if name == "transact_get_items":
        return sum(max(1, ceil(size(each.get("Item", {})) / 4096)) for each in answer["Responses"])
    if name not in ("get_item", "query"):
        return 0
    found = sum(size(item) for item in answer.get("Items", [answer.get("Item", {})]))
    return max(1, ceil(found / 4096)) * (1 if request.get("ConsistentRead") else 0.5)


def idle() -> Report:
    """What an outbox costs in which nothing happens."""
    report = Report("relays", "reads", "writes", "USD a month", "polling interval")
    report.title, report.title_justify = f"an idle outbox, for each hour; {REGION}, {READ_ON}", "left"
    for count in (1, 2, 3):
        clock, client = Clock(), Metered(outbox_table("outbox"))
        outbox = Outbox(Database(client), "outbox", now=clock)  # type: ignore[arg-type]
        relays = {}
        for number in range(count):
            leases = Leases(outbox, owner=f"relay-{number}", clock=clock, now=clock)
            relays[Relay(outbox, FakeBroker(), leases, clock=clock, now=clock)] = clock()
        end = clock() + QUIET_SECONDS + COUNTED_SECONDS
        counting = False
        while clock() < end:
            relay, at = min(relays.items(), key=lambda item: item[1])
            clock.now = max(clock(), at)
            if not counting and clock() >= end - COUNTED_SECONDS:
                counting = True
                client.reset()
            relay.sweep()
            relays[relay] = clock() + relay.pause_seconds
        hours = 3600 / COUNTED_SECONDS
        report.add_row(
            str(count), f"{client.reads * hours:,.0f}", f"{client.writes * hours:,.0f}",
            f"{client.usd(hours * HOURS):.2f}", f"{relay.pause_seconds:.0f} s",
        )  # fmt: skip
    return report


def messages() -> Report:
    """What a message costs, from receiving it until its event is published and removed."""
    report = Report("a message with one business write", "write units", "read units", "requests", "USD a million")
    report.title, report.title_justify = f"{MESSAGES} messages, one after the other; {REGION}, {READ_ON}", "left"
    for name, events, key in (
        ("no event", 0, None),
        ("an event without a key", 1, None),
        ("an event with a key", 1, ""),
    ):
        client = Metered(ACCOUNTS, inbox_table("inbox"), outbox_table("outbox"))
        outbox, broker = Outbox(Database(client), "outbox"), FakeBroker(elsewhere="events")  # type: ignore[arg-type]
        outbox.open("benchmark")  # without a virtual host, each commit would look for an owner
        relay = Relay(outbox, broker, Leases(outbox), policy=RelayPolicy(poll_seconds=10))
        inbox = Inbox(outbox.database, "inbox", consumer="benchmark", outbox=outbox)
        handler = partial(_deposit, events=events, key=key)
        process = partial(inbox.process, handler=handler)
        worker = Worker(process, consumer="benchmark", dead_letters=DeadLetters(broker, ""), nudge=relay.nudge)
        stop = threading.Event()
        thread = threading.Thread(target=relay.run, args=(stop,))
        thread.start()
        _until_quiet(client)
        client.reset()
        for number in range(MESSAGES):
            worker.handle(Delivery(Message(f"m{number}", b"{}"), "orders"))
            _until_quiet(client)
        counted = [client.writes, client.reads, client.requests]
        report.add_row(name, *(f"{each / MESSAGES:.1f}" for each in counted), f"{client.usd(1e6 / MESSAGES):.2f}")
        stop.set()
        thread.join()
    return report


def _deposit(message: Message, transaction: Transaction, events: int, key: str | None) -> None:
    transaction.update(ACCOUNTS, {"account": message.id}, "ADD balance :one", values={":one": 1})
    for _ in range(events):
        transaction.emit(Event.of("events", "paid", {}, key=key if key is None else message.id))


def _until_quiet(client: Metered) -> None:
    """Until a relay has made its last request."""
    before = -1.0
    while client.requests != before:
        before = client.requests
        time.sleep(0.05)


if __name__ == "__main__":
    Console(width=140).print(idle(), messages())
