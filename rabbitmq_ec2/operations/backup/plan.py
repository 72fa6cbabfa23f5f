"""Works out what a restore will and will not bring back, by the decisions in rules.py. Changes nothing."""

from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import islice

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.cluster.backup.definitions import Definitions, identities
from rabbitmq_ec2.cluster.backup.findings import DEFINITION
from rabbitmq_ec2.cluster.limits import HOLDING_QUEUES
from rabbitmq_ec2.operations.backup.catalog import Catalog
from rabbitmq_ec2.operations.backup.choice import (
    Choice,
    choose_backup,
    choose_message_backup,
    message_backups,
)
from rabbitmq_ec2.operations.backup.dead_letters import spare_dead_letters
from rabbitmq_ec2.operations.backup.expiry import LEASES_API, Lease, leases_of
from rabbitmq_ec2.operations.backup.full_queues import FullQueue, full_queues
from rabbitmq_ec2.operations.backup.hash_rings import ring_warnings
from rabbitmq_ec2.operations.backup.remedies import Remedies
from rabbitmq_ec2.operations.backup.replay import Replay
from rabbitmq_ec2.operations.backup.request import Request
from rabbitmq_ec2.operations.backup.rules import Definition, Messages, is_throttled, message_rule, seems_recreated
from rabbitmq_ec2.operations.backup.scope import Scope, of_vhost, queues_of
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.backup.target import Difference, Recovery, Target, moves_messages
from rabbitmq_ec2.operations.backup.transfer import Entry, describe
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

SEARCHED_FOR_HINT = 10
"""How many backups are opened at most to find an earlier state with more objects."""

CLOCK_TOLERANCE = timedelta(minutes=1)
"""How far --at may be ahead of this machine. A backup's time comes from another machine's clock."""


@dataclass
class Plan:
    """What a restore does."""

    definitions_from: Backup
    create: Definitions
    left_out: list[str]
    """What was not requested, or is never restored."""
    obstacles: list[str]
    """Asked for, and will come back if the same command is repeated once the cause is fixed."""
    gaps: list[str] = field(default_factory=list)
    """Asked for, and only another command can bring it back. So it keeps no recovery open."""
    replay: Replay | None = None
    hint: str = ""
    warnings: list[str] = field(default_factory=list)
    ends_recovery: bool = False
    """Whether it reports that an unfinished recovery of the same scope no longer resumes."""
    leases: list[Lease] = field(default_factory=list)
    """The queues in its scope that expire, if it declares them or is about messages, even ones restored before."""
    failed: list[Entry] = field(default_factory=list)
    """The definitions among the obstacles."""
    full: list[FullQueue] = field(default_factory=list)
    """The queues that end up full unless their consumers run."""
    revoked: list[str] = field(default_factory=list)
    """The objects among `left_out` that may have been deleted on purpose."""

    @property
    def forwarding(self) -> set[Queue]:
        """The queues, as the backup names them, that pass their messages on before they expire, to queues with room."""
        blocked = {job.saved_queue for full in self.full for job in full.feeders}
        return self.replay.forwarding - blocked if self.replay else set()

    @property
    def incomplete(self) -> list[str]:
        """Asked for, and will not come back."""
        return self.obstacles + self.gaps

    @property
    def messages(self) -> dict[Queue, int]:
        """How many each queue still gets, besides its share of other queues' delayed messages."""
        return {job.queue: left for job, left in (self.replay.jobs if self.replay else ()) if not job.only}


