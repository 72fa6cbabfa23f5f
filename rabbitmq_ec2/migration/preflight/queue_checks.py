"""Preflight checks for what behaves differently under the target's quorum queues and policies (docs/queues.md)."""

from collections.abc import Iterator, Mapping
from typing import Any

from rabbitmq_ec2.cluster.limits import DISCARD
from rabbitmq_ec2.cluster.overflow import drops_head, has_own_exchange
from rabbitmq_ec2.cluster.policy_choice import CLASSIC, QUORUM
from rabbitmq_ec2.migration.clusters import delivery_limits
from rabbitmq_ec2.migration.clusters.view import Place
from rabbitmq_ec2.migration.definitions.policy_changes import Change
from rabbitmq_ec2.migration.definitions.policy_translation import is_ours
from rabbitmq_ec2.migration.definitions.topology import RECREATE, remedy_for
from rabbitmq_ec2.migration.preflight.facts import Case
from rabbitmq_ec2.migration.shovel.renewal import renewable
from rabbitmq_ec2.operations.status.queue_warnings import loop_rate
from rabbitmq_ec2.settings.findings import Finding, Severity

HIGHEST_PRIORITY = 31
"""Of a quorum queue."""

_OPT_OUTS = frozenset({f'dead-letter-exchange unset -> "{DISCARD}"', "delivery-limit unset -> -1"})
"""Changes with which a team turns the target's defaults off, as docs/frameworks.md asks."""


def refused_by_quorum_queues(case: Case) -> Iterator[Finding]:
    """Classic queue features that the quorum queue on the target lacks."""
    for queue in case.difference.stripped:
        text = f"{queue} has another x-max-priority or x-overflow on the target, so its declaration or order can fail"
        yield Finding("unknown", case.owners((queue.vhost, queue.name)), text, RECREATE)

    for place, arguments, settings in _queues(case):
        count = settings.get("x-max-priority", 0)
        if case.difference.with_plugin and count > HIGHEST_PRIORITY:
            text = f"queue {place[1]} has {count} priorities; on the target, those from 16 on share 16 levels"
            yield Finding("note", case.owners(place), text, "Where the order matters, use priorities below 16.")
        elif count and not case.difference.with_plugin:
            text = f"queue {place[1]} has {count} priorities; a quorum queue has 0 to 31 (two levels before 4.3)"
            remedy = (
                "Set a priority on every message: the default is 4, not 0. Let `migrate topology` create the queue."
            )
            yield Finding("unknown", case.owners(place), text, remedy)
        if arguments.get("x-overflow") == "reject-publish-dlx" and has_own_exchange(settings):
            text = f"queue {place[1]} has x-overflow reject-publish-dlx, which the target refuses for a quorum queue"
            remedy = "Before its services move, let them declare it with reject-publish, and handle a nack."
            yield Finding("unknown", case.owners(place), text, remedy)
        elif settings.get("x-overflow") == "reject-publish-dlx":
            text = f"queue {place[1]} dead-letters its overflow; a quorum queue only does so without confirms"
            yield Finding("unknown", case.owners(place), text, "Make its producers handle a nack.")


def dropping_limits(case: Case) -> Iterator[Finding]:
    """Queues that would lose confirmed messages which the source keeps."""
    for change in case.difference.dropping:
        text = f"the target would drop confirmed messages of {', '.join(change.labels(5))}: {change.what}"
        severity: Severity = "no-go" if change.vhost in case.migration.vhosts() else "note"
        yield Finding(severity, _owners(case, change), text, remedy_for(change))


def overflowing_queues(case: Case) -> Iterator[Finding]:
    """On a source of this project, a queue of an earlier release may nack instead. An export does not tell its age."""
    if not is_ours(case.definitions):
        return

    for place, arguments, settings in _queues(case):
        policy = {key.removeprefix("x-"): value for key, value in settings.items()}
        kind = CLASSIC if arguments.get("x-queue-type") == "classic" else QUORUM
        if "x-overflow" not in arguments and drops_head(arguments, policy, {}, kind):
            text = f"when queue {place[1]} is full, the target drops its oldest messages, and nacks no publish"
            remedy = "If its publishers rely on nacks, set overflow reject-publish in its policy."
            yield Finding("unknown", case.owners(place), text, remedy)


