"""Exports a cluster's durable definitions in a stable order, so that two exports can be compared."""

from __future__ import annotations

import json
from collections import defaultdict
from typing import Any, Callable

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.cluster.backup.findings import DEFINITION, Finding
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.declarations import MANAGED
from rabbitmq_ec2.cluster.limits import DISCARD, FILTER, HOLDING_QUEUES
from rabbitmq_ec2.cluster.rotation import USERS

Item = dict[str, Any]
Definitions = dict[str, list[Item]]

RESTORE_API, DEFINITIONS_API = "message-restore", "message-backup-definitions"
"""Endpoints of the plugin since release 0.4 (plugin/src/backup/message_backup_api.erl). The first is cheap to probe."""

TABLE = "table"
"""An object's arguments with their AMQP types. Only the plugin exports it."""

OVERFLOW_MARK = "dead_letters_overflow"
"""A field of queues from release 0.13 on (plugin/src/compatibility/quorum_compat_maxlen.erl). No client chooses it."""

IDENTITY = {
    "vhosts": ("name",),
    "users": ("name",),
    "exchanges": ("vhost", "name"),
    "queues": ("vhost", "name"),
    "bindings": ("vhost", "source", "destination_type", "destination", "routing_key", "arguments"),
    "policies": ("vhost", "name"),
    "parameters": ("vhost", "component", "name"),
    "global_parameters": ("name",),
    "topic_permissions": ("vhost", "user", "exchange"),
    "permissions": ("vhost", "user"),
}
"""The fields that identify an object, by section. In the order of a restore, which lets applications in last."""

_BUILT_IN = {*HOLDING_QUEUES, DISCARD, FILTER}
_EXCHANGE_FIELDS = "vhost,name,type,durable,auto_delete,internal,arguments"


def cluster_id(broker: Broker) -> str:
    """The ID that RabbitMQ generates when a cluster forms, and stores with the data."""
    return str(broker.get("global-parameters/internal_cluster_id", dict)["value"]).removeprefix("rabbitmq-cluster-id-")


def export(broker: Broker, report: Callable[[Finding], None] | None = None) -> tuple[str, Definitions]:
    """The RabbitMQ version and the definitions, without the temporary queues that come and go with clients.

    What cannot be exported is left out, and given to `report`.
    """
    has_plugin = broker.has(RESTORE_API)
    found = broker.get(DEFINITIONS_API, dict) if has_plugin else _without_plugin(broker)
    if report:
        for finding in found.get("findings", ()):
            report(Finding(**finding))
    found["exchanges"] = [item for item in found["exchanges"] if not item["name"].startswith("amq.")]
    found["queues"] = [item for item in found["queues"] if item["durable"] and not item["name"].startswith("amq.")]
    ends = {(kind, item["vhost"], item["name"]) for kind in ("exchange", "queue") for item in found[f"{kind}s"]}
    found["bindings"] = [
        item
        for item in found["bindings"]
        if all(
            (kind, item["vhost"], name) in ends or (kind == "exchange" and name.startswith("amq."))
            for kind, name in (("exchange", item["source"]), (item["destination_type"], item["destination"]))
        )
    ]
    rings = hash_exchanges(found) if has_plugin else set()
    return found["rabbitmq_version"], {
        section: sorted(found[section], key=lambda item: _sort_key(section, item, rings)) for section in IDENTITY
    }


def hash_exchanges(definitions: Definitions) -> set[tuple[str, str]]:
    """Virtual host and name of the exchanges whose routing depends on the order in which they were bound."""
    return {
        (item["vhost"], item["name"])
        for item in definitions["exchanges"]
        if "x-consistent-hash" in (item.get("type"), dict(item.get("arguments", ())).get("x-delayed-type"))
    }


def _sort_key(section: str, item: Item, rings: set[tuple[str, str]]) -> str:
    """The bindings of one hash ring share a key, so that they keep the order in which the plugin lists them."""
    if section == "bindings" and (item["vhost"], item["source"]) in rings:
        return json.dumps([section, item["vhost"], item["source"]])
    return identity(section, item)


def _without_plugin(broker: Broker) -> Item:
    """RabbitMQ's own export, in which arguments have only the types of JSON."""
    found, unlisted = listings.definitions(broker)
    # RabbitMQ exports the bindings of internal exchanges, but not the exchanges.
    known = {identity("exchanges", item) for item in found["exchanges"]}
    listed = broker.get(f"exchanges?disable_stats=true&columns={_EXCHANGE_FIELDS}", list)
    found["exchanges"] += [item for item in listed if item["internal"] and identity("exchanges", item) not in known]
    found["global_parameters"] = [one for one in found["global_parameters"] if not one["name"].startswith("internal")]
    missing = [
        (vhost, f"bindings: {name}", "RabbitMQ cannot list this exchange's bindings") for vhost, name in unlisted
    ]
    for section in IDENTITY:
        items, found[section] = found[section], []
        for item in items:
            if flaw := listings.unexportable(item):
                names = (item[field] for field in ("name", "user", "source", "destination") if field in item)
                missing.append((item.get("vhost", ""), f"{section}: {' '.join(names)}", flaw))
            else:
                found[section].append(item)
    found["findings"] = [
        {"kind": DEFINITION, "vhost": vhost, "name": name, "reason": why} for vhost, name, why in missing
    ]
    return found


def identity(section: str, item: Item) -> str:
    """Equal for two versions of one object, if both or neither came from the plugin. Otherwise use Index."""
    fields = [TABLE if field == "arguments" and TABLE in item else field for field in IDENTITY[section]]
    return json.dumps([section, *(item[field] for field in fields)], sort_keys=True)


def same(one: Item, other: Item) -> bool:
    """Whether two objects are equal. The types of arguments count only if both have them.

    The tables then decide alone, because RabbitMQ 4.3.9 has changed how it shows a name that is not UTF-8.
    """
    if TABLE in one and TABLE in other:
        return _untyped(one) | {"arguments": one[TABLE]} == _untyped(other) | {"arguments": other[TABLE]}
    return _untyped(one) == _untyped(other)


def _untyped(item: Item) -> Item:
    return {field: value for field, value in item.items() if field not in (TABLE, OVERFLOW_MARK)}


class Index:
    """Finds the counterpart of an object from another export, even if only one of the two has types."""

    def __init__(self, definitions: Definitions) -> None:
        self._items: dict[str, list[Item]] = defaultdict(list)
        for section, items in definitions.items():
            for item in items:
                for key in _keys(section, item):
                    self._items[key].append(item)

    def find(self, section: str, item: Item) -> Item | None:
        """The matching object or None. Bindings that differ only in an argument's type do not match."""
        candidates = (one for key in _keys(section, item) for one in self._items.get(key, ()))
        return next((one for one in candidates if section != "bindings" or same(one, item)), None)


def _keys(section: str, item: Item) -> set[str]:
    return {identity(section, item), identity(section, _untyped(item))}


def identities(definitions: Definitions) -> set[str]:
    return {identity(section, item) for section, items in definitions.items() for item in items}


def has_topology(definitions: Definitions) -> bool:
    """Whether there is a queue or exchange besides those that every virtual host gets."""
    return any(item["name"] not in _BUILT_IN for item in definitions["queues"] + definitions["exchanges"])


def is_managed(user: dict[str, Any]) -> bool:
    """Whether the user's password comes from a secret. Rotation alternates such a user between NAME and NAME-2."""
    return user["name"].removesuffix("-2") in USERS or any(tag.startswith(MANAGED) for tag in user["tags"])