def make_plan(catalog: Catalog, target: Target, request: Request) -> Plan:
    """Raises OperationError if there is no suitable backup, or no place for its scope."""
    scope = request.scope
    remedies = Remedies(catalog, request.options)
    now = datetime.now(UTC)
    choice = choose_backup(catalog, target, request, now)
    _require_past(request.at, now, choice.backup)
    _require_place(scope, target, choice.backup, remedies)

    saved = choice.backup.definitions()
    selected = scope.select(saved)
    difference = target.compare(choice.backup, selected)
    safe, refused = spare_dead_letters(target, difference.create, difference.failed.append)
    plan = Plan(choice.backup, safe, difference.left_out, difference.incomplete + refused, failed=difference.failed)
    _explain_revoked(plan, difference, target, selected, remedies)

    messages = message_rule(request, force=target.force, is_own_backup=choice.is_own, is_new=choice.is_new)
    plan.gaps += _unsaved_definitions(choice.backup, scope, scope.route(saved), remedies, messages)
    if messages is Messages.DEFINITIONS_ONLY:
        plan.left_out.append("messages (--definitions-only)")
    elif messages is Messages.OWN_BACKUP:
        _explain_own_backup(plan, catalog, target, request)
    else:  # a cluster that is no longer new gets none, but the plan names each queue that lacks them
        _add_messages(plan, remedies, target, request, choice=choice, explicit=messages is Messages.REQUESTED)

    if choice.unfinished:
        _mention(plan, choice.unfinished, scope, remedies, resumes=choice.is_new)
    if not (request.at or scope.into):
        plan.hint = _hint(remedies, target, choice.backup, difference.create, request)
    plan.warnings += ring_warnings(saved, plan.create, target.after(plan.create))
    _add_leases(plan, target, selected)
    return plan


def _explain_revoked(
    plan: Plan, difference: Difference, target: Target, selected: Definitions, remedies: Remedies
) -> None:
    """Access that probably went with its virtual host is a gap. Any other is not, or each revocation would be one."""
    vhosts = {item["vhost"] for _, item in difference.revoked if "vhost" in item}
    recreated = {vhost for vhost in vhosts if _seems_recreated(vhost, selected, difference.create)}

    for section, item in difference.revoked:
        name = describe(section, item)
        lacks_user = "user" in item and not target.has_user(item["user"])
        if item.get("vhost") in recreated and not lacks_user:
            time = timestamp(plan.definitions_from.time)
            command = remedies.command(Scope(item["vhost"]), time, "--force", "--definitions-only")
            plan.gaps.append(
                f"{name} (its virtual host seems to have been deleted and created again; unless this was deleted on "
                f"purpose, run: {command})"
            )
        else:
            plan.left_out.append(f"{name} ({Definition.REVOKED.value})")
            plan.revoked.append(name)


def _seems_recreated(vhost: str, saved: Definitions, missing: Definitions) -> bool:
    def count(definitions: Definitions) -> int:
        # The agent adds the holding queues to any virtual host.
        return sum(queue["name"] not in HOLDING_QUEUES for queue in of_vhost(definitions, vhost)["queues"])

    return seems_recreated(saved_queues=count(saved), missing_queues=count(missing))


def _unsaved_definitions(
    backup: Backup, scope: Scope, route: set[str], remedies: Remedies, messages: Messages
) -> list[str]:
    return [
        f"{finding}; {remedies.for_definition(finding, backup, scope, messages=messages.are_added)}"
        for finding in backup.manifest.findings
        if finding.kind == DEFINITION and scope.concerns(finding, route)
    ]


def _explain_own_backup(plan: Plan, catalog: Catalog, target: Target, request: Request) -> None:
    if _seems_to_want_messages(plan, catalog, target, request):
        plan.gaps.append("messages (--force does not replay them: add --messages, or else --definitions-only)")
    else:
        plan.left_out.append(
            "messages (this cluster may have delivered them since; --messages with --at restores them)"
        )


def _add_messages(
    plan: Plan, remedies: Remedies, target: Target, request: Request, *, choice: Choice, explicit: bool
) -> None:
    backup, overlapping = choose_message_backup(remedies.catalog, target, request, choice.backup)
    plan.left_out += [
        f"messages of the backup that began at {timestamp(one.time)} (it was still being taken at --at, and may "
        "show the accident; its exact time as --at selects it)"
        for one in overlapping
    ]
    if backup is None:
        lines = plan.gaps if request.messages else plan.left_out
        lines.append("messages (there is no message backup until then)")
        return

    running = is_throttled(request, is_own_backup=choice.is_own, is_new=choice.is_new)
    replay = Replay(
        backup, request.scope, explicit, running, remedies, choice.backup.time, request.attempt, skipped=request.skipped
    )
    replay.plan(target, plan.create, request.at)

    plan.replay = replay
    plan.left_out += [f"messages published after {timestamp(backup.time)}", *replay.left_out]
    plan.obstacles += replay.obstacles
    plan.gaps += replay.gaps

    plan.full = full_queues(replay, target, target.after(plan.create), is_sent=False)
    plan.warnings += [full.warning for full in plan.full]


