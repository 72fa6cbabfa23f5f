"""Dead letters that a quorum queue holds until their target confirms them, and the policy changes that delete them.

RabbitMQ clears them when a queue leaves at-least-once dead-lettering (`switch_from` in rabbit_fifo.erl).
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from itertools import product
from typing import Any, NamedTuple

from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.cluster.inheritance import inheriting_nodes, with_inherited
from rabbitmq_ec2.cluster.limits import DISCARD, FILTER, QUORUM_QUEUES, Policy
from rabbitmq_ec2.cluster.policy_choice import QUORUM, choose, matches_with_re

RUNBOOK = "docs/runbook.md#stuck-dead-letters"

KINDS = ("policies", "operator-policies")

STUCK_SECONDS = 20
"""A dead letter that has waited this long has also failed its first retry, which comes after 15 s."""

MQTT_WILLS = "mqtt-will-"
"""A delayed will is a dead letter of such a queue, and it is normal that nobody subscribes to it."""

WAIT_SECONDS, POLL_SECONDS = 10.0, 0.5
"""How long a policy change waits for dead letters that are passing through."""


class Change(NamedTuple):
    """A policy of one of KINDS that is to be set, or deleted if `policy` is None."""

    kind: str
    name: str
    policy: Policy | None


class Held(NamedTuple):
    """The dead letters of one queue (plugin/src/status/held_dead_letters_api.erl)."""

    vhost: str
    name: str
    messages: int | None
    """None if the queue does not answer."""
    seconds: int | None = None
    """How long the oldest has been offered to its target. None if nothing is known to forward them."""
    sent_at: int | None = None
    """If all of them have been sent and only await their confirms: since when the oldest does, in Unix milliseconds."""
    exchange: str | None = None
    """The dead-letter exchange in effect, also if it is inherited. None before release 0.13."""
    routing_key: str | None = None
    """None if each letter keeps its own."""

    def has_waited(self, seconds: int) -> bool:
        return bool(self.messages) and (self.seconds is None or self.seconds >= seconds)


def held_dead_letters(broker: Broker, vhost: str | None = None) -> list[Held] | None:
    """The queues that hold any, but for wills. None without the plugin of 0.7 or later. Raises Unreachable."""
    items = broker.list_if_offered("held-dead-letters" + ("" if vhost is None else f"/{quoted(vhost)}"))
    if items is None:
        return None
    return [Held._make(map(item.get, Held._fields)) for item in items if not item["name"].startswith(MQTT_WILLS)]


def require_kept(broker: Broker, vhost: str, changes: Sequence[Change]) -> None:
    """Raises Rejected if one of these changes, applied in this order, would delete dead letters that a queue holds."""
    held = _waiting(broker, vhost) if changes else {}
    causes = _causes(broker, vhost, held, changes) if held else {}
    held = {name: held[name] for name in causes}
    deadline, sent = time.monotonic() + WAIT_SECONDS, dict[str, int]()
    while held and time.monotonic() < deadline and all((one.seconds or 0) < STUCK_SECONDS for one in held.values()):
        sent.update({name: one.sent_at for name, one in held.items() if one.sent_at})
        time.sleep(POLL_SECONDS)
        held = {name: one for name, one in _waiting(broker, vhost).items() if name in held}
        # Letters are passing through if all have been sent, and the target has confirmed earlier ones meanwhile.
        held = {name: one for name, one in held.items() if not (name in sent and (one.sent_at or 0) > sent[name])}
    if held:
        queues = [f"{name} ({one.messages or 'does not answer'})" for name, one in sorted(held.items())]
        raise Rejected(
            f"changing policy {named(sorted({causes[name] for name in held}))} would delete the dead letters held in "
            f"queue {named(queues)}. Deliver them first ({RUNBOOK}), or let the queue keep its dead-letter-exchange, "
            "dead-letter-strategy at-least-once and overflow reject-publish"
        )


def _waiting(broker: Broker, vhost: str) -> dict[str, Held]:
    found = held_dead_letters(broker, vhost)
    if found is None:
        listed = broker.optional_list(f"queues/{quoted(vhost)}?columns=name,messages_dlx")
        found = [Held(vhost, one["name"], one["messages_dlx"]) for one in listed if one.get("messages_dlx")]
    return {one.name: one for one in found if not one.name.startswith(MQTT_WILLS)}


def _causes(broker: Broker, vhost: str, held: Mapping[str, Held], changes: Sequence[Change]) -> dict[str, str]:
    """For each queue that would lose its dead letters, the first policy whose change does that."""
    listed = broker.get(f"queues/{quoted(vhost)}?disable_stats=true&columns=name,arguments", list)
    queues = [queue for queue in listed if queue["name"] in held]
    policies = {kind: {one["name"]: one for one in broker.get(f"{kind}/{quoted(vhost)}", list)} for kind in KINDS}
    outcomes = list(product(queues, _inheritance(broker)))
    before = [_exchanges(queue, policies, inherits=inherits) for queue, inherits in outcomes]

    causes: dict[str, str] = {}
    for kind, name, policy in changes:
        policies[kind].pop(name, None)
        if policy is not None:
            policies[kind][name] = policy
        for index, (queue, inherits) in enumerate(outcomes):
            old = before[index]
            new = _exchanges(queue, policies, inherits=inherits)
            # The cluster's own exchanges discard expired messages, which is what a wait queue holds.
            if old not in (new, {None}) and (None in new or (new - old) & {FILTER, DISCARD}):
                causes.setdefault(queue["name"], name)
    return causes


def _inheritance(broker: Broker) -> set[bool]:
    """Whether a queue inherits dead-lettering, on each node that may come to lead it."""
    answers = inheriting_nodes(broker)
    if not any(answers):
        return {False}

    # A node that is down or has no plugin gives no answer, and may run an earlier release.
    is_complete = len(answers) >= len(broker.get("nodes?columns=name", list))
    return set(answers) if is_complete else {True, False}


def _exchanges(
    queue: Mapping[str, Any], policies: Mapping[str, Mapping[str, Policy]], *, inherits: bool
) -> set[str | None]:
    """Where the queue may dead-letter at least once. None stands for any other strategy.

    An argument overrides a policy, except for `overflow` (`gather_policy_config` in rabbit_quorum_queue.erl). A regular
    policy's `drop-head` deletes nothing, because the plugin applies it only once the queue holds no letters.
    """
    own = {key[2:]: value for key, value in (queue.get("arguments") or {}).items() if key.startswith("x-")}
    regular, operator = (
        choose(policies[kind].values(), QUORUM, queue["name"], matches_with_re).definitions for kind in KINDS
    )
    if inherits and (default := policies["policies"].get(QUORUM_QUEUES)):
        regular = [with_inherited(queue["name"], one, dict(default["definition"])) for one in regular]

    found: set[str | None] = set()
    for policy in ({**one, **other} for one in regular for other in operator):
        settings, overflow = {**policy, **own}, {**own, **policy}.get("overflow")
        holds = (settings.get("dead-letter-strategy"), overflow) == ("at-least-once", "reject-publish")
        found.add(settings.get("dead-letter-exchange") if holds else None)
    return found
