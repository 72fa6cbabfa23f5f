"""Tells the secrets that an unfinished `rotate all` has rotated from those with an earlier rotation."""

from collections.abc import Callable, Mapping
from datetime import timedelta

from rabbitmq_ec2.cluster.authority import EXPIRES_AFTER, PUBLISHED
from rabbitmq_ec2.cluster.clock import Clock, parse_stamp
from rabbitmq_ec2.cluster.node_table import Item, Table

ITEM = "rotate-all"

RESUMABLE = EXPIRES_AFTER
"""Two days outlast an old login's default day, and cannot span two replacements of the CA key."""

RESUMABLE_WITH_REVOKE = timedelta(hours=1)
"""Such a run waits for no client, so a later one is a new request."""


class RunOfAll:
    """Holds the versions with which the run began, until it succeeds."""

    def __init__(self, table: Table, clock: Clock) -> None:
        self._table = table
        self._clock = clock
        self._before: Mapping[str, str] = {}

    def resume(self, *, revoke: bool) -> str | None:
        """When the unfinished run began. None if there is none, or its values would not serve this run's purpose."""
        run = (self._table.get(ITEM) or {}).get("run")
        if not run or run["revoke"] != revoke:
            return None

        has_expired = self._clock.now() - parse_stamp(run["begun_at"]) > (
            RESUMABLE_WITH_REVOKE if revoke else RESUMABLE
        )
        has_new_authority = self._authorities() > run["authorities"]
        if has_expired or has_new_authority:
            return None

        self._before = run["before"]
        return str(run["begun_at"])

    def begin(self, versions: Mapping[str, str], *, revoke: bool) -> None:
        """Record a new run. `versions` has each secret's `Plan.version`."""
        self._before = versions
        begun_at = self._clock.stamp()
        self._store({"begun_at": begun_at, "revoke": revoke, "authorities": self._authorities(), "before": versions})

    def has_rotated(self, name: str, version: str) -> bool:
        """Whether this `Plan.version` became current after the run began."""
        return version not in ("", self._before.get(name, version))

    def end_if_complete(self, version_of: Callable[[str], str]) -> None:
        """After a rotation by name, which may have been the last one that the run lacked."""
        is_unfinished = self.resume(revoke=False) or self.resume(revoke=True)
        if is_unfinished and all(self.has_rotated(name, version_of(name)) for name in self._before):
            self.end()

    def end(self) -> None:
        """The next `rotate all` rotates every secret."""
        self._store({})

    def _authorities(self) -> int:
        """A count, because each node publishes its own copy of the same certificates."""
        return str((self._table.get(PUBLISHED) or {}).get("pem")).count("BEGIN CERTIFICATE")

    def _store(self, run: Item) -> None:
        # An operator who rotates may call UpdateItem, but not PutItem.
        self._table.update(ITEM, put={"run": run}, condition="attribute_exists(#id) OR attribute_not_exists(#id)")
