"""The policies that apply in every virtual host, whatever policies its team sets.

Only a queue's highest-priority ordinary policy applies, so a team's policy replaces the cluster's. An operator policy
applies in addition: RabbitMQ takes the smaller of two limits, and the operator's `overflow`. Operator policies are
meant for administrators, but the parameters API also accepts them from a policymaker.

An operator policy cannot set a dead-letter exchange (`rabbit_policies.erl`, 4.0 to 4.3). So dead-lettering is an
ordinary policy with the lowest priority, which the plugin applies below a team's: see inheritance.py.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from rabbitmq_ec2.cluster.configuration import Queues

DEAD_LETTER = "dead-letter"
UNROUTABLE = "unroutable"

HOLDING_QUEUES: Mapping[str, Mapping[str, str]] = {DEAD_LETTER: {"alternate-exchange": UNROUTABLE}, UNROUTABLE: {}}
"""The fanout exchanges that take dead letters, with their arguments, each with a quorum queue of its name.

At-least-once dead-lettering holds messages back while no queue takes them. So what `dead-letter` cannot route, because
somebody removed its binding, goes on to `unroutable`.
"""

FILTER = "dead-letter.filter"
"""The default dead-letter exchange. It routes DISCARD_REASONS to DISCARD and everything else to DEAD_LETTER."""

DISCARD = "dead-letter.discard"
"""An exchange and a queue of length 0. At-least-once dead-lettering releases a message only when a queue accepts it."""

DISCARD_REASONS = ("expired", "maxlen")
"""The application asked for these messages to go, with a TTL or with `drop-head`."""

QUORUM_QUEUES = "quorum-queues"
"""The name of the default policy and operator policy for quorum queues. The plugin copies the latter for each queue
declared with `drop-head` (plugin/src/compatibility/quorum_compat_overflow.erl)."""

CLASSIC_QUEUES, STREAMS = "classic-queues", "streams"
"""Names of operator policies. The plugin copies the one for streams for each stream that asks for a lower limit."""

OF_PLUGIN = ("drop-head:", "stream-limit:", "stream-segment:")
"""Name prefixes of the policies that the plugin maintains for single queues."""

RESTORED_COPY = "Restored copy of "
"""How the description of a virtual host begins that `restore --into` has created. It keeps its original's limits."""

BUDGET_TAG = "max-bytes="
"""With a number, the tag of a virtual host that has a budget (plugin/src/budgets/vhost_budget.erl)."""

LIMIT_TAGS = {
    "max_bytes": BUDGET_TAG,
    "max_channels": "max-channels=",
    "max_consumers": "max-consumers=",
    "max_retained_messages": "max-retained-messages=",
    "max_retained_bytes": "max-retained-bytes=",
}
"""By setting, the tags of all the limits that the plugin enforces. Only an administrator can change a tag."""

FREE_QUEUES = 2
"""Exclusive queues of each connection that `max_queues` leaves out (safeguard_declarations.erl)."""

DELIVERY_LIMIT = "delivery-limit:"
"""The name prefix of the operator policies that give some queues a delivery limit of their own."""

NEVER_POISONED = r"\.DQ$|^mqtt-subscription-"
"""Queues without a delivery limit. Dramatiq holds delayed tasks unacknowledged and does not run them from there. An
MQTT client cannot reject a message, and QoS 1 promises it every one however often its connection breaks."""

DELAYED = "amq.delayed."
"""The name prefix of the queues in which the plugin keeps delayed messages. These are already confirmed, so no team's
cap or TTL may drop them. Their own cap only refuses new messages."""

PROBE_VHOST = "rabbitmq-ec2-probe"
"""The virtual host in which the nodes probe their service. `Broker` leaves it out of listings, and the plugin out of
backups (plugin/src/backup/message_backup_export.erl)."""

ABOVE_TEAMS = 10_000
"""The priority of the policies that keep dead letters and delayed messages from being lost, even if inspected."""

NOT_OF_QUORUM_QUEUES = frozenset(
    {"max-age", "stream-max-segment-size-bytes", "initial-cluster-size", "queue-mode", "queue-master-locator"}
)
"""A policy with one of these keys never applies to a quorum queue (`unsupported_policies`, rabbit_quorum_queue.erl)."""

