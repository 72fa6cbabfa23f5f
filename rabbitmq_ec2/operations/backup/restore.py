"""Carries out a restore plan. The cluster itself records the progress, so a new plan resumes an interrupted one."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.operations.backup.dead_letters import spare_dead_letters
from rabbitmq_ec2.operations.backup.expiry import Lease, Renewal
from rabbitmq_ec2.operations.backup.full_queues import FullQueue, full_queues
from rabbitmq_ec2.operations.backup.plan import Plan
from rabbitmq_ec2.operations.backup.replay import Replay
from rabbitmq_ec2.operations.backup.request import Request
from rabbitmq_ec2.operations.backup.routes import upstream
from rabbitmq_ec2.operations.backup.scope import Scope, of_vhost
from rabbitmq_ec2.operations.backup.stored import timestamp
from rabbitmq_ec2.operations.backup.target import Target, named
from rabbitmq_ec2.operations.backup.transfer import Entry, Job, restore_definitions, restore_messages
from rabbitmq_ec2.settings.ebs import Ebs
from rabbitmq_ec2.settings.efs import Efs

Say = Callable[[str], None]


@dataclass
class Result:
    """The outcome of a restore. Each line names an object."""

    refused: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)
    """As in Plan."""
    unfinished: set[Queue] = field(default_factory=set)
    """The queues, as the backup names them, to which a repeat may still have messages to add."""
    at_risk: set[Queue] = field(default_factory=set)
    """The queues, as the backup names them, that may expire before their messages are delivered."""
    sent: set[Job] = field(default_factory=set)
    """The jobs whose last message the cluster has accepted."""
    failed: list[Entry] = field(default_factory=list)
    """The definitions that were refused."""


def default_mibps(storage: Efs | Ebs) -> float:
    """Publishing writes up to six times its payload, so this takes a third: the headroom in
    docs/storage.md#size-the-cluster."""
    if isinstance(storage, Ebs):
        return storage.throughput_mibps / 6  # each volume takes one of the three replicas
    if storage.provisioned_mibps:
        return storage.provisioned_mibps / 18
    return 8 if storage.throughput_mode == "elastic" else 1


def verify(plan: Plan, say: Say) -> None:
    """Reads the messages that the plan needs. Raises OperationError if they are damaged."""
    if plan.replay and (totals := {job.source: job.total for job, _ in plan.replay.jobs}):
        plan.replay.backup.verify(_progress(say, "messages verified", sum(totals.values())), set(totals))


def apply(
    plan: Plan, target: Target, request: Request, mibps: float, say: Say, *, result: Result | None = None
) -> Result:
    """`mibps` limits the messages' speed into a running cluster, unless it is 0.

    Pass `result` to learn how far the restore got if it raises an error.
    """
    source, scope = plan.definitions_from, request.scope
    if plan.replay and not plan.replay.running:
        at = timestamp(request.at) if request.at else ""
        target.record_start(scope.vhost, source, at, filter(scope.has, plan.replay.backup.manifest.counts))
    progress = _progress(say, "definitions restored", sum(map(len, plan.create.values())))
    result = result or Result()
    result.warnings += plan.warnings

    renewal = Renewal(target.broker, plan.leases)
    try:
        with renewal:
            if plan.replay:
                result.refused += _redeclare_expired(plan.replay, target, result.failed.append)
            target.record_ungranted(plan.create, plan.failed)
            for section, items in plan.create.items():
                # Again, because the plan may be minutes old.
                safe, unsafe = spare_dead_letters(target, {section: items}, result.failed.append)
                result.refused += unsafe + restore_definitions(target.broker, safe, progress, result.failed.append)
            target.record_granted(plan.create, result.failed)
            if plan.replay and plan.replay.jobs:
                _send(plan.replay, _routable(plan, plan.replay, result), target, result, mibps, say)
            if plan.replay:
                full = full_queues(plan.replay, target, target.after(plan.create), is_sent=True)
                _report_blocked_feeders(plan.replay, full, result)
    finally:
        if plan.replay:
            _report_expiry(plan.replay, renewal.failed, result)

    is_recovery = not request.is_partial and source.cluster_id != target.cluster_id
    if plan.ends_recovery or (is_recovery and not (plan.obstacles or result.refused)):
        target.record_restore(scope.vhost)
    return result


def _redeclare_expired(replay: Replay, target: Target, failed: Callable[[Entry], None]) -> list[str]:
    """Puts back the queues that were live when planning began, and expired before their first renewal."""
    to_fill = {job.queue for job, _ in replay.jobs}
    at_risk = to_fill & target.queues & {job.queue for job in replay.temporary}

    refused = []
    for vhost, name in sorted(at_risk):
        if target.queue((vhost, name)) is None:
            refused += restore_definitions(target.broker, target.select(Scope(vhost, (name,))), lambda _: None, failed)
    return refused


