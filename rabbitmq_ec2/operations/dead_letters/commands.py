"""`rabbitmq-ec2 dead-letters ...`"""

import logging
from collections.abc import Callable
from dataclasses import replace
from enum import StrEnum
from functools import cache, partial
from typing import Annotated, Any

import typer

from messaging.dead_letter import described, origin
from messaging.sweep import Act, Outcome
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.inheritance import is_inherited
from rabbitmq_ec2.cluster.limits import DEAD_LETTER, UNROUTABLE, hides_dead_lettering
from rabbitmq_ec2.operations.cli import Env, Json, Yes, progress_to, reported, show
from rabbitmq_ec2.operations.clients.broker import amqp_parameters
from rabbitmq_ec2.operations.clients.login import ADMINISTRATOR, Login, User, log_in
from rabbitmq_ec2.operations.dead_letters.own_retries import retry_warnings
from rabbitmq_ec2.operations.dead_letters.sweeps import Request, sweep
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.message_ids import meanings, require_usable

logging.getLogger("pika").setLevel(logging.CRITICAL)  # every error is reported once, in words

OVER_AMQP = (
    "note: the plugin cannot read the dead letters, so this command uses AMQP, which consumes and requeues them and "
    "has weaker guarantees (docs/dead-letters.md#the-librarys-command)"
)


class Reason(StrEnum):
    """Why RabbitMQ takes a message out of its queue."""

    REJECTED = "rejected"
    EXPIRED = "expired"
    MAXLEN = "maxlen"
    DELIVERY_LIMIT = "delivery_limit"
    NO_ROUTE = "no_route"


dead_letter_commands = typer.Typer(no_args_is_help=True, help="List, inspect, replay or purge dead-lettered messages.")

Vhost = Annotated[str, typer.Argument(help="A virtual host, such as /")]
FromQueue = Annotated[str, typer.Option("--queue", help="Only messages from this queue.")]
DiedOf = Annotated[Reason | None, typer.Option("--reason", help="Only messages dead-lettered for this reason.")]
WithId = Annotated[
    str | None,
    typer.Option("--id", metavar="ID", help="Only messages with this message ID, or without one, correlation ID."),
]
Limit = Annotated[int | None, typer.Option(min=1, help="Maximum number of messages, oldest first.")]
Force = Annotated[
    bool, typer.Option("--force", help="Also replay messages that can expire, and Symfony Messenger's retries.")
]
Expect = Annotated[str, typer.Option(metavar="DIGEST", help="The digest that the dry run printed. --yes requires it.")]
Unroutable = Annotated[
    bool,
    typer.Option(
        "--unroutable", help=f"Use the {UNROUTABLE} queue: dead letters and delayed messages without a route."
    ),
]


@dead_letter_commands.command("list")
@reported
def list_(env: Env = "local", user: User = None, as_json: Json = False) -> None:
    """Count dead letters per virtual host, and list policies that disable dead-lettering."""
    login = log_in(env, user)
    if login.vhost is not None:
        rows = [_waiting(login, login.vhost, DEAD_LETTER), _waiting_or_trouble(login, login.vhost, UNROUTABLE)]
        show({"queues": rows, "without": [], "hiding": []}, as_json, _lines(rows))
        return

    try:
        broker = login.broker
        vhosts = [item["name"] for item in broker.get("vhosts?columns=name&disable_stats=true", list)]
        queues = broker.get("queues?columns=name,vhost&disable_stats=true", list)
        policies = [] if is_inherited(broker) else broker.get("policies", list)
    except Unreachable as error:
        raise OperationError(str(error), "See `status`.", ExitCode.NOT_DEPLOYED) from error
    existing = {(item["vhost"], item["name"]) for item in queues}
    warn_once = cache(_warn)
    rows = [
        _waiting_or_trouble(login, vhost, queue, warn_once)
        for vhost in vhosts
        for queue in (DEAD_LETTER, UNROUTABLE)
        if (vhost, queue) in existing
    ]
    lacking = [vhost for vhost in vhosts if (vhost, DEAD_LETTER) not in existing]
    hiding = [
        {"vhost": item["vhost"], "policy": item["name"]}
        for item in policies
        if hides_dead_lettering(item["name"], item)
    ]
    lines = _lines(rows)
    lines += [f"{vhost}: no queue {DEAD_LETTER}; see the agent logs" for vhost in lacking]
    lines += [
        f"{item['vhost']}: policy {item['policy']} has no dead-letter-exchange: its quorum queues drop messages at "
        "the delivery limit"
        for item in hiding
    ]
    show({"queues": rows, "without": lacking, "hiding": hiding}, as_json, lines)


@dead_letter_commands.command("show")
@reported
def show_(
    vhost: Vhost,
    env: Env = "local",
    queue: FromQueue = "",
    reason: DiedOf = None,
    limit: Annotated[int, typer.Option(min=1, max=200, help="Maximum number of messages, oldest first.")] = 10,
    unroutable: Unroutable = False,
    user: User = None,
    as_json: Json = False,
    identifier: WithId = None,
) -> None:
    """Show each message's source queue, reason, headers and payload preview, without removing it."""
    request = Request(vhost, _place(unroutable), Act.LOOK, queue, reason or "", limit, ids=_ids(identifier))
    outcome = _swept(log_in(env, user), request)
    lines = [f"{outcome.waiting} waiting"]
    for letter in outcome.done:
        lines += ["", *described(letter)]
    show({"waiting": outcome.waiting, "messages": [letter.as_dict() for letter in outcome.done]}, as_json, lines)

    for note in retry_warnings(outcome.done):
        progress_to(as_json)(f"note: {note}")


