"""`rabbitmq-ec2 messages`"""

import time
from collections.abc import Callable
from dataclasses import asdict
from datetime import datetime
from typing import Annotated, Any

import typer

from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.operations.cli import Env, Json, progress_to, reported, show
from rabbitmq_ec2.operations.clients.login import Login, User, log_in
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.message_ids import INDEXING_SECONDS, RAW_BYTES, meanings, require_usable
from rabbitmq_ec2.operations.messages import screen
from rabbitmq_ec2.operations.messages.answer import Answer, answer_of

MOST = 100
"""Messages of each state in one response, which the broker builds in memory."""


@reported
def messages(
    vhost: Annotated[
        str | None, typer.Argument(help="A virtual host. The default is that of --user. Otherwise --id searches all.")
    ] = None,
    env: Env = "local",
    queue: Annotated[str | None, typer.Option(metavar="NAME", help="A quorum queue.")] = None,
    exchange: Annotated[str | None, typer.Option(metavar="NAME", help="A delayed exchange.")] = None,
    identifier: Annotated[
        str | None, typer.Option("--id", metavar="ID", help="Search for this message ID or correlation ID.")
    ] = None,
    limit: Annotated[int, typer.Option(min=1, max=MOST, help="Maximum number of matches, or of each state.")] = 10,
    skip: Annotated[int, typer.Option(min=0, help="Continue a search after this many of a queue's messages.")] = 0,
    bodies: Annotated[bool, typer.Option("--bodies", help="Also print the first 4,096 bytes of each body.")] = False,
    user: User = None,
    as_json: Json = False,
) -> None:
    """Show the first messages of a queue or delayed exchange, or find a message by its ID. Nothing is delivered.

    A search exits with 1 if there is no such message, and with 6 if it found none but could not read everything.
    """
    _require_valid(vhost, queue, exchange, identifier, skip)
    login = log_in(env, user)

    name = DELAYED + exchange if exchange else queue
    vhost = vhost or login.vhost
    if name and not vhost:
        raise OperationError("No virtual host was named.", "Pass it first, as in `messages /`.", ExitCode.BAD_INPUT)

    names = {key: text and text.translate(RAW_BYTES) for key, text in {"vhost": vhost, "queue": name}.items()}
    request = names | {"id": None, "limit": limit, "skip": skip, "bodies": bodies}
    answer = _search(login, request, identifier, progress_to(as_json)) if identifier else _ask(login, request)
    lines = screen.search(answer, identifier, skip) if identifier else screen.listing(answer)

    is_complete = answer.is_complete and not skip
    show({"complete": is_complete} | asdict(answer, dict_factory=_for_json), as_json, lines)

    if not answer.messages and not is_complete:
        raise typer.Exit(ExitCode.UNKNOWN)
    if not answer.messages and identifier:
        raise typer.Exit(ExitCode.NOT_READY)


def _require_valid(vhost: str | None, queue: str | None, exchange: str | None, wanted: str | None, skip: int) -> None:
    remedy = "Pass --queue or --exchange to see what is waiting, or --id to find a message."
    require_usable(remedy, vhost, queue, exchange, wanted)

    problems = {
        "Nothing was selected.": not (queue or exchange or wanted),
        "--queue and --exchange exclude each other.": queue and exchange,
        "--skip needs --id, and --queue or --exchange.": skip and not (wanted and (queue or exchange)),
    }
    for problem, applies in problems.items():
        if applies:
            raise OperationError(problem, remedy, ExitCode.BAD_INPUT)


def _search(login: Login, request: dict[str, Any], identifier: str, say: Callable[[str], None]) -> Answer:
    """The first answer with a match, or else the one that has covered least."""
    answers = []
    for meaning in meanings(identifier):
        answer = _ask_until_indexed(login, request | {"id": meaning}, say)
        if answer.messages:
            return answer
        answers.append(answer)

    return min(answers, key=lambda answer: (answer.is_complete, sum(queue.read for queue in answer.queues)))


def _ask_until_indexed(login: Login, request: dict[str, Any], say: Callable[[str], None]) -> Answer:
    deadline = time.monotonic() + INDEXING_SECONDS
    answer = _ask(login, request)
    if answer.awaits_index:
        say("waiting for the broker to read the IDs of a delayed exchange's messages")

    while answer.awaits_index and time.monotonic() < deadline:
        time.sleep(1)
        answer = _ask(login, request)
    return answer


def _ask(login: Login, request: dict[str, Any]) -> Answer:
    document = login.ask("messages", request)

    match document.get("error"):
        case None:
            return answer_of(document, bodies=request["bodies"])
        case "not_found":
            remedy = "Check the name. A delayed exchange takes --exchange, and a queue takes --queue."
            place = screen.place(request["vhost"], request["queue"])
            raise OperationError(f"There is no {place}.", remedy, ExitCode.BAD_INPUT)
        case "busy":
            raise OperationError("The node is reading messages for other requests.", "Try again in a few seconds.")
        case _:
            raise OperationError("The broker could not read the messages.", "Its log has the cause: see `logs`.")


def _for_json(fields: list[tuple[str, Any]]) -> dict[str, Any]:
    return {name: value.isoformat() if isinstance(value, datetime) else value for name, value in fields}
