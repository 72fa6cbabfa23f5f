"""The source's clients that belong to no service, which decide whether the drain may end."""

from collections.abc import Collection
from dataclasses import replace

from rabbitmq_ec2.operations.migrate.clusters.connection_names import is_instance_of
from rabbitmq_ec2.operations.migrate.clusters.sides import Side
from rabbitmq_ec2.operations.migrate.clusters.view import Connection, View, published_by
from rabbitmq_ec2.operations.migrate.file.model import Migration


def without(ignored: Collection[str], view: View) -> View:
    """Leave out the connections that have one of these names, users or IP addresses."""

    def is_ignored(one: Connection) -> bool:
        host = one.address.partition(" -> ")[0].rpartition(":")[0].strip("[]")
        return any(text in (one.user, one.name, host) or is_instance_of(one.name, text) for text in ignored if text)

    return replace(view, connections=[one for one in view.connections if not is_ignored(one)])


def unlisted_clients(migration: Migration, side: Side, view: View) -> tuple[list[str], list[str]]:
    """Describe those in the sheet's virtual hosts: first the ones that may be publishers, and then the others."""
    vhosts = migration.vhosts()
    services = migration.services.items()
    unlisted = [
        connection
        for connection in view.connections
        if connection.vhost in vhosts and not any(connection.belongs_to(name, one) for name, one in services)
    ]
    if not unlisted:
        return [], []

    # RabbitMQ counts publishes by channel, and the other protocols have none.
    publishing = {one.address for one, count in published_by(side.broker) if count or not one.has_channels}
    publishers = {_described(one) for one in unlisted if one.address in publishing}
    return sorted(publishers), sorted(set(map(_described, unlisted)) - publishers)


def _described(connection: Connection) -> str:
    return f"{connection.name} (user {connection.user})"
