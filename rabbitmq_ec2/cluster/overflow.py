"""Which full queues drop their oldest messages (docs/queues.md#full-queues).

The plugin decides that for a queue that exists (quorum_compat_maxlen.erl). This predicts it for a migration or a plan.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rabbitmq_ec2.cluster.limits import CLASSIC_QUEUES, DELIVERY_LIMIT, DISCARD, FILTER, QUORUM_QUEUES
from rabbitmq_ec2.cluster.policy_choice import CLASSIC, QUORUM

_LENGTHS = ("max-length", "max-length-bytes")


def is_default_operator_policy(name: str) -> bool:
    """Whether a queue that asks for drop-head gets it, although this operator policy says `reject-publish`."""
    return name in (QUORUM_QUEUES, CLASSIC_QUEUES) or name.startswith(DELIVERY_LIMIT)


def has_own_exchange(settings: Mapping[str, Any]) -> bool:
    """Whether a queue's arguments name a dead-letter exchange other than the cluster's."""
    return settings.get("x-dead-letter-exchange") not in (None, FILTER, DISCARD)


def drops_head(arguments: Mapping[str, Any], policy: Mapping[str, Any], caps: Mapping[str, Any], kind: str) -> bool:
    """Whether a new queue does so under the cluster's operator policy.

    `policy` is the definition of its regular policy, and `caps` that of the operator policy.
    """
    settings = {f"x-{key}": value for key, value in policy.items()} | dict(arguments)
    if "x-overflow" in settings:
        is_of_policy = policy.get("overflow") == "drop-head" and kind == QUORUM  # it outranks the argument
        return is_of_policy or settings["x-overflow"] == "drop-head"

    if has_own_exchange(settings):
        return kind == CLASSIC and any(f"x-{key}" in settings for key in _LENGTHS)

    asked = {key: arguments[f"x-{key}"] for key in _LENGTHS if isinstance(arguments.get(f"x-{key}"), int)}
    return any(limit <= caps.get(key, limit) for key, limit in asked.items())
