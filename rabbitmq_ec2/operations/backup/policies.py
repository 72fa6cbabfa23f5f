"""Works out which policies would apply to a queue, before they or the queue exist."""

from collections import defaultdict

import regex  # type: ignore[import-untyped]

from rabbitmq_ec2.cluster.backup.definitions import Definitions, Item
from rabbitmq_ec2.cluster.limits import Policy
from rabbitmq_ec2.cluster.policy_choice import KIND_OF_TYPE, OTHER_QUEUE, choose

MATCH_SECONDS = 1.0
"""The time limit for matching one name. A pattern that needs more is backtracking exponentially."""


def policy_in(section: str, item: Item) -> Item | None:
    """A policy or operator policy in the form that the management API lists; None for any other definition."""
    if section != "policies" and item.get("component") != "operator_policy":
        return None
    policy = {"apply-to": "all", "priority": 0, **item, **dict(item.get("value", ()))}
    return policy | {"definition": dict(policy["definition"])}


def may_match(pattern: str, name: str) -> bool:
    """True also if Python cannot tell."""
    return matches({"pattern": pattern}, name) is not False


def matches(policy: Policy, name: str) -> bool | None:
    """None if Python cannot tell."""
    try:
        return bool(regex.search(policy["pattern"].encode(), name.encode(), timeout=MATCH_SECONDS))  # as RabbitMQ does
    except regex.error, ValueError, OverflowError, RecursionError, TimeoutError:  # PCRE has more syntax
        return None


class Policies:
    """The policies and operator policies among some definitions."""

    def __init__(self, definitions: Definitions) -> None:
        self._found: dict[tuple[str, str], list[Item]] = defaultdict(list)
        for section in ("policies", "parameters"):
            for policy in filter(None, (policy_in(section, item) for item in definitions[section])):
                self._found[section, policy["vhost"]].append(policy)

    def settings(self, queue: Item) -> list[Item]:
        """The queue's arguments without their `x-`, and the definitions that apply. Policies that tie all count."""
        kind = KIND_OF_TYPE.get(queue.get("type", ""), OTHER_QUEUE)
        found = [{key[2:]: value for key, value in dict(queue.get("arguments", ())).items() if key.startswith("x-")}]
        for section in ("policies", "parameters"):
            choice = choose(self._found[section, queue["vhost"]], kind, queue["name"], matches)
            found += [policy["definition"] for policy in choice.candidates]
        return found
