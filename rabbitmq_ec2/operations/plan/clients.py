"""The connections that a deployment closes or refuses, and the messages that it leaves without an owner."""

from collections import Counter
from collections.abc import Iterator, Mapping

from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.declarations import Declarations, VirtualHost
from rabbitmq_ec2.cluster.rabbitmq_versions import numbers
from rabbitmq_ec2.operations.plan.changes import changed_keys
from rabbitmq_ec2.operations.plan.live import Live
from rabbitmq_ec2.operations.plan.model import Change, Effect
from rabbitmq_ec2.operations.plan.rehearsal import Outcome
from rabbitmq_ec2.operations.plan.wording import counted

CLOSES_FOR_ANY_CHANGE = (4, 3, 9)
"""From this release on, RabbitMQ also closes connections for the changes of permissions that the agent lets pass."""


def closed_connections(
    outcome: Outcome, users: Mapping[str, str], rabbitmq: str, live: Live | None
) -> Iterator[Effect]:
    """`users` has the declared user behind each login, and `rabbitmq` is the version that applies the change."""
    losing = set(outcome.losing_access)
    if numbers(rabbitmq) >= CLOSES_FOR_ANY_CHANGE:
        changed = changed_keys(outcome, "permissions")
        losing |= {(key.name, key.vhost) for key in changed if outcome.before.get(key)}
    if live:
        live.prefetch(_connections_of(login) for login, _ in losing)

    counts: dict[tuple[str, str], int | None] = {}
    for login, vhost in sorted(losing):
        listed = live.listing(_connections_of(login)) if live else None
        place = users.get(login, login), vhost
        earlier = counts.get(place, 0)
        counts[place] = (
            None if listed is None or earlier is None else earlier + sum(c["vhost"] == vhost for c in listed)
        )

    allowed = {(users.get(key.name, key.name), key.vhost) for key in outcome.after.items["permissions"]}
    for (user, vhost), count in counts.items():
        if count != 0:
            amount = "any connections" if count is None else counted(count, "connection")
            afterward = "may reconnect" if (user, vhost) in allowed else "cannot reconnect"
            text = f"{amount} of user {user} to {vhost} will be closed, and the user {afterward}"
            yield Effect("connections", vhost, user, count, text)


def _connections_of(login: str) -> str:
    """Unlike the statistics, this has the newest connections."""
    return f"connections/username/{quoted(login)}"


def moved_connections(live: Live | None) -> Effect:
    """For a deployment that replaces the nodes."""
    listed = live.listing("connections?disable_stats=true&columns=vhost") if live else None
    amount = "every connection" if listed is None else f"every connection (now {len(listed):,})"
    text = f"{amount} will be closed when its node is replaced, and a node's classic queues are unavailable meanwhile"
    return Effect("connections", None, "", None if listed is None else len(listed), text)


def exceeded_limits(outcome: Outcome, deployed: Declarations | None, new: Declarations, live: Live) -> Iterator[Effect]:
    """The teams that already use more than a lowered limit allows."""
    earlier = deployed.virtual_hosts if deployed else {}
    lowered = [
        (name, setting, limit)
        for name, vhost in new.virtual_hosts.items()
        for setting, limit in _limits(vhost).items()
        if outcome.before.get(Key("vhosts", name)) and limit < _limits(earlier.get(name)).get(setting, limit + 1)
    ]
    live.prefetch(_LISTINGS[setting].format(quoted(name)) for name, setting, _ in lowered if setting in _LISTINGS)
    live.prefetch_usage(name for name, setting, _ in lowered if setting not in _LISTINGS)

    for name, setting, limit in lowered:
        if (used := _use(name, setting, outcome, live)) > limit:
            text = f"virtual host {name} has {used:,} against its new {setting} of {limit:,}: {_AT_LIMIT[setting]}"
            yield Effect("limit", name, name, None, text)


_LISTINGS = {
    "max_connections": "vhosts/{}/connections?columns=node",
    "max_channels": "vhosts/{}/channels?columns=node",
    "max_consumers": "consumers/{}?columns=channel_details.node",
}

_AT_LIMIT = {
    "max_connections": "new connections will be refused",
    "max_channels": "the connections with the most channels will be closed",
    "max_consumers": "the connections with the most consumers will be closed",
    "max_bytes": "its publishers will be refused",
}


def _limits(vhost: VirtualHost | None) -> dict[str, int]:
    if vhost is None:
        return {}

    found = {**vars(vhost), "max_connections": vhost.limits.get("max-connections")}
    return {setting: found[setting] for setting in _AT_LIMIT if found[setting] is not None}


def _use(vhost: str, setting: str, outcome: Outcome, live: Live) -> int:
    if setting == "max_bytes":
        queues = [one for one in outcome.before.by_vhost("queues")[vhost] if one["type"] != "stream"]
        return sum(usage.message_bytes for one in queues if (usage := live.usage(vhost, one["name"])))

    listed = live.listing(_LISTINGS[setting].format(quoted(vhost))) or []
    if setting == "max_connections":
        return len(listed)

    # The other two apply on each node.
    by_node = Counter(dict(one.get("channel_details") or one).get("node") for one in listed)
    return max(by_node.values(), default=0)


def orphaned_messages(outcome: Outcome, changes: list[Change], live: Live) -> Iterator[Effect]:
    """They are kept, but may have no consumer anymore."""
    orphans = [(one.vhost, one) for one in changes if one.action == "orphan" and one.kind != "exchange" and one.vhost]
    live.prefetch_usage(vhost for vhost, _ in orphans)
    queues = outcome.before.by_vhost("queues")

    for vhost, orphan in orphans:
        names = [orphan.name] if orphan.kind == "queue" else [one["name"] for one in queues[vhost]]
        if count := sum(usage.messages for name in names if (usage := live.usage(vhost, name))):
            place = f"queue {orphan.name} in {vhost}" if orphan.kind == "queue" else f"virtual host {vhost}"
            yield Effect("orphan", vhost, orphan.name, count, f"{place} keeps its {counted(count, 'message')}")
