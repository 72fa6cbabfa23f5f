"""Preflight checks for what no shovel can move: a stream's history, subscriptions and replies."""

from collections import defaultdict
from collections.abc import Iterator

from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.migration.plan.unmovable import Kind, Tie
from rabbitmq_ec2.migration.preflight.facts import Case
from rabbitmq_ec2.settings.findings import Finding

_PROBLEMS: dict[Kind, str] = {
    "stream": "the history and offsets of stream {} stay on the source",
    "subscription": "the exclusive or temporary subscriber of {} hears only publishers on its own cluster",
    "replies": "reply queue {} gets replies only from its own cluster",
}

_STEPS: dict[Kind, str] = {
    "stream": "Stop the publishers, let the readers reach the end, start the readers on the target at offset `first`, "
    "and then the publishers. Keep the source for as long as you need the history.",
    "subscription": "Stop the publishers, move the subscribers once their queues are empty, and then start the "
    "publishers on the target.",
    "replies": "Stop the callers once they have their replies, move the servers, and then start the callers on the "
    "target.",
}

_SAME_WAVE = "give both ends the same `wave` in the migration file"


def unmovable_queues(case: Case) -> Iterator[Finding]:
    """One finding for the queues of a kind that have the same ends, because each instance of a service has its own."""
    alike: dict[object, list[Tie]] = defaultdict(list)
    for tie in case.ties:
        alike[tie.kind, tie.queue[0], tie.readers, tie.writers].append(tie)

    for ties in alike.values():
        tie = ties[0]
        queues = f"{named([one.queue[1] for one in ties])} in {tie.queue[0]}"
        owners = ", ".join(sorted({case.migration.services[name].owner for name in tie.services}))
        remedy = f"{_placement(case, tie)} {_STEPS[tie.kind]}"
        yield Finding("unknown", owners or "the source's operator", _PROBLEMS[tie.kind].format(queues), remedy)


def direct_replies(case: Case) -> Iterator[Finding]:
    """No listing shows direct reply-to. Its only trace is that replies pass through the default exchange."""
    for vhost in case.migration.vhosts():
        if case.source.incoming.get((vhost, "")):
            text = (
                f"a client publishes to the default exchange in {vhost}; if these are RPC replies, as with direct "
                "reply-to, they reach only callers on the same cluster"
            )
            remedy = f"Work queues need nothing. For RPC, {_SAME_WAVE}. {_STEPS['replies']}"
            yield Finding("unknown", "the source's operator", text, remedy)


def _placement(case: Case, tie: Tie) -> str:
    if not (tie.readers and tie.writers):
        return f"The migration file does not show who {'publishes to' if tie.readers else 'reads'} it: {_SAME_WAVE}."

    numbers = {name: wave.number for wave in case.plan for name in wave.services if name in tie.services}
    if len(set(numbers.values())) == 1:
        return f"Wave {min(numbers.values())} has both ends ({', '.join(numbers)})."

    apart = ", ".join(f"{name} in wave {number}" for name, number in numbers.items())
    return f"The plan has {apart}: {_SAME_WAVE}."
