"""Where the exchanges of one virtual host send a message, as far as that follows from its routing key."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from rabbitmq_ec2.cluster.policy_choice import EXCHANGE, choose
from rabbitmq_ec2.operations.backup.policies import matches
from rabbitmq_ec2.operations.plan.broker_copy import PREDECLARED
from rabbitmq_ec2.operations.plan.objects import Item, Objects

DELAYED_TYPE = "x-delayed-message"


class Destination(NamedTuple):
    kind: str
    """`queue` or `exchange`."""
    name: str


@dataclass(frozen=True)
class Traffic:
    """The messages with one routing key, or with `is_pattern`, with every key that a topic pattern matches.

    `binding` is one that they are known to match, on an exchange of a type that routes by more than the key.
    """

    key: str
    is_pattern: bool = False
    binding: Mapping[str, Any] = field(default_factory=dict)


ANYTHING = Traffic("#", is_pattern=True)


class Routing:
    """The exchanges and bindings of one virtual host."""

    def __init__(self, exchanges: list[Item], policies: list[Item], bindings: list[Item]) -> None:
        self._exchanges = {one["name"]: one for one in exchanges}
        self._policies = policies
        self._bindings: dict[str, list[Item]] = defaultdict(list)
        for binding in bindings:
            self._bindings[binding["source"]].append(binding)
        self.bound = set(map(destination_of, bindings))
        self.delayed = sorted(name for name, one in self._exchanges.items() if one["type"] == DELAYED_TYPE)

    def exchanges(self) -> list[str]:
        return sorted(self._exchanges)

    def type_of(self, exchange: str) -> str:
        """How it routes. Empty if the exchange is unknown."""
        found = self._exchanges.get(exchange, {"type": PREDECLARED.get(exchange, "")})
        return str(dict(found["arguments"]).get("x-delayed-type") if found["type"] == DELAYED_TYPE else found["type"])

    def traffic_of(self, binding: Item) -> Traffic:
        """All that a binding passes on."""
        match self.type_of(binding["source"]):
            case "direct":
                return Traffic(binding["routing_key"])
            case "topic":
                return Traffic(binding["routing_key"], is_pattern=True)
            case "fanout":
                return ANYTHING
        return Traffic("#", is_pattern=True, binding=binding)

    def alternate(self, exchange: str) -> str | None:
        """An argument overrides a policy."""
        arguments = dict(self._exchanges.get(exchange, {}).get("arguments") or {})
        policy, *_ = choose(self._policies, EXCHANGE, exchange, matches).definitions
        name = {**policy, **arguments}.get("alternate-exchange")
        return name if isinstance(name, str) else None

    def reached(self, exchange: str, traffic: Traffic, *, surely: bool) -> set[Destination]:
        """The queues and exchanges that get all of the traffic, or without `surely`, those that may get some."""
        found: set[Destination] = set()
        waiting = [exchange]
        while waiting:
            for destination in self._next(waiting.pop(), traffic, surely=surely):
                if destination not in found and destination.kind == "exchange":
                    waiting.append(destination.name)
                found.add(destination)
        return found

    def queues(self, exchange: str, traffic: Traffic, *, surely: bool) -> set[str]:
        return {one.name for one in self.reached(exchange, traffic, surely=surely) if one.kind == "queue"}

    def _next(self, exchange: str, traffic: Traffic, *, surely: bool) -> Iterator[Destination]:
        kind = self.type_of(exchange)
        verdicts = [(binding, _passes(kind, binding, traffic)) for binding in self._bindings[exchange]]
        yield from (
            destination_of(binding) for binding, passes in verdicts if passes or (passes is None and not surely)
        )

        # The alternate exchange gets only what no binding takes.
        is_taken = any(passes or (passes is None and surely) for _, passes in verdicts)
        if not is_taken and (alternate := self.alternate(exchange)):
            yield Destination("exchange", alternate)


def routings(objects: Objects, vhosts: Iterable[str]) -> dict[str, Routing]:
    """Those of these virtual hosts, from one pass over the objects."""
    exchanges, policies, bindings = map(objects.by_vhost, ("exchanges", "policies", "bindings"))
    return {vhost: Routing(exchanges[vhost], policies[vhost], bindings[vhost]) for vhost in vhosts}


def destination_of(binding: Item) -> Destination:
    return Destination(binding["destination_type"], binding["destination"])


def _passes(kind: str, binding: Item, traffic: Traffic) -> bool | None:
    """Whether a binding passes on all of the traffic, or none of it. None for anything between, and if unknown."""
    key = binding["routing_key"]
    words = tuple(traffic.key.split(".")) if traffic.key else ()
    is_one_key = not traffic.is_pattern or not {"*", "#"} & set(words)

    match kind:
        case "fanout":
            return True
        case "direct":
            return key == traffic.key if is_one_key else None
        case "topic":
            is_covered = _covers(tuple(key.split(".")) if key else (), words, is_one_key=is_one_key)
            return is_covered or (False if is_one_key else None)
        case "headers":
            return (bool(traffic.binding) and traffic.binding["arguments"] == binding["arguments"]) or None
        case "x-consistent-hash" | "x-modulus-hash" | "x-random" | "x-local-random":  # any binding gets a share
            return traffic.binding.get("source") == binding["source"] or None
    return None


def _covers(pattern: tuple[str, ...], words: tuple[str, ...], *, is_one_key: bool) -> bool:
    """Whether a topic pattern matches a key, or every key that the pattern `words` matches."""
    matched = {0}  # how many of the words the pattern so far can stand for
    for part in pattern:
        if part == "#":
            matched = set(range(min(matched), len(words) + 1))
        else:
            single = (at for at in matched if at < len(words) and (is_one_key or words[at] != "#"))
            matched = {at + 1 for at in single if part in ("*", words[at])}
        if not matched:
            return False
    return len(words) in matched
