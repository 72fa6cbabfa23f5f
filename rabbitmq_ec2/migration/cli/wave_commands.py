"""`migrate run|status|back|abort|verify`: the commands that move waves and check the result."""

import sys
from collections.abc import Collection, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import Annotated

import typer
from rich.prompt import Confirm

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.migration.cli.switch_commands import (
    SHEET,
    Ignore,
    Sheet,
    open_sheet,
    warn_of_untested_series,
)
from rabbitmq_ec2.migration.clusters.claim import Claim
from rabbitmq_ec2.migration.clusters.delivery_limits import REMEDY, counts_refusals, fixed_limit_obstacle
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.clusters.stored_state import ARRIVED, WAVE, Ledger
from rabbitmq_ec2.migration.clusters.view import Place, look
from rabbitmq_ec2.migration.definitions import parameters
from rabbitmq_ec2.migration.federate.federation import Federation, Say, demand_plugin
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.migration.plan.numbering import current_plan, keep_plan
from rabbitmq_ec2.migration.plan.progress import missing
from rabbitmq_ec2.migration.plan.recognition import connections_by_service, lookalikes
from rabbitmq_ec2.migration.plan.shared_users import unconfirmed_publishers
from rabbitmq_ec2.migration.plan.waves import Wave
from rabbitmq_ec2.migration.procedure.abort import (
    inbound_relays,
    return_all,
    staying_on_target,
    unlisted_publishers,
)
from rabbitmq_ec2.migration.procedure.drain import Emptying
from rabbitmq_ec2.migration.procedure.leftovers import close_aborted, close_verified, kept_streams, leftovers
from rabbitmq_ec2.migration.procedure.run import Move, following_meanwhile, forward_intent, patiently
from rabbitmq_ec2.migration.procedure.screen import Screen
from rabbitmq_ec2.migration.procedure.stalls import stalled_consumers
from rabbitmq_ec2.migration.procedure.status import status as status_of
from rabbitmq_ec2.migration.shovel.expiry import Expirations
from rabbitmq_ec2.migration.shovel.following import Follower
from rabbitmq_ec2.migration.shovel.renewal import Renewal
from rabbitmq_ec2.migration.shovel.shovels import PLUGIN
from rabbitmq_ec2.migration.shovel.waiting_reasons import described
from rabbitmq_ec2.operations.cli import Json, console, errors, progress_to, show
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

Absent = Annotated[
    list[str] | None,
    typer.Option("--absent", help="A migrated service that connects only intermittently. Repeatable."),
]

AcceptExpired = Annotated[
    list[str] | None, typer.Option(help="A queue that expired during the migration, whose loss you accept. Repeatable.")
]

_STOPPED = (
    "No further service may move until `migrate run` is running again. "
    "Its queues would get no shovel, and one with x-expires could be deleted with its messages."
)


def run(
    sheet: Sheet = SHEET,
    absent: Absent = None,
    yes: Annotated[bool, typer.Option("--yes", help="Continue to the next wave without asking.")] = False,
) -> None:
    """Announce each wave, and shovel each queue as soon as its consumers are on the target. Run it again to resume."""
    migration, sides = open_sheet(sheet)
    absent = _known(migration, absent)
    federation = Federation(migration, sides, progress_to(False))
    demand_plugin(sides.target, PLUGIN)
    warn_of_untested_series(sides)
    claim = Claim(migration, sides)
    claim.require()
    if federation.troubles():
        remedy = "`migrate federate on` starts them, and `migrate federate off` removes them."
        raise OperationError("not every federation link runs", remedy, ExitCode.REFUSED)

    claim.take()
    keep_plan(migration, sides)
    plan = current_plan(migration, sides)
    source, target = look(sides.source), look(sides.target)
    expirations = Expirations(migration, sides)
    expirations.record_earlier(source, target)
    expirations.record(source, target)
    renewal = Renewal(sides)
    renewal.start(migration, source)

    remaining = [wave for wave in plan if missing(wave, "target", source, target, absent)]
    console.print(f"{len(plan) - len(remaining)} of {len(plan)} waves are on the target")
    for warning in (*federation.warnings(), *_without_shovel(migration, sides), *renewal.warnings(migration, source)):
        console.print(f"warning: {warning}", soft_wrap=True)

    try:
        _move(migration, sides, remaining, federation, absent, asks=not yes)
    except BaseException:
        errors.print(f"\n{_STOPPED}", soft_wrap=True)
        raise

    patiently(partial(_follow_last_time, migration, sides, absent))
    then = ", then `migrate federate off`" if federation.left() else ""
    console.print(f"all services are on the target. Next: `migrate shovel on`{then}")


def status(sheet: Sheet = SHEET, absent: Absent = None, as_json: Json = False) -> None:
    """Show waves, federation links, shovels, backlogs, and why messages wait. Read-only."""
    migration, sides = open_sheet(sheet)
    federation = Federation(migration, sides, progress_to(as_json))
    found = status_of(migration, sides, current_plan(migration, sides), federation, absent or ())
    show(asdict(found), as_json, found.lines())


