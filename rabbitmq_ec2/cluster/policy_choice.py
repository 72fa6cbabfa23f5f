"""Which policy RabbitMQ applies to a queue or exchange (`rabbit_policy.erl`, 3.8 to 4.4).

RabbitMQ chooses one regular policy and one operator policy, both by the same rule, and merges their definitions.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from typing import Any, NamedTuple, Optional

from rabbitmq_ec2.cluster.limits import Policy
from rabbitmq_ec2.cluster.rabbitmq_versions import NEWEST_POLICY_SERIES

Series = tuple[int, int]

Matches = Callable[[Policy, str], Optional[bool]]
"""Whether a policy's pattern matches a name. None if that is unknown, because Python cannot run every PCRE pattern."""

CLASSIC, QUORUM, STREAM, EXCHANGE = "classic_queues", "quorum_queues", "streams", "exchanges"
KINDS = (QUORUM, STREAM, EXCHANGE, CLASSIC)
"""What a policy can apply to, by its `apply-to` value."""

OTHER_QUEUE = "queues"
"""The kind of a queue whose type is unknown, or is none of RabbitMQ's three."""

KIND_OF_TYPE = {"classic": CLASSIC, "quorum": QUORUM, "stream": STREAM}
"""By a queue's `type` in the management API."""

_MIRRORING = {"ha-mode", "ha-params", "ha-sync-mode", "ha-promote-on-shutdown", "ha-promote-on-failure"}
_CLASSIC_ONLY = {*_MIRRORING, "max-priority", "queue-mode", "queue-master-locator"}
STREAM_ONLY = {"max-age", "stream-max-segment-size-bytes", "initial-cluster-size"}
QUORUM_TUNING = {"max-in-memory-length", "max-in-memory-bytes", "target-group-size"}
POISON = {"delivery-limit", "dead-letter-strategy"}
REMOVAL = {"expires", "message-ttl", "dead-letter-exchange", "dead-letter-routing-key", "max-length", "overflow"}


class Choice(NamedTuple):
    """The policies of which RabbitMQ applies one."""

    winners: list[Policy]
    """The matching policies with the highest priority. Which of several RabbitMQ applies is undefined."""
    uncertain: list[Policy]
    """Those that would win or tie if their patterns matched, which is unknown."""

    @property
    def candidates(self) -> list[Policy]:
        return [*self.uncertain, *self.winners]

    @property
    def definitions(self) -> list[dict[str, Any]]:
        """Every definition that may be in effect. An empty one stands for no policy."""
        found = [dict(policy["definition"]) for policy in self.candidates]
        return found if self.winners else [*found, {}]


def choose(
    policies: Iterable[Policy], kind: str, name: str, matches: Matches, series: Series = NEWEST_POLICY_SERIES
) -> Choice:
    """Chooses among the regular policies, or the operator policies, of the virtual host of a queue or exchange.

    `kind` is one of KINDS, or OTHER_QUEUE. `matches` is not asked about a policy that could not win.
    """
    choice = Choice([], [])
    for policy in sorted(policies, key=_priority, reverse=True):
        if choice.winners and _priority(policy) < _priority(choice.winners[0]):
            break
        if not applies_to(policy, kind, series):
            continue

        is_match = matches(policy, name)
        if is_match is None:
            choice.uncertain.append(policy)
        elif is_match:
            choice.winners.append(policy)
    return choice


def matches_with_re(policy: Policy, name: str) -> bool | None:
    """A matcher for nodes, which lack `regex`. It has no time limit, and would misread a class like `[[:digit:]]`."""
    pattern = policy["pattern"]
    if "[:" in pattern:
        return None

    try:
        return bool(re.search(pattern.encode(), name.encode()))  # RabbitMQ matches bytes, too
    except (re.error, ValueError, OverflowError, RecursionError):
        return None


def applies_to(policy: Policy, kind: str, series: Series = NEWEST_POLICY_SERIES) -> bool:
    """Whether a policy applies to this kind of object where its pattern matches."""
    names = ("all", kind) if kind == EXCHANGE else ("all", "queues", kind)
    is_named = policy.get("apply-to", "all") in names
    return is_named and unsupported(kind, series).isdisjoint(dict(policy["definition"]))


@cache
def unsupported(kind: str, series: Series) -> frozenset[str]:
    """A queue ignores a whole policy that has one of these keys (`unsupported_policies` of its type's module)."""
    since_until = {
        CLASSIC: [
            (STREAM_ONLY, series >= (3, 9)),
            (POISON, series >= (3, 10)),
            (QUORUM_TUNING, series >= (3, 12)),
            ({"queue-leader-locator"}, (3, 9) <= series < (4, 0)),
        ],
        QUORUM: [(_CLASSIC_ONLY | STREAM_ONLY, True), ({"message-ttl", "queue-leader-locator"}, series < (3, 10))],
        STREAM: [(_CLASSIC_ONLY | QUORUM_TUNING | POISON | REMOVAL, True)],
    }
    return frozenset(key for keys, holds in since_until.get(kind, ()) if holds for key in keys)


def merged(regular: Mapping[str, Any], operator: Mapping[str, Any]) -> dict[str, Any]:
    """The effective definition (`merge_policy_value` in `rabbit_policies.erl` and `rabbit_quorum_queue.erl`)."""
    result = {**regular, **operator}
    for key in regular.keys() & operator.keys():
        both = regular[key], operator[key]
        if all(isinstance(value, int) for value in both):
            is_unlimited = key == "delivery-limit" and min(both) < 0
            result[key] = max(both) if is_unlimited or key in ("target-group-size", "delayed-retry-min") else min(both)
    return result


def _priority(policy: Policy) -> float:
    priority: float = policy.get("priority", 0)
    return priority
