"""`rabbitmq-ec2 backup create`, `backup list` and `restore`."""

import math
import re
from dataclasses import replace
from datetime import UTC, datetime
from itertools import islice
from typing import Annotated

import typer
from rich.filesize import decimal
from rich.table import Table

from rabbitmq_ec2.cluster.backup.archive import DEFINITIONS, MESSAGES
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.operations.backup.access import access_lines
from rabbitmq_ec2.operations.backup.catalog import Catalog, find_buckets
from rabbitmq_ec2.operations.backup.create import create_backup
from rabbitmq_ec2.operations.backup.expiry import Renewal
from rabbitmq_ec2.operations.backup.plan import Plan, make_plan
from rabbitmq_ec2.operations.backup.reader import open_catalog
from rabbitmq_ec2.operations.backup.report import after_interruption, narrowed, next_step, refill_warnings
from rabbitmq_ec2.operations.backup.request import Request, parse_skipped
from rabbitmq_ec2.operations.backup.restore import Result, apply, default_mibps, verify
from rabbitmq_ec2.operations.backup.rules import Verdict, verdict_rule
from rabbitmq_ec2.operations.backup.scope import Scope
from rabbitmq_ec2.operations.backup.screen import about_access, backup_row, plan_document, plan_lines, success_lines
from rabbitmq_ec2.operations.backup.space import check_space
from rabbitmq_ec2.operations.backup.stored import timestamp
from rabbitmq_ec2.operations.backup.target import Target
from rabbitmq_ec2.operations.backup.vault import fetch_recovery_point
from rabbitmq_ec2.operations.cli import Env, Json, Yes, console, errors, progress_to, reported, show, sized
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.ebs import Ebs

backup_commands = typer.Typer(no_args_is_help=True, help="Take and list backups.")


def _time(text: str) -> datetime:
    try:
        found = datetime.fromisoformat(text)
        return found.astimezone(UTC) if found.tzinfo else found.replace(tzinfo=UTC)
    except ValueError, OverflowError:
        raise typer.BadParameter(f"{text!r} is not a time such as 2026-03-01T14:30:00Z") from None


At = Annotated[
    datetime | None,
    typer.Option(parser=_time, metavar="TIME", help="Ignore later backups. ISO 8601; UTC unless it has an offset."),
]
From = Annotated[
    str | None,
    typer.Option("--from", metavar="BUCKET", help="Default: the cluster's bucket and its retained predecessors."),
]
Owner = Annotated[
    str | None,
    typer.Option("--bucket-owner", metavar="ACCOUNT", help="The account that owns --from. Default: the cluster's."),
]
Vhost = Annotated[str | None, typer.Option(metavar="NAME", help="Only this virtual host.")]
Queues = Annotated[
    list[str] | None,
    typer.Option("--queue", metavar="NAME", help="Only this queue of --vhost, with its messages. Repeatable."),
]
DefinitionsOnly = Annotated[bool, typer.Option("--definitions-only", help="Leave out the messages.")]


@backup_commands.command()
@reported
def create(env: Env = "local", definitions_only: DefinitionsOnly = False, as_json: Json = False) -> None:
    """Back up definitions and messages now. Clients keep being served."""
    deployment, kind = Deployment(find_environment(env)), DEFINITIONS if definitions_only else MESSAGES
    if kind == MESSAGES and not deployment.environment.can_back_up_messages:
        raise OperationError(
            "message backups need RabbitMQ 4.3 or later", "Add --definitions-only.", ExitCode.BAD_INPUT
        )
    state = create_backup(deployment, kind, progress_to(as_json))
    at, count = timestamp(datetime.fromisoformat(state.good_at)), int(state.messages)
    line = f"saved the definitions{f' and {count:,} messages' if kind == MESSAGES else ''} as of {at}"
    document = {"saved": not state.empty, "time": at, "kind": kind, "messages": count}
    line = "nothing saved: no application has a queue or exchange" if state.empty else line
    show(document | {"missing": int(state.missing), "findings": state.findings}, as_json, [line, *state.findings])
    if state.missing:
        raise OperationError(
            "the backup is saved, but lacks what could not be read",
            "Fix or delete the objects that it names, and retry.",
        )


