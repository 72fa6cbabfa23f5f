"""Finds the queue whose consumer parked a letter from a retry loop. Compare plugin/src/dead_letters.

Such a letter last died in the loop's wait queue, which nobody may consume. It goes where that queue would send it.
"""

import math
from dataclasses import replace

from messaging.dead_letter import DeadLetter
from messaging.properties import text
from messaging.queue_pages import Delivered
from messaging.replay_target import Limits

BYPASSED = "queue {} has no consumer and passes expired messages on to {}, so its letters go there directly"


def past_wait_queue(letter: DeadLetter, message: Delivered, wait: Limits) -> DeadLetter:
    """An expired letter with the queue and route on which its consumer got it. Unchanged if that is not known."""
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
        queues = set(keys) if wait.ttl_seconds < math.inf else queues.intersection(keys)

    return replace(letter, queue=queues.pop(), exchange=exchange, routing_keys=keys) if len(queues) == 1 else letter


def _failed_in(message: Delivered) -> set[str]:
    deaths = message.properties.headers.get("x-death")
    return {
        text(death.get("queue"))
        for death in (deaths if isinstance(deaths, list) else ())
        if isinstance(death, dict) and death.get("reason") in ("rejected", "delivery_limit")
    }