def _add_leases(plan: Plan, target: Target, selected: Definitions) -> None:
    jobs = [job for job, _ in plan.replay.jobs] if plan.replay else []
    queues = queues_of(selected if plan.replay else plan.create) | {job.queue for job in jobs}
    plan.leases = leases_of(target.after(plan.create), queues)
    if jobs and (plan.leases or any(job.exchange for job in jobs)) and not target.broker.has(LEASES_API):
        plan.warnings.append(
            "the cluster runs an earlier release, which lets queues expire during a restore and does not report "
            "delayed messages without a route. Deploy this release first if you can."
        )


def _mention(plan: Plan, begun: Recovery, scope: Scope, remedies: Remedies, *, resumes: bool) -> None:
    """An unfinished recovery is neither resumed nor passed over silently."""
    what = f"the unfinished restore of the backup {begun.time} of cluster {begun.cluster_id}"
    if resumes:
        plan.warnings.append(f"this resumes {what}. To use a later backup, give its time as --at.")
        return

    asks_for_messages = plan.replay is not None and plan.replay.explicit
    if asks_for_messages and plan.definitions_from.cluster_id == begun.cluster_id:
        return

    plan.ends_recovery = begun.vhost == scope.vhost
    lines = plan.gaps if plan.ends_recovery else plan.left_out
    lines.append(
        f"the rest of {what} (this cluster is no longer new; to resume it, and refill queues that were deleted "
        f"since: {remedies.command(scope, begun.time, '--force')})"
    )


def _seems_to_want_messages(plan: Plan, catalog: Catalog, target: Target, request: Request) -> bool:
    """`--force --at` restores another cluster's messages. With this one's backup, it is for access and shovels only."""
    regrants = any(target.vhost(one["vhost"]) for one in plan.create["permissions"])
    is_for_access = plan.create["users"] or regrants or any(map(moves_messages, plan.create["parameters"]))
    if is_for_access or not (target.force and request.at and request.scope.vhost):
        return False
    backup = next(message_backups(catalog, plan.definitions_from), None)
    return backup is not None and any(map(request.scope.has, backup.manifest.counts))


def _require_past(at: datetime | None, now: datetime, backup: Backup) -> None:
    """A time in the future is usually local time, and selects a backup that may already show the damage."""
    if at and at > max(now, backup.time) + CLOCK_TOLERANCE:
        raise OperationError(
            f"--at {timestamp(at)} is in the future (it is now {timestamp(now)}), so the backup may be from after the "
            "accident",
            "If you meant local time, add its offset from UTC, as in 2026-03-01T14:30:00+02:00. "
            f"For the newest backup, pass --at {timestamp(now)}",
            ExitCode.BAD_INPUT,
        )


def _require_place(scope: Scope, target: Target, source: Backup, remedies: Remedies) -> None:
    if scope.into:
        live = target.vhost(scope.into)
        if live and (live.get("metadata") or {}).get("description") != scope.copy_description:
            raise OperationError(
                f"the virtual host {scope.into} exists, and is not a restored copy of {scope.vhost}",
                "Give --into a name that is not in use: restore creates that virtual host.",
                ExitCode.REFUSED,
            )
    elif scope.queues and scope.vhost and not target.vhost(scope.vhost):
        raise OperationError(
            f"the virtual host {scope.vhost} does not exist",
            f"Restore it first: {remedies.command(Scope(scope.vhost), timestamp(source.time), '--definitions-only')}",
            ExitCode.BAD_INPUT,
        )


def _hint(remedies: Remedies, target: Target, source: Backup, known: Definitions, request: Request) -> str:
    """The newest backup may have been taken after the accident. Only the operator knows which deletion was one."""
    scope = request.scope
    # With --at, --force alone would also add another cluster's messages.
    flags = ["--force"] * target.force + ["--definitions-only"] * (target.force or request.definitions_only)
    for earlier in islice(remedies.catalog.newest_first(source.time, cluster=source.cluster_id), SEARCHED_FOR_HINT):
        with suppress(OperationError):
            missing = target.compare(earlier, scope.select(earlier.definitions())).create
            if more := identities(missing) - identities(known):
                command = remedies.command(scope, timestamp(earlier.time), *flags, dry_run=True)
                return f"To include objects deleted before this backup ({len(more)}): {command}"
    return ""
