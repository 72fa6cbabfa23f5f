"""What differs between databases, as relay, leases and parking see it. The other difference is how an inbox commits.

An event is a dictionary here: what `outbox.event_item` gives, `pk` (waiting or parked, and its shard), `sk` (its place
there), and for an event with a key `sequence` and `previous`, the numbers of itself and of its predecessor. schema.py
explains both places.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

from messaging.ownership import OwnerRecord

Stored = dict[str, Any]

FIRST, LAST = "!", "~"
"""Before and behind every `sk`."""


class Store(Protocol):
    """An outbox, whatever keeps it: `messaging.Outbox` or `messaging.postgresql.Outbox`.

    Everything is read as of now. Methods raise UnavailableError when the database cannot do it now; then a change may
    or may not have been made.
    """

    @property
    def name(self) -> str:
        """What metrics call it."""
        ...

    @property
    def shards(self) -> int:
        """How many parts relays can share out."""
        ...

    @property
    def idle_seconds(self) -> float:
        """How long a relay may wait between two looks when nothing happens. 0 where looking costs nothing."""
        ...

    @property
    def relays(self) -> list[Callable[..., None]]:
        """`Relay.nudge` of those that run on this object: to be called after a commit with its events' shards."""
        ...

    @property
    def virtual_hosts(self) -> set[str]:
        """Those in which this object's events are to be published, as far as it knows. A `Relay` adds its own."""
        ...

    def owner_records(self) -> list[OwnerRecord]:
        """Whose it is."""
        ...

    def open(self, *virtual_hosts: str) -> None:
        """Make sure that it has this number of shards, and belongs to this service, also in these virtual hosts.

        Raises OutboxMismatchError, or its subclass OwnershipError.
        """
        ...

    def read(
        self, place: str, *, first: str = FIRST, last: str = LAST, limit: int, after: Stored | None = None
    ) -> tuple[list[Stored], Stored | None]:
        """A page of the events of a `pk`, in the order of their `sk`, and behind which of them the next begins."""
        ...

    def count(self, place: str) -> int:
        """How many events there are."""
        ...

    def read_together(self, keys: Sequence[Stored]) -> list[Stored | None] | None:
        """Events by `pk` and `sk` as of one moment, no transaction half visible. None: ask again later."""
        ...

    def remove(self, events: Sequence[Stored]) -> None:
        """Remove events, whether or not they are there."""
        ...

    def move(self, event: Stored, to: Stored, behind: Stored | None = None) -> bool:
        """Put `to` in the place of an event, at another `pk`, if the event is still there, and `behind` too.

        Whether they were. What stands at the new place already is replaced.
        """
        ...

    def beats(self) -> dict[str, Stored]:
        """Leases and relays by their names (schema.py), with their `beat`, and `owner` or `expires_at`."""
        ...

    def take(self, lease: str, beat: int, owner: str | None) -> bool:
        """Write a lease if its beat is still `beat - 1` (0: it was never taken). Without `owner` it is free."""
        ...

    def announce(self, relay: str, beat: int, expires_at: int) -> None:
        """Write that a relay is alive. To be forgotten at that time, in seconds since 1970."""
        ...

    def leave(self, relay: str) -> None:
        """Forget a relay."""
        ...

    def clean(self) -> None:
        """Remove a little of what has expired, if that is due. Relays call it at each sweep."""
        ...
