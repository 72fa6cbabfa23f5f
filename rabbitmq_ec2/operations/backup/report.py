"""What a restore says at its end: what is missing, and the command that adds only that."""

from dataclasses import replace

from rabbitmq_ec2.cluster.backup.archive import Queue
from rabbitmq_ec2.operations.backup.plan import Plan
from rabbitmq_ec2.operations.backup.replay import Replay
from rabbitmq_ec2.operations.backup.request import Request, conditional_skips, skip_flags
from rabbitmq_ec2.operations.backup.restore import Result
from rabbitmq_ec2.operations.backup.rules import Verdict
from rabbitmq_ec2.operations.backup.stored import timestamp

ROUTES = ("queues", "bindings", "policies")
"""The definitions without which a forwarded message is lost. An exchange on its route fails with its bindings."""


def narrowed(lines: list[str], plan: Plan, result: Result) -> list[str]:
    """Adds --skip-queue to the commands that the plan wrote before it was known which queues would be filled."""
    if plan.replay is None:
        return lines

    planned = plan.replay.command()
    command = plan.replay.command(skip=_safe_to_skip(plan, result))
    return [line.replace(planned, command) for line in lines]


def refill_warnings(plan: Plan, result: Result) -> list[str]:
    """Names the filled queues that no printed command skips, because they may vanish with their messages."""
    if plan.replay is None:
        return []

    queues = _filled_temporary(plan.replay, result) - _safe_to_skip(plan, result)
    return [f"a repeat can refill a queue that is gone by then; {line}" for line in conditional_skips(queues)]


def next_step(verdict: Verdict, plan: Plan, result: Result, request: Request, *, force: bool) -> str:
    """The remedy for an incomplete restore."""
    if verdict is Verdict.NEEDS_OTHER_COMMAND:
        return "Repeating the command cannot add the rest by itself. If you need it, follow the lines above."

    if not (plan.replay and plan.replay.temporary):
        return "Fix the causes above, then repeat the command: it resumes, and adds nothing twice."

    command = _repeat(plan, plan.replay, result, request, force=force)
    is_urgent = any(job.saved_queue in result.unfinished for job in plan.replay.temporary)
    deadline = " before a partly filled queue expires" if is_urgent else ""
    if not refill_warnings(plan, result):
        return f"Fix the causes above{deadline}. Then this command adds only what is missing: {command}"

    return f"Fix the causes above{deadline}. Then add the flags from the warnings that apply, and run: {command}"


def after_interruption(plan: Plan | None, result: Result, request: Request, *, force: bool) -> tuple[list[str], str]:
    """The warnings and the remedy for a restore whose cluster stopped answering."""
    if not (plan and plan.replay and plan.replay.temporary):
        return [], "Check `status`, then run the same command: it resumes."

    # A delayed message is also accepted if it has no route.
    unconfirmed = {job.saved_queue for job, _ in plan.replay.jobs if job.exchange or job not in result.sent}
    result = replace(result, unfinished=result.unfinished | unconfirmed)

    command = _repeat(plan, plan.replay, result, request, force=force)
    return refill_warnings(plan, result), f"Check `status`, then resume with this command: {command}"


def _repeat(plan: Plan, replay: Replay, result: Result, request: Request, *, force: bool) -> str:
    flags = ["--messages"] * request.messages + ["--force"] * force
    flags += skip_flags(request.skipped | _safe_to_skip(plan, result))

    at = request.at
    if request.scope.into and not at:
        # A backup that was still being taken at --at is selected only by its exact time.
        at = replay.backup.time if replay.backup.finished > replay.definitions_time else replay.definitions_time

    return replay.remedies.command(request.scope, timestamp(at) if at else "", *flags, attempt=request.attempt)


def _safe_to_skip(plan: Plan, result: Result) -> set[Queue]:
    """The filled queues that pass their messages on without a consumer, unless those may have had nowhere to go."""
    if plan.replay is None:
        return set()

    forwarding = (_filled_temporary(plan.replay, result) & plan.forwarding) - result.at_risk
    lacking_routes = {item["vhost"] for section, item in plan.failed + result.failed if section in ROUTES}
    return {queue for queue in forwarding if plan.replay.scope.destination(queue)[0] not in lacking_routes}


def _filled_temporary(replay: Replay, result: Result) -> set[Queue]:
    """The queues that have all their messages, and will not remember that once they have expired."""
    return {job.saved_queue for job in replay.temporary} - replay.unfinished - result.unfinished