def unrouted_dead_letters(case: Case) -> Iterator[Finding]:
    """Queues whose dead letters the source drops, and the target keeps in `dead-letter`."""
    routed = {(item["vhost"], item["source"]) for item in case.definitions["bindings"]}
    for place, arguments, _ in _queues(case):
        if (exchange := arguments.get("x-dead-letter-exchange")) and (place[0], exchange) not in routed:
            text = f"queue {place[1]} dead-letters to {exchange}, which has no binding; the target keeps such messages"
            remedy = "Bind a queue to it. To drop all that it gets, bind the target's queue dead-letter.discard."
            yield Finding("unknown", case.owners(place), text, remedy)


def fixed_delivery_limits(case: Case) -> Iterator[Finding]:
    """Queues that get no shovel, because a refusal by the target would cost them messages."""
    counts = delivery_limits.counts_refusals(case.sides.source, case.sides.target)
    vhosts = case.migration.vhosts()
    for place, queue in case.source.queues.items():
        why = delivery_limits.fixed_limit_obstacle(case.migration, queue, refusals_count=counts)
        if place[0] in vhosts and why:
            text = f"queue {place[1]} in {place[0]} gets no shovel: {why}"
            yield Finding("unknown", case.owners(place), text, delivery_limits.REMEDY)


def expiring_queues(case: Case) -> Iterator[Finding]:
    """Queues that only the migration keeps alive on the source once their consumers have moved."""
    renewed = renewable(case.migration, case.source)
    vhosts = case.migration.vhosts()
    for place, queue in case.source.queues.items():
        if place[0] in vhosts and queue.is_movable and queue.expires:
            text = f"queue {place[1]} in {place[0]} expires, with its messages and bindings, if nothing consumes it"
            remedy = (
                "Move its consumers only while `migrate run` is running. "
                "If it gets no shovel, move its publishers in the same wave, and its consumers once it is empty. "
                "If it expires, an exchange that `migrate federate on` has linked still delivers new messages."
            )
            if queue.name in renewed.get(queue.vhost, ()):
                remedy = (
                    "Do not move its consumers before the first `migrate run`. "
                    "From then on the target renews it, unless `run` warns otherwise, but only while the target has "
                    "that queue too. Its consumers must therefore be on the target within the expiry time."
                )
            yield Finding("unknown", case.owners(place), text, remedy)


def changed_policies(case: Case) -> Iterator[Finding]:
    """Queues and exchanges whose effective settings are different on the target. `dropping_limits` has the worst."""
    for change in case.difference.changes:
        if change.vhost in case.migration.vhosts() and not change.drops:
            text = f"the effective policy changes for {', '.join(change.labels(5))}: {change.what}"
            remedy = (
                "Accept it, or set a policy of higher priority on the target; for limits and overflow, an operator "
                "policy (docs/queues.md). `migrate topology` lists every name."
            )
            is_opt_out = _OPT_OUTS.issuperset(change.what.split(", "))
            yield Finding("note" if is_opt_out else "unknown", _owners(case, change), text, remedy)


def client_behavior(case: Case) -> Iterator[Finding]:
    """Client habits that show on the source and need attention on the target."""
    vhosts = set(case.migration.vhosts())
    for vhost in sorted(vhosts & {item["vhost"] for item in case.exchanges if item["name"].startswith("nsb.")}):
        text = f"NServiceBus uses {vhost}, and refuses to start under the target's delivery limit"
        remedy = "Set an operator policy with delivery-limit -1 for its queues (docs/queues.md)."
        yield Finding("unknown", "the target's operator", text, remedy)
    for queue in case.queues:
        if queue["vhost"] in vhosts and loop_rate(queue):
            text = f"queue {queue['name']} is in a redelivery loop; the target's delivery limit ignores basic.nack"
            remedy = "Return messages with basic.reject, or set a retry delay (docs/queues.md)."
            yield Finding("note", case.owners((queue["vhost"], queue["name"])), text, remedy)


def _owners(case: Case, change: Change) -> str:
    owners = {case.owners((change.vhost, name)) for name in change.names if change.kind == "queue"}
    return ", ".join(sorted(owners)) or "the target's operator"


def _queues(case: Case) -> Iterator[tuple[Place, Mapping[str, Any], Mapping[str, Any]]]:
    """The sheet's queues except streams, each with its arguments, and with its policy and arguments combined."""
    places = case.migration.queues()
    for queue in case.definitions["queues"]:
        place, arguments = (queue["vhost"], queue["name"]), queue["arguments"]
        if place in places and arguments.get("x-queue-type") != "stream":
            yield place, arguments, {**case.policy_of(queue), **arguments}
