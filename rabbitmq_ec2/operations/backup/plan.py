"""Chooses the backups for a restore, and works out what will and will not come back. Changes nothing."""

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from itertools import islice

from rabbitmq_ec2.cluster.backup.archive import MESSAGES, Queue
from rabbitmq_ec2.cluster.backup.definitions import Definitions, identities
from rabbitmq_ec2.cluster.backup.findings import DEFINITION
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.releases import series
from rabbitmq_ec2.operations.backup.catalog import Catalog
from rabbitmq_ec2.operations.backup.dead_letters import spare_dead_letters
from rabbitmq_ec2.operations.backup.expiry import LEASES_API, Lease, leases_of
from rabbitmq_ec2.operations.backup.remedies import Remedies
from rabbitmq_ec2.operations.backup.replay import Replay
from rabbitmq_ec2.operations.backup.scope import Scope, of_vhost, queues_of
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.backup.target import NEW_CLUSTER, Recovery, Target, moves_messages
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

SEARCHED, SEARCHED_FOR_HINT = 200, 10
"""How many backups are opened at most, to find a virtual host and to find an earlier state with more objects."""


@dataclass(frozen=True)
class Request:
    """What the operator asked for. `messages`: explicitly, with --messages, --queue or --into."""

    scope: Scope = field(default_factory=Scope)
    at: datetime | None = None
    messages: bool = False
    definitions_only: bool = False
    attempt: int = 1
    options: tuple[str, ...] = ()
    """See Remedies."""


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
    scope, at, seen, now = request.scope, request.at, catalog.first_seen(), datetime.now(UTC)
    is_new = now - seen.pop(target.cluster_id, now) < NEW_CLUSTER and not target.was_restored(scope.vhost)
    # A new cluster's own backups, taken after the loss, must not hide its predecessor's.
    clusters = [*reversed(seen), target.cluster_id] if is_new else [target.cluster_id, *reversed(seen)]
    begun = _repeated(target, request)
    resumed = begun if is_new else None
    source = _resume(catalog, resumed) if resumed else _choose(catalog, [""] if at else clusters, at, scope)
    if not (at or resumed) and source.cluster_id in seen:
        _require_one_predecessor(catalog, source, seen[source.cluster_id])
    _require_compatible(source, target, messages=False)
    remedies, saved = Remedies(catalog, request.options), source.definitions()
    _require_place(scope, target, source, remedies)
    found = target.compare(source, selected := scope.select(saved))
    create, unsafe = spare_dead_letters(target, found.create)
    plan, route = Plan(source, create, found.left_out, found.incomplete + unsafe), scope.route(saved)
    is_recovery = is_new and source.cluster_id != target.cluster_id
    # Without --at, the operator has not chosen the backup, so --force does not ask for its messages.
    explicit = request.messages or bool(target.force and at and source.cluster_id != target.cluster_id)
    for finding in source.manifest.findings:
        if finding.kind == DEFINITION and scope.concerns(finding, route):
            messages = (explicit or is_recovery) and not request.definitions_only
            plan.gaps.append(f"{finding}; {remedies.for_definition(finding, source, scope, messages=messages)}")
    if request.definitions_only:
        plan.left_out.append("messages (--definitions-only)")
    elif request.messages or source.cluster_id != target.cluster_id:
        _add_messages(plan, remedies, target, request, is_recovery=is_recovery, explicit=explicit)
    elif _seems_to_want_messages(plan, catalog, target, request):
        plan.gaps.append("messages (--force does not replay them: add --messages, or else --definitions-only)")
    else:
        plan.left_out.append(
            "messages (this cluster may have delivered them since; --messages with --at restores them)"
        )
    if begun:
        _mention(plan, begun, scope, remedies, resumes=is_new)
    plan.hint = "" if at or scope.into else _hint(remedies, target, source, found.create, request)
    _add_leases(plan, target, selected)
    return plan


def _add_leases(plan: Plan, target: Target, selected: Definitions) -> None:
    jobs = [job for job, _ in plan.replay.jobs] if plan.replay else []
    queues = queues_of(selected if plan.replay else plan.create) | {job.queue for job in jobs}
    plan.leases = leases_of(target.after(plan.create), queues)
    if jobs and (plan.leases or any(job.exchange for job in jobs)) and not target.broker.has(LEASES_API):
        plan.warnings.append(
            "the cluster runs an earlier release, which lets queues expire during a restore and does not report "
            "delayed messages without a route. Deploy this release first if you can."
        )


def _repeated(target: Target, request: Request) -> Recovery | None:
    """The unfinished recovery that this request repeats. Another --at, or a part of it, is a restore of its own."""
    scope, at = request.scope, timestamp(request.at) if request.at else ""
    if request.definitions_only or scope.queues or scope.into:
        return None
    is_finished_part = scope.vhost is not None and target.was_restored(scope.vhost)
    for begun in reversed(target.unfinished(scope.vhost)):
        if at in ("", begun.at) and (begun.vhost == scope.vhost or (begun.vhost is None and not is_finished_part)):
            return begun
    return None


