"""Queues whose messages no shovel can move, and the services that must therefore be on the same cluster."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from rabbitmq_ec2.migration.clusters.sides import Side
from rabbitmq_ec2.migration.clusters.view import Place, View
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.recognition import SERVER_NAMED, owners
from rabbitmq_ec2.migration.plan.waves import feeds, queues_by_exchange

Kind = Literal["stream", "subscription", "replies"]


@dataclass(frozen=True)
class Tie:
    """A queue of the source, with the sheet's services at its two ends. Either end may be unknown."""

    kind: Kind
    queue: Place
    readers: frozenset[str]
    writers: frozenset[str]

    @property
    def services(self) -> list[str]:
        """Both ends, sorted."""
        return sorted(self.readers | self.writers)


def client_queues(side: Side) -> set[Place]:
    """The queues that a client takes with it when it leaves."""
    queues = side.broker.get("queues?columns=vhost,name,exclusive,auto_delete&disable_stats=true", list)
    return {(queue["vhost"], queue["name"]) for queue in queues if ends_with_client(queue)}


def ends_with_client(queue: Mapping[str, Any]) -> bool:
    """Whether a listed queue is exclusive, auto-delete or server-named."""
    return bool(queue.get("exclusive") or queue.get("auto_delete") or queue["name"].startswith(SERVER_NAMED))


def is_celery_control(queue: str) -> bool:
    """Whether it carries a Celery worker's remote control commands or events. No task depends on those."""
    return queue.endswith(".pidbox") or queue.startswith("celeryev.")


def find_ties(migration: Migration, source: Side, bindings: Sequence[Mapping[str, Any]], view: View) -> list[Tie]:
    """The ties that the source shows now. Those of a client's own queue disappear when that client moves."""
    fed = feeds(bindings)
    bound = {queue for _, queue in fed}
    consumers, vhosts, reached = migration.queues(), migration.vhosts(), queues_by_exchange(fed)
    written = {
        name: {queue for exchange in service.publishes for queue in reached.get((service.vhost, exchange), ())}
        for name, service in migration.services.items()
    }

    found = []
    for queue in sorted({*view.streams, *client_queues(source)}):
        if queue[0] not in vhosts or is_celery_control(queue[1]):
            continue

        readers = frozenset(consumers.get(queue, ())) | _connected_readers(migration, view, queue)
        if queue in view.streams or queue in bound:
            writers = frozenset(name for name, queues in written.items() if queue in queues)
            found.append(Tie("stream" if queue in view.streams else "subscription", queue, readers, writers))
        else:
            # Only those who are told its name can publish to it: the consumers of its reader's requests.
            requests = {request for reader in readers for request in written[reader]}
            writers = frozenset(name for request in requests for name in consumers.get(request, ()))
            found.append(Tie("replies", queue, readers, writers))
    return found


def _connected_readers(migration: Migration, view: View, queue: Place) -> set[str]:
    return {name for consumer in view.consumers.get(queue, ()) for name in owners(consumer, migration.services)}
