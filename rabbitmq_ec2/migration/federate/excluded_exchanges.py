"""Which exchanges must not be federated.

With federation, every queue behind an exchange gets each message on both clusters, but has consumers on only one. An
exchange that is left out loses nothing, because the shovels move its queues' messages. So a doubt is reason enough.
"""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from typing import Any

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.migration.clusters.delivery_limits import POLICY as LIFTED_LIMIT
from rabbitmq_ec2.migration.clusters.sides import PREFIX, Side, Sides
from rabbitmq_ec2.migration.clusters.view import Place
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.unmovable import ends_with_client
from rabbitmq_ec2.migration.plan.waves import downstream

PLAIN_TYPES = ("direct", "fanout", "topic", "headers")
"""These route at once, the same way on both clusters, and to every binding that matches."""

FILLED = 0.5
"""The share of the cluster's cap for all queues from which a queue counts as about to refuse copies."""

_LIMITS = {"max-length": "messages", "max-length-bytes": "message_bytes"}
"""Each with the statistic that it limits."""

_CLUSTER_CAPS = (limits.QUORUM_QUEUES, limits.CLASSIC_QUEUES, limits.DELIVERY_LIMIT, LIFTED_LIMIT)
"""Name prefixes of the operator policies that only repeat the cluster's cap."""

_OF_MIGRATION = ("federation: ", PREFIX)

Item = Mapping[str, Any]


def harmful_copies(migration: Migration, sides: Sides, exchanges: Collection[Place]) -> dict[Place, str]:
    """Those of `exchanges` whose copies would do harm on either cluster, each with one reason."""
    found: dict[Place, str] = {}
    for side in (sides.source, sides.target):
        routes = _Routes(migration, side)
        for exchange in exchanges:
            if reason := next(routes.harms(exchange), None):
                found.setdefault(exchange, reason)
    return dict(sorted(found.items()))


class _Routes:
    """Where one cluster's exchanges can route. Routing keys are ignored."""

    def __init__(self, migration: Migration, side: Side) -> None:
        self._services = migration.services
        self._consumers = migration.queues()
        self._is_target = side.name == "target"
        self._exchanges = _by_place(side, "exchanges?disable_stats=true")
        self._queues = _by_place(side, "queues?disable_stats=true")
        self._counts = _by_place(side, "queues?columns=vhost,name,messages,message_bytes")
        self._policies = _by_place(side, "policies")
        self._operator_policies = _by_place(side, "operator-policies")

        self._to_queues: dict[Place, set[Place]] = defaultdict(set)
        self._to_exchanges: dict[Place, set[Place]] = defaultdict(set)
        self._with_tilde: set[Place] = set()
        for binding in side.bindings(migration.vhosts()):
            self._add(binding)
        for place, exchange in self._exchanges.items():
            if alternate := self._settings(exchange).get("alternate-exchange"):
                self._to_exchanges[place].add((place[0], str(alternate)))

    def harms(self, exchange: Place) -> Iterator[str]:
        yield from self._of_link(exchange)

        for reached in sorted({exchange} | downstream(exchange, self._to_exchanges)):
            kind = self._exchanges.get(reached, {}).get("type")
            if kind and kind not in PLAIN_TYPES:
                yield f"{reached[1]} has the type {kind}, which could divert, delay or repeat messages for a link"
            for queue in sorted(self._to_queues[reached] & self._queues.keys()):
                yield from self._of_idle_queue(queue)
                yield from self._of_duplicates(queue)

    def _add(self, binding: Item) -> None:
        if binding["source"].startswith(_OF_MIGRATION) or binding["destination"].startswith(_OF_MIGRATION):
            return

        source = (binding["vhost"], binding["source"])
        routes = self._to_queues if binding["destination_type"] == "queue" else self._to_exchanges
        routes[source].add((binding["vhost"], binding["destination"]))
        if "~" in binding.get("routing_key", ""):
            self._with_tilde.add(source)

    def _of_link(self, place: Place) -> Iterator[str]:
        exchange = self._exchanges.get(place, {})
        if exchange.get("internal"):
            yield "it is internal, so a link cannot publish to it"

        for (_, feeder), fed in self._to_exchanges.items():
            if place in fed:
                yield f"exchange {feeder} routes to it, so copies could multiply, and would name the wrong exchange"

        settings = self._settings(exchange)
        upstream = settings.get("federation-upstream-set") or settings.get("federation-upstream")
        if self._is_target and upstream and not str(upstream).startswith(PREFIX):
            yield f"the link would replace its own upstream {upstream}"

        if place in self._with_tilde:
            yield "a binding key has a ~, with which a link's binding would break the source's listings"

    def _of_idle_queue(self, place: Place) -> Iterator[str]:
        queue = self._queues[place]
        if queue.get("type") == "stream":
            return

        # Also without a TTL of its own: no listing shows whether publishers set one on their messages.
        settings = self._settings(queue)
        if settings.get("dead-letter-exchange") not in (None, limits.FILTER, limits.DISCARD):
            yield f"queue {place[1]} has a dead-letter exchange, which could get copies of finished work"

        name = queue.get("operator_policy") or ""
        caps = self._operator_policies.get((place[0], name), {}).get("definition", {})
        for limit, statistic in _LIMITS.items():
            if limit in settings or (limit in caps and not name.startswith(_CLUSTER_CAPS)):
                yield f"queue {place[1]} has a {limit}, and copies would fill it"
            elif limit in caps and self._counts.get(place, {}).get(statistic, 0) > FILLED * caps[limit]:
                yield f"queue {place[1]} is over {FILLED:.0%} of the cluster's {limit}, and copies would fill it"

    def _of_duplicates(self, place: Place) -> Iterator[str]:
        if ends_with_client(self._queues[place]):
            return

        if place not in self._consumers:
            yield f"queue {place[1]} would get duplicates, and no service of the migration file consumes it"
        for name in self._consumers.get(place, ()):
            if not self._services[name].idempotent:
                yield f"{name} would get duplicates, and the migration file does not say that it is idempotent"

    def _settings(self, item: Item) -> dict[str, Any]:
        """The policy and arguments of a queue or exchange, as policy keys."""
        policy = self._policies.get((item.get("vhost", ""), item.get("policy") or ""), {})
        arguments = {key.removeprefix("x-"): value for key, value in (item.get("arguments") or {}).items()}
        return {**policy.get("definition", {}), **arguments}


def _by_place(side: Side, path: str) -> dict[Place, Item]:
    return {(item["vhost"], item["name"]): item for item in side.broker.optional_list(path)}
