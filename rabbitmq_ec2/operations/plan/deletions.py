"""The messages that changed policies would delete, by a TTL, an expiry or a length limit."""

import math
import time
from collections.abc import Iterator

from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DISCARD
from rabbitmq_ec2.operations.plan.changes import changed_keys
from rabbitmq_ec2.operations.plan.live import Live, Usage
from rabbitmq_ec2.operations.plan.model import Effect, Loss
from rabbitmq_ec2.operations.plan.objects import Item
from rabbitmq_ec2.operations.plan.queue_settings import LIMITS, Policies, Settings, forwarding_exchange, limits_in
from rabbitmq_ec2.operations.plan.rehearsal import Outcome
from rabbitmq_ec2.operations.plan.wording import counted, duration


def deletions(outcome: Outcome, live: Live) -> Iterator[Effect]:
    """For the queues that exist, whoever has declared them."""
    vhosts = {
        key.vhost for kind in ("policies", "operator-policies", "bindings") for key in changed_keys(outcome, kind)
    }
    old, new = Policies(outcome.before), Policies(outcome.after)

    affected = []
    for key, queue in sorted(outcome.before.items["queues"].items()):
        if key.vhost in vhosts and key.name != DISCARD:
            affected += [(queue, limit, settings) for limit, settings in _stricter(old, new, queue)]
    live.prefetch_usage({queue["vhost"] for queue, *_ in affected})

    for queue, limit, settings in affected:
        usage = live.usage(queue["vhost"], queue["name"])
        match limit:
            case "message-ttl":
                yield _ttl(queue, settings, usage, live)
            case "expires":
                yield _expiry(queue, settings, usage)
            case _ if queue["type"] == "stream":
                yield from _retention(queue, limit, settings, usage, live)
            case _:
                yield from _length(queue, limit, settings, usage)


def possible_deletions(outcome: Outcome) -> Iterator[Effect]:
    """Without the broker, it is unknown which queues a policy matches, and which policy they have now."""
    policies = Policies(outcome.after)
    for key in changed_keys(outcome, "policies"):
        if not outcome.before.get(Key("vhosts", key.vhost)) or key.name == DISCARD:
            continue

        before, after = outcome.before.get(key), outcome.after.get(key)
        if keys := _keys_at_issue(before, after, policies):
            text = f"policy {key.name} in {key.vhost} may delete messages of the queues that it matches ({keys})"
            yield Effect("limit", key.vhost, key.name, None, text, "possible")

        elif before and _selection(before) != _selection(after) and _shields_from_limits(before, outcome):
            text = f"queues that lose policy {key.name} in {key.vhost} may get a TTL or limit from another policy"
            yield Effect("limit", key.vhost, key.name, None, text, "possible")


def _keys_at_issue(before: Item | None, after: Item | None, policies: Policies) -> str:
    old, new = (dict(one["definition"]) if one else {} for one in (before, after))
    if forwarding_exchange(old) is not None and forwarding_exchange(new) is None:
        return "expired ones are no longer dead-lettered"

    is_forwarded = after is not None and policies.exchange(after["vhost"], new, is_quorum=True) is not None
    if not is_forwarded and forwarding_exchange(old) not in (None, forwarding_exchange(new)):
        return "its new dead-letter exchange has no declared binding"

    old_limits, new_limits = limits_in(old if _selection(before) == _selection(after) else {}), limits_in(new)
    at_issue = ("expires",) if is_forwarded else LIMITS
    return ", ".join(f"{key} {new[key]}" for key in at_issue if new_limits[key] < old_limits[key])


def _selection(policy: Item | None) -> list[object]:
    return [policy[name] for name in ("pattern", "apply-to", "priority")] if policy else []


def _shields_from_limits(policy: Item, outcome: Outcome) -> bool:
    others = outcome.after.by_vhost("policies")[policy["vhost"]]
    below = [one for one in others if one["priority"] <= policy["priority"] and one["name"] != policy["name"]]
    return any(min(limits_in(one["definition"]).values()) < math.inf for one in below)


def _stricter(old: Policies, new: Policies, queue: Item) -> Iterator[tuple[str, Settings]]:
    """Each limit that is lowered, or whose messages are no longer dead-lettered, with the worst case."""
    before, after = old.settings(queue), new.settings(queue)
    added = [one for one in after if one not in before] or ([] if all(one in after for one in before) else after)

    for limit in LIMITS:
        worse = [one for one in added if any(_is_stricter(limit, earlier, one) for earlier in before)]
        if worse:
            yield limit, min(worse, key=lambda one: (one.exchange is not None, one.limits[limit]))


def _is_stricter(limit: str, before: Settings, after: Settings) -> bool:
    stops_forwarding = before.exchange is not None and after.exchange is None and limit == "message-ttl"
    starts_dropping = before.rejects and not after.rejects and limit in ("max-length", "max-length-bytes")
    return after.limits[limit] < (math.inf if stops_forwarding or starts_dropping else before.limits[limit])


def _place(queue: Item) -> str:
    return f"{'stream' if queue['type'] == 'stream' else 'queue'} {queue['name']} in {queue['vhost']}"


