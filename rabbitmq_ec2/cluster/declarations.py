"""The settings that apply to a running cluster: queue limits, virtual hosts and users.

They travel through the node table, because a change to the bundle replaces the nodes. A deployment writes DOCUMENT and
then REQUEST; an agent applies the document and adds `problems` to the request.
"""

from __future__ import annotations

import base64
import json
import zlib
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any
from urllib.parse import quote

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.node_table import Item, Table, record

MANAGED = "managed:"
"""This prefix and the cluster's name form the tag of every declared user.

Unlike the ledger, it stays with the broker's data.
"""

READ_ONLY = "read-only:"
"""Begins the tag of a user that may only look at one virtual host (plugin/src/inspect/inspect_access.erl)."""

DOCUMENT = "declarations/document"
REQUEST = "declarations/request"
"""A separate, small item, because every agent polls it."""

MAX_READABLE_BYTES = 60_000
"""Up to this size a document stays plain JSON, which `cdk diff` can show."""


@dataclass(frozen=True)
class VirtualHost:
    """Limits, policies and topology are in the form that the management API takes."""

    owner: str
    default_queue_type: str
    caps: Queues
    dead_lettering: bool = True
    limits: Mapping[str, int] = field(default_factory=dict)
    policies: Mapping[str, Item] = field(default_factory=dict)
    exchanges: Mapping[str, Item] = field(default_factory=dict)
    queues: Mapping[str, Item] = field(default_factory=dict)
    bindings: Sequence[Item] = ()
    monitored_queues: Sequence[str] = ()
    max_bytes: int | None = None
    """The budget for all its queues."""
    max_channels: int | None = None
    max_consumers: int | None = None
    max_retained_messages: int | None = None
    max_retained_bytes: int | None = None
    delivery_limits: Mapping[str, int] = field(default_factory=dict)
    """The delivery limit for each queue name or wildcard; -1 means no limit."""

    def digest_text(self) -> str:
        """A stored format, without later fields: its digest tells an upgrade which virtual hosts have changed."""
        return (
            f"VirtualHost(owner={self.owner!r}, default_queue_type={self.default_queue_type!r}, "
            f"caps={self.caps.digest_text()}, dead_lettering={self.dead_lettering!r}, limits={self.limits!r}, "
            f"policies={self.policies!r}, exchanges={self.exchanges!r}, queues={self.queues!r}, "
            f"bindings={self.bindings!r}, monitored_queues={self.monitored_queues!r})"
        )


@dataclass(frozen=True)
class User:
    """An application user. Its password is only in its secret."""

    virtual_host: str
    tags: Sequence[str]
    permissions: Mapping[str, Mapping[str, str]]


@dataclass(frozen=True)
class Declarations:
    """What one deployment declares. During a roll new agents read the old document, so new fields need defaults."""

    queues: Queues
    virtual_hosts: Mapping[str, VirtualHost] = field(default_factory=dict)
    users: Mapping[str, User] = field(default_factory=dict)

    def caps(self, vhost: str) -> Queues:
        """The queue limits of any virtual host, declared or not."""
        return self.virtual_hosts[vhost].caps if vhost in self.virtual_hosts else self.queues

    def packed(self) -> str:
        """The form that the template and the node table store."""
        return pack(asdict(self))

    @classmethod
    def parse(cls, packed: str) -> Declarations:
        """Raises NotYet for a damaged document, which must never pass for an empty one."""
        try:
            found = unpack(packed)
            vhosts = {name: _virtual_host(one) for name, one in found["virtual_hosts"].items()}
            users = {name: record(User, one) for name, one in found["users"].items()}
            return cls(record(Queues, found["queues"]), vhosts, users)
        except (ValueError, KeyError, TypeError, AttributeError, zlib.error) as error:
            raise NotYet(f"the node table's item {DOCUMENT} is unreadable ({error!r}); deploy a change") from error


def read_only_tag(vhost: str) -> str:
    """The name is percent-encoded, because RabbitMQ splits tags at commas and strips spaces."""
    return READ_ONLY + quote(vhost, safe="")


def _virtual_host(item: Item) -> VirtualHost:
    # Policies are applied in this order. NAME:TYPE must exist before NAME is narrowed to quorum queues, or the other
    # queues would fall to another policy for a moment (settings/live_settings.py).
    found = item.get("policies", {})
    split = {name.rpartition(":")[0] for name in found}
    policies = {name: found[name] for name in sorted(found, key=split.__contains__)}
    return record(VirtualHost, {**item, "caps": record(Queues, item["caps"]), "policies": policies})


@dataclass(frozen=True)
class Revision:
    """The document as one deployment wrote it."""

    id: str
    declared: Declarations
    secret_versions: Mapping[str, str]
    """The version of each user's secret that this deployment stored. A read of AWSCURRENT may not return them yet."""


class DeclarationStore:
    """Reads the document, once for each revision."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._cached: Revision | None = None

    def revision(self) -> Revision | None:
        """None until the first deployment has written one. Raises rather than return an outdated revision."""
        request, cached = self._table.get(REQUEST), self._cached
        if cached and request and request["revision"] == cached.id:
            return cached
        if not (item := self._table.get(DOCUMENT)):
            return None
        self._cached = found = Revision(item["revision"], Declarations.parse(item["document"]), item["secret_versions"])
        return found

    def read(self) -> Declarations | None:
        revision = self.revision()
        return revision.declared if revision else None


def pack(data: Item) -> str:
    """ASCII JSON; compressed if it is long, or if CloudFormation or the CDK would take part of it for a reference."""
    text = json.dumps(data, separators=(",", ":"), sort_keys=True)
    if len(text) <= MAX_READABLE_BYTES and not any(mark in text for mark in ("{{", "${", "#{")):
        return text
    return base64.b64encode(zlib.compress(text.encode())).decode()


def unpack(packed: str) -> Any:
    return json.loads(packed if packed.startswith("{") else zlib.decompress(base64.b64decode(packed)))
