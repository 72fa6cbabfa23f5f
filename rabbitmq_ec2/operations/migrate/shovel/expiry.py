"""Names the source's queues that have expired while their publishers still need them.

Only a consumer or a shovel keeps a queue with `expires`, and only a running command starts a shovel.
"""

from rabbitmq_ec2.operations.migrate.clusters.view import View
from rabbitmq_ec2.operations.migrate.file.model import Migration


def expired_queues(migration: Migration, source: View, target: View) -> list[str]:
    """A warning for each. The bindings went with the queue, so any publisher in its virtual host may have fed it."""
    publishing = {one.vhost for name, one in migration.services.items() if one.publishes and source.of(name, one)}
    expiring = {place for place, queue in target.queues.items() if queue.expires and queue.is_movable}
    gone = expiring.intersection(migration.queues(), target.consumers) - source.queues.keys()
    return [
        f"queue {name} in {vhost} has expired on the source, with any backlog, and misses what is published there. "
        "Move its publishers now, or declare and bind it on the source again while `migrate run` is running."
        for vhost, name in sorted(gone)
        if vhost in publishing
    ]
