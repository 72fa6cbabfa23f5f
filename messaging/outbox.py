"""Events in the database: written with the business data, published later by a relay.

Order within a key: each event of a key gets the next number of the key's sequence, and the transaction demands that
nobody else took that number. So the numbers follow the order of the commits. An event also names its predecessor; the
relay publishes it only when the predecessor has been.
"""

import json
import time
from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

from messaging import schema
from messaging.database import Database, TransactionCancelledError
from messaging.errors import (
    ConditionFailedError,
    EventIdTakenError,
    MessagingError,
    OutboxMismatchError,
    UnavailableError,
)
from messaging.message import Event
from messaging.ownership import DynamoDBOwner, OwnerRecord, Trait, configured_virtual_hosts, unidentified_producer
from messaging.retries import CANCELLED_FOR_NOW
from messaging.store import FIRST, LAST, Stored
from messaging.transaction import Transaction
from messaging.writes import Write, keyed, put

RENUMBERINGS = 20
"""How often a transaction takes new sequence numbers when others of the same key were faster."""

KEEP_SEQUENCES = timedelta(days=30)
"""How long the sequence number of an idle key is kept. It has to be longer than any event waits."""


_THERE = "attribute_exists(pk)"


class Outbox:
    """One outbox table in DynamoDB, and as such a `Store`.

    `shards` can never be changed: 8 carry about 2,000 events a second.
    `idle_seconds`: when there have been no events for minutes, a relay looks this often, because each look costs money.
    An event of another process can wait for so long. Above 10 it changes nothing, unless the leases are longer.
    `virtual_host`: the service's, which must own the table. By default that of a `Relay` or `Consumer` that uses this
    object, or else of MESSAGING_AMQP_SECRET, MESSAGING_AMQP_URL or MESSAGING_VIRTUAL_HOST. If it is empty, those
    variables are ignored. Without a virtual host, events are refused once the table has an owner.
    """

    def __init__(
        self,
        database: Database,
        table: str,
        *,
        shards: int = 8,
        idle_seconds: float = 10,
        now: Callable[[], float] = time.time,
        virtual_host: str | None = None,
    ) -> None:
        schema.check_shards(shards)
        self.name = table
        self.table = schema.outbox_table(table)
        self.shards = shards
        self.idle_seconds = idle_seconds
        self.database = database
        self.relays: list[Callable[..., None]] = []
        self.virtual_hosts = {virtual_host} if virtual_host else set()
        self._uses_environment = virtual_host is None
        self._is_first_opening = True
        self._owner = DynamoDBOwner(database, self.table, {"pk": schema.CONTROL, "sk": Trait.VIRTUAL_HOST.record})
        self._now = now
        self._opened = False

    def owner_records(self) -> list[OwnerRecord]:
        """See `Store`."""
        return [self._owner]

    def open(self, *virtual_hosts: str) -> None:
        """See `Store`."""
        is_unknown = not (virtual_hosts or self.virtual_hosts)
        if is_unknown and self._is_first_opening:
            self._ask_environment()
        self._is_first_opening = False

        self._owner.claim(self.virtual_hosts.union(virtual_hosts))
        if not self._opened:
            self._register_shards()

    def _ask_environment(self) -> None:
        if self._uses_environment:
            self.virtual_hosts.update(configured_virtual_hosts())

    def _open_for_events(self) -> None:
        """A process without a virtual host looks for an owner each time, because one can register at any moment."""
        self.open()
        if self._owner.has_admitted or not (owners := self._owner.read()):
            return

        self._ask_environment()  # its secret may be readable by now
        self.open()
        if not self._owner.has_admitted:
            raise unidentified_producer(owners, tables=self._owner.tables)

    def _register_shards(self) -> None:
        key = {"pk": schema.CONTROL, "sk": "outbox"}
        record = self.database.get(self.table, key)
        if record is None:
            self.database.write(put(self.table, {**key, "shards": self.shards}, condition="attribute_not_exists(pk)"))
            record = self.database.get(self.table, key) or {"shards": 0}
        if record["shards"] != self.shards:
            raise OutboxMismatchError(
                f"outbox {self.table.name} has {record['shards']} shards, this process wants {self.shards}: "
                "use the same number everywhere"
            )
        self._opened = True

    def commit(self, transaction: Transaction, *also: Write) -> None:
        """Commit a transaction, together with the writes `also`. Call it outside of a consumer; in one, `Inbox` does.

        A relay that runs on this same `Outbox` publishes at once those events whose shards it looks after.

        Raises ConditionFailedError, LimitExceededError, EventIdTakenError, TransactionCancelledError,
        OwnershipError, OutcomeUnknownError or UnavailableError. After OutcomeUnknownError nobody can tell whether it
        was committed; for requests that may come again use `Inbox.process` with their id.
        """
        for attempt in range(RENUMBERINGS):
            try:
                self.database.commit([*also, *transaction.writes, *self.writes(transaction.events)])
            except TransactionCancelledError as cancelled:
                if not _number_was_taken(cancelled):
                    raise _meaning(cancelled) from cancelled
                # Others are writing events of the same key. Wait longer each time.
                self.database.pause(attempt)
            else:
                if shards := {self.shard_of(event) for event in transaction.events}:
                    for nudge in tuple(self.relays):
                        nudge(shards)
                return
        raise UnavailableError(f"gave up after {RENUMBERINGS} write conflicts on an event key")

    def writes(self, events: Sequence[Event]) -> list[Write]:
        """The writes that put events into the outbox. The sequence numbers are as of now."""
        if not events:
            return []
        self._open_for_events()
        last: dict[str, int | None] = {}
        seen: dict[str, int | None] = {}
        writes = []
        for event in events:
            shard = self.shard_of(event)
            place: dict[str, Any] = {"pk": schema.pending(shard), "sk": schema.free_position(event.id)}
            if event.key is not None:
                if event.key not in last:
                    seen[event.key] = last[event.key] = self._last(event.key)
                previous = last[event.key]
                # A key without a number starts at the time, above whatever it had before its number expired.
                number = int(self._now() * 1000) if previous is None else previous + 1
                last[event.key] = number
                place["sk"] = schema.keyed_position(event.key, number)
                place |= {"sequence": number, "previous": previous}
            # Two events may have been given the same id.
            writes.append(
                put(self.table, {**place, **event_item(event)}, condition="attribute_not_exists(pk)", role="event")
            )
        writes += [self._advance(key, seen[key], number) for key, number in last.items() if number is not None]
        return writes

    def shard_of(self, event: Event) -> int:
        """Where a relay will find this event."""
        return schema.shard_of(event.id if event.key is None else event.key, self.shards)

    def read(
        self, place: str, *, first: str = FIRST, last: str = LAST, limit: int, after: Stored | None = None
    ) -> tuple[list[Stored], Stored | None]:
        """A page of the events of a `pk`."""
        values = {":place": place, ":first": first, ":last": last}
        condition = "pk = :place AND sk BETWEEN :first AND :last"
        return self.database.query(self.table, condition, values, limit=limit, after=_key(after) if after else None)

    def count(self, place: str) -> int:
        """How many events there are."""
        return self.database.count(self.table, "pk = :place", {":place": place})

    def read_together(self, keys: Sequence[Stored]) -> list[Stored | None] | None:
        """Events as of one moment. At most 100."""
        return self.database.get_together(self.table, keys)

    def remove(self, events: Sequence[Stored]) -> None:
        """Remove events, whether or not they are there."""
        self.database.delete_all(self.table, [_key(event) for event in events])

    def move(self, event: Stored, to: Stored, behind: Stored | None = None) -> bool:
        """Put `to` in the place of an event, if that and `behind` are still there."""
        writes = [put(self.table, to), keyed("Delete", self.table, _key(event), condition=_THERE)]
        if behind:
            writes.append(keyed("ConditionCheck", self.table, _key(behind), condition=_THERE))
        return self.database.commit_if(writes)

    def beats(self) -> dict[str, Stored]:
        """Leases and relays by their names."""
        rows = self.database.query_all(self.table, "pk = :control", {":control": schema.CONTROL})
        return {row["sk"]: row for row in rows if "beat" in row}

    def take(self, lease: str, beat: int, owner: str | None) -> bool:
        """Write a lease if its beat is still `beat - 1`."""
        item = {"pk": schema.CONTROL, "sk": lease, "beat": beat, **({"owner": owner} if owner else {})}
        seen: dict[str, Any] = {"condition": "beat = :seen", "values": {":seen": beat - 1}}
        if beat == 1:
            seen = {"condition": "attribute_not_exists(pk)"}
        return self.database.write(put(self.table, item, **seen))

    def announce(self, relay: str, beat: int, expires_at: int) -> None:
        """Write that a relay is alive."""
        row = {"pk": schema.CONTROL, "sk": relay, "beat": beat, schema.EXPIRES_AT: expires_at}
        self.database.write(put(self.table, row))

    def leave(self, relay: str) -> None:
        """Forget a relay."""
        self.database.write(keyed("Delete", self.table, {"pk": schema.CONTROL, "sk": relay}))

    def clean(self) -> None:
        """Nothing to do: DynamoDB itself removes what has expired."""

    def _last(self, key: str) -> int | None:
        record = self.database.get(self.table, {"pk": schema.sequence_of(key), "sk": "sequence"})
        return int(record["last"]) if record else None

    def _advance(self, key: str, seen: int | None, number: int) -> Write:
        item = {
            "pk": schema.sequence_of(key),
            "sk": "sequence",
            "last": number,
            schema.EXPIRES_AT: int(self._now() + KEEP_SEQUENCES.total_seconds()),
        }
        if seen is None:
            return put(self.table, item, condition="attribute_not_exists(pk)", role="sequence")
        return put(
            self.table,
            item,
            condition="#last = :seen",
            names={"#last": "last"},
            values={":seen": seen},
            role="sequence",
        )


