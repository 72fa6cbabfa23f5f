"""Shows that a queue has been deleted, even if it was declared again while no command ran.

The mark is a binding, which RabbitMQ deletes with its queue. Nothing can be published to its exchange.
"""

from collections.abc import Collection
from contextlib import suppress

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.operations.migrate.clusters.sides import PREFIX, Side, remove
from rabbitmq_ec2.operations.migrate.clusters.view import Place

_EXCHANGE = PREFIX + "mark"
_DECLARATION = {"type": "fanout", "durable": True, "internal": True, "auto_delete": True}


def marked(side: Side, places: Collection[Place]) -> set[Place]:
    """Those of these queues that have their mark."""
    found = {
        (vhost, binding["destination"])
        for vhost in {vhost for vhost, _ in places}
        for binding in side.broker.list_if_offered(f"{_path(vhost)}/bindings/source") or ()
    }
    return found.intersection(places)


def mark(side: Side, places: Collection[Place]) -> set[Place]:
    """Mark these queues, and return those that have their mark now."""
    for vhost, queue in sorted(set(places) - marked(side, places)):
        with suppress(Rejected):  # it has just expired, or the administrator has no permissions in its virtual host
            side.broker.change("PUT", _path(vhost), _DECLARATION)
            side.broker.bind(vhost, _EXCHANGE, queue)
    return marked(side, places)


def remove_all(side: Side, vhosts: Collection[str] | None = None) -> None:
    """Remove the marks in these virtual hosts, or in all."""
    for exchange in side.ours("exchanges?columns=vhost,name&disable_stats=true"):
        if exchange["name"] == _EXCHANGE and (vhosts is None or exchange["vhost"] in vhosts):
            remove(side.broker, _path(exchange["vhost"]))


def _path(vhost: str) -> str:
    return f"exchanges/{quoted(vhost)}/{quoted(_EXCHANGE)}"
