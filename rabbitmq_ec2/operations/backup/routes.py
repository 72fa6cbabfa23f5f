"""Follows bindings and alternate exchanges, within the definitions of one virtual host."""

from collections import defaultdict
from collections.abc import Collection

from rabbitmq_ec2.cluster.backup.definitions import Definitions
from rabbitmq_ec2.operations.backup.policies import may_match


def upstream(definitions: Definitions, *, queues: Collection[str] = (), exchanges: Collection[str] = ()) -> set[str]:
    """`exchanges`, and every exchange from which a message can reach one of them or one of `queues`."""
    sources: dict[tuple[str, str], set[str]] = defaultdict(set)
    for binding in definitions["bindings"]:
        sources[binding["destination_type"], binding["destination"]].add(binding["source"])
    for exchange in definitions["exchanges"]:
        if isinstance(alternate := dict(exchange.get("arguments", ())).get("alternate-exchange"), str):
            sources["exchange", alternate].add(exchange["name"])
    found: set[str] = set()
    new = set(exchanges).union(*(sources["queue", name] for name in queues))
    while new:
        found |= new
        new = {source for name in new for source in sources["exchange", name]} - found
    return found


def downstream(definitions: Definitions, exchanges: Collection[str], keys: Collection[str]) -> set[str]:
    """The queues that a message with one of these routing keys may reach. Without keys, it may have any.

    Only direct and topic exchanges are evaluated. All other types are assumed to match every binding.
    """
    declared = {item["name"]: item for item in definitions["exchanges"]}
    types = {"amq.direct": "direct", "amq.topic": "topic"} | {name: item["type"] for name, item in declared.items()}

    queues: set[str] = set()
    seen: set[str] = set()
    waiting = set(exchanges)
    while waiting:
        name = waiting.pop()
        seen.add(name)
        if not name:
            queues.update(keys or (item["name"] for item in definitions["queues"]))

        for binding in definitions["bindings"]:
            if binding["source"] == name and _may_route(types.get(name), binding.get("routing_key"), keys):
                reached = queues if binding["destination_type"] == "queue" else waiting
                reached.add(binding["destination"])

        arguments = dict(declared.get(name, {}).get("arguments", ()))
        if isinstance(alternate := arguments.get("alternate-exchange"), str):
            waiting.add(alternate)
        waiting -= seen
    return queues


def _may_route(exchange_type: str | None, binding_key: str | None, keys: Collection[str]) -> bool:
    if binding_key is None or not keys:
        return True

    if exchange_type == "topic":
        # A key needs all the literal words. Ignoring their positions can only add queues.
        words = set(binding_key.split(".")) - {"*", "#"}
        return any(words.issubset(key.split(".")) for key in keys)

    return exchange_type != "direct" or binding_key in keys


def with_policy_routes(definitions: Definitions) -> Definitions:
    """Adds a binding for each alternate exchange that a policy may set, whatever the policy's priority."""
    bindings = list(definitions["bindings"])
    for policy in definitions["policies"]:
        alternate = dict(policy["definition"]).get("alternate-exchange")
        if alternate and policy.get("apply-to", "all") in ("all", "exchanges"):
            bindings += [
                {"source": exchange["name"], "destination_type": "exchange", "destination": alternate}
                for exchange in definitions["exchanges"]
                if may_match(policy["pattern"], exchange["name"])
            ]
    return definitions | {"bindings": bindings}
