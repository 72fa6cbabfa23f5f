"""Queues and exchanges whose effective settings, from policies and arguments, differ between a source and a target."""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import product
from typing import Any

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.cluster.inheritance import with_inherited
from rabbitmq_ec2.cluster.overflow import drops_head, is_default_operator_policy
from rabbitmq_ec2.cluster.policy_choice import CLASSIC, EXCHANGE, QUORUM, STREAM, Series, merged
from rabbitmq_ec2.migration.clusters.sides import PREFIX
from rabbitmq_ec2.migration.definitions.drops import HEADER_BYTES, LENGTHS, LIFETIMES, dropping_keys
from rabbitmq_ec2.migration.definitions.policy_matching import (
    NEWEST,
    Definitions,
    Matcher,
    Policy,
    kind_of,
    operator_policies_of,
    relevant,
    series_of,
)
from rabbitmq_ec2.migration.definitions.policy_translation import NEUTRAL

CLUSTER_DEFAULTS = (
    "Added: the cluster's limits for all queues, and its dead-lettering for quorum queues (docs/queues.md)"
)
"""What `policy_changes` does not repeat for each queue. Its callers print this once."""

_NONE: Policy = {"name": "", "definition": {}}


@dataclass(frozen=True, order=True)
class Change:
    """One difference, with all queues, exchanges or policies of a virtual host that have it."""

    vhost: str
    kind: str
    what: str
    names: Sequence[str] = ()
    drops: bool = False
    """Whether the target would drop confirmed messages that the source keeps."""
    is_refused: bool = False
    """Whether the target refuses to create these streams, because they ask for more than its limit, or only an age."""

    def labels(self, most: int) -> list[str]:
        """At most that many names, and then the number of the others."""
        more = [f"and {len(self.names) - most:,} more in {self.vhost}"] if len(self.names) > most else []
        return [*(f"{self.kind} {name} in {self.vhost}" for name in self.names[:most]), *more]


class _Broker:
    def __init__(
        self, regular: Sequence[Policy], operator: Sequence[Policy], series: Series, *, inherits: bool = False
    ) -> None:
        defaults = [policy for policy in regular if inherits and policy["name"] == limits.QUORUM_QUEUES]
        self._inherited = {(policy["vhost"], QUORUM): policy["definition"] for policy in defaults}

        lasting = [policy for policy in regular if not policy["name"].startswith((PREFIX, *limits.OF_PLUGIN))]
        operator = [policy for policy in operator if not policy["name"].startswith(limits.OF_PLUGIN)]  # see _implied
        self.regular, self.operator = Matcher(lasting, series), Matcher(operator, series)

    def outcomes(self, item: Mapping[str, Any], kind: str) -> tuple[list[dict[str, Any]], set[str]]:
        """Each effective policy that is possible, and the policies whose equal priority makes that several."""
        winners = [one.winners(item["vhost"], kind, item["name"]) or [_NONE] for one in (self.regular, self.operator)]
        found = []
        for regular, operator in product(*winners):
            own = with_inherited(item["name"], regular["definition"], self._inherited.get((item["vhost"], kind), {}))
            definition = relevant(merged(own, operator["definition"]), kind)
            definition |= _of_arguments(definition, item["arguments"], kind)
            definition |= _implied(definition, item["arguments"], kind, regular, operator)
            if definition not in found:
                found.append(definition)
        return found, {policy["name"] for tied in winners if len(tied) > 1 and len(found) > 1 for policy in tied}

    def refuses_stream(self, item: Mapping[str, Any], settings: Mapping[str, Any]) -> bool:
        """Takes one of its `outcomes` (check/1 in plugin/src/compatibility/quorum_compat_stream.erl)."""
        asked = item["arguments"].get("x-max-length-bytes")
        if isinstance(asked, int):
            return bool(asked > settings.get("max-length-bytes", asked))

        regular, operator = (one.winners(item["vhost"], STREAM, item["name"]) for one in (self.regular, self.operator))
        has_size = any("max-length-bytes" in policy["definition"] for policy in regular)
        return "max-age" in settings and not has_size and [policy["name"] for policy in operator] == [limits.STREAMS]


