"""The objects in a broker at one moment."""

from collections import defaultdict
from dataclasses import dataclass, field, replace
from typing import Any, Self

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.node.reconcile.topology import binding_key
from rabbitmq_ec2.operations.plan.live import Live

Item = dict[str, Any]

_LISTINGS = {
    "vhosts": "vhosts?disable_stats=true",
    "vhost-limits": "vhost-limits",
    "users": "users?columns=name,tags",
    "permissions": "permissions",
    "policies": "policies",
    "operator-policies": "operator-policies",
    "exchanges": "exchanges?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments",
    "queues": "queues?disable_stats=true&columns=vhost,name,type,durable,auto_delete,exclusive,arguments",
}

KINDS = (*_LISTINGS, "bindings")
"""Collections of the management API."""


@dataclass
class Objects:
    """Items as the management API lists them, but with one item for each limit. Replace an item to change it."""

    items: dict[str, dict[Key, Item]] = field(default_factory=lambda: {kind: {} for kind in KINDS})
    unlisted: frozenset[listings.Exchange] = frozenset()
    """The exchanges whose bindings RabbitMQ cannot list."""
    is_whole: bool = False
    """Whether they were read from the broker. Otherwise, what applications have declared is missing."""

    def get(self, key: Key) -> Item | None:
        return self.items[key.kind].get(key)

    def put(self, kind: str, item: Item) -> None:
        self.items[kind][key_of(kind, item)] = item

    def copy(self) -> Self:
        return replace(self, items={kind: dict(items) for kind, items in self.items.items()})

    def by_vhost(self, kind: str) -> dict[str, list[Item]]:
        """Any other virtual host has an empty list."""
        found = defaultdict(list)
        for key, item in self.items[kind].items():
            found[key.vhost].append(item)
        return found


def key_of(kind: str, item: Item) -> Key:
    """As in the agents' ledger."""
    match kind:
        case "bindings":
            return binding_key(item["vhost"], item)
        case "vhosts":
            return Key(kind, item["name"])
        case "users":
            return Key(kind, "", item["name"])
        case "permissions":
            return Key(kind, item["vhost"], item["user"])
        case _:
            return Key(kind, item["vhost"], item["name"])


def read_objects(live: Live) -> Objects:
    """One request for each kind, whatever the number of teams. Raises Unreachable."""
    paths = [*_LISTINGS.values(), "bindings"]
    live.prefetch(map(listings.quickest, paths))
    if live.broker.list_if_offered(listings.quickest(_LISTINGS["vhosts"])) is None:
        live.prefetch(paths)  # RabbitMQ's own listings are too slow to read in turn

    listed = {kind: listings.across_vhosts(live.broker, path) for kind, path in _LISTINGS.items()}
    listed["bindings"], unlisted = listings.declared_bindings(live.broker)

    listed["vhosts"] = [one for one in listed["vhosts"] if "name" in one]  # missing while it is being deleted
    listed["vhost-limits"] = [
        {"vhost": one["vhost"], "name": name, "value": value}
        for one in listed["vhost-limits"]
        for name, value in dict(one["value"]).items()
    ]

    objects = Objects(unlisted=frozenset(unlisted), is_whole=True)
    for kind, items in listed.items():
        for item in items:
            objects.put(kind, item)
    return objects
