"""Why RabbitMQ would refuse an object, for the mistakes that can be told without sending it.

RabbitMQ has no dry run. These rules err on the side of accepting, because the deployment asks the broker itself.
"""

import difflib
import re
from collections.abc import Iterator, Mapping
from typing import Any

from rabbitmq_ec2.operations.plan.objects import Item
from rabbitmq_ec2.operations.plan.wording import differences, value

_LEAST = {"expires": 1} | dict.fromkeys(("message-ttl", "max-length", "max-length-bytes", "consumer-timeout"), 0)
_CHOICES = {
    "overflow": ("drop-head", "reject-publish", "reject-publish-dlx"),
    "dead-letter-strategy": ("at-most-once", "at-least-once"),
}
_NAMES = ("alternate-exchange", "dead-letter-exchange", "dead-letter-routing-key")
_OTHER_KEYS = (
    "consumer-disconnected-timeout delayed-retry-max delayed-retry-min delayed-retry-type delivery-limit "
    "federation-upstream federation-upstream-pattern federation-upstream-set initial-cluster-size max-age "
    "max-in-memory-bytes max-in-memory-length member-placement-tag queue-leader-locator queue-master-locator "
    "queue-mode queue-version routing-key shards-per-node stream-filter-size-bytes stream-max-segment-size-bytes "
    "target-group-size"
)
POLICY_KEYS = frozenset({*_LEAST, *_CHOICES, *_NAMES, *_OTHER_KEYS.split()})
"""What RabbitMQ 4.3 and 4.4 and their plugins register as a `policy_validator`."""

_OF_MESSAGE_QUEUES = (
    "x-expires x-message-ttl x-dead-letter-exchange x-dead-letter-routing-key x-max-length x-max-length-bytes "
    "x-single-active-consumer"
)
_COMPARED = {
    "classic": [*_OF_MESSAGE_QUEUES.split(), "x-overflow", "x-max-priority"],
    "quorum": [*_OF_MESSAGE_QUEUES.split(), "x-overflow", "x-dead-letter-strategy", "x-delivery-limit"],
    "stream": ["x-max-length-bytes", "x-stream-max-segment-size-bytes"],
}
"""Arguments that a declaration must repeat (`queue_arguments` of the type's module)."""

_AGE_UNITS = {"s": 1, "m": 60, "h": 3600, "D": 86_400, "M": 30 * 86_400, "Y": 365 * 86_400}


def policy_flaws(definition: Mapping[str, Any]) -> Iterator[str]:
    for key, setting in definition.items():
        if key not in POLICY_KEYS:
            hints = [f"; did you mean {one}?" for one in difflib.get_close_matches(key, sorted(POLICY_KEYS), n=1)]
            yield f"{key} is not a recognized policy key{''.join(hints)}"
        elif not _is_valid(key, setting):
            yield f"{value(setting)} is not a valid {key}"


def queue_flaws(declared: Item, found: Item | None) -> Iterator[str]:
    """`declared` has the type that RabbitMQ would give it."""
    if found is None:
        for argument, setting in declared["arguments"].items():
            if argument.startswith("x-") and not _is_valid(argument.removeprefix("x-"), setting):
                yield f"{value(setting)} is not a valid {argument}"
        return

    # `relaxed_checks_on_redeclaration` in userdata/rabbitmq/rabbitmq.conf
    if (found["type"], declared["type"]) == ("quorum", "classic"):
        yield from _inequivalence(found, declared, [], _OF_MESSAGE_QUEUES.split())
    else:
        yield from _inequivalence(found, declared, ["type", "durable", "auto_delete"], _COMPARED.get(found["type"], []))


def exchange_flaws(declared: Item, found: Item) -> Iterator[str]:
    yield from _inequivalence(found, declared, ["type", "durable", "auto_delete", "internal"], ["alternate-exchange"])


def age_in_milliseconds(max_age: Any) -> int | None:
    """None unless it is a stream's `max-age`, such as `7D`."""
    found = re.fullmatch(r"(\d+)([smhDMY])", max_age) if isinstance(max_age, str) else None
    return int(found[1]) * _AGE_UNITS[found[2]] * 1000 if found else None


def _is_valid(key: str, setting: Any) -> bool:
    if key in _LEAST:
        return type(setting) is int and setting >= _LEAST[key]
    if key in _CHOICES:
        return setting in _CHOICES[key]
    if key == "max-age":
        return age_in_milliseconds(setting) is not None
    return key not in _NAMES or isinstance(setting, str)


def _inequivalence(found: Item, declared: Item, fields: list[str], arguments: list[str]) -> Iterator[str]:
    def compared(item: Item) -> Item:
        given = dict(item.get("arguments") or {})
        return {name: item.get(name) for name in fields} | {name: given.get(name) for name in arguments}

    if changed := differences(compared(found), compared(declared)):
        yield f"it exists with other properties, which cannot change ({changed}). Use a policy or a new name"