@backup_commands.command("list")
@reported
def list_backups(
    env: Env = "local",
    at: At = None,
    bucket: From = None,
    vhost: Vhost = None,
    queues: Queues = None,
    limit: Annotated[int, typer.Option(min=1, help="How many to show.")] = 20,
    as_json: Json = False,
    owner: Owner = None,
) -> None:
    """List backups, newest first. With --from, the cluster need not exist."""
    _check_owner(bucket, owner)
    scope, catalog = _scope(vhost, queues), _catalog(Deployment(find_environment(env)), bucket, owner)
    rows = [backup_row(backup, scope) for backup in islice(catalog.newest_first(at), limit)]
    if rows and not as_json:
        table = Table("Time", "Cluster", "Vhosts", "Queues", "Messages", "Size", box=None, pad_edge=False)
        for row in rows:
            counts = (f"{row[name]:,}" if name in row else "-" for name in ("vhosts", "queues", "messages"))
            table.add_row(row["time"], row["cluster_id"][:8], *counts, decimal(row["bytes"]))
        console.print(table)
    where = f"{'in' if rows else 'no backups in'} {', '.join(catalog.buckets)}"
    warnings = [row["error"] for row in rows if "error" in row]
    warnings += [f"{row['time']}: {line}" for row in rows for line in row.get("missing", ())]
    show({"backups": rows}, as_json, [where, *(f"warning: {line}" for line in warnings)])


def _check_owner(bucket: str | None, owner: str | None) -> None:
    if owner is None:
        return
    if not bucket:
        raise _bad_input("--bucket-owner needs --from", "Name the other account's bucket with --from.")
    if not re.fullmatch("[0-9]{12}", owner):
        raise _bad_input(f"--bucket-owner {owner!r} is not an account ID", "Give all 12 digits.")


def _catalog(deployment: Deployment, bucket: str | None, owner: str | None) -> Catalog:
    buckets = [bucket.removeprefix("s3://").rstrip("/")] if bucket else find_buckets(deployment, errors.print)
    return open_catalog(deployment, buckets, owner)


def _scope(vhost: str | None, queues: list[str] | None, into: str | None = None) -> Scope:
    if "" in (vhost, into, *(queues or ())):
        raise _bad_input("--vhost, --queue and --into need a name", "Check that your shell variables are set.")
    if vhost is None and (queues or into):
        raise _bad_input(
            "--queue and --into need --vhost", "Name the virtual host in the backup. The default one is /."
        )
    return Scope(vhost, tuple(dict.fromkeys(queues or ())), into)


def _bad_input(message: str, remedy: str) -> OperationError:
    return OperationError(message, remedy, ExitCode.BAD_INPUT)


