"""Queues that misbehave without any client getting an error. These are application problems, not cluster health."""

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Any

from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.dropped_messages import Dropped, dropped_messages
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.cluster.held_dead_letters import RUNBOOK, STUCK_SECONDS, Held, held_dead_letters
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, DELAYED, UNROUTABLE
from rabbitmq_ec2.operations.status.queue_statistics import STALL_SECONDS, Statistics, queue_statistics, with_averages

DEAD_LETTERS_IN_FLIGHT = 32
"""A queue forwards this many at once (`dead_letter_worker_consumer_prefetch`). As many that wait stop it."""

DEAD_LETTER_SHARE = 0.5
"""The share of a dead-letter queue's limit at which `status` warns.

Waiting dead letters count toward it, so a few can fill a small queue.
"""

LARGE_PREFETCH = 8
"""From this prefetch on, a warning names it as the first suspect. It is Celery's default on two cores."""

REDELIVERY_SHARE = 0.9
"""The share of redeliveries among a queue's deliveries at which `status` warns.

Above it, consumers mostly get messages that they have returned before.
"""

MOST_DROPPING = 10
"""Full queues that get a line of their own."""

FULL_RUNBOOK = "docs/runbook.md#full-queue"
STARVED_RUNBOOK = "docs/runbook.md#consumers-get-no-messages"
TIMEOUT_MANUAL = "docs/queues.md#consumer-timeout"


def queue_warnings(broker: Broker, statistics: Statistics = queue_statistics) -> list[str]:
    """One line for each problem. Reads the statistics of all queues, so it is not for polling."""
    try:
        queues = with_averages(broker, statistics(broker))
        policies = {(item["vhost"], item["name"]): item["definition"] for item in broker.get("policies", list)}
        nodes = broker.plugin_status()
        returned = [queue for node in nodes for queue in node.get("near_delivery_limit", ())]
        timeouts = [queue for node in nodes for queue in node.get("consumer_timeouts", ())]
        held = held_dead_letters(broker)
        lost = {(one["vhost"], one["name"]) for one in broker.list_if_offered("lost-consumers") or ()}
    except Unreachable as error:
        return [f"queue statistics are unavailable: {error}"]
    prefetches = _large_prefetches(broker) if returned or timeouts else {}
    with_own_overflow = cache(partial(_with_own_overflow, broker))
    letters = None if held is None else {(one.vhost, one.name): one for one in held}
    return [
        f"queue {queue['name']} in {queue['vhost']}: {problem}"
        for queue in queues
        if not queue["name"].startswith(DELAYED)
        for problem in (
            *_stuck(queue),
            *_stuck_dead_letters(queue, letters),
            *_starved(queue, has_lost_consumer=(queue["vhost"], queue["name"]) in lost),
            *_overridden(queue, policies.get((queue["vhost"], queue.get("policy")), {}), with_own_overflow),
        )
    ] + [
        *_dropped(dropped_messages(nodes)),
        *_near_delivery_limit(returned, prefetches),
        *_timed_out(timeouts, prefetches),
        *_unreplicated(queues),
    ]


def _dropped(queues: Sequence[Dropped]) -> Iterator[str]:
    for one in queues[:MOST_DROPPING]:
        yield (
            f"queue {one.name} in {one.vhost}: dropped {one.last_hour} messages without a nack in the last hour, "
            f"because it or its dead-letter target was full ({FULL_RUNBOOK})"
        )

    if others := queues[MOST_DROPPING:]:
        yield f"{len(others)} more queues dropped {sum(one.last_hour for one in others)} such messages"


def _large_prefetches(broker: Broker) -> dict[tuple[str, str], str]:
    """By virtual host and queue, the highest prefetch of its consumers in words, if that is large."""
    try:
        consumers = broker.get("consumers?columns=queue,prefetch_count,ack_required,channel_details.number", list)
    except Unreachable:
        return {}  # the warnings hold without it

    highest: dict[tuple[str, str], float] = {}
    for one in consumers:
        # An AMQP 1.0 consumer has no channel, and is listed with 0 whatever its credit.
        is_unlimited = one.get("channel_details") and not one.get("prefetch_count")
        if one.get("ack_required"):
            key = (one["queue"]["vhost"], one["queue"]["name"])
            highest[key] = max(highest.get(key, 0), math.inf if is_unlimited else one.get("prefetch_count", 0))

    return {
        key: "no prefetch limit" if count == math.inf else f"a prefetch of {count}"
        for key, count in highest.items()
        if count >= LARGE_PREFETCH
    }


