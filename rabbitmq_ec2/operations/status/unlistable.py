"""Objects that break RabbitMQ's JSON listings. This project reads them anyway; the management UI and others cannot."""

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.errors import Unreachable

MAX_LINES = 20

_QUERIES = {
    "queues": "?disable_stats=true&columns=vhost,name,arguments",
    "exchanges": "?disable_stats=true&columns=vhost,name,arguments",
    "policies": "",
    "operator-policies": "",
    "connections": "?columns=vhost,name,user_provided_name,client_properties",
    "consumers": "?columns=queue,consumer_tag,arguments",
}


def unlistable_warnings(broker: Broker) -> list[str]:
    """One line for each such object."""
    try:
        bindings, unlisted = listings.bindings(broker)
        listed = {kind: broker.get(kind + query, list) for kind, query in _QUERIES.items()}
    except Unreachable as error:
        return [f"objects cannot be checked: {error}"]
    listed["bindings"] = [binding for binding in bindings if binding["source"]]
    lines = [
        f"{listings.describe(kind, item)} can break listings in the management UI and API: {flaw}"
        for kind, items in listed.items()
        for item in items
        if (flaw := listings.breaks_listings(item))
    ]
    lines = [*map(listings.unlisted_text, unlisted), *lines]
    more = [f"and {len(lines) - MAX_LINES} more objects that can break listings"] if len(lines) > MAX_LINES else []
    return lines[:MAX_LINES] + more