def _number_was_taken(cancelled: TransactionCancelledError) -> bool:
    """Whether it failed only because another transaction took the sequence number, and with it the event's place.

    Conflicts and throttling beside that say nothing. On the number itself a conflict means that it is being taken.
    """
    roles = {write.role for write, _ in cancelled.failed}
    for_good = {write.role for write, reason in cancelled.failed if reason.code not in CANCELLED_FOR_NOW}
    return "sequence" in roles and for_good <= {"sequence", "event"}


def _meaning(cancelled: TransactionCancelledError) -> MessagingError:
    """The error for the caller. If the inbox record was there already, `Inbox` needs the cancellation itself."""
    unmet = [write for write, reason in cancelled.failed if reason.code == "ConditionalCheckFailed"]
    roles = {write.role for write in unmet}
    if "inbox" in roles:
        return cancelled
    if "business" in roles:
        return ConditionFailedError([str(write) for write in unmet])
    if "event" in roles:
        return EventIdTakenError("an event with the same id is still pending in the outbox")
    return cancelled


def _key(event: Stored) -> Stored:
    return {"pk": event["pk"], "sk": event["sk"]}


def event_item(event: Event) -> dict[str, Any]:
    """An event as attributes of an item."""
    content = {
        "id": event.id,
        "exchange": event.exchange,
        "routing_key": event.routing_key,
        "body": event.body,
        "type": event.type,
        "content_type": event.content_type,
        "headers": json.dumps(dict(event.headers)),
        "created_at_ms": event.created_at_ms,
    }
    return content if event.key is None else {**content, "key": event.key}


def loaded_event(item: dict[str, Any]) -> Event:
    """The event of such an item. Its headers are not validated: release 0.1 stored any JSON."""
    event = Event(
        exchange=item["exchange"],
        routing_key=item["routing_key"],
        body=item["body"],
        key=item.get("key"),
        type=item["type"],
        content_type=item["content_type"],
        id=item["id"],
        created_at_ms=int(item["created_at_ms"]),
    )
    object.__setattr__(event, "headers", json.loads(item["headers"]))
    return event
