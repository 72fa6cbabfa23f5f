"""Which cluster each service uses, according to its connections and consumers."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass

from rabbitmq_ec2.operations.migrate.clusters.view import Place, View
from rabbitmq_ec2.operations.migrate.file.model import Service
from rabbitmq_ec2.operations.migrate.plan.waves import Wave


@dataclass(frozen=True)
class Progress:
    """A service's clients on each cluster: its connections, or the consumers of its queues under any name."""

    on_source: int
    on_target: int
    unconsumed: Mapping[str, Collection[str]]
    """By side, the queues of the service that nobody consumes there."""

    def missing(self, side: str) -> str:
        """Why the service is not yet on `side` alone; empty if it is."""
        here, there = (self.on_target, self.on_source) if side == "target" else (self.on_source, self.on_target)
        other = "source" if side == "target" else "target"
        if there:
            return f"{there} of its clients are on the {other}" if there > 1 else f"a client of it is on the {other}"
        if not here:
            return "not connected anywhere"
        return f"nobody consumes {', '.join(self.unconsumed[side])}" if self.unconsumed[side] else ""


def progress(name: str, service: Service, source: View, target: View) -> Progress:
    """Count a service's clients on both clusters, and find its queues without a consumer."""
    # A server-named queue has another name after each connection.
    places = [(service.vhost, queue) for queue in service.consumes if not queue.startswith("amq.gen-")]
    unconsumed = {
        side: [queue for vhost, queue in places if not view.consumers.get((vhost, queue))]
        for side, view in (("source", source), ("target", target))
    }
    return Progress(_clients(name, service, source), _clients(name, service, target), unconsumed)


def _clients(name: str, service: Service, view: View) -> int:
    consumers = sum(len(view.consumers.get((service.vhost, queue), ())) for queue in service.consumes)
    return max(consumers, len(view.of(name, service)))


# `battery` is the released parameter name, here and in `waiting`.
def missing(battery: Wave, side: str, source: View, target: View, absent: Collection[str] = ()) -> dict[str, str]:
    """The wave's services that are not on `side` yet, each with the reason. Those in `absent` connect only
    intermittently and are not checked."""
    found = {
        name: progress(name, service, source, target).missing(side)
        for name, service in battery.services.items()
        if name not in absent
    }
    return {name: why for name, why in found.items() if why}


def waiting(battery: Wave, view: View) -> int:
    """The number of messages in the wave's queues."""
    return sum(view.messages.get(place, 0) for place in battery.queues())


def strangers(queues: Collection[Place], services: Mapping[str, Service], view: View) -> dict[str, list[str]]:
    """The names of connections that belong to no service, each with what it consumes other than `queues`."""
    found: dict[str, list[str]] = {}
    for connection in view.connections:
        if not any(connection.belongs_to(name, service) for name, service in services.items()):
            found.setdefault(connection.name, [])
    for (vhost, queue), consumers in view.consumers.items():
        for consumer in consumers:
            if (vhost, queue) not in queues and consumer.name in found:
                found[consumer.name].append(queue)
    return found
