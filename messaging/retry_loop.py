"""Finds the queue whose consumer parked a letter from a retry loop. Compare plugin/src/dead_letters.

Such a letter last died in the loop's wait queue, which nobody may consume. It goes where that queue would send it.
If that is not known, it stays. With its TTL restored, it would expire in an ordinary queue that looks the same.
"""

import math
from dataclasses import replace
from typing import Any

from messaging.dead_letter import DeadLetter
from messaging.properties import text
from messaging.queue_pages import Delivered
from messaging.replay_target import Limits

CLUSTERS_QUEUES = ("dead-letter", "unroutable", "dead-letter.discard")
CLUSTERS_EXCHANGES = (*CLUSTERS_QUEUES, "dead-letter.filter")
"""As in rabbitmq_ec2/cluster/limits.py. A queue that dead-letters to one has nothing to pass on to an application."""

BYPASSED = (
    "queue {} has no consumer and passes expired messages on to {}, so its letters go there directly. If it is not a "
    "retry loop's wait queue, start its consumer before you replay"
)
WOULD_BLOCK = (
    "it would never expire in queue {}, and so block it if that is a wait queue: give it a message TTL before you "
    "force it (docs/dead-letters.md#retry-loops). If it is an ordinary queue, start its consumer, or force only its "
    "messages if it is polled"
)
NEEDS_CONSUMER = (
    "queue {1} has no consumer, and a policy that this command cannot see may drop messages there: start its consumer. "
    "--force would send it to the wait queue {0} instead, which it blocks unless that has a message TTL"
)


def past_wait_queue(letter: DeadLetter, message: Delivered, wait: Limits, *, force: bool) -> DeadLetter:
    """An expired letter with the queue and route on which its consumer got it. Unchanged if that is not known.

    With `force`, only its history counts.
    """
    exchange = wait.dead_letter_exchange
    keys = letter.routing_keys if wait.dead_letter_key is None else (wait.dead_letter_key,)
    if exchange is None or not keys:
        return letter

    came_by_expiry = message.route == (exchange, keys[0])
    if came_by_expiry:
        return letter

    # AMQP does not reveal bindings, so behind a named exchange only the letter's history names the queue.
    queues = _failed_in(message)
    if not exchange:
        queues = queues.intersection(keys) if force else set(keys)
    if len(queues) == 1:
        return replace(letter, queue=queues.pop(), exchange=exchange, routing_keys=keys)
    return letter


def would_block(letter: DeadLetter, message: Delivered, wait: Limits) -> bool:
    """Whether a queue without consumers may be a wait queue in which the letter would never expire."""
    had_own_ttl = any("original-expiration" in death for death in _deaths(message)[:1])
    # Unless policies are known, one of them may hold the TTL that ended.
    was_waiting = had_own_ttl or (letter.reason == "expired" and wait.is_complete)
    return was_waiting and wait.ttl_seconds == math.inf and _may_forward(wait)


def _may_forward(wait: Limits) -> bool:
    match wait.dead_letter_exchange:
        case None:
            return not wait.is_complete
        case "":
            return wait.dead_letter_key not in CLUSTERS_QUEUES
        case exchange:
            return exchange not in CLUSTERS_EXCHANGES


def _failed_in(message: Delivered) -> set[str]:
    failures = ("rejected", "delivery_limit")
    return {text(death.get("queue")) for death in _deaths(message) if death.get("reason") in failures}


def _deaths(message: Delivered) -> list[dict[str, Any]]:
    deaths = message.properties.headers.get("x-death")
    return [death for death in deaths if isinstance(death, dict)] if isinstance(deaths, list) else []
