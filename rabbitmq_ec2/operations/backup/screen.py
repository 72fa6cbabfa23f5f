"""Backups and restore plans as text and as JSON."""

from typing import Any

from rabbitmq_ec2.cluster.backup.archive import MESSAGES, Queue
from rabbitmq_ec2.cluster.backup.definitions import TABLE
from rabbitmq_ec2.cluster.limits import DELAYED, FILTER
from rabbitmq_ec2.operations.backup.access import access_lines, gives_access
from rabbitmq_ec2.operations.backup.plan import Plan
from rabbitmq_ec2.operations.backup.replay import Replay
from rabbitmq_ec2.operations.backup.request import conditional_skips, skip_flags
from rabbitmq_ec2.operations.backup.scope import Scope, of_vhost
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.backup.target import Target, named
from rabbitmq_ec2.operations.backup.transfer import describe
from rabbitmq_ec2.operations.errors import OperationError

LISTED = 10
"""Objects of one kind that a plan names. `--json` has all."""

DUPLICATES = "warning: messages that were consumed after the backup, or are still in their queue, return as duplicates."


def backup_row(backup: Backup, scope: Scope) -> dict[str, Any]:
    """What a backup holds of the scope, or why it cannot be read."""
    row = {"time": timestamp(backup.time), "kind": backup.kind, "cluster_id": backup.cluster_id, "bytes": backup.size}
    try:
        definitions = of_vhost(backup.definitions(), scope.vhost)
    except OperationError as error:
        return row | {"error": error.message}
    row["vhosts"] = len(definitions["vhosts"])
    row["queues"] = sum(scope.has((item["vhost"], item["name"])) for item in definitions["queues"])
    if backup.kind == MESSAGES:
        row["messages"] = sum(count for queue, count in backup.manifest.counts.items() if scope.has(queue))
    missing = [str(finding) for finding in backup.manifest.findings if finding.is_missing and scope.concerns(finding)]
    return row | {"rabbitmq": backup.manifest.rabbitmq, "bucket": backup.bucket, "missing": missing}


def plan_document(plan: Plan) -> dict[str, Any]:
    """For `--json`."""
    return {
        "definitions_from": backup_row(plan.definitions_from, Scope()),
        "messages_from": plan.replay and backup_row(plan.replay.backup, Scope()),
        "definitions": [describe(section, item) for section, items in plan.create.items() for item in items],
        "messages": [{"vhost": queue[0], "queue": queue[1], "count": count} for queue, count in plan.messages.items()],
        "delayed_messages": _delayed(plan),
        "expiring": _expiring(plan),
        "refilled_by_repeat": [{"vhost": vhost, "queue": name} for vhost, name in _refilled(plan)],
        "left_out": plan.left_out + plan.incomplete,
    }


def plan_lines(plan: Plan, target: Target) -> list[str]:
    """For people."""
    groups = [
        [describe(section, item) for item in items if not gives_access(section, item)]
        for section, items in plan.create.items()
    ]
    groups.append([f"{count:,} messages: {named(*queue)}" for queue, count in plan.messages.items()])
    groups.append(
        [
            f"delayed messages for {named(one['vhost'], one['queue'])}, "
            f"out of {one['at_most']:,} in the exchange {named(one['exchange'])}"
            for one in _delayed(plan)
        ]
    )
    coming = [line for group in groups for line in _shortened(group)]

    access = about_access(access_lines(plan.create), applied=False)
    if access and not coming:
        coming = ["only the access below"]

    return [
        f"Definitions: backup {plan.definitions_from}",
        *([f"Messages:    backup {plan.replay.backup}"] if plan.replay else []),
        "Will come back:",
        *(f"  {line}" for line in coming or ["nothing" if plan.incomplete or plan.revoked else "nothing is missing"]),
        *access,
        "Will not come back:",
        *(f"  {line}" for line in [*plan.incomplete, *plan.left_out, "exclusive and transient queues"]),
        *(f"warning: in the running cluster: {finding}" for finding in target.unreadable),
        *(f"warning: {line}" for line in plan.warnings),
        *_about_expiry(plan),
        *_about_repeats(plan),
        *_about_types(plan),
        *(_about_messages(plan.replay) if plan.replay else []),
        *([plan.hint] if plan.hint else []),
    ]


