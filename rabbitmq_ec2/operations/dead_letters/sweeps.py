"""Has the plugin go through a dead-letter queue (plugin/src/dead_letters), or does so over AMQP where it cannot."""

import time
from base64 import b64decode
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

import pika

from messaging.dead_letter import DeadLetter, read
from messaging.errors import UnavailableError
from messaging.own_retries import REJECTED
from messaging.queue_pages import WINDOW
from messaging.replay_target import PACED, Limits, Obstacle
from messaging.retry_loop import BYPASSED, WOULD_BLOCK
from messaging.sweep import CHANGED, DRY_RUN_LOOKS_AT, Act, Outcome, SelectionError, Sweep
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.errors import Rejected, Unreachable
from rabbitmq_ec2.operations.dead_letters.own_retries import Answer, replay_others, retried_queues
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

SILENCE_SECONDS = 60
"""The plugin sends a byte each second while it works."""

STATISTICS_SECONDS = 12
"""A queue reports its policy every 5 s, so a new one has none at first."""

WITHOUT_PLUGIN = (
    "this cluster cannot replay with the original route, so consumers get it in the headers x-retry-exchange and "
    "x-retry-routing-key (docs/dead-letters.md#the-librarys-command)"
)

FORBIDDEN = (
    "it came from queue {}, and this user may not publish with its exchange and routing key "
    "(docs/dead-letters.md#permissions)"
)

TAKEN_BACK = {
    Act.REPLAY: "it was sent, but a node lost contact and it is still a dead letter: another replay sends it twice",
    Act.DELETE: "a node lost contact, so it is still a dead letter: repeat the purge, starting with its dry run",
}


@dataclass(frozen=True)
class Request:
    """Which dead letters a command is about, and what happens to them. `Sweep` explains the last fields."""

    vhost: str
    queue: str
    act: Act = Act.LOOK
    origin: str = ""
    reason: str = ""
    limit: int | None = None
    apply: bool = False
    force: bool = False
    expect: str = ""
    ids: tuple[str, ...] = ()
    """Selects the letters with any of these IDs, in the plugin's form."""


def sweep(broker: Broker, parameters: Callable[[], Any], request: Request) -> Outcome:
    """`parameters` gives pika's for the virtual host. Raises OperationError."""
    if request.act is Act.DELETE and request.apply and not request.expect:
        remedy = "Run the command without --yes first, and add the options that it prints."
        raise OperationError("Nothing was deleted: --yes needs --expect.", remedy, ExitCode.BAD_INPUT)

    try:
        return _in_plugin(broker, request) or _over_amqp(broker, parameters(), request)
    except SelectionError as error:
        remedy = "Repeat the dry run, and use the options that it prints."
        raise OperationError(f"Nothing was deleted: {error}.", remedy, ExitCode.NOT_READY) from error
    except Rejected as error:
        remedy = (
            f"`dead-letters list` names the virtual hosts. The user needs the read permission on {request.queue} "
            "there, and for a replay the write permission on amq.default. A read-only user can only list and show. "
            "During an upgrade, a node of an earlier release accepts only the administrator."
        )
        raise OperationError(f"{error}.", remedy, ExitCode.REFUSED) from error
    except (UnavailableError, Unreachable) as error:
        remedy = "`dead-letters list` names the virtual hosts; if the broker did not answer, see `status`."
        if request.apply:
            remedy += " Part of the work may be done, so do a dry run before you repeat the command."
        raise OperationError(f"{error}.", remedy) from error


class _UnsupportedError(Exception):
    """The cluster has no plugin that can read this queue."""


def _in_plugin(broker: Broker, request: Request) -> Outcome | None:
    may_select_retries = request.act is Act.REPLAY and not request.force and request.reason in ("", REJECTED)
    try:
        answer = _replay_without_retries(broker, request) if may_select_retries else _ask(broker, request)
    except _UnsupportedError:
        if request.ids:
            raise OperationError(
                f"The node that answered cannot select by ID in {request.queue} of virtual host {request.vhost}.",
                "During an upgrade, run the command again. Otherwise it takes a quorum queue of this name, RabbitMQ "
                "4.3 and the plugin's backup part, or the library's command "
                "(docs/dead-letters.md#the-librarys-command).",
            ) from None
        return None
    return _outcome(answer, request)