NOT_OF_CLASSIC_QUEUES = frozenset(
    {"max-age", "stream-max-segment-size-bytes", "initial-cluster-size", "delivery-limit", "dead-letter-strategy"}
)
NOT_OF_STREAMS = frozenset(
    {"expires", "message-ttl", "max-length", "overflow", "delivery-limit", "dead-letter-exchange"}
)
"""The common keys that keep a policy from applying to classic queues and to streams."""

Policy = Mapping[str, Any]
"""`pattern`, `apply-to`, `priority` and `definition`, as the management API takes them."""

Policies = Mapping[tuple[str, str], Policy]
"""Policies, keyed by virtual host and policy name."""


def operator_policies(queues: Queues) -> dict[str, Policy]:
    """Caps and delivery limits, by policy name. A queue that grows by mistake stops only its own publishers."""
    cap = {"max-length": queues.max_length, "max-length-bytes": queues.max_length_bytes, "overflow": "reject-publish"}
    delayed = {**cap, "max-length": queues.max_delayed_messages, "delivery-limit": -1}
    return {
        QUORUM_QUEUES: _policy(".*", "quorum_queues", 0, {**cap, "delivery-limit": queues.delivery_limit}),
        "holding-queues": _policy(_holding(), "quorum_queues", ABOVE_TEAMS, {**cap, "delivery-limit": -1}),
        "delayed-messages": _policy(_delayed(), "quorum_queues", ABOVE_TEAMS, delayed),
        DISCARD: _discard(),
        STREAMS: _policy(".*", "streams", 0, {"max-length-bytes": queues.stream_bytes}),
        CLASSIC_QUEUES: _policy(".*", "classic_queues", 0, cap),
    }


def delivery_limit_policies(queues: Queues, limits: Mapping[str, int]) -> dict[str, Policy]:
    """Operator policies by name. A `*` in a key of `limits` stands for any text. The highest matching limit wins."""
    caps = operator_policies(queues)[QUORUM_QUEUES]["definition"]
    found = {DELIVERY_LIMIT: _policy(NEVER_POISONED, "quorum_queues", 1, {**caps, "delivery-limit": -1})}
    for priority, name in enumerate(sorted(limits, key=lambda name: (limits[name] < 0, limits[name], name)), 2):
        pattern = f"^{'.*'.join(map(re.escape, name.split('*')))}$"
        found[DELIVERY_LIMIT + name] = _policy(
            pattern, "quorum_queues", priority, {**caps, "delivery-limit": limits[name]}
        )
    return found


def policies(*, keep: bool = True) -> dict[str, Policy]:
    """The dead-lettering policies, by name. Without `keep`, dead letters are discarded.

    The holding queues do not dead-letter, or a message could loop forever.
    """
    dead_lettering = {"dead-letter-exchange": FILTER if keep else DISCARD, "dead-letter-strategy": "at-least-once"}
    return {
        "holding-queues": _policy(_holding(), "quorum_queues", ABOVE_TEAMS, {"delivery-limit": -1}),
        DISCARD: _discard(),
        QUORUM_QUEUES: _policy(".*", "quorum_queues", -1, dead_lettering),
    }


def shields() -> dict[str, Policy]:
    """The policies that keep a team's policies off delayed messages, by name."""
    return {"delayed-messages": _policy(_delayed(), "quorum_queues", ABOVE_TEAMS, {"delivery-limit": -1})}


def hides_dead_lettering(name: str, policy: Policy) -> bool:
    """Whether an ordinary policy makes its quorum queues drop messages, on a node where they do not inherit."""
    definition = policy["definition"]
    return (
        name not in {**policies(), **shields()}
        and policy["apply-to"] in ("all", "queues", "quorum_queues")
        and "dead-letter-exchange" not in definition
        and NOT_OF_QUORUM_QUEUES.isdisjoint(definition)
    )


def _discard() -> Policy:
    return _policy(f"^{re.escape(DISCARD)}$", "quorum_queues", ABOVE_TEAMS, {"max-length": 0, "overflow": "drop-head"})


def _holding() -> str:
    return f"^({DEAD_LETTER}|{UNROUTABLE})$"


def _delayed() -> str:
    return "^" + DELAYED.replace(".", r"\.")


def _policy(pattern: str, apply_to: str, priority: int, definition: Mapping[str, Any]) -> Policy:
    return {"pattern": pattern, "apply-to": apply_to, "priority": priority, "definition": dict(definition)}