def policy_changes(
    source: Definitions,
    regular: Sequence[Policy],
    operator: Sequence[Policy],
    kinds: Mapping[tuple[str, str], str],
    *,
    inherits: bool = False,
    moves_messages: bool = False,
) -> list[Change]:
    """Compare the source with a target that has these policies, including the cluster's own.

    `kinds` has the target's type for each queue whose type changes, by virtual host and name.
    `inherits` says whether its queues keep the cluster's dead-lettering under a policy that names no exchange.
    """
    old = _Broker(source["policies"], operator_policies_of(source), series_of(source))
    new = _Broker(regular, operator, NEWEST, inherits=inherits)
    defaults = _defaults(regular, operator)
    found: dict[Change, list[str]] = defaultdict(list)
    for noun, item, kind in _resources(source):
        vhost, name = item["vhost"], item["name"]
        new_kind = kind if kind == EXCHANGE else kinds.get((vhost, name), kind)
        (before, tied_before), (after, tied_after) = old.outcomes(item, kind), new.outcomes(item, new_kind)
        added = defaults[vhost, new_kind]
        growth = HEADER_BYTES if moves_messages and new_kind == QUORUM else 0
        differences = [_difference(one, other, new_kind, added, growth) for one, other in product(before, after)]
        texts = {text for text, _ in differences} - {""}
        if not texts:
            continue

        tied = ", ".join(sorted(tied_before or tied_after))
        what = f"undefined, because policies {tied} have the same priority" if tied else texts.pop()
        drops = any(is_dropping for _, is_dropping in differences)
        is_refused = drops and new_kind == STREAM and new.refuses_stream(item, after[0])
        found[Change(vhost, noun, what, drops=drops, is_refused=is_refused)].append(name)

    for vhost, name in set().union(*(one.unevaluated for side in (old, new) for one in (side.regular, side.operator))):
        found[Change(vhost, "policy", "unknown, because the pattern cannot be evaluated here")].append(name)
    return sorted(replace(change, names=sorted(names)) for change, names in found.items())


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


def _of_arguments(definition: Mapping[str, Any], arguments: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """A queue's own dead-letter exchange outranks its policies', and of two limits the lower applies."""
    if kind == EXCHANGE:
        return {}
    if kind == STREAM:  # its policies outrank its arguments
        return {"max-age": definition.get("max-age", arguments["x-max-age"])} if "x-max-age" in arguments else {}

    keys = (*LENGTHS, *LIFETIMES, "delivery-limit") if kind == QUORUM else (*LENGTHS, *LIFETIMES)
    asked = {key: arguments[f"x-{key}"] for key in keys if isinstance(arguments.get(f"x-{key}"), int)}
    found = merged(asked, definition)

    if "x-dead-letter-exchange" in arguments:
        found["dead-letter-exchange"] = arguments["x-dead-letter-exchange"]
    return found


def _implied(
    definition: Mapping[str, Any], arguments: Mapping[str, Any], kind: str, regular: Policy, operator: Policy
) -> dict[str, Any]:
    """What holds without a policy key, where the cluster's operator policies would override it."""
    if kind == STREAM and isinstance(own := arguments.get("x-max-length-bytes"), int):
        # Any policy replaces the argument, except the cluster's cap: there the plugin applies the lower of the two.
        applied = definition.get("max-length-bytes", own)
        is_cap = operator["name"] == limits.STREAMS and "max-length-bytes" not in regular["definition"]
        return {"max-length-bytes": min(own, applied) if is_cap else applied}
    if kind not in (CLASSIC, QUORUM):
        return {}

    # The plugin exempts a queue that drops its oldest messages from the cluster's own operator policies.
    is_default = is_default_operator_policy(operator["name"])
    if is_default and drops_head(arguments, regular["definition"], operator["definition"], kind):
        return {"overflow": "drop-head"}

    if asked := arguments.get("x-overflow"):
        return {"overflow": asked if kind == CLASSIC else definition.get("overflow", asked)}
    is_capped = not definition.keys().isdisjoint(LENGTHS)
    return {"overflow": definition.get("overflow", "drop-head")} if is_capped else {}


def _difference(
    before: Mapping[str, Any], after: Mapping[str, Any], kind: str, defaults: Mapping[str, Any], added_bytes: int
) -> tuple[str, bool]:
    """The changed keys as text, and whether one drops messages. A default that does not is left out."""

    def shown(value: Any) -> str:
        return "unset" if value is None else json.dumps(value, ensure_ascii=False)

    has_dead_lettering = "dead-letter-exchange" in after
    dropping = set(dropping_keys(before, after, kind, has_dead_lettering=has_dead_lettering, added_bytes=added_bytes))

    def change(key: str) -> str:
        counts_headers = added_bytes and key == "max-length-bytes" and key in dropping
        remark = " including properties and headers" if counts_headers else ""
        return f"{key} {shown(before.get(key))} -> {shown(after.get(key))}{remark}"

    changed = {key for key in {*before, *after} if after.get(key) != before.get(key)}
    named = dropping | {key for key in changed if key in before or after[key] != defaults.get(key)}
    return ", ".join(map(change, sorted(named))), bool(dropping)
