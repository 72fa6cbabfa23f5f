"""Which policy RabbitMQ applies to a queue or exchange (`rabbit_policy.erl`, 3.8 to 4.4)."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

import regex  # type: ignore[import-untyped]

from rabbitmq_ec2.cluster.rabbitmq_versions import NEWEST_POLICY_SERIES
from rabbitmq_ec2.migration.clusters.delivery_limits import POLICY as LIFTED_LIMIT

Definitions = Mapping[str, Any]
"""A definitions export, as `/api/definitions` returns it."""

Policy = Mapping[str, Any]
"""An entry of an export's `policies`."""

Series = tuple[int, int]

CLASSIC, QUORUM, STREAM, EXCHANGE = "classic_queues", "quorum_queues", "streams", "exchanges"
KINDS = (QUORUM, STREAM, EXCHANGE, CLASSIC)
"""What a policy can apply to, by its `apply-to` value."""

NEWEST: Series = NEWEST_POLICY_SERIES

MATCH_SECONDS = 1.0
"""For one name. A pattern that needs more is backtracking exponentially."""

OF_MIRRORS = ("ha-", "queue-mode", "queue-master-locator", "queue-version")
"""Prefixes of the policy keys that configure how a classic queue is mirrored, placed and stored."""

_MIRRORING = {"ha-mode", "ha-params", "ha-sync-mode", "ha-promote-on-shutdown", "ha-promote-on-failure"}
_CLASSIC_ONLY = {*_MIRRORING, "max-priority", "queue-mode", "queue-master-locator"}
_STREAM_ONLY = {"max-age", "stream-max-segment-size-bytes", "initial-cluster-size"}
_QUORUM_TUNING = {"max-in-memory-length", "max-in-memory-bytes", "target-group-size"}
_POISON = {"delivery-limit", "dead-letter-strategy"}
_REMOVAL = {"expires", "message-ttl", "dead-letter-exchange", "dead-letter-routing-key", "max-length", "overflow"}
_OF_QUEUES = (*OF_MIRRORS, *_STREAM_ONLY, *_QUORUM_TUNING, *_POISON, *_REMOVAL)
_OF_QUEUES += ("queue-", "stream-", "consumer-", "delayed-retry-")


def series_of(definitions: Definitions) -> Series:
    """Of the exporting broker. A file that does not say is taken for the newest series that accepts its policies."""
    if found := re.match(r"(\d{1,3})\.(\d{1,3})", str(definitions.get("rabbit_version"))):
        return int(found[1]), int(found[2])
    return (3, 13) if any("ha-mode" in policy["definition"] for policy in definitions["policies"]) else NEWEST


def kind_of(queue: Mapping[str, Any]) -> str:
    """`type` is an alias such as quorum, or in some releases a module name such as rabbit_quorum_queue."""
    named = str(queue["arguments"].get("x-queue-type") or queue.get("type"))
    return QUORUM if "quorum" in named else STREAM if "stream" in named else CLASSIC


def unsupported(kind: str, series: Series) -> set[str]:
    """A queue ignores a whole policy that has one of these keys (`unsupported_policies` of its type's module)."""
    since_until = {
        CLASSIC: [
            (_STREAM_ONLY, series >= (3, 9)),
            (_POISON, series >= (3, 10)),
            (_QUORUM_TUNING, series >= (3, 12)),
            ({"queue-leader-locator"}, (3, 9) <= series < (4, 0)),
        ],
        QUORUM: [(_CLASSIC_ONLY | _STREAM_ONLY, True), ({"message-ttl", "queue-leader-locator"}, series < (3, 10))],
        STREAM: [(_CLASSIC_ONLY | _QUORUM_TUNING | _POISON | _REMOVAL, True)],
        EXCHANGE: [],
    }
    return {key for keys, holds in since_until[kind] if holds for key in keys}


def reach(policy: Policy, series: Series) -> set[str]:
    """The kinds that a policy applies to where its pattern matches."""
    named = {"all": KINDS, "queues": (CLASSIC, QUORUM, STREAM)}.get(policy["apply-to"], (policy["apply-to"],))
    return {kind for kind in KINDS if kind in named and unsupported(kind, series).isdisjoint(policy["definition"])}


def relevant(definition: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """Without the mirroring keys, and the keys that only the other of queues and exchanges reads."""
    ignored = _OF_QUEUES if kind == EXCHANGE else (*OF_MIRRORS, "alternate-exchange")
    return {key: value for key, value in definition.items() if not key.startswith(ignored)}


def merged(regular: Mapping[str, Any], operator: Mapping[str, Any]) -> dict[str, Any]:
    """The effective definition (`merge_policy_value` in `rabbit_policies.erl` and `rabbit_quorum_queue.erl`)."""
    result = {**regular, **operator}
    for key in regular.keys() & operator.keys():
        both = regular[key], operator[key]
        if all(isinstance(value, int) for value in both):
            is_unlimited = key == "delivery-limit" and min(both) < 0
            result[key] = max(both) if is_unlimited or key in ("target-group-size", "delayed-retry-min") else min(both)
    return result


def operator_policies_of(definitions: Definitions) -> list[Policy]:
    """All but a migration's own. An export has them as parameters, in some releases with pairs in place of objects."""
    found: list[Policy] = []
    for one in definitions["parameters"]:
        if one["component"] == "operator_policy" and not one["name"].startswith(LIFTED_LIMIT):
            policy = {"vhost": one["vhost"], "name": one["name"], "apply-to": "all", "priority": 0} | dict(one["value"])
            found.append(policy | {"definition": dict(policy["definition"])})
    return found


class Matcher:
    """A broker's regular policies, or its operator policies.

    `unevaluated` collects the virtual host and name of those whose PCRE pattern Python cannot run. They match nothing.
    """

    def __init__(self, policies: Iterable[Policy], series: Series) -> None:
        self.unevaluated: set[tuple[str, str]] = set()
        self._ranked: dict[tuple[str, str], list[tuple[Policy, Any]]] = defaultdict(list)
        for policy in sorted(policies, key=lambda policy: (-policy["priority"], policy["name"])):
            try:
                pattern = regex.compile(policy["pattern"].encode())  # RabbitMQ matches bytes, too
            except regex.error, ValueError, OverflowError, RecursionError:
                self.unevaluated.add((policy["vhost"], policy["name"]))
                continue
            for kind in reach(policy, series):
                self._ranked[policy["vhost"], kind].append((policy, pattern))

    def winners(self, vhost: str, kind: str, name: str) -> list[Policy]:
        """The matching policies with the highest priority. Which of several RabbitMQ applies is undefined."""
        found: list[Policy] = []
        for policy, pattern in self._ranked[vhost, kind]:
            if found and policy["priority"] < found[0]["priority"]:
                break
            if (vhost, policy["name"]) in self.unevaluated:
                continue
            try:
                if pattern.search(name.encode(), timeout=MATCH_SECONDS):
                    found.append(policy)
            except TimeoutError:
                self.unevaluated.add((vhost, policy["name"]))
        return found
