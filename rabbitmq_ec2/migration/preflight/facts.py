"""All that preflight's checks look at, read once."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.view import Connection, Place, View, look, published_by
from rabbitmq_ec2.migration.definitions.topology import Difference, compare
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.numbering import current_plan
from rabbitmq_ec2.migration.plan.unmovable import Tie, find_ties
from rabbitmq_ec2.migration.plan.waves import Wave


@dataclass(frozen=True)
class Case:
    """Both clusters before a migration."""

    migration: Migration
    sides: Sides
    source: View
    target: View
    source_overview: Mapping[str, Any]
    target_overview: Mapping[str, Any]
    target_nodes: Sequence[Mapping[str, Any]]
    definitions: Mapping[str, Any]
    """Of the source."""
    exchanges: Sequence[Mapping[str, Any]]
    queues: Sequence[Mapping[str, Any]]
    """Of the source, those that are not durable too."""
    publishers: Sequence[Connection]
    """Connections to the source that have published."""
    limits: Sequence[Mapping[str, Any]]
    """Operator policies of the target."""
    difference: Difference
    plan: Sequence[Wave]
    ties: Sequence[Tie] = ()

    def policy_of(self, queue: Mapping[str, Any]) -> dict[str, Any]:
        """The source's policy for a queue, as the equivalent queue arguments."""
        definition = self._policies.get((queue["vhost"], queue["name"]), {})
        return {f"x-{key}": value for key, value in definition.items()}

    @cached_property
    def _policies(self) -> dict[Place, Mapping[str, Any]]:
        """The definition of each queue's policy."""
        named = {(policy["vhost"], policy["name"]): policy["definition"] for policy in self.definitions["policies"]}
        return {(one["vhost"], one["name"]): named.get((one["vhost"], one.get("policy")), {}) for one in self.queues}

    @cached_property
    def listed(self) -> Mapping[Place, Sequence[str]]:
        """The sheet's queues, each with the services that consume it."""
        return self.migration.queues()

    def owners(self, place: Place) -> str:
        """Who answers for a queue."""
        names = self.listed.get(place, [])
        return ", ".join(sorted({self.migration.services[name].owner for name in names})) or "the source's operator"


def read_case(migration: Migration, sides: Sides) -> Case:
    """Reads both clusters; changes nothing."""
    source, target = sides.source.broker, sides.target.broker
    definitions = listings.definitions(source)[0]
    bindings = listings.bindings(source)[0]  # an export lacks those of exclusive queues
    view = look(sides.source)
    return Case(
        migration=migration,
        sides=sides,
        source=view,
        target=look(sides.target),
        source_overview=source.get("overview?disable_stats=true", dict),
        target_overview=target.get("overview?disable_stats=true", dict),
        target_nodes=target.get("nodes", list),
        definitions=definitions,
        exchanges=source.get("exchanges", list),
        queues=source.get("queues", list),
        publishers=[connection for connection, count in published_by(source) if count],
        limits=target.get("operator-policies", list),
        difference=compare(sides, migration),
        plan=current_plan(migration, sides, bindings, view),
        ties=find_ties(migration, sides.source, bindings, view),
    )
