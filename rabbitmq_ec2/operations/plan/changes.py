"""One line for each object that a deployment creates, changes, deletes, adopts or orphans."""

from collections.abc import Iterator, Mapping

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.declarations import MANAGED, Declarations
from rabbitmq_ec2.cluster.rotation import login_names
from rabbitmq_ec2.operations.plan.broker_copy import ADMINISTRATOR
from rabbitmq_ec2.operations.plan.model import Action, Change
from rabbitmq_ec2.operations.plan.objects import KINDS, Item
from rabbitmq_ec2.operations.plan.rehearsal import Outcome, declared_keys
from rabbitmq_ec2.operations.plan.wording import differences, settings, value

NOUNS = {
    "vhosts": "virtual host",
    "vhost-limits": "limit",
    "users": "user",
    "permissions": "permission",
    "policies": "policy",
    "operator-policies": "operator policy",
    "exchanges": "exchange",
    "queues": "queue",
    "bindings": "binding",
}

_USUAL = {"durable": True, "auto_delete": False, "internal": False}


def user_names(*revisions: Declarations | None) -> dict[str, str]:
    """The declared user behind each login."""
    return {login: user for one in revisions if one for user in one.users for login in login_names(user)}


def changed_keys(outcome: Outcome, kind: str) -> list[Key]:
    before, after = outcome.before.items[kind], outcome.after.items[kind]
    return sorted(key for key in before.keys() | after.keys() if before.get(key) != after.get(key))


def changes_of(outcome: Outcome, deployed: Declarations | None, declared: Declarations) -> list[Change]:
    """By virtual host, and then the users with their permissions."""
    users, wanted, known = user_names(deployed, declared), declared_keys(declared), declared_keys(deployed)

    found: dict[Key, Change] = {}
    for kind in KINDS:
        for key in changed_keys(outcome, kind):
            if key in wanted or not _comes_with_virtual_host(key, outcome, declared):
                found |= _difference(key, outcome.before.get(key), outcome.after.get(key), users)

    for key in wanted - known - found.keys():
        if item := outcome.before.get(key):
            found[key] = _change("adopt", key, item, "exists already, and is now declared")

    for key in set(outcome.ledger.orphans(declared)) & known:
        if item := outcome.before.get(key):
            found[key] = _change("orphan", key, item, "is no longer declared, and stays until you delete it")

    for key, detail in _only_declared(deployed, declared):
        details = [found[key].detail, detail] if key in found else [detail]
        found[key] = _change(found[key].action if key in found else "update", key, {}, ", ".join(details))

    return [found[key] for key in sorted(found, key=_position)]


def _position(key: Key) -> tuple[bool, str, int, str]:
    if key.kind in ("users", "permissions"):
        return True, key.name, KINDS.index(key.kind), key.vhost
    return False, key.vhost, KINDS.index(key.kind), key.name


def _comes_with_virtual_host(key: Key, outcome: Outcome, declared: Declarations) -> bool:
    """The dead-letter queues, caps and so on that the cluster gives every virtual host, when it first gets them."""
    if key.kind == "users" or outcome.before.get(key):
        return False
    if key.kind == "permissions":
        return key.name == ADMINISTRATOR

    vhost = declared.virtual_hosts.get(key.vhost)
    own_limits = {limits.DELIVERY_LIMIT + name for name in vhost.delivery_limits} if vhost else set()
    is_set_up = outcome.before.get(Key("operator-policies", key.vhost, limits.QUORUM_QUEUES))
    return not is_set_up and key.name not in own_limits


def _difference(key: Key, before: Item | None, after: Item | None, users: Mapping[str, str]) -> dict[Key, Change]:
    """Both logins of a user that is being rotated give the same line."""
    if key.kind in ("users", "permissions"):
        key = key._replace(name=users.get(key.name, key.name))

    if before and after:
        detail = differences(_fields(key.kind, before), _fields(key.kind, after))
        return {key: _change("update", key, after, detail)} if detail else {}

    item = after or before or {}
    return {key: _change("create" if after else "delete", key, item, settings(_fields(key.kind, item)))}


def _change(action: Action, key: Key, item: Item, detail: str) -> Change:
    if key.kind == "bindings":
        name = f"{item['source']} -> {item['destination_type']} {item['destination']}"
        detail = detail if action != "adopt" else f"key {value(item['routing_key'])} {detail}"
    else:
        name = key.name or key.vhost
    return Change(action, NOUNS[key.kind], key.vhost or None, name, detail)


def _fields(kind: str, item: Item) -> Item:
    """What a reviewer would look at, flattened."""
    match kind:
        case "vhosts":
            tags = {name: _tagged(item, prefix) for name, prefix in limits.LIMIT_TAGS.items()}
            fields = {"owner": item.get("description"), "default_queue_type": item.get("default_queue_type"), **tags}
        case "vhost-limits":
            fields = {"value": item["value"]}
        case "users":
            fields = {"tags": [tag for tag in item["tags"] if not tag.startswith(MANAGED)] or None}
        case "permissions":
            fields = {right: item[right] for right in ("configure", "write", "read")}
        case "policies" | "operator-policies":
            fields = {name: item[name] for name in ("pattern", "apply-to", "priority")} | dict(item["definition"])
        case "bindings":
            fields = {"key": item["routing_key"], "arguments": item["arguments"] or None}
        case _:
            unusual = {name: item[name] for name, usual in _USUAL.items() if item.get(name, usual) != usual}
            fields = {"type": item["type"], **unusual, **dict(item["arguments"]), "x-queue-type": None}
    return {name: setting for name, setting in fields.items() if setting is not None}


def _tagged(vhost: Item, prefix: str) -> int | str | None:
    numbers = [tag.removeprefix(prefix) for tag in vhost.get("tags") or () if tag.startswith(prefix)]
    return next((int(number) if number.isdecimal() else number for number in numbers), None)


def _only_declared(deployed: Declarations | None, declared: Declarations) -> Iterator[tuple[Key, str]]:
    """Changes that are not in RabbitMQ, or that the line of a new virtual host stands for."""
    users, vhosts = (deployed.users, deployed.virtual_hosts) if deployed else ({}, {})

    for name, user in declared.users.items():
        if name in users and (old := users[name].virtual_host) != user.virtual_host:
            yield Key("users", "", name), f"virtual host in its secret {value(old)} -> {value(user.virtual_host)}"

    for name, vhost in declared.virtual_hosts.items():
        if name in vhosts:
            before, after = ({"monitored queues": list(one.monitored_queues)} for one in (vhosts[name], vhost))
            detail = differences(before, after)
        else:
            own = {key: limit for key, limit in vars(vhost.caps).items() if limit != getattr(declared.queues, key)}
            detail = settings(own | ({} if vhost.dead_lettering else {"dead_lettering": False}))
        if detail:
            yield Key("vhosts", name), detail
