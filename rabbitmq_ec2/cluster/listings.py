"""Listings that one object can break in a way that `Broker.get` cannot repair, and descriptions of such objects.

RabbitMQ fails to format a binding that has both arguments and a `~` in its key
(`rabbit_mgmt_format:pack_binding_props/2`). Before 4.3, that also fails the export of definitions.
"""

from __future__ import annotations

import base64
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from typing import Any

from rabbitmq_ec2.cluster.bert import Escaped
from rabbitmq_ec2.cluster.broker import ALL_OBJECTS_API, Broker, quoted
from rabbitmq_ec2.cluster.errors import ServerError

Item = dict[str, Any]

Exchange = tuple[str, str]
"""Virtual host and name."""

DOT_SEGMENTS = (".", "..")
"""Valid names that no URL can hold."""

TILDE = "it has both arguments and a ~ in its key"

USERS_API = "message-backup-users"
"""An endpoint of the plugin since release 0.14 (plugin/src/backup/message_backup_api.erl)."""

_ALL_OBJECTS = ("vhosts", "queues", "bindings")
_SECTIONS = ("vhosts", "permissions", "topic_permissions", "parameters", "global_parameters", "policies")
_RESOURCE = "disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,exclusive,arguments"
_ENCODED = "Not UTF-8, base64 is: "
_SINGULAR = {"policies": "policy", "operator-policies": "operator policy"}


def quickest(path: str) -> str:
    """The path that `across_vhosts` asks first."""
    return f"{ALL_OBJECTS_API}/{path}" if path.partition("?")[0] in _ALL_OBJECTS else path


def across_vhosts(broker: Broker, path: str) -> list[Item]:
    """A whole collection, with at least what was declared of each object. Needs an administrator.

    RabbitMQ's own listings repeat much work for each virtual host, and with a hundred of those can outlast a request.
    """
    if quickest(path) != path and (found := broker.list_if_offered(quickest(path))) is not None:
        return found
    return list(broker.get(path, list))


def declared_bindings(broker: Broker, sources: Collection[Exchange] | None = None) -> tuple[list[Item], list[Exchange]]:
    """As `bindings`, but quicker, and without those of the default exchange. Needs an administrator."""
    try:
        found, unlisted = across_vhosts(broker, "bindings"), list[Exchange]()
    except ServerError:
        found, unlisted = _bindings_in_parts(broker, sources)
    return [one for one in found if one["source"]], unlisted


def bindings(broker: Broker, sources: Collection[Exchange] | None = None) -> tuple[list[Item], list[Exchange]]:
    """The bindings of at least these exchanges, or of all, and the exchanges whose bindings RabbitMQ cannot list."""
    if (found := _try(broker, "bindings")) is not None:
        return found, []
    return _bindings_in_parts(broker, sources)


def _bindings_in_parts(broker: Broker, sources: Collection[Exchange] | None) -> tuple[list[Item], list[Exchange]]:
    existing = {(one["vhost"], one["name"]) for one in broker.get("exchanges?disable_stats=true&columns=vhost,name")}
    wanted = sorted(one for one in existing if one[1] and (sources is None or one in sources))
    found, unlisted = [], []
    for vhost in dict(wanted):
        if (of_vhost := _try(broker, f"bindings/{quoted(vhost)}")) is not None:
            found += of_vhost
            continue
        for name in (name for place, name in wanted if place == vhost):
            path = f"exchanges/{quoted(vhost)}/{quoted(name)}/bindings/source"
            if name in DOT_SEGMENTS or (of_exchange := _try(broker, path)) is None:
                unlisted.append((vhost, name))
            else:
                found += of_exchange
    return found, unlisted


def unlisted_text(exchange: Exchange) -> str:
    """The message for an exchange whose bindings could not be listed."""
    return (
        f"RabbitMQ cannot list the bindings of exchange {exchange[1]} in {exchange[0]}; "
        "look for one with both arguments and a ~ in its key"
    )


