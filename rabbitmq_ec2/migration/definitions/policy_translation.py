"""Policies that keep their meaning on a cluster of this project, where durable classic queues become quorum queues."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from rabbitmq_ec2.cluster import limits
from rabbitmq_ec2.cluster.policy_choice import CLASSIC, KINDS, QUORUM, unsupported
from rabbitmq_ec2.migration.clusters.delivery_limits import POLICY as LIFTED_LIMIT
from rabbitmq_ec2.migration.clusters.sides import PREFIX
from rabbitmq_ec2.migration.definitions.policy_matching import (
    NEWEST,
    OF_MIRRORS,
    Definitions,
    Policy,
    reach,
    relevant,
    series_of,
)
from rabbitmq_ec2.settings.rules.teams import RESERVED_POLICIES

NEUTRAL = {"queue-leader-locator": "balanced"}
"""The cluster's default, which every queue type accepts. RabbitMQ refuses a policy with an empty definition."""

TO_QUORUM = "Changed for quorum queues"
_SHIELD = "Changed: a placeholder definition keeps policies of lower priority from applying"


def is_ours(definitions: Definitions) -> bool:
    """Whether a cluster of this project made the export."""
    return any(policy["name"] == "holding-queues" for policy in definitions["policies"])


class Translation:
    """`policies` replace those of the export, except a cluster's own. `notes` lists names by what happened to them.

    Streams, exchanges and queues that stay classic keep their policy. So do converted queues, unless a policy told
    classic from quorum queues by type: on the target it applies to both.
    """

    def __init__(self, definitions: Definitions) -> None:
        self.policies: list[Policy] = []
        self.notes: dict[str, list[str]] = defaultdict(list)
        self._series = series_of(definitions)
        skipped = RESERVED_POLICIES if is_ours(definitions) else set()
        by_vhost = defaultdict(list)
        for policy in sorted(definitions["policies"], key=lambda policy: policy["name"]):
            if policy["name"] not in skipped and not policy["name"].startswith(
                (PREFIX, LIFTED_LIMIT, *limits.OF_PLUGIN)
            ):
                by_vhost[policy["vhost"]].append(policy)
        for policies in by_vhost.values():
            self._translate(self._in_range(policies))

    def _in_range(self, policies: Sequence[Policy]) -> Sequence[Policy]:
        """The cluster's own policies must stay below and above the others."""
        found = sorted({policy["priority"] for policy in policies})
        if found[0] >= 0 and found[-1] < limits.ABOVE_TEAMS:
            return policies
        self.notes["Changed: policy priorities are renumbered from 0, in the same order"].append(
            f"in {policies[0]['vhost']}"
        )
        return [{**policy, "priority": found.index(policy["priority"])} for policy in policies]

    def _translate(self, policies: Sequence[Policy]) -> None:
        taken = RESERVED_POLICIES | {policy["name"] for policy in policies}
        lowest: dict[str, int] = {}
        for policy in policies:
            for kind in reach(policy, self._series):
                if relevant(policy["definition"], kind):
                    priority: int = policy["priority"]
                    lowest[kind] = min(priority, lowest.get(kind, priority))
        for policy in policies:
            label = f"policy {policy['name']} in {policy['vhost']}"
            for key in policy["definition"]:
                if key.startswith(OF_MIRRORS):
                    self.notes["Left out: for classic queues only"].append(f"{key} of {label}")
            made: list[Policy] = []
            for apply_to, definition in self._parts(policy, lowest):
                name = policy["name"]
                if made or name in RESERVED_POLICIES:
                    while name in taken:
                        name += f"-{apply_to.removesuffix('_queues')}"
                    taken.add(name)
                if not definition:
                    self.notes[_SHIELD].append(f"policy {name} in {policy['vhost']}")
                made.append({**policy, "name": name, "apply-to": apply_to, "definition": definition or dict(NEUTRAL)})
            self.policies += made
            if not made:
                self.notes["Left out: policies that would have no effect"].append(label)
            elif [(one["name"], one["apply-to"]) for one in made] != [(policy["name"], policy["apply-to"])]:
                parts = ", ".join(f"{one['name']} for {one['apply-to']}" for one in made)
                self.notes[TO_QUORUM].append(f"{label}: now {parts}")

    def _parts(self, policy: Policy, lowest: Mapping[str, int]) -> Iterator[tuple[str, dict[str, Any]]]:
        """The policy whole if possible, otherwise one for each kind: only quorum queues accept our dead-lettering.

        `lowest` is the lowest priority that sets anything, by kind. An empty part is needed only to outrank that.
        """
        before = reach(policy, self._series)
        wanted = before | {QUORUM} if CLASSIC in before else before
        kept = {key: value for key, value in policy["definition"].items() if not key.startswith(OF_MIRRORS)}
        whole = {**policy, "definition": kept}
        if kept and wanted and reach(whole, NEWEST) == wanted and not limits.hides_dead_lettering("", whole):
            yield policy["apply-to"], kept
            return
        for kind in (kind for kind in KINDS if kind in wanted):
            refused = unsupported(kind, NEWEST)
            definition = {key: value for key, value in relevant(kept, kind).items() if key not in refused}
            origins = before & ({CLASSIC, QUORUM} if kind == QUORUM else {kind})
            if definition or any(lowest[origin] <= policy["priority"] for origin in origins & lowest.keys()):
                yield kind, definition