def _advice(prefetch: str | None, effect: str, otherwise: str) -> str:
    if prefetch is None:
        return otherwise
    return (
        f"A consumer has {prefetch}, and {effect}: first lower it to the number of jobs that run at once, "
        f"unless it holds delayed jobs, as Celery can. {otherwise}"
    )


def _near_delivery_limit(
    returned: Sequence[Mapping[str, Any]], prefetches: Mapping[tuple[str, str], str]
) -> Iterator[str]:
    highest = {(one["vhost"], one["name"]): one for one in sorted(returned, key=lambda one: one["count"])}
    for (vhost, name), one in sorted(highest.items()):
        advice = _advice(
            prefetches.get((vhost, name)),
            "each stop counts against every message that it holds",
            "If consumers hold messages across restarts, set delivery_limits",
        )
        yield (
            f"queue {name} in {vhost}: a message had failed {one['count']} deliveries within the last day, and is "
            f"dead-lettered above {one['limit']}. {advice}"
        )


def _timed_out(timeouts: Sequence[Mapping[str, Any]], prefetches: Mapping[tuple[str, str], str]) -> Iterator[str]:
    waiting = {(one["vhost"], one["name"]) for one in timeouts if one["waiting"]}

    for vhost, name in sorted({(one["vhost"], one["name"]) for one in timeouts}):
        if (vhost, name) in waiting:
            detail = "and has not consumed again"
            remedy = "If its job hangs, restart the worker that the broker's log names"
        else:
            detail = "within the last hour, so its job was repeated"
            remedy = "If jobs take that long, raise the timeout"

        advice = _advice(prefetches.get((vhost, name)), "the wait there counts toward the timeout", remedy)
        yield f"queue {name} in {vhost}: a consumer timed out {detail}. {advice} ({TIMEOUT_MANUAL})"


def _unreplicated(queues: Sequence[Mapping[str, Any]]) -> Iterator[str]:
    """Some libraries ask for the classic type by themselves."""
    lasting = (one for one in queues if one.get("durable") and not one.get("exclusive") and not one.get("auto_delete"))
    if names := sorted(f"{one['name']} in {one['vhost']}" for one in lasting if one["type"] == "classic"):
        yield f"durable classic queues are not replicated, and lose messages in a power cut: {named(names)}"


def loop_rate(queue: Mapping[str, Any]) -> float:
    """Redeliveries a second if a queue from the management API is in a redelivery loop, otherwise 0."""
    statistics = queue.get("message_stats") or {}
    again, delivered = (statistics.get(f"{name}_details", {}).get("rate", 0) for name in ("redeliver", "deliver_get"))
    return float(again) if again > REDELIVERY_SHARE * delivered else 0.0


def _stuck(queue: Mapping[str, Any]) -> Iterator[str]:
    # The `dead-letters` commands read messages and return them.
    if queue["name"] not in (DEAD_LETTER, UNROUTABLE) and (again := loop_rate(queue)):
        yield f"redelivery loop, {again:g} messages/s (the delivery limit ends neither basic.nack nor a retry loop)"
    ready, unacknowledged = queue.get("messages_ready"), queue.get("messages_unacknowledged")
    acknowledgments = (queue.get("message_stats") or {}).get("ack_details", {})
    if ready and unacknowledged and queue["type"] != "stream" and not acknowledgments.get("avg_rate"):
        yield (
            f"consumers may be stalled: they hold {unacknowledged} messages, {ready} more are ready, "
            f"and none was acknowledged in the last {STALL_SECONDS} s"
        )


