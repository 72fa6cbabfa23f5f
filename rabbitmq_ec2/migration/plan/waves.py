"""Groups services into waves: consumers first, then services that do both, then producers; lowest risk first.

A service moves after the consumers of what it publishes, because the target sends nothing back to consumers on the
source. Services that form a cycle, share a queue or are tied (unmovable.py) move together.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from typing import Any

from rabbitmq_ec2.migration.clusters.view import Place
from rabbitmq_ec2.migration.file.model import ROLES, Migration, Service


@dataclass(frozen=True)
class Wave:
    """Services that move at the same time."""

    number: int
    services: Mapping[str, Service]
    fed: frozenset[Place] = frozenset()
    """The queues that receive what the wave's services publish."""
    all_services: Mapping[str, Service] = field(default_factory=dict, compare=False, repr=False)
    """Those of every wave, which are needed to tell whose a connection is."""

    def queues(self) -> list[Place]:
        """The queues that the wave's services consume."""
        return sorted({(service.vhost, queue) for service in self.services.values() for queue in service.consumes})


def waves(migration: Migration, feeds: Iterable[tuple[Place, Place]], tied: Iterable[Sequence[str]] = ()) -> list[Wave]:
    """Assign every service to a wave. `feeds` pairs each exchange with the queues that it reaches.

    Waves that the migration file numbers come first, so it is enough to number the first few. Among the other
    services, each group in `tied` gets one wave.
    """
    named: dict[int, dict[str, Service]] = {}
    for name, service in migration.services.items():
        named.setdefault(service.wave or 0, {})[name] = service
    rest = named.pop(0, {})
    found = [named[number] for number in sorted(named)]
    current: dict[str, Service] = {}
    fed = queues_by_exchange(feeds)
    size = migration.wave_size
    for group in _groups([*migration.queues().values(), *tied], rest, fed):
        roles = {service.role for service in current.values()}
        if current and (len(current) + len(group) > size or roles != {rest[name].role for name in group}):
            found.append(current)
            current = {}
        current |= {name: rest[name] for name in group}
    return [
        Wave(
            number,
            services,
            frozenset(_reached(_published(services.values()), fed)),
            migration.services,
        )
        for number, services in enumerate([*found, *([current] if current else [])], 1)
    ]


def too_early(plan: Sequence[Wave], feeds: Iterable[tuple[Place, Place]]) -> list[str]:
    """Describe each service that would publish on the target while its consumers are still on the source."""
    moves = {name: wave.number for wave in plan for name in wave.services}
    services = {name: service for wave in plan for name, service in wave.services.items()}
    fed = queues_by_exchange(feeds)
    consumers: dict[Place, list[str]] = defaultdict(list)
    for name, service in services.items():
        for queue in service.consumes:
            consumers[service.vhost, queue].append(name)

    @cache  # thousands of services can share an exchange
    def moving_later(exchanges: frozenset[Place], number: int) -> str:
        reached = {name for queue in _reached(exchanges, fed) for name in consumers[queue]}
        late = sorted(name for name in reached if moves[name] > number)
        more = f" and {len(late) - 3} more" if len(late) > 3 else ""
        return ", ".join(f"{name} (wave {moves[name]})" for name in late[:3]) + more

    return [
        f"{name} (wave {moves[name]}) may publish to {late}, which move later"
        for name, service in services.items()
        if (late := moving_later(_published([service]), moves[name]))
    ]


def _published(services: Iterable[Service]) -> frozenset[Place]:
    return frozenset((service.vhost, exchange) for service in services for exchange in service.publishes)


def queues_by_exchange(feeds: Iterable[tuple[Place, Place]]) -> dict[Place, set[Place]]:
    """Index the pairs of `feeds`."""
    fed: dict[Place, set[Place]] = {}
    for exchange, queue in feeds:
        fed.setdefault(exchange, set()).add(queue)
    return fed


def _reached(exchanges: Iterable[Place], fed: Mapping[Place, set[Place]]) -> set[Place]:
    return set[Place]().union(*(fed.get(exchange, ()) for exchange in exchanges))


def _groups(
    together: Iterable[Sequence[str]], services: Mapping[str, Service], fed: Mapping[Place, set[Place]]
) -> list[list[str]]:
    """Services that must move together, ordered: each after those that consume what it publishes."""
    import networkx  # here, because most commands make no plan and it is slow to import

    # An edge leads to what moves later. Exchanges and queues are nodes too, so that sharing one adds few edges.
    graph = networkx.DiGraph()
    graph.add_nodes_from(services)
    for name, service in services.items():
        graph.add_edges_from((name, ("queue", service.vhost, queue)) for queue in service.consumes)
        graph.add_edges_from((("exchange", service.vhost, exchange), name) for exchange in service.publishes)
    for exchange, queues in fed.items():
        graph.add_edges_from((("queue", *queue), ("exchange", *exchange)) for queue in queues)
    for sharing in together:
        networkx.add_cycle(graph, [name for name in sharing if name in services])

    cycles = networkx.condensation(graph)
    groups = {cycle: sorted(services.keys() & members) for cycle, members in cycles.nodes(data="members")}

    def urgency(cycle: int) -> tuple[Any, ...]:
        ranks = ((ROLES.index(services[name].role), services[name].risk, name) for name in groups[cycle])
        return min(ranks, default=())

    return [groups[cycle] for cycle in networkx.lexicographical_topological_sort(cycles, urgency) if groups[cycle]]


def downstream[T](start: T, after: Mapping[T, set[T]]) -> set[T]:
    """Everything that `start` reaches in one or more steps, which includes `start` only if it is on a cycle."""
    seen, front = set[T](), {start}
    while front := {other for one in front for other in after.get(one, ())} - seen:
        seen |= front
    return seen


def feeds(bindings: Iterable[Mapping[str, str]]) -> set[tuple[Place, Place]]:
    """Pair each exchange with every queue that it reaches, also through other exchanges. Routing keys are ignored."""
    to_queues: dict[Place, set[Place]] = defaultdict(set)
    to_exchanges: dict[Place, set[Place]] = defaultdict(set)
    for binding in bindings:
        if binding["source"]:
            table = to_queues if binding["destination_type"] == "queue" else to_exchanges
            table[binding["vhost"], binding["source"]].add((binding["vhost"], binding["destination"]))
    return {
        (exchange, queue)
        for exchange in {*to_queues, *to_exchanges}
        for reached in {exchange} | downstream(exchange, to_exchanges)
        for queue in to_queues[reached]
    }
