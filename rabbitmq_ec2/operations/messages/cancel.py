"""`rabbitmq-ec2 cancel`"""

import itertools
import time
from collections.abc import Callable
from typing import Annotated, Any

import typer

from rabbitmq_ec2.operations.cli import Env, Json, Yes, progress_to, reported, show
from rabbitmq_ec2.operations.clients.login import Login, User, log_in
from rabbitmq_ec2.operations.clients.retries import backoff
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.message_ids import INDEXING_SECONDS, RAW_BYTES, meanings, require_usable

REQUEST_SECONDS = 70
"""The broker answers within 55 s (ANSWER, delayed_exchange_cancel.erl), after it has found the queue's leader."""

BUSY_SECONDS = 120
"""How long a busy broker is asked again. That outlasts two of the longest cancellations."""

_WAITS = {
    "indexing": (INDEXING_SECONDS, "waiting for the broker to read the IDs of the exchange's messages"),
    "busy": (BUSY_SECONDS, "waiting for the broker, which is busy with other cancellations or deliveries"),
}
"""The errors that pass by themselves and have canceled nothing, each with its limit in seconds and what to say."""


@reported
def cancel(
    exchange: Annotated[str, typer.Option(metavar="NAME", help="The delayed exchange.")],
    identifier: Annotated[
        str, typer.Option("--id", metavar="ID", help="The message ID, or the correlation ID of a message without one.")
    ],
    vhost: Annotated[str | None, typer.Argument(help="A virtual host. The default is that of --user.")] = None,
    env: Env = "local",
    yes: Yes = False,
    user: User = None,
    as_json: Json = False,
) -> None:
    """Permanently remove the messages with an ID from a delayed exchange, so that they are never delivered.

    It exits with 1 if it is too late or there is no such message, and with 6 if the result is unknown.
    """
    require_usable("Pass a delayed exchange and an ID as `messages` shows them.", vhost, exchange, identifier)
    login = log_in(env, user)

    vhost = vhost or login.vhost
    if not vhost:
        raise OperationError("No virtual host was named.", "Pass it first, as in `cancel /`.", ExitCode.BAD_INPUT)

    request = {"vhost": vhost.translate(RAW_BYTES), "exchange": exchange.translate(RAW_BYTES), "dry_run": not yes}
    for meaning in meanings(identifier):
        answer = _ask(login, request | {"id": meaning}, progress_to(as_json))
        if answer["outcome"] != "not_found":
            break

    show(answer, as_json, _lines(answer))
    if answer["outcome"] != "canceled":
        raise typer.Exit(ExitCode.NOT_READY)


def _patiently(login: Login, request: dict[str, Any], say: Callable[[str], None]) -> dict[str, Any]:
    """The first answer that is not worth waiting out, or the last one."""
    since: dict[str, float] = {}
    for attempt in itertools.count(1):
        answer = login.ask("delayed-messages/cancel", request, REQUEST_SECONDS, statuses=(200, 400, 503))
        error = answer.get("error")
        if error not in _WAITS:
            break

        limit, text = _WAITS[error]
        if error not in since:
            since[error] = time.monotonic()
            say(text)
        if time.monotonic() - since[error] >= limit:
            break
        time.sleep(backoff(attempt))
    return answer


def _ask(login: Login, request: dict[str, Any], say: Callable[[str], None]) -> dict[str, Any]:
    answer = _patiently(login, request, say)

    problem = f"Exchange {request['exchange']} in {request['vhost']}: {answer.get('reason')}."
    match answer.get("error"):
        case None:
            return answer
        case "unconfirmed":
            raise OperationError(problem, "`messages --id` shows whether it still waits.", ExitCode.UNKNOWN)
        case "no_exchange" | "too_many" | "bad_request":
            raise OperationError(problem, "Check the names and the ID with `messages`.", ExitCode.BAD_INPUT)
        case _:
            raise OperationError(problem, "If it keeps failing, see `status`.")


def _lines(answer: dict[str, Any]) -> list[str]:
    lines = []
    if answer["canceled"]:
        lines.append(f"{'would be canceled' if answer['dry_run'] else 'canceled'}: {_count(answer['canceled'])}")
    if answer["too_late"]:
        lines.append(f"too late: {_count(answer['too_late'])}, due within 10 s or overdue")
    if answer["outcome"] == "not_found":
        lines.append("not found: no waiting message has this ID. It may have been delivered or canceled already.")
    if answer["dry_run"] and answer["canceled"]:
        lines.append("dry run: nothing was changed; add --yes to apply")
    return lines


def _count(messages: int) -> str:
    return "1 message" if messages == 1 else f"{messages:,} messages"
