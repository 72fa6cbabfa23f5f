"""Queues and exchanges whose effective policy differs between a source and a target."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product
from typing import Any

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.operations.migrate.clusters.sides import PREFIX
from rabbitmq_ec2.operations.migrate.definitions.policy_matching import (
    CLASSIC,
    EXCHANGE,
    NEWEST,
    QUORUM,
    STREAM,
    Definitions,
    Matcher,
    Policy,
    Series,
    kind_of,
    merged,
    operator_policies_of,
    relevant,
    series_of,
)
from rabbitmq_ec2.operations.migrate.definitions.policy_translation import NEUTRAL

CLUSTER_DEFAULTS = (
    "Added: the cluster's limits for all queues, and its dead-lettering for quorum queues (docs/queues.md)"
)
"""What `policy_changes` does not repeat for each queue. Its callers print this once."""

_NONE: Policy = {"name": "", "definition": {}}


@dataclass(frozen=True)
class Change:
    """One difference, with all queues, exchanges or policies of a virtual host that have it."""

    vhost: str
    kind: str
    what: str
    names: Sequence[str]

    def labels(self, most: int) -> list[str]:
        """At most that many names, and then the number of the others."""
        more = [f"and {len(self.names) - most:,} more in {self.vhost}"] if len(self.names) > most else []
        return [*(f"{self.kind} {name} in {self.vhost}" for name in self.names[:most]), *more]


class _Broker:
    def __init__(self, regular: Sequence[Policy], operator: Sequence[Policy], series: Series) -> None:
        lasting = [policy for policy in regular if not policy["name"].startswith((PREFIX, *limits.OF_PLUGIN))]
        operator = [policy for policy in operator if not policy["name"].startswith(limits.OF_PLUGIN)]  # see _implied
        self.regular, self.operator = Matcher(lasting, series), Matcher(operator, series)

    def outcomes(self, item: Mapping[str, Any], kind: str) -> tuple[list[dict[str, Any]], set[str]]:
        """Each effective policy that is possible, and the policies whose equal priority makes that several."""
        winners = [one.winners(item["vhost"], kind, item["name"]) or [_NONE] for one in (self.regular, self.operator)]
        found = []
        for regular, operator in product(*winners):
            definition = relevant(merged(regular["definition"], operator["definition"]), kind)
            definition |= _implied(definition, item["arguments"], kind, regular, operator["name"])
            if definition not in found:
                found.append(definition)
        return found, {policy["name"] for tied in winners if len(tied) > 1 and len(found) > 1 for policy in tied}


def policy_changes(
    source: Definitions, regular: Sequence[Policy], operator: Sequence[Policy], kinds: Mapping[tuple[str, str], str]
) -> list[Change]:
    """Compare the source with a target that has these policies, including the cluster's own.

    `kinds` has the target's type for each queue whose type changes, by virtual host and name.
    """
    old = _Broker(source["policies"], operator_policies_of(source), series_of(source))
    new = _Broker(regular, operator, NEWEST)
    defaults = _defaults(regular, operator)
    found = defaultdict(list)
    for noun, item, kind in _resources(source):
        vhost, name = item["vhost"], item["name"]
        new_kind = kind if kind == EXCHANGE else kinds.get((vhost, name), kind)
        (before, tied_before), (after, tied_after) = old.outcomes(item, kind), new.outcomes(item, new_kind)
        added = defaults[vhost, new_kind]
        texts = {_difference(one, other, added) for one, other in product(before, after)} - {""}
        if texts and (tied := tied_before or tied_after):
            what = f"undefined, because policies {', '.join(sorted(tied))} have the same priority"
            found[vhost, noun, what].append(name)
        elif texts:
            found[vhost, noun, texts.pop()].append(name)
    for vhost, name in set().union(*(one.unevaluated for side in (old, new) for one in (side.regular, side.operator))):
        found[vhost, "policy", "unknown, because the pattern cannot be evaluated here"].append(name)
    return [Change(*key, sorted(names)) for key, names in sorted(found.items())]


def cluster_policies(vhost: str, by_name: Mapping[str, limits.Policy]) -> list[Policy]:
    """Policies of the node agent, as an export would list them."""
    return [{**policy, "vhost": vhost, "name": name} for name, policy in by_name.items()]


def _resources(source: Definitions) -> Iterator[tuple[str, Mapping[str, Any], str]]:
    for noun in ("queue", "exchange"):
        for item in source[f"{noun}s"]:
            if not item["name"].startswith((limits.DELAYED, "federation: ", PREFIX)):
                yield noun, item, kind_of(item) if noun == "queue" else EXCHANGE


def _defaults(regular: Iterable[Policy], operator: Iterable[Policy]) -> dict[tuple[str, str], dict[str, Any]]:
    """By virtual host and kind. A stream's cap is not among them, because it discards messages."""
    found: dict[tuple[str, str], dict[str, Any]] = defaultdict(lambda: dict(NEUTRAL))
    for policy in (
        *(policy for policy in regular if policy["name"] == limits.QUORUM_QUEUES and policy["priority"] < 0),
        *(policy for policy in operator if policy["name"] in (limits.QUORUM_QUEUES, limits.CLASSIC_QUEUES)),
    ):
        found[policy["vhost"], policy["apply-to"]] |= policy["definition"]
    return found


def _implied(
    definition: Mapping[str, Any], arguments: Mapping[str, Any], kind: str, regular: Policy, operator: str
) -> dict[str, Any]:
    """What holds without a policy key, where the cluster's operator policies would override it."""
    if kind == STREAM and isinstance(own := arguments.get("x-max-length-bytes"), int):
        # Any policy replaces the argument, except the cluster's cap: there the plugin applies the lower of the two.
        applied = definition.get("max-length-bytes", own)
        is_cap = operator == limits.STREAMS and "max-length-bytes" not in regular["definition"]
        return {"max-length-bytes": min(own, applied) if is_cap else applied}
    if kind not in (CLASSIC, QUORUM):
        return {}
    if asked := arguments.get("x-overflow"):
        # The plugin exempts a drop-head queue from the cluster's operator policy.
        wins = kind == CLASSIC or (asked, operator) == ("drop-head", limits.QUORUM_QUEUES)
        return {"overflow": asked if wins else definition.get("overflow", asked)}
    is_capped = "max-length" in definition or "max-length-bytes" in definition
    return {"overflow": definition.get("overflow", "drop-head")} if is_capped else {}


def _difference(before: Mapping[str, Any], after: Mapping[str, Any], defaults: Mapping[str, Any]) -> str:
    def shown(value: Any) -> str:
        return "unset" if value is None else json.dumps(value, ensure_ascii=False)

    return ", ".join(
        f"{key} {shown(before.get(key))} -> {shown(after.get(key))}"
        for key in sorted({*before, *after})
        if after.get(key) != before.get(key) and (key in before or after[key] != defaults.get(key))
    )