def _starved(queue: Mapping[str, Any], *, has_lost_consumer: bool) -> Iterator[str]:
    if has_lost_consumer:
        yield f"its consumers get nothing: the single active consumer has disconnected ({STARVED_RUNBOOK})"
        return

    # A quorum queue takes these counts at one moment, and delivers at once to any consumer that has credit.
    ready, consumers = queue.get("messages_ready"), queue.get("consumers")
    if not ready or not consumers or queue["type"] != "quorum" or queue.get("messages_unacknowledged"):
        return

    is_single = (queue.get("arguments") or {}).get("x-single-active-consumer")
    deliveries = (queue.get("message_stats") or {}).get("deliver_get_details", {})
    if is_single and not queue.get("single_active_consumer_tag"):
        cause = "none of them is the single active consumer"
    elif not deliveries.get("avg_rate"):
        cause = f"no delivery was counted in the last {STALL_SECONDS} s"
    else:
        return
    yield f"its consumers get nothing while {ready} messages are ready: {cause} ({STARVED_RUNBOOK})"


def _stuck_dead_letters(queue: Mapping[str, Any], letters: Mapping[tuple[str, str], Held] | None) -> Iterator[str]:
    """`letters` is None if the plugin cannot tell how long they have waited. Their number has to do then."""
    share = _dead_letter_share(queue)
    if letters is None:
        held = Held(queue["vhost"], queue["name"], queue.get("messages_dlx"))
        is_stuck = (held.messages or 0) >= DEAD_LETTERS_IN_FLIGHT or share >= DEAD_LETTER_SHARE
    else:
        key = (queue["vhost"], queue["name"])
        held = letters.get(key, Held(*key, messages=0))
        is_stuck = held.has_waited(STUCK_SECONDS)
    if not is_stuck:
        if held.messages and share >= DEAD_LETTER_SHARE:
            yield f"dead letters on their way take {min(share, 1):.0%} of this queue's limit"
        return

    fill = f", and take {min(share, 1):.0%} of this queue's limit" if share >= DEAD_LETTER_SHARE else ""
    cause = f"Their target{_route(held)} is missing, full, down or slow"
    yield f"{held.messages} dead letters are waiting{fill}. {cause} ({RUNBOOK})"


def _route(held: Held) -> str:
    if held.exchange is None:
        return ""

    key = "" if held.routing_key is None else f", routing key {held.routing_key!r}"
    return f" (exchange {held.exchange!r}{key})"


def _dead_letter_share(queue: Mapping[str, Any]) -> float:
    arguments, policy = queue.get("arguments") or {}, queue.get("effective_policy_definition") or {}
    shares = [
        (queue.get(held) or 0) / max(limit, 1)
        for key, held in (("max-length", "messages_dlx"), ("max-length-bytes", "message_bytes_dlx"))
        for limit in (arguments.get(f"x-{key}"), policy.get(key))
        if isinstance(limit, int) and limit >= 0
    ]
    return max(shares, default=0.0)


def _with_own_overflow(broker: Broker, vhost: str) -> set[str]:
    """The queues that drop their oldest messages, although the management API shows `reject-publish`."""
    try:
        queues = broker.list_if_offered(f"dropping-queues/{quoted(vhost)}") or ()
    except Unreachable:
        return set()  # the other warnings hold without it

    return {queue["name"] for queue in queues if queue["dead_letters_overflow"]}


def _overridden(
    queue: Mapping[str, Any], policy: Mapping[str, Any], with_own_overflow: Callable[[str], set[str]]
) -> Iterator[str]:
    arguments, effective = queue.get("arguments") or {}, queue.get("effective_policy_definition") or {}
    for key in ("overflow", "delivery-limit", "max-length", "max-length-bytes"):
        asked, applied = arguments.get(f"x-{key}", policy.get(key)), effective.get(key)
        if asked is None or applied is None or asked == applied:
            continue
        if key == "overflow":
            is_outranked = queue["type"] == "quorum" or "x-overflow" not in arguments
            is_possible = asked == "drop-head" or queue["type"] == "classic"
            policy_wins = is_outranked and not (is_possible and queue["name"] in with_own_overflow(queue["vhost"]))
        else:  # the lower limit applies, and a negative one means none
            policy_wins = queue["type"] == "stream" or (
                isinstance(asked, int) and isinstance(applied, int) and applied >= 0 and not 0 <= asked <= applied
            )
        if policy_wins:
            yield f"asks for {key} {asked}, but a policy sets {applied}"
