"""Each shovel takes a connection on both clusters, which counts toward the virtual host's `max-connections`."""

from collections.abc import Iterator

from rabbitmq_ec2.migration.clusters.sides import PREFIX, Side
from rabbitmq_ec2.migration.clusters.view import Connection
from rabbitmq_ec2.migration.preflight.facts import Case
from rabbitmq_ec2.migration.shovel.directions import delay_queues
from rabbitmq_ec2.migration.shovel.renewal import renewable
from rabbitmq_ec2.settings.findings import Finding

MANUAL = "docs/migration.md#connection-limits"


def connection_limits(case: Case) -> Iterator[Finding]:
    """Shovels that use up a limit lock out every application that reconnects."""
    source = _limits(case.sides.source)
    target = source | _limits(case.sides.target)  # `topology` copies a missing limit
    connections = [*_connections(case.sides.source), *_connections(case.sides.target)]

    delaying = delay_queues(case.migration, case.source, case.target, of=case.source)
    without_shovel = {*delaying, *case.source.relayed}
    queues = [one for place, one in case.source.queues.items() if one.is_movable and place not in without_shovel]
    renewed = renewable(case.migration, case.source)

    for vhost in case.migration.vhosts():
        shovels = sum(queue.vhost == vhost for queue in queues)
        renewals = int(vhost in renewed)
        clients = sum(connection.vhost == vhost for connection in connections)

        # A client that restarts often connects before its old connection has closed.
        comfortable = shovels + renewals + 2 * clients
        remedy = f"Raise `max-connections` to {comfortable + 1} or more until the migration ends ({MANUAL})."

        for name, limits, ours in (("source", source, shovels + renewals), ("target", target, shovels)):
            limit = limits.get(vhost, -1)
            if 0 <= limit <= comfortable:
                text = (
                    f"virtual host {vhost} allows {limit} connections on the {name}, and needs up to "
                    f"{ours + clients}: {ours} for the migration and {clients} for today's clients"
                )
                yield Finding("no-go" if limit <= ours + clients else "note", f"the {name}'s operator", text, remedy)


def _limits(side: Side) -> dict[str, int]:
    """By virtual host. A negative one means no limit."""
    values = {item["vhost"]: dict(item["value"]) for item in side.broker.optional_list("vhost-limits")}
    return {vhost: int(value["max-connections"]) for vhost, value in values.items() if "max-connections" in value}


def _connections(side: Side) -> list[Connection]:
    """All but those of the migration's shovels, so the cluster's own shovels count."""
    found = [Connection.of(item) for item in side.broker.get("connections", list) if item.get("user")]
    return [one for one in found if not one.user.startswith(PREFIX) and not one.name.startswith(f"Shovel {PREFIX}")]