def _mention(plan: Plan, begun: Recovery, scope: Scope, remedies: Remedies, *, resumes: bool) -> None:
    """An unfinished recovery is neither resumed nor passed over silently."""
    what = f"the unfinished restore of the backup {begun.time} of cluster {begun.cluster_id}"
    if resumes:
        plan.warnings.append(f"this resumes {what}. To use a later backup, give its time as --at.")
    elif not (plan.replay and plan.replay.explicit and plan.definitions_from.cluster_id == begun.cluster_id):
        plan.ends_recovery = begun.vhost == scope.vhost
        (plan.gaps if plan.ends_recovery else plan.left_out).append(
            f"the rest of {what} (this cluster is no longer new; to resume it, and refill queues that were deleted "
            f"since: {remedies.command(scope, begun.time, '--force')})"
        )


def _resume(catalog: Catalog, begun: Recovery) -> Backup:
    """The same backup again. Newer ones, such as the new cluster's own, lack what is still missing."""
    time = parse_stamp(begun.time)
    backup = next(catalog.newest_first(time + timedelta(microseconds=999_999), cluster=begun.cluster_id), None)
    if backup and timestamp(backup.time) == begun.time:
        return backup
    raise OperationError(
        f"the restore of the backup {begun.time} of cluster {begun.cluster_id} is unfinished, "
        f"and that backup is not in {', '.join(catalog.buckets)}",
        "Give the same --from or --from-vault as before. To use another backup, give its time as --at.",
        ExitCode.REFUSED,
    )


def _add_messages(
    plan: Plan, remedies: Remedies, target: Target, request: Request, *, is_recovery: bool, explicit: bool
) -> None:
    scope, at = request.scope, request.at
    for backup in _message_backups(remedies.catalog, plan.definitions_from):
        if not (request.messages and at and backup.time != at and backup.finished > at):
            break
        plan.left_out.append(
            f"messages of the backup that began at {timestamp(backup.time)} (it was still being taken at --at, and may "
            "show the accident; its exact time as --at selects it)"
        )
    else:
        lines = plan.gaps if request.messages else plan.left_out
        lines.append("messages (there is no message backup until then)")
        return
    _require_compatible(backup, target, messages=True)
    running = not is_recovery or bool(scope.queues or scope.into) or request.attempt > 1
    plan.replay = replay = Replay(
        backup, scope, explicit, running, remedies, plan.definitions_from.time, request.attempt
    )
    replay.plan(target, plan.create, at)
    plan.left_out += [f"messages published after {timestamp(backup.time)}", *replay.left_out]
    plan.obstacles += replay.obstacles
    plan.gaps += replay.gaps


def _message_backups(catalog: Catalog, source: Backup) -> Iterator[Backup]:
    return catalog.newest_first(source.time, cluster=source.cluster_id, kind=MESSAGES)


def _seems_to_want_messages(plan: Plan, catalog: Catalog, target: Target, request: Request) -> bool:
    """`--force --at` restores another cluster's messages. With this one's backup, it is for users and shovels only."""
    is_for_access = plan.create["users"] or any(map(moves_messages, plan.create["parameters"]))
    if is_for_access or not (target.force and request.at and request.scope.vhost):
        return False
    backup = next(_message_backups(catalog, plan.definitions_from), None)
    return backup is not None and any(map(request.scope.has, backup.manifest.counts))


def _choose(catalog: Catalog, clusters: list[str], at: datetime | None, scope: Scope) -> Backup:
    """The newest backup with queues or exchanges in the scope, or else the newest that has its virtual host at all."""
    for cluster in clusters:
        fallback = None
        for backup in islice(catalog.newest_first(at, cluster=cluster), SEARCHED):
            # A backup that could not read the scope must say so, rather than silently give way to an older one.
            if scope.is_in(definitions := backup.definitions(), backup.manifest.counts) or _lacks(backup, scope):
                return backup
            if not (fallback or scope.queues) and of_vhost(definitions, scope.vhost)["vhosts"]:
                fallback = backup
        if fallback:
            return fallback
    what = "backup" if scope.vhost is None else f"recent backup with {scope}"
    raise OperationError(
        f"there is no {what}{f' until {timestamp(at)}' if at else ''} in {', '.join(catalog.buckets)}",
        "See `rabbitmq-ec2 backup list`. Choose another time with --at, or another bucket with --from.",
        ExitCode.BAD_INPUT,
    )


def _lacks(backup: Backup, scope: Scope) -> bool:
    return any(finding.kind == DEFINITION and scope.concerns(finding) for finding in backup.manifest.findings)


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


def _require_one_predecessor(catalog: Catalog, source: Backup, since: datetime) -> None:
    """A short-lived cluster that was never restored may be a failed recovery, or a deliberate new start."""
    earlier = next(catalog.newest_first(since - timedelta(seconds=1)), None)
    if earlier and not source.manifest.restored and source.time - since < NEW_CLUSTER:
        raise OperationError(
            f"the last cluster, {source.cluster_id}, was never restored from the one before it, {earlier.cluster_id}",
            f"Use the last with --at {timestamp(source.time)}, or the one before with --at {timestamp(earlier.time)}",
            ExitCode.REFUSED,
        )


def _require_compatible(backup: Backup, target: Target, *, messages: bool) -> None:
    """RabbitMQ imports older definitions, and reads messages as the previous series stored them."""
    taken, running = series(backup.manifest.rabbitmq), series(target.version)
    if taken > running or (messages and running > (taken[0], taken[1] + 1)):
        raise OperationError(
            f"the backup {backup} is from RabbitMQ {backup.manifest.rabbitmq}, and the cluster runs {target.version}",
            f"Restore into a cluster that runs RabbitMQ {taken[0]}.{taken[1]}.",
            ExitCode.REFUSED,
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