def about_access(access: list[str], *, applied: bool) -> list[str]:
    """The access that a restore adds, under a heading. The list is never shortened."""
    if not access:
        return []

    when = "now" if applied else "after the restore"
    return [
        "Gave access:" if applied else "Will give access:",
        *(f"  {line}" for line in access),
        f"  If one of these was revoked on purpose, delete it again {when}.",
    ]


def success_lines(plan: Plan) -> list[str]:
    """The end of a restore that met no obstacle. It is complete only if it has held nothing back."""
    if not plan.revoked:
        return ["restore complete"]

    heading = "restored, except what may have been deleted on purpose; --force restores it:"
    return [heading, *(f"  {name}" for name in plan.revoked)]


def _shortened(lines: list[str]) -> list[str]:
    return lines[:LISTED] + ([f"  and {len(lines) - LISTED:,} more (see --json)"] if lines[LISTED:] else [])


def _expiring(plan: Plan) -> list[dict[str, Any]]:
    return [
        {"vhost": lease.queue[0], "queue": lease.queue[1], "seconds": lease.seconds}
        for lease in plan.leases
        if lease.forwards_after is None
    ]


def _about_expiry(plan: Plan) -> list[str]:
    lines = [
        f"warning: the queue {named(one['vhost'], one['queue'])} expires with its messages {one['seconds']:,.10g} s "
        "after the restore, unless a consumer has returned by then"
        for one in _expiring(plan)
    ]
    return _shortened(lines)


def _refilled(plan: Plan) -> list[Queue]:
    """Only a restore that was asked for messages fills a queue whose progress is lost."""
    jobs = plan.replay.temporary if plan.replay and plan.replay.explicit else []
    return sorted({job.saved_queue for job in jobs})


def _about_repeats(plan: Plan) -> list[str]:
    if not (plan.replay and (queues := set(_refilled(plan)))):
        return []

    warning = (
        "warning: these queues expire or are auto-delete. Once one is gone, a repeat fills it again, and its "
        "messages can arrive twice. In a repeat, leave out those that were filled:"
    )
    lines = skip_flags(queues & plan.forwarding) + conditional_skips(queues - plan.forwarding)
    return [warning, *_shortened([f"  {line}" for line in lines])]


def _about_types(plan: Plan) -> list[str]:
    untyped = [one for one in plan.create["bindings"] if one["arguments"] and TABLE not in one]
    return [
        f"warning: the backup lacks the AMQP types of its arguments; check the routing: {describe('bindings', one)}"
        for one in untyped
        if one["source"] != FILTER
    ]


def _about_messages(replay: Replay) -> list[str]:
    lines = [DUPLICATES] if replay.jobs and not replay.scope.into else []
    if replay.earlier:
        lines.append(
            f"{replay.earlier:,} messages of this backup are already restored, and are not added again. "
            f"If they were lost a second time: {replay.command(again=True)}"
        )
    if replay.scope.vhost and not any(map(replay.scope.has, replay.backup.manifest.counts)):
        what = "ready messages" if replay.jobs else "messages"
        lines.append(f"The backup has no {what} of {replay.scope}. If it is from after the accident, lower --at.")
    return lines


def _delayed(plan: Plan) -> list[dict[str, Any]]:
    return [
        {"vhost": job.queue[0], "queue": job.only, "exchange": job.source[1].removeprefix(DELAYED), "at_most": left}
        for job, left in (plan.replay.jobs if plan.replay else ())
        if job.only
    ]