def _misses_unrouted(replay: Replay, job: Job) -> bool:
    """Whether the job's delayed messages that have no route may be among those that the operator asked for."""
    if job.only is None:
        return True

    # A copy of one queue lacks the routes to all the others.
    return not replay.scope.into and not replay.is_off_route(job.source, [job.only])


def _label(job: Job) -> str:
    return named(*job.queue) + (f", from {named(job.source[1])}" if job.only else "")


def _send(replay: Replay, jobs: list[Job], target: Target, result: Result, mibps: float, say: Say) -> None:
    what = "processed" if any(job.exchange for job in jobs) else "restored"  # a delayed message may be skipped
    progress = _progress(say, f"messages {what}", sum(left for _, left in replay.jobs))
    pace = mibps if replay.running and mibps else None
    for outcome in restore_messages(
        target.broker,
        jobs,
        progress,
        running=replay.running,
        mibps=pace,
        sending=target.record_sending,
        sent=result.sent.add,
    ):
        queue = _label(outcome.job)
        if outcome.left:
            result.unfinished.add(outcome.job.saved_queue)
            result.refused.append(f"messages: {queue} ({outcome.left:,} are left: {outcome.reason})")
        if outcome.unrouted and _misses_unrouted(replay, outcome.job):
            result.unfinished.add(outcome.job.saved_queue)
            result.gaps.append(replay.unrouted(outcome.job, outcome.unrouted))
        if outcome.uncertain:
            result.warnings.append(f"a node failed, so up to {outcome.uncertain:,} messages are twice in {queue}")
        if outcome.waiting:
            say(f"{outcome.waiting:,} delayed messages still wait in the cluster, and were not added: {queue}")
            say("They reach only the queues that are bound when they are due.")


def _routable(plan: Plan, replay: Replay, result: Result) -> list[Job]:
    """The jobs that can start. A delayed message that reached only some of its queues would count as done."""
    failed = [item for section, item in plan.failed + result.failed if section == "bindings"]
    wanted, jobs = replay.scope.select(plan.definitions_from.definitions()), []
    for job, left in replay.jobs:
        broken = [binding["source"] for binding in failed if binding["vhost"] == job.queue[0]]
        if broken and job.exchange and job.exchange in upstream(of_vhost(wanted, job.queue[0]), exchanges=broken):
            result.unfinished.add(job.saved_queue)
            result.refused.append(f"messages: {_label(job)} ({left:,} are left: a binding or exchange is missing)")
        else:
            jobs.append(job)
    return jobs


def _report_blocked_feeders(replay: Replay, full: list[FullQueue], result: Result) -> None:
    # An unfinished queue has its remedy already, and following two would add its messages twice.
    blocked = {job: one.queue for one in full for job in one.feeders if job.saved_queue not in result.unfinished}
    for job, destination in blocked.items():
        result.at_risk.add(job.saved_queue)

        # A new attempt, because a queue that has dropped its messages counts them as restored until it expires.
        result.gaps.append(
            f"messages: {named(*job.queue)} (they were added, but expire unless {named(destination[1])} has room when "
            f"they are due. Start its consumers now; if they do not arrive, run: {replay.command(job, again=True)})"
        )


def _report_expiry(replay: Replay, failed: dict[Lease, float], result: Result) -> None:
    jobs = {job.queue: job for job, _ in replay.jobs}
    for lease, early in failed.items():
        why = "its expiry timer was not restarted, which needs this release's plugin with its compatibility part"
        if lease.queue in jobs and early >= lease.seconds - (lease.forwards_after or 0):
            result.at_risk.add(jobs[lease.queue].saved_queue)
            remedy = f"if it expires with them, run: {replay.command(jobs[lease.queue])}"
            result.gaps.append(f"messages: {named(*lease.queue)} ({why}; {remedy})")
        elif lease.queue in jobs:
            result.warnings.append(f"{named(*lease.queue)} may expire early: {why}")


def _progress(say: Say, what: str, total: int) -> Callable[[int], None]:
    """Prints a line every three seconds, and at the end."""
    done, said_at = 0, time.monotonic()

    def advance(count: int) -> None:
        nonlocal done, said_at
        done += count
        if (count and done == total) or time.monotonic() - said_at > 3:
            say(f"{what}: {done:,} of {total:,}")
            said_at = time.monotonic()

    return advance