def definitions(broker: Broker) -> tuple[Item, list[Exchange]]:
    """What `/api/definitions` exports, and the exchanges whose bindings are missing from it."""
    try:
        return broker.get("definitions", dict), []
    except ServerError:
        # Users without their hashes would be restored, or migrated, without passwords.
        if (listed_users := _users_without_export(broker)) is None:
            raise
    found: Item = {section: broker.get(section.replace("_", "-"), list) for section in _SECTIONS}
    found["users"] = listed_users
    found["rabbit_version"] = found["rabbitmq_version"] = broker.get("overview?disable_stats=true")["rabbitmq_version"]
    exchanges, queues = (broker.get(f"{kind}?{_RESOURCE}", list) for kind in ("exchanges", "queues"))
    found["exchanges"] = [one for one in exchanges if one["name"] and not one["name"].startswith("amq.")]
    found["queues"] = [one for one in queues if not one.get("exclusive")]
    exclusive = {(one["vhost"], "queue", one["name"]) for one in queues if one.get("exclusive")}
    listed, unlisted = bindings(broker)
    found["bindings"] = [
        one
        for one in listed
        if one["source"] and (one["vhost"], one["destination_type"], one["destination"]) not in exclusive
    ]
    return found, unlisted


def users(broker: Broker) -> list[Item]:
    """Every user, with `password_hash` and `hashing_algorithm`. Needs an administrator."""
    listed = _users_without_export(broker)
    return broker.get("definitions", dict)["users"] if listed is None else listed


def _users_without_export(broker: Broker) -> list[Item] | None:
    """None if only RabbitMQ's export has the hashes: from 4.4 on, without our plugin's backup part."""
    if (listed := broker.list_if_offered(USERS_API)) is not None:
        return listed

    listed = broker.get("users", list)
    return listed if all("password_hash" in user for user in listed) else None


def _try(broker: Broker, path: str) -> list[Item] | None:
    """None if RabbitMQ fails, and empty for what was deleted meanwhile."""
    try:
        return broker.optional_list(path)
    except ServerError:
        return None


def leaves(value: Any) -> Iterator[Any]:
    """All keys and plain values of a listed object."""
    pending = [value]
    while pending:
        value = pending.pop()
        if isinstance(value, dict):
            pending += [*value, *value.values()]
        elif isinstance(value, (list, tuple)):
            pending += value
        else:
            yield value


def flaw(item: Mapping[str, Any]) -> str | None:
    """Why RabbitMQ's JSON listings fail on an object or misrepresent it, if they do."""
    return breaks_listings(item) or _encoded_name(item)


def breaks_listings(item: Mapping[str, Any]) -> str | None:
    """Why an object breaks RabbitMQ's JSON listings, if it does."""
    if item.get("arguments") and "~" in item.get("routing_key", ""):
        return TILDE
    return _escaped(item)


def unexportable(item: Mapping[str, Any]) -> str | None:
    """Why JSON cannot carry an object that RabbitMQ has listed, if it cannot."""
    return _escaped(item) or _encoded_name(item)


def _escaped(item: Mapping[str, Any]) -> str | None:
    return next((leaf.reason for leaf in leaves(item) if isinstance(leaf, Escaped)), None)


def _encoded_name(item: Mapping[str, Any]) -> str | None:
    """Why an object's arguments are not the real ones, if one of their names is not UTF-8.

    From 4.3.9 on, RabbitMQ lists such a name in base64 (`rabbit_misc:amqp_table/1`). A copy would have that text.
    """
    pending = [item.get("arguments")]
    while pending:
        value = pending.pop()
        if isinstance(value, list):
            pending += value
        elif isinstance(value, dict):
            pending += value.values()
            for name in value:
                if isinstance(name, str) and name.startswith(_ENCODED):
                    with suppress(ValueError):  # a client has chosen this very text
                        raw = base64.b64decode(name.removeprefix(_ENCODED))
                        return f"{raw.decode(errors='backslashreplace')} is not UTF-8"
    return None


def describe(kind: str, item: Mapping[str, Any]) -> str:
    """An object's name in messages. `kind` is its collection in the management API."""
    if kind == "bindings":
        name = f"{item['source']} -> {item['destination_type']} {item['destination']} (key {item['routing_key']!r})"
    elif kind == "consumers":
        item = item["queue"]
        name = f"of queue {item['name']}"
    else:
        name = item.get("name") or f"of {item.get('user')}"
    place = f" in {item['vhost']}" if "vhost" in item else ""
    return f"{_SINGULAR.get(kind, kind[:-1])} {name}{place}"