def _unless_kept(settings: Settings) -> str:
    """The plugin keeps such letters only while the dead-letter queue is less than half full, so they count as lost."""
    if settings.dead_end is None:
        return ""
    return f" (exchange {settings.dead_end} has no route, but {DEAD_LETTER} may keep them)"


def _ttl(queue: Item, settings: Settings, usage: Usage | None, live: Live) -> Effect:
    """RabbitMQ gives a message its time of expiry when it arrives, so a backlog shows what awaits the next ones."""
    ttl = settings.limits["message-ttl"]

    def effect(text: str, loss: Loss = "none") -> Effect:
        count = usage.messages_ready if usage else None
        return Effect("ttl", queue["vhost"], queue["name"], count, f"{_place(queue)} {text}", loss)

    if settings.exchange is not None:
        exchange = settings.exchange or "(default)"
        return effect(f"will dead-letter messages to exchange {exchange} after {duration(ttl)}")

    rule = f"will delete messages that wait longer than {duration(ttl)}{_unless_kept(settings)}"
    if usage is None:
        return effect(f"{rule}, and its backlog is unknown", "possible")
    if not usage.messages_ready:
        return effect(f"{rule}; none is waiting now")

    backlog = f"{rule}: it has {counted(usage.messages_ready, 'message')} waiting"
    if not usage.consumers:
        return effect(f"{backlog}, and no consumer", "expected")

    sample = live.sample(queue["vhost"], queue["name"], limit=1) if queue["type"] == "quorum" else None
    ready = [one["received"] for one in sample.messages if one["state"] == "ready"] if sample else []
    if sample is None or None in ready or (sample.total and not sample.messages):
        return effect(f"{backlog}, for an unknown time", "possible")

    age = max((time.time() * 1000 - received for received in ready), default=0)
    return effect(f"{backlog}, the oldest for {max(0, age) / 1000:,.0f} s", "expected" if age >= ttl else "none")


def _expiry(queue: Item, settings: Settings, usage: Usage | None) -> Effect:
    rule = f"{_place(queue)} will be deleted once it is unused for {duration(settings.limits['expires'])}"

    loss: Loss = "none"
    if usage is None:
        state, loss = "its backlog is unknown", "possible"
    elif usage.consumers:
        state = f"it has {counted(usage.consumers, 'consumer')}"
    elif usage.messages:
        state, loss = f"it has no consumer, and would take {counted(usage.messages, 'message')} along", "expected"
    else:
        state = "it is empty, and has no consumer"
    return Effect("expiry", queue["vhost"], queue["name"], usage.messages if usage else None, f"{rule}: {state}", loss)


def _length(queue: Item, limit: str, settings: Settings, usage: Usage | None) -> Iterator[Effect]:
    deletes = not settings.rejects and settings.exchange is None
    rule = f"{_place(queue)} gets {limit} {settings.limits[limit]:,}"

    def effect(count: int | None, text: str, loss: Loss = "none") -> Effect:
        return Effect("limit", queue["vhost"], queue["name"], count, f"{rule}{text}", loss)

    if usage is None:
        if deletes:
            yield effect(None, ", and its backlog is unknown", "possible")
        return

    held = usage.messages_ready if limit == "max-length" else usage.message_bytes
    excess = int(held - settings.limits[limit])
    count = excess if limit == "max-length" else None
    amount = counted(excess, "message" if limit == "max-length" else "byte")
    if excess <= 0:
        return

    if deletes:
        when = ", at the latest when it next starts" if queue["type"] == "classic" else ""
        yield effect(count, f", and will delete its oldest {amount}{when}{_unless_kept(settings)}", "expected")
    elif settings.exchange is None:
        yield effect(count, f", and will reject publishes until {amount} are consumed")
    else:
        yield effect(count, f", and will reject publishes or dead-letter its oldest {amount}")


def _retention(stream: Item, limit: str, settings: Settings, usage: Usage | None, live: Live) -> Iterator[Effect]:
    """RabbitMQ deletes only whole segments, and never the last one."""
    if usage and (usage.segments == 1 or not usage.messages):
        return

    def effect(text: str, loss: Loss) -> Effect:
        return Effect("limit", stream["vhost"], stream["name"], None, f"{_place(stream)} {text}", loss)

    if limit == "max-age":
        rule = f"will delete its segments that are older than {duration(settings.limits[limit])}"
        has_old_segments = usage and usage.segments
        yield effect(rule, "expected") if has_old_segments else effect(f"{rule}, if it has any", "possible")
        return

    sizes = live.listing(f"dropping-queues/{quoted(stream['vhost'])}") or []
    size = next((one.get("message_bytes") for one in sizes if one["name"] == stream["name"]), None)
    rule = f"gets {limit} {settings.limits[limit]:,}"
    if size is None:
        yield effect(f"{rule}, and its size is unknown", "possible")
    elif size > settings.limits[limit]:
        yield effect(f"{rule}, and will delete the oldest of its {counted(size, 'byte')}", "expected")
