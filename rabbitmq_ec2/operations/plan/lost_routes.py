"""The queues that would no longer get some messages, and the delayed messages that would have nowhere to go."""

from collections.abc import Iterator
from typing import NamedTuple

from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.operations.plan.changes import changed_keys
from rabbitmq_ec2.operations.plan.live import Live, Usage
from rabbitmq_ec2.operations.plan.model import Effect, Loss
from rabbitmq_ec2.operations.plan.objects import Item
from rabbitmq_ec2.operations.plan.rehearsal import Outcome
from rabbitmq_ec2.operations.plan.routing import ANYTHING, Destination, Routing, Traffic, destination_of, routings
from rabbitmq_ec2.operations.plan.wording import counted, value


class _Route(NamedTuple):
    source: str
    destination: Destination
    traffic: Traffic
    what: str
    """The traffic, in words."""


def lost_routes(outcome: Outcome, live: Live | None) -> Iterator[Effect]:
    """A removed binding or alternate exchange counts unless the remaining ones send all its messages the same way."""
    vhosts = {key.vhost for kind in ("bindings", "policies") for key in changed_keys(outcome, kind)}

    old, new = routings(outcome.before, vhosts), routings(outcome.after, vhosts)
    removed = [one for key, one in sorted(outcome.before.items["bindings"].items()) if not outcome.after.get(key)]

    found = []
    for vhost in sorted(vhosts):
        before, after = old[vhost], new[vhost]
        routes = [*_removed_bindings(removed, vhost, before), *_removed_alternates(before, after)]
        if lost := [route for route in routes if not _is_covered(route, before, after)]:
            found.append((vhost, before, after, lost))
    if live:
        live.prefetch_usage(vhost for vhost, *_ in found)

    for vhost, before, after, lost in found:
        yield from (_effect(vhost, route, before, after, live) for route in lost)

        sources = {Destination("exchange", route.source) for route in lost}
        for exchange in before.delayed:
            if sources & {Destination("exchange", exchange), *before.reached(exchange, ANYTHING, surely=False)}:
                yield from _stranded(vhost, exchange, before, after, live)


def _removed_bindings(removed: list[Item], vhost: str, before: Routing) -> Iterator[_Route]:
    for binding in removed:
        if binding["vhost"] == vhost:
            traffic = before.traffic_of(binding)
            if traffic.binding and binding["arguments"]:
                what = f"messages that match {value(binding['arguments'])}"
            else:
                what = "messages" if traffic == ANYTHING else f"messages with key {value(binding['routing_key'])}"
            yield _Route(binding["source"], destination_of(binding), traffic, what)


def _removed_alternates(before: Routing, after: Routing) -> Iterator[_Route]:
    for exchange in filter(None, before.exchanges()):
        alternate = before.alternate(exchange)
        if alternate and alternate != after.alternate(exchange):
            yield _Route(exchange, Destination("exchange", alternate), ANYTHING, "unroutable messages")


def _queues_behind(route: _Route, routing: Routing) -> set[str]:
    kind, name = route.destination
    return {name} if kind == "queue" else routing.queues(name, route.traffic, surely=False)


def _is_covered(route: _Route, before: Routing, after: Routing) -> bool:
    reached = after.reached(route.source, route.traffic, surely=True)
    queues = {Destination("queue", name) for name in _queues_behind(route, before)}
    return route.destination in reached or (bool(queues) and queues <= reached)


def _effect(vhost: str, route: _Route, before: Routing, after: Routing, live: Live | None) -> Effect:
    kind, name = route.destination
    is_last = kind == "queue" and live is not None and route.destination not in after.bound
    verb = "loses its last binding, for" if is_last else "will no longer get"
    text = f"{kind} {name} in {vhost} {verb} {route.what} from exchange {route.source}"

    usages = {queue: live.usage(vhost, queue) if live else None for queue in sorted(_queues_behind(route, before))}
    used = {queue: usage for queue, usage in usages.items() if usage and _is_used(usage)}

    loss: Loss = "expected"
    if used and kind == "queue":
        usage = used[name]
        state = f"it is in use, with {counted(usage.consumers, 'consumer')} and {counted(usage.messages, 'message')}"
    elif used:
        state = f"it leads to queues that are in use: {named(list(used))}"
    elif live is None or None in usages.values():
        state, loss = "it is unknown whether it is in use", "possible"
    else:
        state, loss = "it is not in use", "none"
    return Effect("route", vhost, name, None, f"{text}; {state}", loss)


def _is_used(usage: Usage) -> bool:
    return bool(usage.consumers or usage.messages or usage.published)


def _stranded(vhost: str, exchange: str, before: Routing, after: Routing, live: Live | None) -> Iterator[Effect]:
    """A delayed message is routed when it is due, by the bindings of that time."""

    def effect(count: int | None, amount: str, fate: str, loss: Loss) -> Effect:
        return Effect("delayed", vhost, exchange, count, f"{amount} in exchange {exchange} in {vhost} {fate}", loss)

    sample = live.sample(vhost, DELAYED + exchange) if live else None
    usage = live.usage(vhost, DELAYED + exchange) if live else None
    total = sample.total if sample else usage.messages if usage else None
    if total is None:
        yield effect(None, "any delayed messages", "may lose their last route", "possible")
        return

    stranded, narrowed = 0, 0
    messages = sample.messages if sample else []
    for message in messages:
        traffic = [Traffic(key) for key in message["routing_keys"]]
        old = {queue for one in traffic for queue in before.queues(exchange, one, surely=False)}
        new = {queue for one in traffic for queue in after.queues(exchange, one, surely=False)}
        stranded += bool(old and not new)
        narrowed += bool(new and old - new)

    # Only the first messages are listed, and a headers exchange is not evaluated.
    is_exact = len(messages) >= total and before.type_of(exchange) in ("direct", "topic", "fanout")
    waiting = counted(total, "delayed message")
    if stranded:
        amount = f"{'' if is_exact else 'at least '}{stranded:,} of {waiting}"
        yield effect(stranded, amount, "will lose their last route", "expected")
    if narrowed:
        amount = f"{'' if is_exact else 'at least '}{narrowed:,} of {waiting}"
        yield effect(narrowed, amount, "will no longer reach all their queues", "expected")
    if total and not (stranded or narrowed or is_exact):
        yield effect(total, f"up to {waiting}", "will lose a route", "expected")
