"""Carries out a restore plan. The cluster itself records the progress, so a new plan resumes an interrupted one."""

import time
from collections.abc import Callable
from dataclasses import dataclass, field

from rabbitmq_ec2.operations.backup.plan import Plan, Request
from rabbitmq_ec2.operations.backup.stored import timestamp
from rabbitmq_ec2.operations.backup.target import Target, named
from rabbitmq_ec2.operations.backup.transfer import Job, restore_definitions, restore_messages
from rabbitmq_ec2.settings.ebs import Ebs
from rabbitmq_ec2.settings.efs import Efs

Say = Callable[[str], None]


@dataclass
class Result:
    """The outcome of a restore. Each line names an object."""

    refused: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def default_mibps(storage: Efs | Ebs) -> float:
    """Publishing writes up to six times its payload, so this takes a third: the headroom in docs/capacity.md."""
    if isinstance(storage, Ebs):
        return storage.throughput_mibps / 6  # each volume takes one of the three replicas
    if storage.provisioned_mibps:
        return storage.provisioned_mibps / 18
    return 8 if storage.throughput_mode == "elastic" else 1


def verify(plan: Plan, say: Say) -> None:
    """Reads the messages that the plan needs. Raises OperationError if they are damaged."""
    if plan.replay and (totals := {job.source: job.total for job, _ in plan.replay.jobs}):
        plan.replay.backup.verify(_progress(say, "messages verified", sum(totals.values())), set(totals))


def apply(plan: Plan, target: Target, request: Request, mibps: float, say: Say) -> Result:
    """`mibps` limits the messages' speed into a running cluster, unless it is 0."""
    source, scope = plan.definitions_from, request.scope
    is_partial = request.definitions_only or scope.queues or scope.into
    if plan.replay and not plan.replay.running:
        at = timestamp(request.at) if request.at else ""
        target.record_start(scope.vhost, source, at, filter(scope.has, plan.replay.backup.manifest.counts))
    progress = _progress(say, "definitions restored", sum(map(len, plan.create.values())))
    result = Result(restore_definitions(target.broker, plan.create, progress), list(plan.warnings))
    if (replay := plan.replay) and replay.jobs:
        progress = _progress(say, "messages restored", sum(left for _, left in replay.jobs))
        jobs, pace = [job for job, _ in replay.jobs], mibps if replay.running and mibps else None
        # Without its route, a delayed message would count as done, and a repetition would skip it.
        if held := [job for job in jobs if job.only and _lacks_route(plan, job, result.refused)]:
            result.refused += [f"messages: {_label(job)} (a binding or exchange is missing)" for job in held]
        jobs = [job for job in jobs if job not in held]
        for outcome in restore_messages(
            target.broker, jobs, progress, running=replay.running, mibps=pace, sending=target.record_sending
        ):
            queue = _label(outcome.job)
            if outcome.left:
                result.refused.append(f"messages: {queue} ({outcome.left:,} are left: {outcome.reason})")
            if outcome.uncertain:
                result.warnings.append(f"a node failed, so up to {outcome.uncertain:,} messages are twice in {queue}")
            if outcome.waiting:
                say(f"{outcome.waiting:,} delayed messages still wait in the cluster, and were not added: {queue}")
    is_recovery = not is_partial and source.cluster_id != target.cluster_id
    if plan.ends_recovery or (is_recovery and not (plan.obstacles or result.refused)):
        target.record_restore(scope.vhost)
    return result


def _label(job: Job) -> str:
    return named(*job.queue) + (f", from {named(job.source[1])}" if job.only else "")


def _lacks_route(plan: Plan, job: Job, refused: list[str]) -> bool:
    routes = tuple(f"{section}: {named(job.queue[0])} " for section in ("exchanges", "bindings"))
    return any(line.startswith(routes) for line in plan.incomplete + refused)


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
