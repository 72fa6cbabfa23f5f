"""The text of `rabbitmq-ec2 messages`."""

import shlex
from collections import defaultdict

from messaging.dead_letter import block, origin, route
from messaging.terminal import printable
from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.operations.message_ids import printed
from rabbitmq_ec2.operations.messages.answer import Answer, Message, Queue

STOPPED = {
    "time": "the time limit was reached",
    "bytes": "the limit on bytes was reached",
    "count": "the limit on messages was reached",
    "matches": "--limit was reached",
    "unavailable": "no replica answered; try again, or see `status`",
    "unreadable": "the state cannot be read, as during an upgrade from RabbitMQ 4.2",
    "not_quorum": "only quorum queues and delayed exchanges can be read",
}
CONTINUABLE = ("time", "bytes", "count")
"""The limits that a search of only that queue can get past."""

STATES = ("ready", "unacknowledged", "delayed", "held")

NAMED = 5
"""Queues that are named for each cause. The JSON has all."""


def listing(answer: Answer) -> list[str]:
    """The first messages of one queue."""
    [queue] = answer.queues
    counts = ", ".join(f"{queue.counts[state]:,} {state}" for state in STATES if queue.counts.get(state))
    lines = [f"{place(queue.vhost, queue.name)}: {counts or 'no messages'}"] if queue.counts else []

    for message in answer.messages:
        lines += ["", *_described(message, _state(message))]

    notes = _gaps(answer, "not read")
    if any(message.state == "expired" for message in answer.messages):
        notes.insert(0, "RabbitMQ counts an expired message as ready until those ahead of it have left")
    if 0 < len(answer.messages) < queue.total:
        notes.insert(0, f"showing {len(answer.messages)} of {queue.total:,}")
    return [*map(printable, lines), *([""] if notes and lines else []), *map(printable, notes)]


def search(answer: Answer, identifier: str, skip: int) -> list[str]:
    """Where a message is, and what the search has covered."""
    lines = []
    for message in answer.messages:
        lines += [*_described(message, f"{place(message.vhost, message.queue)}: {_state(message)}"), ""]
    if not answer.messages:
        lines.append(f"not found: no message that was searched has the message ID or correlation ID {identifier}")

    searched = [queue for queue in answer.queues if queue.read or not queue.stopped]
    exchanges = sum(queue.name.startswith(DELAYED) for queue in searched)
    vhosts = sorted({queue.vhost for queue in answer.queues})
    lines.append(
        f"searched {_number(sum(queue.read for queue in searched), 'message')} in "
        f"{_number(len(searched) - exchanges, 'queue')} and {_number(exchanges, 'delayed exchange')} of "
        + (f"virtual host {vhosts[0]}" if len(vhosts) == 1 else _number(len(vhosts), "virtual host"))
    )

    if skip:
        lines.append(f"not searched: the first {_number(skip, 'message')}, because of --skip")
    lines += _gaps(answer, "not searched")
    unfinished = [queue for queue in answer.queues if queue.stopped in CONTINUABLE]
    if len(unfinished) > NAMED:
        lines.append(f"to search these, pass {'one virtual host' if len(vhosts) > 1 else 'one --queue'} at a time")
    else:
        lines += [f"to continue, pass: {_continuation(queue, identifier, skip)}" for queue in unfinished]

    if not answer.messages:
        lines.append("A message that was acknowledged or dropped leaves no trace. One that is moving can be missed.")
    return [printable(line) for line in lines]


def _described(message: Message, heading: str) -> list[str]:
    is_earlier = message.source_queue and not message.is_dead_letter
    death = [origin(message.source_queue, message.reason)] if is_earlier else []
    death += [message.dead_lettered.isoformat()] if message.dead_lettered else []
    facts = {
        "received": message.received and message.received.isoformat(),
        "dead-lettered": ", ".join(death),
        "routed by": route(message.exchange, message.routing_keys),
        "message id": printed(message.message_id),
        "correlation": printed(message.correlation_id),
        "headers": "too large or not decodable" if message.headers is None else message.headers,
        "size": _number(message.size, "byte"),
        "body": message.body is not None and repr(message.body),
    }
    return block(heading, facts)


def _state(message: Message) -> str:
    if message.due:
        return f"delayed until {message.due.isoformat()}"
    if message.state == "held":
        return "held: it is a dead letter that no target queue has confirmed yet"
    if message.expires and message.state == "expired":
        return f"expired at {message.expires.isoformat()}: it {_after_expiry(message)} once it is first in line"
    if message.is_dead_letter:
        delivered = " (unacknowledged)" if message.state == "unacknowledged" else ""
        return f"dead letter {origin(message.source_queue, message.reason)}{delivered}"
    if message.expires:
        return f"ready until {message.expires.isoformat()}: then it expires, and {_after_expiry(message)}"
    return "ready: waiting for a consumer" if message.state == "ready" else "unacknowledged: a consumer has it"


def _after_expiry(message: Message) -> str:
    if message.expires_to is None:
        return "is dropped"
    return f"goes to the exchange {message.expires_to}" if message.expires_to else "goes to the default exchange"


def _gaps(answer: Answer, label: str) -> list[str]:
    causes: dict[str, list[Queue]] = defaultdict(list)
    for queue in answer.queues:
        if queue.stopped:
            causes[f"{label}, because {STOPPED.get(queue.stopped, queue.stopped)}"].append(queue)
        if queue.lost:
            causes[f"some messages were {label}, because they were consumed meanwhile or are damaged"].append(queue)
        if not queue.current:
            causes["possibly out of date, because no majority of the replicas answered in time"].append(queue)

    lines = []
    for cause, queues in causes.items():
        lines += [f"{cause}:", *(f"  {_progress(queue)}" for queue in queues[:NAMED])]
        if len(queues) > NAMED:
            lines.append(f"  and {len(queues) - NAMED:,} more, which --json names")
    if answer.refused:
        lines.append(f"{label}: {_number(answer.refused, 'queue')} that this user may not read")
    return lines


def _progress(queue: Queue) -> str:
    read = f" ({queue.read:,} of {_number(queue.total, 'message')} read)" if queue.counts else ""
    return place(queue.vhost, queue.name) + read


def _continuation(queue: Queue, identifier: str, skip: int) -> str:
    source = ["--exchange" if queue.name.startswith(DELAYED) else "--queue", queue.name.removeprefix(DELAYED)]
    passed = skip + queue.read + queue.lost
    return shlex.join([queue.vhost, *source, "--id", identifier, *(["--skip", str(passed)] if passed else [])])


def place(vhost: str, queue: str) -> str:
    """A queue in words, or the delayed exchange whose messages it stores."""
    kind = "delayed exchange" if queue.startswith(DELAYED) else "queue"
    return f"{kind} {queue.removeprefix(DELAYED)} in {vhost}"


def _number(count: int, noun: str) -> str:
    return f"{count:,} {noun}{'' if count == 1 else 's'}"