@reported
def restore(
    env: Env = "local",
    at: At = None,
    vhost: Vhost = None,
    definitions_only: DefinitionsOnly = False,
    bucket: From = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Include deleted users, permissions and shovels, and messages if --at selects another cluster's "
            "backup.",
        ),
    ] = False,
    yes: Yes = False,
    as_json: Json = False,
    messages: Annotated[
        bool, typer.Option("--messages", help="Also restore messages into a running cluster. Needs --at.")
    ] = False,
    queues: Queues = None,
    into: Annotated[
        str | None, typer.Option(metavar="NAME", help="Restore --vhost into a new virtual host, for inspection.")
    ] = None,
    attempt: Annotated[
        int, typer.Option(min=1, help="Raise it to add the same backup's messages again, after a second accident.")
    ] = 1,
    rate: Annotated[
        float | None,
        sized("mibps", "MiB/s of messages into a running cluster; 0 for no limit. Default: by storage throughput."),
    ] = None,
    from_vault: Annotated[
        bool, typer.Option("--from-vault", help="Use the cluster's newest AWS Backup recovery point in this Region.")
    ] = False,
    recovery_point: Annotated[
        str | None, typer.Option(metavar="ARN", help="Use this AWS Backup recovery point. Implies --from-vault.")
    ] = None,
    skipped: Annotated[
        list[str] | None,
        typer.Option(
            "--skip-queue",
            metavar="VHOST/QUEUE",
            help="Leave out this queue's saved messages. Write the names as in a URL, such as %2F/orders. Repeatable.",
        ),
    ] = None,
    owner: Owner = None,
) -> None:
    """Restore missing definitions, and messages on request or into a new cluster. Repeat it to resume."""
    _check_owner(bucket, owner)
    if rate is not None and not 0 <= rate < math.inf:
        raise _bad_input(f"--rate {rate} is not a speed", "Give MiB/s, or 0 for no limit.")
    if (from_vault := from_vault or recovery_point is not None) and bucket:
        raise _bad_input("--from contradicts --from-vault and --recovery-point", "Use either a bucket or the vault.")
    request = _request(_scope(vhost, queues, into), at, attempt, messages=messages, definitions_only=definitions_only)
    request = replace(request, skipped=frozenset(map(parse_skipped, skipped or ())))
    deployment, say, result = Deployment(find_environment(env)), progress_to(as_json), Result()
    plan: Plan | None = None
    try:
        if from_vault:
            bucket = fetch_recovery_point(deployment, at, recovery_point, say)
        catalog = _catalog(deployment, bucket, owner)
        source = ["--from", bucket] if bucket else []
        source += ["--bucket-owner", owner] if owner else []
        speed = () if rate is None else ("--rate", str(rate))
        request = replace(request, options=("--env", env, *source, *speed, *["--yes"] * yes))
        target = Target(broker_of(deployment), force=force)
        plan = make_plan(catalog, target, request)
        for line in plan_lines(plan, target):
            say(line)
        if isinstance(deployment.environment.storage, Ebs):  # EFS has no size
            check_space(plan, target.broker, say)
        with Renewal(target.broker, plan.leases if yes else []):
            verify(plan, say)
        if yes:
            mibps = default_mibps(deployment.environment.storage) if rate is None else rate
            apply(plan, target, request, mibps, say, result=result)
    except NotYet as error:
        warnings, remedy = after_interruption(plan, result, request, force=force)
        for line in warnings:
            say(f"warning: {line}")
        raise OperationError(str(error), remedy) from error
    _conclude(plan, result, request, applied=yes, force=force, as_json=as_json)


def _conclude(plan: Plan, result: Result, request: Request, *, applied: bool, force: bool, as_json: bool) -> None:
    has_obstacles = bool(plan.obstacles or result.refused)
    verdict = verdict_rule(applied=applied, has_obstacles=has_obstacles, has_gaps=bool(plan.gaps or result.gaps))
    if verdict in (Verdict.NEEDS_REPEAT, Verdict.NEEDS_OTHER_COMMAND):
        result.warnings += refill_warnings(plan, result)
    if applied:
        for lines in (plan.left_out, plan.obstacles, plan.gaps, result.gaps):
            lines[:] = narrowed(lines, plan, result)
    missing = plan.incomplete + result.gaps

    access = access_lines(plan.create, result.failed)
    warnings = result.warnings if applied else plan.warnings
    outcome = {"access": access, "refused": result.refused, "warnings": warnings, "gaps": result.gaps}
    document = {"applied": applied, **plan_document(plan), **outcome, "incomplete": missing + result.refused}
    lines = about_access(access, applied=applied) + [f"warning: {line}" for line in warnings]

    if verdict is Verdict.DRY_RUN:
        show(document, as_json, ["dry run: nothing was changed. Add --yes to restore."])
    elif verdict is Verdict.COMPLETE:
        show(document, as_json, [*lines, *success_lines(plan)])
    else:
        lines += [f"not restored: {line}" for line in missing]
        lines += [f"refused: {line}" for line in result.refused]
        show(document, as_json, lines)
        remedy = next_step(verdict, plan, result, request, force=force)
        raise OperationError("the restore is incomplete; everything else is restored", remedy)


def _request(scope: Scope, at: datetime | None, attempt: int, *, messages: bool, definitions_only: bool) -> Request:
    if messages and definitions_only:
        raise _bad_input("--messages contradicts --definitions-only", "Use one of them.")
    messages = messages or (bool(scope.queues or scope.into) and not definitions_only)
    if messages and not (at or scope.into):
        raise _bad_input(
            "restoring messages needs --at, because the newest backup may have been taken after the accident",
            "Add --at with a time just before the accident. `rabbitmq-ec2 backup list` shows the backups.",
        )
    if attempt > 1 and not messages:
        raise _bad_input("--attempt is about messages", "Add --messages or --queue.")
    return Request(scope, at, messages, definitions_only, attempt)