@dead_letter_commands.command()
@reported
def replay(
    vhost: Vhost,
    env: Env = "local",
    queue: FromQueue = "",
    reason: DiedOf = None,
    limit: Limit = None,
    unroutable: Unroutable = False,
    yes: Yes = False,
    user: User = None,
    as_json: Json = False,
    force: Force = False,
    identifier: WithId = None,
) -> None:
    """Return messages to their source queues, as far as these can take them. An interruption can cause duplicates."""
    request = Request(vhost, _place(unroutable), Act.REPLAY, queue, reason or "", limit, apply=yes, force=force)
    request = replace(request, ids=_ids(identifier))
    _act(log_in(env, user), request, as_json=as_json)


@dead_letter_commands.command()
@reported
def purge(
    vhost: Vhost,
    env: Env = "local",
    queue: FromQueue = "",
    reason: DiedOf = None,
    limit: Limit = None,
    unroutable: Unroutable = False,
    yes: Yes = False,
    user: User = None,
    as_json: Json = False,
    expect: Expect = "",
    identifier: WithId = None,
) -> None:
    """Permanently delete the messages that a dry run has shown."""
    request = Request(vhost, _place(unroutable), Act.DELETE, queue, reason or "", limit, apply=yes, expect=expect)
    request = replace(request, ids=_ids(identifier))
    _act(log_in(env, user), request, as_json=as_json)


def _ids(identifier: str | None) -> tuple[str, ...]:
    require_usable("Pass the ID as `messages` shows it.", identifier)
    return tuple(meanings(identifier)) if identifier else ()


def _place(unroutable: bool) -> str:
    return UNROUTABLE if unroutable else DEAD_LETTER


def _act(login: Login, request: Request, *, as_json: bool) -> None:
    outcome = _swept(login, request)

    would = "" if request.apply else "would be "
    done = would + {Act.REPLAY: "replayed", Act.DELETE: "deleted"}[request.act]
    lines = [f"{count} {done}: {origin(*which)}" for which, count in outcome.counts.most_common()]
    lines += [f"{count} {would}skipped: {why}" for why, count in outcome.left.most_common()]
    selection = {"selection": outcome.selection} if request.act is Act.DELETE else {}
    show(_summary(outcome, done) | selection, as_json, lines or ["no matching messages"])

    warnings = retry_warnings(outcome.done) if request.force else []
    for note in (*outcome.notes, *warnings):
        progress_to(as_json)(f"note: {note}")
    if not request.apply:
        progress_to(as_json)(_how_to_apply(request, outcome))
    elif (outcome.left and outcome.counts.total() != request.limit) or (request.ids and not outcome.counts):
        raise typer.Exit(ExitCode.NOT_READY)


def _how_to_apply(request: Request, outcome: Outcome) -> str:
    unseen = outcome.waiting - outcome.looked
    may_take_more = unseen and outcome.counts.total() != request.limit
    more = f" ({unseen} of {outcome.waiting} were not inspected)" if may_take_more else ""

    how = "--yes to apply"
    if request.act is Act.DELETE and outcome.counts:
        how = f"--yes --limit {outcome.counts.total()} --expect {outcome.selection} to delete exactly these"
    elif request.act is Act.DELETE and unseen:
        how = "--limit to search the whole queue"
    return f"dry run: nothing was changed{more}; add {how}"


def _summary(outcome: Outcome, done: str) -> dict[str, Any]:
    counts = [{"queue": queue, "reason": reason, "count": n} for (queue, reason), n in outcome.counts.most_common()]
    return {"waiting": outcome.waiting, done.replace(" ", "_"): counts, "left": dict(outcome.left)}


def _warn(text: str) -> None:
    """On standard error, so that a script reads the same output from either method."""
    progress_to(as_json=True)(text)


def _swept(login: Login, request: Request, warn: Callable[[str], None] = _warn) -> Outcome:
    return sweep(login.broker, partial(_fallback_parameters, login, request, warn), request)


def _fallback_parameters(login: Login, request: Request, warn: Callable[[str], None]) -> Any:
    """Over AMQP, a replay must look up policies, which a team's user cannot."""
    if login.user != ADMINISTRATOR:
        raise OperationError(
            f"The plugin cannot read {request.queue} in virtual host {request.vhost}, and --user needs it.",
            "That takes a quorum queue of this name, RabbitMQ 4.3 and the plugin's backup part. Ask an operator, or "
            "use the library's command (docs/dead-letters.md#the-librarys-command).",
        )

    warn(OVER_AMQP)
    return amqp_parameters(login.deployment, request.vhost, "operations dead-letters")


def _waiting(login: Login, vhost: str, queue: str, warn: Callable[[str], None] = _warn) -> dict[str, Any]:
    outcome = _swept(login, Request(vhost, queue, limit=1), warn)
    oldest = outcome.done[0].since if outcome.done else None
    return {"vhost": vhost, "queue": queue, "waiting": outcome.waiting, "since": oldest and oldest.isoformat()}


def _waiting_or_trouble(login: Login, vhost: str, queue: str, warn: Callable[[str], None] = _warn) -> dict[str, Any]:
    try:
        return _waiting(login, vhost, queue, warn)
    except OperationError as error:  # deleted meanwhile, or without a majority: the others are still worth a look
        return {"vhost": vhost, "queue": queue, "waiting": None, "since": None, "trouble": error.message}


def _lines(rows: list[dict[str, Any]]) -> list[str]:
    return [_line(row) for row in rows if row["waiting"] != 0 or row["queue"] == DEAD_LETTER]


def _line(row: dict[str, Any]) -> str:
    if "trouble" in row:
        return str(row["trouble"])
    since = f", the oldest since {row['since']}" if row["since"] else ""
    return f"{row['vhost']}: {row['waiting']} waiting in {row['queue']}{since}"