def _replay_without_retries(broker: Broker, request: Request) -> Answer:
    plan = _ask(broker, request, apply=False)
    if not plan["fates"]:
        return plan

    # A dry run shows only each queue's first rejected letter, which can be one that Messenger could not decode.
    previews = plan["previews"]
    if any(group["reason"] == REJECTED for group in plan["fates"]):
        look = replace(request, act=Act.LOOK, apply=False, reason=REJECTED, limit=min(request.limit or WINDOW, WINDOW))
        previews = previews + _ask(broker, replace(look, ids=()))["previews"]
    if not retried_queues(map(letter_of, previews)):
        return _ask(broker, request) if request.apply else plan

    # The retries may have used up the limit, and hidden the other queues.
    if request.limit:
        plan = _ask(broker, request, apply=False, limit=None)
    retried = retried_queues(map(letter_of, previews + plan["previews"]))
    return replay_others(plan, retried, request.limit, partial(_ask, broker, request))


def _ask(broker: Broker, request: Request, **changes: Any) -> Answer:
    body = vars(request) | {"act": request.act.value} | changes
    answer = broker.post_if_offered("dead-letters/by-id" if request.ids else "dead-letters", body, SILENCE_SECONDS)
    place = f"{request.queue} in virtual host {request.vhost}"

    match answer:
        case None | {"error": "unsupported"}:
            raise _UnsupportedError
        case {"error": "changed"}:
            raise SelectionError(CHANGED)
        case {"error": "in_use"}:
            raise OperationError(f"Another replay or purge is at work on {place}.", "Wait for it.", ExitCode.NOT_READY)
        case {"error": "busy"}:
            raise OperationError("This user already runs two commands on dead letters.", "Wait.", ExitCode.NOT_READY)
        case {"error": _}:
            raise UnavailableError(f"{place} does not answer or cannot be read; the broker's log has the cause")
    return {"taken_back": 0, **answer}  # release 0.9 has no such field


def _outcome(answer: Answer, request: Request) -> Outcome:
    outcome = Outcome(waiting=answer["waiting"], looked=answer["waiting"], selection=answer["selection"])
    outcome.done = [letter_of(preview) for preview in answer["previews"]]
    outcome.notes = [] if request.apply else [PACED.format(queue) for queue in answer["paced"]]
    for group in answer["fates"]:
        target = group.get("target") or group["queue"]  # release 0.9 names none
        is_bypass = group["reason"] == "expired" and target != group["queue"]
        if is_bypass and (note := BYPASSED.format(group["queue"], target)) not in outcome.notes:
            outcome.notes.append(note)

        if group["fate"] == "done":
            outcome.counts[group["queue"], group["reason"]] += group["count"]
        elif group["fate"] == "forbidden":
            outcome.left[FORBIDDEN.format(group["queue"])] += group["count"]
        elif group["fate"] == "no_origin" and group["queue"] and group.get("target") == "":
            outcome.left[WOULD_BLOCK.format(group["queue"])] += group["count"]
        else:
            outcome.left[Obstacle[group["fate"].upper()].value.format(target)] += group["count"]

    if count := answer["taken_back"]:
        outcome.left[TAKEN_BACK[request.act]] = count
    return outcome


def letter_of(preview: dict[str, str]) -> DeadLetter:
    """Decodes the `properties` and `payload` that the plugin sends."""
    properties: Any = pika.BasicProperties()
    try:
        properties.decode(b64decode(preview["properties"]))
    except Exception as error:  # pika cannot decode all that RabbitMQ accepts, such as deeply nested headers
        properties.headers = {"x-death": [preview], "undecodable": repr(error)}
    return read(properties, b64decode(preview["payload"]))


def _over_amqp(broker: Broker, parameters: Any, request: Request) -> Outcome:
    outcome = Sweep(
        parameters,
        request.queue,
        request.act,
        wanted=lambda letter: request.origin in ("", letter.queue) and request.reason in ("", letter.reason),
        limit=request.limit,
        look_at=None if request.apply else DRY_RUN_LOOKS_AT,
        dry_run=not request.apply,
        expect=request.expect,
        force=request.force,
        limits_of=partial(_limits, broker, request.vhost),
    ).run()

    if request.act is Act.REPLAY and outcome.counts:
        outcome.notes.append(WITHOUT_PLUGIN)
    return outcome


def _limits(broker: Broker, vhost: str, queue: str) -> Limits | None:
    path = f"queues/{quoted(vhost)}/{quoted(queue)}"
    deadline = time.monotonic() + STATISTICS_SECONDS
    while broker.has(path) and time.monotonic() < deadline:
        found = broker.get(path, dict)
        if "effective_policy_definition" in found:
            return Limits.of(found["arguments"], found["effective_policy_definition"] or {})
        time.sleep(0.2)
    return None
