"""Whose an inbox or outbox is. Any relay publishes any event, and any record hides a message, so services cannot share.

A service is known by its virtual host, and on PostgreSQL also by the name of its outbox. Its broker's address and its
login do not count, because a migration and a rotation change them. The first process that knows one of the two
registers it, in a record of its own that releases before 0.13 ignore. Only `hand_over.py` changes a record.
"""

import logging
import os
import shlex
from collections.abc import Collection
from enum import StrEnum
from typing import Any, Protocol

from botocore.config import Config
from botocore.exceptions import ConnectTimeoutError, EndpointConnectionError

from messaging.database import Database
from messaging.endpoints import Urls, split_urls, virtual_hosts_of
from messaging.errors import ConfigurationError, OwnershipError
from messaging.secret import BrokerSecret
from messaging.writes import Item, Table, put

log = logging.getLogger("messaging")

VIRTUAL_HOST_VARIABLE = "MESSAGING_VIRTUAL_HOST"


class Trait(StrEnum):
    """What identifies a service. Each value is also an option of `hand-over`."""

    SERVICE = "service"
    VIRTUAL_HOST = "virtual-host"

    @property
    def record(self) -> str:
        """The name of the record that lists the owner's values."""
        return f"owner/{self}"


class OwnerRecord(Protocol):
    """The values of one trait that may use some tables. Methods raise UnavailableError."""

    @property
    def trait(self) -> Trait:
        """What its values are."""
        ...

    @property
    def tables(self) -> str:
        """In words."""
        ...

    def read(self) -> list[str]:
        """Empty if nobody has registered yet."""
        ...

    def assign(self, values: Collection[str]) -> None:
        """Replace the values."""
        ...


class DynamoDBOwner:
    """The `OwnerRecord` of one table, which is the item with this key."""

    trait = Trait.VIRTUAL_HOST

    def __init__(self, database: Database, table: Table, key: Item) -> None:
        self.tables = f"table {table.name}"
        self._database = database
        self._table = table
        self._key = key
        self._admitted: frozenset[str] = frozenset()

    def read(self) -> list[str]:
        """See `OwnerRecord`."""
        item = self._database.get(self._table, self._key)
        return list(item["virtual_hosts"]) if item else []

    def assign(self, values: Collection[str]) -> None:
        """See `OwnerRecord`."""
        self._write(values, condition=None)

    @property
    def has_admitted(self) -> bool:
        """Whether this process has shown that it is the owner's."""
        return bool(self._admitted)

    def claim(self, virtual_hosts: Collection[str]) -> None:
        """Register them if the table has no owner. Raises OwnershipError if it has another."""
        if self._admitted.issuperset(virtual_hosts):
            return

        owners = self.read()
        if not owners:
            is_first = self._write(virtual_hosts, condition=f"attribute_not_exists({self._table.key[0]})")
            owners = list(virtual_hosts) if is_first else self.read()

        remedy = "Give each service its own inbox and outbox tables"
        require_owner(self.trait, virtual_hosts, owners, tables=self.tables, remedy=remedy)
        self._admitted = frozenset(owners)

    def _write(self, virtual_hosts: Collection[str], *, condition: str | None) -> bool:
        item = {**self._key, "virtual_hosts": sorted(virtual_hosts)}
        return self._database.write(put(self._table, item, condition=condition))


def presumed_destinations(known: Collection[str], consumed: Collection[str]) -> Collection[str]:
    """A consumer's events are for the virtual host that it consumes from, unless its outbox knows another."""
    return known or consumed


def require_owner(trait: Trait, own: Collection[str], owners: Collection[str], *, tables: str, remedy: str) -> None:
    """Raises OwnershipError unless all of this process's values are among the owner's."""
    if set(own) <= set(owners):
        return

    options = [f"--{trait}={value}" for value in sorted(own)]
    command = shlex.join(["python", "-m", "messaging", "hand-over", *options])
    others = shlex.join(f"--{trait}={value}" for value in sorted(set(owners) - set(own)))
    addition = f", and add `{others}` if its other processes still need that" if others else ""
    raise OwnershipError(
        f"the owner of {tables} is {described(trait, owners)}, but this process has {described(trait, own)}. Services "
        f"that share tables publish each other's events and skip each other's messages. {remedy}. If the tables are "
        f"this service's, run `{command}` with its environment variables{addition} "
        "(messaging/README.md#table-ownership)"
    )


def unidentified_producer(owners: Collection[str], *, tables: str) -> OwnershipError:
    """The refusal of a process that does not know for which virtual host its events are."""
    return OwnershipError(
        f"the owner of {tables} is {described(Trait.VIRTUAL_HOST, owners)}, but this process knows no virtual host, so "
        f"its events might reach another service. Set {VIRTUAL_HOST_VARIABLE} to that of its own service, or pass "
        "`virtual_host=` to `MessagingTables` or `Outbox` (messaging/README.md#table-ownership)"
    )


def described(trait: Trait, values: Collection[str]) -> str:
    """Such as `virtual host 'billing'`."""
    return f"{trait.replace('-', ' ')} {' and '.join(map(repr, sorted(values)))}"


class _ProducersSecret(BrokerSecret):
    """A producer may have no route to Secrets Manager, and its first commit may have only Lambda's 3 seconds."""

    _config = Config(connect_timeout=0.5, read_timeout=2, retries={"mode": "standard", "total_max_attempts": 3})

    def _new_client(self) -> Any:
        client = super()._new_client()
        client.meta.events.register("needs-retry", _give_up_without_route)
        return client


def _give_up_without_route(caught_exception: Exception | None, **_: object) -> None:
    """Other failures, such as throttling, are retried, because the commit may be refused without the secret."""
    if isinstance(caught_exception, ConnectTimeoutError | EndpointConnectionError):
        raise caught_exception


def configured_virtual_hosts() -> frozenset[str]:
    """Those that the environment variables name, for a process that does not connect to the broker.

    The broker's login counts first: the variable comes with the tables, so a service that shares them has it too.
    """
    named = os.environ.get(VIRTUAL_HOST_VARIABLE, "").strip()
    return _virtual_hosts_of_login() or frozenset([named] if named else [])


def _virtual_hosts_of_login() -> frozenset[str]:
    secret = os.environ.get("MESSAGING_AMQP_SECRET", "").strip()
    urls = os.environ.get("MESSAGING_AMQP_URL", "").strip()
    if not (secret or urls):
        return frozenset()

    try:
        return virtual_hosts_of(_ProducersSecret(secret) if secret else Urls(split_urls(urls)))
    except ConfigurationError, ValueError:
        # A producer needs no access to the secret. The error is not logged, because the variable may hold a password.
        log.warning("the broker's URL or secret is unusable, so only %s names the virtual host", VIRTUAL_HOST_VARIABLE)
        return frozenset()