def back(
    number: Annotated[int, typer.Argument(min=1, metavar="WAVE", help="Its number in `migrate plan`.")],
    sheet: Sheet = SHEET,
    absent: Absent = None,
    accept_expired: AcceptExpired = None,
) -> None:
    """Roll one wave back to the source, with its messages. Other waves are not affected."""
    migration, sides = open_sheet(sheet)
    chosen = [wave for wave in current_plan(migration, sides) if wave.number == number]
    if not chosen:
        raise OperationError(f"there is no wave {number}", "`migrate plan` has their numbers.", ExitCode.BAD_INPUT)

    _begin_rollback(migration, sides)
    _return(migration, sides, chosen, _known(migration, absent), kept=chosen[0].queues(), awaits_backlog=True)
    _note(kept_streams(migration, sides.target))

    _accept(migration, sides, accept_expired, progress_to(False))
    _require_no_loss(migration, sides, f"wave {number} is", among={*chosen[0].queues(), *chosen[0].fed})

    console.print(
        f"safe: wave {number} is on the source, and no backlog of it waits on the target. "
        "What the target gets for it follows by shovel, until `migrate run` moves it again"
    )


def abort(
    sheet: Sheet = SHEET,
    absent: Absent = None,
    keep: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NAME",
            help="A shovel, upstream or unlisted client that may go on publishing on the target. Repeatable.",
        ),
    ] = None,
    accept_expired: AcceptExpired = None,
) -> None:
    """Roll back all waves, the last one first, return the target's messages, and remove links and shovels.

    No message is deleted. Exit code 1: something is left on the target, a shovel, upstream or client can add more, or a
    queue has expired with its backlog.
    """
    migration, sides = open_sheet(sheet)
    absent = _known(migration, absent)
    plan = current_plan(migration, sides)
    _begin_rollback(migration, sides)
    for warning in inbound_relays(migration, sides, keep or ()):
        console.print(f"warning: {warning}", soft_wrap=True)

    # One queue's backlog must not keep the other waves' services on the target.
    while moved := _not_on_source(sides, plan, absent):
        chosen = _with_lookalikes(migration, sides, moved[::-1])
        _return(migration, sides, chosen, absent, kept=migration.queues(), awaits_backlog=False)

    say = progress_to(False)
    left = return_all(migration, sides, Federation(migration, sides, say), say, keep or ())
    left += unlisted_publishers(migration, sides, keep or ())
    left += [f"wave {wave.number} has left the source again" for wave in _not_on_source(sides, plan, absent)]
    _note(kept_streams(migration, sides.target))
    if left:
        show({}, False, [f"left     {item}" for item in left])
        remedy = "Keep the target, because these may be the only copies. Fix each, and run `migrate abort` again."
        raise OperationError("the rollback is not complete", remedy, ExitCode.NOT_READY)

    _note(staying_on_target(migration, sides))
    Renewal(sides).stop()
    _accept(migration, sides, accept_expired, say)
    _require_no_loss(migration, sides, "the services are")

    close_aborted(migration, sides)
    console.print(
        "safe: the services are on the source, their queues on the target have been emptied, "
        "and no shovel of the migration is left"
    )


def verify(
    sheet: Sheet = SHEET,
    absent: Absent = None,
    as_json: Json = False,
    ignore: Ignore = None,
    accept_expired: AcceptExpired = None,
) -> None:
    """Check for leftover services, messages, links, shovels, dead letters and users. Exit code 1: there are some."""
    migration, sides = open_sheet(sheet)
    federation = Federation(migration, sides, progress_to(as_json))
    Claim(migration, sides).require_source()
    _accept(migration, sides, accept_expired, progress_to(as_json))

    left = leftovers(migration, sides, current_plan(migration, sides), federation, absent or (), ignore or ())
    if not left:
        close_verified(migration, sides)

    notes = [*kept_streams(migration, sides.source), *parameters.notes(sides)]
    notes += unconfirmed_publishers(migration, look(sides.target))
    lines = [f"note     {note}" for note in notes]
    lines += [f"left     {item}" for item in left] or [
        "done: nothing is left in the source's queues, nor of the migration"
    ]
    show({"left": left, "notes": notes}, as_json, lines)
    if left:
        raise typer.Exit(ExitCode.NOT_READY)


def _move(
    migration: Migration,
    sides: Sides,
    remaining: Sequence[Wave],
    federation: Federation,
    absent: list[str],
    *,
    asks: bool,
) -> None:
    for position, wave in enumerate(remaining, 1):
        _announce(wave, f"move to {sides.target.amqp}")
        with Screen(console) as screen:
            dead = Move(sides, wave, "target", federation, migration=migration, absent=absent).watch(screen)
        patiently(partial(Ledger(sides).note, WAVE.format(wave.number)))
        console.print(f"wave {wave.number} has arrived")

        if dead:
            remedy = "Inspect them (`dead-letters show`). `migrate run` resumes, `migrate back` rolls the wave back."
            raise OperationError(f"{dead} dead letters came to the target meanwhile", remedy, ExitCode.NOT_READY)
        if position < len(remaining) and asks:
            with following_meanwhile(migration, sides, forward_intent(migration, absent)):
                _gate(f"Continue with wave {remaining[position].number}?")


