"""Changes the owner of inbox and outbox tables on purpose. See `ownership.py`."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from messaging import schema
from messaging.ownership import OwnerRecord, Trait
from messaging.store import Store


@dataclass(frozen=True)
class Transfer:
    """What one record says now, and is to say."""

    record: OwnerRecord
    before: list[str]
    after: list[str]

    @property
    def removes_an_owner(self) -> bool:
        """Whether a process that may use the tables now will be refused."""
        return not set(self.before) <= set(self.after)


def plan(records: Sequence[OwnerRecord], wanted: Mapping[Trait, Collection[str]]) -> list[Transfer]:
    """A record keeps its values if none are wanted for its trait. Raises UnavailableError."""
    transfers = []
    for record in records:
        before = record.read()
        transfers.append(Transfer(record, before, sorted(set(wanted[record.trait] or before))))
    return transfers


def risks(outbox: Store, transfers: Sequence[Transfer], *, relays: int) -> list[str]:
    """How events could reach the wrong virtual host. Raises UnavailableError."""
    if not any(transfer.removes_an_owner for transfer in transfers):
        return []

    found = []
    places = [place(shard) for place in (schema.pending, schema.parked) for shard in range(outbox.shards)]
    if events := sum(map(outbox.count, places)):
        found.append(f"the new owner would publish the pending and parked events ({events})")
    if relays:
        found.append(f"running relays ({relays}) would publish the new owner's events until they stop")
    return found


def apply(transfers: Sequence[Transfer]) -> None:
    """Can be repeated. Raises UnavailableError."""
    for transfer in transfers:
        if transfer.after != transfer.before:
            transfer.record.assign(transfer.after)
