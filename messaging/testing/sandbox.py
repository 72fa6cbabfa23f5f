"""One service over a broker in memory and a database. Its time passes only when it waits: nothing here sleeps."""

import json
from abc import ABC, abstractmethod
from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from functools import partial
from typing import Any
from uuid import uuid4

from messaging.database import Database
from messaging.errors import RejectedError, UnavailableError
from messaging.inbox import Inbox, Outcome
from messaging.leases import Leases
from messaging.message import Message
from messaging.outbox import Outbox
from messaging.payloads import AnyHandler, typed
from messaging.publishing import Publisher
from messaging.relay import Relay, RelayPolicy
from messaging.retries import is_inconclusive, is_temporary
from messaging.schema import inbox_table, outbox_table, pending
from messaging.store import Store
from messaging.testing.broker import FakeBroker, received
from messaging.testing.crash_points import CrashPoints
from messaging.testing.dynamodb import FakeDynamoDB
from messaging.testing.faulty_client import FaultyClient
from messaging.worker import PREFIX, DeadLetters, Process, Worker
from messaging.writes import Item, Table, loaded, put

START = 1_800_000_000.0
PATIENCE_SECONDS = 600
"""Of the sandbox's time: for events that the broker does not take. They are parked before that."""
PAUSE_SECONDS = 5
"""Of the same time, between two looks of the relay."""
HELD = 20
"""Tries for a message while the handler says that the infrastructure is at fault. A real worker tries without end."""


class Crash(Enum):
    """Where the process dies (once; then it is started again). Each is what a SIGKILL can do to a service."""

    BEFORE_COMMIT = ("before dynamodb.transact_write_items", "before dynamodb.put_item", "before postgresql.commit")
    """The handler has run, nothing is written."""
    AFTER_COMMIT = ("after dynamodb.transact_write_items", "after dynamodb.put_item", "after postgresql.process")
    """All is written, the message is not acknowledged: it comes again."""
    BEFORE_PUBLISHING = ("before broker.publish",)
    """The events wait in the outbox."""
    AFTER_PUBLISHING = ("after broker.publish",)
    """The broker has the events, and they still wait: they are published again under the same ids."""


class DeadLetterError(Exception):
    """The service gave a message up. `message` is the dead letter; the handler's own error is the cause."""

    def __init__(self, message: Message) -> None:
        super().__init__(message.headers[f"{PREFIX}reason"])
        self.message = message


class _Death(BaseException):
    """The end of the service's process. Nothing catches it."""


@dataclass
class Clock:
    """Time that passes only when somebody waits, or a test says so."""

    now: float = START

    def __call__(self) -> float:
        """Seconds since 1970."""
        return self.now

    def sleep(self, seconds: float) -> None:
        """Returns at once, so many seconds later."""
        self.now += seconds


