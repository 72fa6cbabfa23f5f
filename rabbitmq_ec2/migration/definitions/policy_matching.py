"""Which of the policies in a definitions export apply to a queue or exchange."""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

import regex  # type: ignore[import-untyped]

from rabbitmq_ec2.cluster.policy_choice import (
    CLASSIC,
    EXCHANGE,
    KINDS,
    POISON,
    QUORUM,
    QUORUM_TUNING,
    REMOVAL,
    STREAM,
    STREAM_ONLY,
    Series,
    applies_to,
    choose,
)
from rabbitmq_ec2.cluster.rabbitmq_versions import NEWEST_POLICY_SERIES
from rabbitmq_ec2.migration.clusters.delivery_limits import POLICY as LIFTED_LIMIT

Definitions = Mapping[str, Any]
"""A definitions export, as `/api/definitions` returns it."""

Policy = Mapping[str, Any]
"""An entry of an export's `policies`."""

NEWEST: Series = NEWEST_POLICY_SERIES

MATCH_SECONDS = 1.0
"""For one name. A pattern that needs more is backtracking exponentially."""

OF_MIRRORS = ("ha-", "queue-mode", "queue-master-locator", "queue-version")
"""Prefixes of the policy keys that configure how a classic queue is mirrored, placed and stored."""

_OF_QUEUES = (*OF_MIRRORS, *STREAM_ONLY, *QUORUM_TUNING, *POISON, *REMOVAL)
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


def reach(policy: Policy, series: Series) -> set[str]:
    """The kinds that a policy applies to where its pattern matches."""
    return {kind for kind in KINDS if applies_to(policy, kind, series)}


def relevant(definition: Mapping[str, Any], kind: str) -> dict[str, Any]:
    """Without the mirroring keys, and the keys that only the other of queues and exchanges reads."""
    ignored = _OF_QUEUES if kind == EXCHANGE else (*OF_MIRRORS, "alternate-exchange")
    return {key: value for key, value in definition.items() if not key.startswith(ignored)}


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
        self._series = series
        self._policies: dict[str, list[Policy]] = defaultdict(list)
        self._patterns: dict[str, Any] = {}
        for policy in sorted(policies, key=lambda policy: policy["name"]):
            self._policies[policy["vhost"]].append(policy)
            try:
                self._patterns[policy["pattern"]] = regex.compile(policy["pattern"].encode())  # RabbitMQ matches bytes
            except regex.error, ValueError, OverflowError, RecursionError:
                self.unevaluated.add((policy["vhost"], policy["name"]))

    def winners(self, vhost: str, kind: str, name: str) -> list[Policy]:
        """The matching policies with the highest priority. Which of several RabbitMQ applies is undefined."""
        return choose(self._policies[vhost], kind, name, self._matches, self._series).winners

    def _matches(self, policy: Policy, name: str) -> bool | None:
        key = policy["vhost"], policy["name"]
        if key in self.unevaluated:
            return None

        try:
            return bool(self._patterns[policy["pattern"]].search(name.encode(), timeout=MATCH_SECONDS))
        except TimeoutError:
            self.unevaluated.add(key)
            return None