def _begin_rollback(migration: Migration, sides: Sides) -> None:
    """A rollback waits for a cluster that loses a node, but not for another migration."""
    patiently(Claim(migration, sides).take, despite=(Unreachable,))
    patiently(partial(Ledger(sides).strike, ARRIVED))
    patiently(partial(warn_of_untested_series, sides))


def _accept(migration: Migration, sides: Sides, names: list[str] | None, say: Say) -> None:
    if names:
        for name in sorted(Expirations(migration, sides).accept(names, look(sides.source), look(sides.target))):
            say(f"warning: --accept-expired {name} has no effect, because no such loss is recorded")


def _require_no_loss(migration: Migration, sides: Sides, who: str, among: Collection[Place] | None = None) -> None:
    if losses := Expirations(migration, sides).losses(look(sides.source), look(sides.target), among):
        show({}, False, [f"lost     {loss}" for loss in losses])
        remedy = "Accept each loss as its line says, and run this again (docs/migration.md#queues-that-expire)."
        raise OperationError(f"{who} on the source, but a queue expired", remedy, ExitCode.NOT_READY)


def _known(migration: Migration, absent: list[str] | None) -> list[str]:
    for name in sorted(set(absent or ()) - migration.services.keys()):
        reason = "the migration file has no such service"
        console.print(f"warning: --absent {name} has no effect, because {reason}", soft_wrap=True)
    return absent or []


def _note(notes: Sequence[str]) -> None:
    for note in notes:
        console.print(f"note     {note}", soft_wrap=True)


def _without_shovel(migration: Migration, sides: Sides) -> list[str]:
    """Their owners must know before they move, or their consumers get nothing."""
    counts = counts_refusals(sides.source, sides.target)
    listed = migration.queues()
    return [
        f"{queue.name} in {queue.vhost} gets no shovel, because {reason}. {REMEDY}"
        for place, queue in look(sides.source).queues.items()
        if place in listed and (reason := fixed_limit_obstacle(migration, queue, refusals_count=counts))
    ]


def _follow_last_time(migration: Migration, sides: Sides, absent: list[str]) -> None:
    """Also serves the waves that moved while no command ran."""
    source, target = look(sides.source), look(sides.target)
    outcome = Follower(migration, sides).follow(source, target, forward_intent(migration, absent))
    _note(described(outcome.obstacles))
    _note(stalled_consumers(migration.queues(), sides.target, target))
    _note(Expirations(migration, sides).losses(source, target))
    _note(unconfirmed_publishers(migration, target))
    Emptying(migration, sides).start_waiting(source, knows_ignored=False)
    Ledger(sides).note(ARRIVED)


def _not_on_source(sides: Sides, plan: Sequence[Wave], absent: list[str]) -> list[Wave]:
    source, target = look(sides.source), look(sides.target)
    return [wave for wave in plan if missing(wave, "source", source, target, absent)]


def _with_lookalikes(migration: Migration, sides: Sides, waves: Sequence[Wave]) -> list[Wave]:
    """A consumer's second connection can look like a publisher, whose wave would then wait for an earlier one."""
    services = migration.services
    connected = connections_by_service(services, look(sides.target))

    widened = []
    for wave in waves:
        others = {one: services[one] for name in wave.services for one in lookalikes(name, connected[name], services)}
        widened.append(replace(wave, services={**wave.services, **others}))
    return widened


def _return(
    migration: Migration,
    sides: Sides,
    chosen: Sequence[Wave],
    absent: list[str],
    *,
    kept: Collection[Place],
    awaits_backlog: bool,
) -> None:
    federation = Federation(migration, sides, progress_to(False))
    for wave in chosen:
        _announce(wave, "return to the source")
        with Screen(console) as screen:
            move = Move(sides, wave, "source", federation, migration=migration, absent=absent, kept=kept)
            move.watch(screen, awaits_messages=awaits_backlog)
        patiently(partial(Ledger(sides).strike, WAVE.format(wave.number)))
        console.print(f"wave {wave.number} is back")


def _announce(wave: Wave, what: str) -> None:
    console.print(f"\nWave {wave.number}: these {what}", soft_wrap=True)
    for name, service in wave.services.items():
        console.print(f"  {name} ({service.role}, risk {service.risk}): {service.owner}", soft_wrap=True)


def _gate(question: str) -> None:
    if not sys.stdin.isatty():
        raise OperationError(
            "there is no terminal to ask on",
            "Run it in one, or with --yes. What has moved stays moved.",
            ExitCode.REFUSED,
        )
    if not Confirm.ask(question, console=console, default=True):
        console.print("stopped here. `migrate run` resumes; `migrate back N` and `migrate abort` roll back")
        raise typer.Exit(ExitCode.NOT_READY)