class CommonSandbox(ABC):
    """What the sandboxes of all databases have in common.

    `broker`: by default one that takes every event.
    """

    outbox: Store
    _relayed: Store
    """The same outbox for relays: what they write is not to be taken for a consumer's commit."""

    def __init__(self, broker: FakeBroker | None) -> None:
        self.clock = Clock()
        self.broker = broker or FakeBroker(elsewhere="elsewhere")
        self._points = CrashPoints(None, _die)
        self.publisher: Publisher = self._points.watch("broker", self.broker)
        self._relay: Relay | None = None
        self._error: Exception | None = None

    @abstractmethod
    def inbox(self, consumer: str, **options: Any) -> Any:
        """An inbox of the service; `options` as `Inbox` has them."""

    def deliver(
        self,
        handler: AnyHandler,
        message: Any,
        *,
        copies: int = 1,
        crash: Crash | None = None,
        consumer: str = "consumer",
    ) -> Message:
        """Let a consumer with an inbox take a message to its end, and a relay publish the events.

        `handler`: as `Service` takes it, so with a pydantic model if you like.
        `message`: a `Message`, or the content of one with a JSON body. `copies`: how often it is in the queue.
        `consumer`: two handlers with one name take each other's messages for their own.

        Returns the message. Raises DeadLetterError when the service gave it up, AssertionError when the process did not
        come to where it should crash, and the error that the handler goes on to blame on the infrastructure.
        """
        process = partial(self.inbox(consumer).process, handler=typed(handler))
        return self.deliver_to(process, message, copies=copies, crash=crash, consumer=consumer)

    def deliver_to(
        self, process: Process, message: Any, *, copies: int = 1, crash: Crash | None = None, consumer: str = "consumer"
    ) -> Message:
        """The same for any `process` of a worker, such as `VersionedRecords.process` with its arguments."""
        delivered = message if isinstance(message, Message) else self._message(message)
        dead = f"{consumer}.dead"
        self.broker.bindings["", dead] = [dead]
        self._error = None
        self.outbox.open()
        self.broker.queues[consumer].extend([delivered] * copies)
        if crash:
            self._points.at = crash.value
            try:
                self._work(process, consumer)
                raise AssertionError(f"the process never reached {crash.name}")
            except _Death:
                self.broker.lose_connection()
                self._relay = None
            finally:
                self._points.at = None
        self._work(process, consumer)
        if letters := self.broker.queues[dead]:
            raise DeadLetterError(letters.popleft()) from self._error
        return delivered

    def publish(self) -> None:
        """Let a relay publish what waits in the outbox. Events that the broker does not take go on waiting."""
        relay = self._relay = self._relay or self.relay()
        end = self.clock() + PATIENCE_SECONDS
        while self.waiting() and self.clock() < end:
            try:
                while relay.sweep():
                    pass
            except UnavailableError:
                return
            if self.waiting():
                self.clock.sleep(PAUSE_SECONDS)

    @property
    def published(self) -> list[Message]:
        """The events as their consumers get them, in the order of their first publication, each once.

        `broker.published` has the copies too.
        """
        events = [message for message in self.broker.published if f"{PREFIX}reason" not in message.headers]
        return [received(event) for event in {event.message_id: event for event in events}.values()]

    def waiting(self) -> int:
        """Events that wait to be published."""
        return sum(self._relayed.count(pending(shard)) for shard in range(self._relayed.shards))

    def relay(self, owner: str | None = None, **policy: Any) -> Relay:
        """A relay of the service; `policy` as `RelayPolicy` has it."""
        leases = Leases(self._relayed, owner=owner, seconds=30, clock=self.clock, now=self.clock)
        return Relay(
            self._relayed, self.publisher, leases, policy=RelayPolicy(**policy), clock=self.clock, now=self.clock
        )

    def _message(self, content: Any) -> Message:
        return Message(
            uuid4().hex,
            json.dumps(content).encode(),
            content_type="application/json",
            created_at_ms=int(self.clock() * 1000),
        )

    def _work(self, process: Process, consumer: str) -> None:
        """One process, until it has nothing left to do."""
        held = 0

        def noted(message: Message) -> Outcome:
            try:
                return process(message)
            except Exception as error:
                self._error = error
                if held == HELD - 1 and is_inconclusive(error) and not is_temporary(error):
                    raise RejectedError(f"{type(error).__name__}: {error}") from error  # as if others succeeded
                raise

        def pause(seconds: float) -> bool:
            nonlocal held
            held += 1
            if held == HELD and self._error:
                raise self._error
            self.clock.sleep(seconds)
            return False

        letters = DeadLetters(self.publisher, "", f"{consumer}.dead", now=self.clock)
        worker = Worker(noted, consumer=consumer, dead_letters=letters, pause=pause)
        while taken := self.broker.get(consumer):
            tag, delivery = taken
            decision = worker.handle(delivery)
            self.broker.settle(tag, decision)
            self.clock.sleep(decision.after_seconds)
        self.publish()


class Sandbox(CommonSandbox):
    """One service over a broker and a DynamoDB in memory.

    `tables`: those that the handlers write to. Handlers may read through `database`, or with `client`, which has the
    common calls of a boto3 client and fails when told to.
    """

    outbox: Outbox
    _relayed: Outbox

    def __init__(self, tables: Iterable[Table] = (), *, broker: FakeBroker | None = None, shards: int = 1) -> None:
        super().__init__(broker)
        self._tables = FakeDynamoDB([inbox_table("inbox"), outbox_table("outbox"), *tables])
        self.client = FaultyClient(self._tables)
        self.database = self._database(self._points.watch("dynamodb", self.client))
        self.outbox = Outbox(self.database, "outbox", shards=shards, now=self.clock, virtual_host="")
        self._relayed = Outbox(self._database(self.client), "outbox", shards=shards, now=self.clock, virtual_host="")

    def put(self, table: Table, item: Item) -> None:
        """Write an item that is there before the test begins."""
        self._relayed.database.write(put(table, item))

    def contents(self, table: Table) -> list[dict[str, Any]]:
        """Every item of a table, as plain Python values."""
        return [loaded(item) for item in self._tables.items(table.name)]

    def inbox(self, consumer: str, **options: Any) -> Inbox:
        """An inbox of the service; `options` as `Inbox` has them."""
        return Inbox(self.database, "inbox", consumer=consumer, outbox=self.outbox, now=self.clock, **options)

    def _database(self, client: Any) -> Database:
        return Database(client, clock=self.clock, sleep=self.clock.sleep)


def _die() -> None:
    raise _Death
