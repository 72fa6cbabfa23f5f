"""The settings under which a queue deletes messages, from its arguments and the policies that RabbitMQ would choose."""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.limits import DISCARD, FILTER
from rabbitmq_ec2.cluster.overflow import drops_head, is_default_operator_policy
from rabbitmq_ec2.cluster.policy_choice import EXCHANGE, KIND_OF_TYPE, OTHER_QUEUE, QUORUM, Choice, choose, merged
from rabbitmq_ec2.operations.backup.policies import matches
from rabbitmq_ec2.operations.plan.objects import Item, Objects
from rabbitmq_ec2.operations.plan.validation import age_in_milliseconds

LIMITS = ("message-ttl", "expires", "max-length", "max-length-bytes", "max-age")


@dataclass(frozen=True)
class Settings:
    """One way in which the policies may apply to a queue."""

    limits: Mapping[str, float]
    """Each of LIMITS, with times in milliseconds. It is infinite if it is not set."""
    exchange: str | None
    """Where expired and dropped messages go. None if they are deleted: by the cluster's own exchanges, or for lack of
    a route."""
    rejects: bool
    """Whether a full queue refuses publishes, instead of dropping its oldest messages."""
    dead_end: str | None
    """Its own dead-letter exchange, if that has no route."""


class Policies:
    """The policies and operator policies of a broker."""

    def __init__(self, objects: Objects) -> None:
        self._by_kind = {kind: objects.by_vhost(kind) for kind in ("policies", "operator-policies")}
        self._objects = objects
        self._sources = {(key.vhost, one["source"]) for key, one in objects.items["bindings"].items()}

    def choice(self, kind: str, queue: Item) -> Choice:
        """`kind` is `policies` or `operator-policies`."""
        target = KIND_OF_TYPE.get(queue["type"], OTHER_QUEUE)
        return choose(self._by_kind[kind][queue["vhost"]], target, queue["name"], matches)

    def settings(self, queue: Item) -> list[Settings]:
        """Several if policies tie, or if Python cannot run a pattern."""
        return [
            self._settings(queue, regular, operator)
            for regular in self.choice("policies", queue).definitions
            for operator in self.choice("operator-policies", queue).definitions
        ]

    def _settings(self, queue: Item, regular: Item, operator: Item) -> Settings:
        own = {key[2:]: value for key, value in dict(queue.get("arguments") or {}).items() if key.startswith("x-")}
        policy = merged(regular, operator)

        # A stream's policy replaces its argument. For the others, the lower of the two applies.
        sources = [{**own, **regular}, operator] if queue["type"] == "stream" else [own, policy]
        found = [limits_in(source) for source in sources]
        limits = {key: min(one[key] for one in found) for key in LIMITS}

        # A classic queue drops the excess when it starts, despite `reject-publish` (rabbit_amqqueue_process.erl).
        rejects = queue["type"] == "quorum" and {**own, **policy}.get("overflow") == "reject-publish"

        # No listing shows whether a queue is too old to drop its head for a limit alone, so that is assumed.
        operators = self.choice("operator-policies", queue).candidates
        if any(is_default_operator_policy(one["name"]) for one in operators):
            rejects = rejects and not drops_head(dict(queue.get("arguments") or {}), regular, operator, QUORUM)

        exchange = self.exchange(queue["vhost"], {**policy, **own}, is_quorum=queue["type"] == "quorum")
        dead_end = forwarding_exchange({**policy, **own}) if exchange is None else None
        return Settings(limits, exchange, rejects, dead_end)

    def exchange(self, vhost: str, definition: Mapping[str, Any], *, is_quorum: bool) -> str | None:
        """`Settings.exchange` of a queue with these settings."""
        exchange = forwarding_exchange(definition)
        is_held = is_quorum and definition.get("dead-letter-strategy") == "at-least-once"
        return None if exchange and not is_held and self._is_dead_end(vhost, exchange) else exchange

    def _is_dead_end(self, vhost: str, exchange: str) -> bool:
        if (vhost, exchange) in self._sources or vhost in dict(self._objects.unlisted):
            return False

        found = self._objects.get(Key("exchanges", vhost, exchange))
        policies = choose(self._by_kind["policies"][vhost], EXCHANGE, exchange, matches).definitions
        return not found or not any("alternate-exchange" in one for one in (dict(found["arguments"]), *policies))


def limits_in(definition: Mapping[str, Any]) -> dict[str, float]:
    found = {**definition, "max-age": age_in_milliseconds(definition.get("max-age"))}
    return {key: found[key] if isinstance(found.get(key), int) else math.inf for key in LIMITS}


def forwarding_exchange(definition: Mapping[str, Any]) -> str | None:
    exchange: str | None = definition.get("dead-letter-exchange")
    return None if exchange in (FILTER, DISCARD) else exchange
