"""The commands `plugins`, `federate` and `shovel`: what carries the messages."""

import shlex
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer

from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.migration.clusters.claim import Claim
from rabbitmq_ec2.migration.clusters.plugins import disable, enable
from rabbitmq_ec2.migration.clusters.sides import Sides, answered, open_sides
from rabbitmq_ec2.migration.clusters.stored_state import Ledger
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.definitions import parameters
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.file.model import Migration, load_migration
from rabbitmq_ec2.migration.plan.numbering import keep_plan
from rabbitmq_ec2.migration.procedure.drain import Emptying, State
from rabbitmq_ec2.migration.shovel import tested_series
from rabbitmq_ec2.migration.shovel.renewal import Renewal
from rabbitmq_ec2.migration.shovel.shovels import Shovels
from rabbitmq_ec2.operations.cli import console, progress_to, reported
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

federate = typer.Typer(
    name="federate",
    no_args_is_help=True,
    help="Federation: copies messages published on the source to migrated consumers.",
)
shovel = typer.Typer(
    name="shovel", no_args_is_help=True, help="Shovels: move remaining messages once the consumers have migrated."
)
plugins = typer.Typer(name="plugins", no_args_is_help=True, help="The federation and shovel plugins on the target.")

Sheet = Annotated[Path, typer.Option("--sheet", help="The migration file (YAML).")]
Ignore = Annotated[
    list[str] | None,
    typer.Option(
        "--ignore",
        help="The connection name, user or IP address of a client that may stay on the source. For `shovel`, also the "
        "name of a shovel or upstream there that delivers to no migrated queue. Repeatable.",
    ),
]
SHEET = Path("migration.yaml")
POLL_SECONDS = 2.0


def command[**P](group: typer.Typer, name: str | None = None) -> Callable[[Callable[P, None]], Callable[P, None]]:
    """Register a command that reports the errors of both clusters."""
    return lambda function: group.command(name)(reported(answered(function)))


def open_sheet(sheet: Path) -> tuple[Migration, Sides]:
    """What it says, and both clusters. Raises what its readers raise."""
    migration = load_migration(sheet)
    return migration, open_sides(migration)


def warn_of_untested_series(sides: Sides) -> None:
    """For every command that starts shovels."""
    for warning in tested_series.warnings(sides.target):
        console.print(warning, soft_wrap=True)


@command(plugins, "on")
def plugins_on(sheet: Sheet = SHEET) -> None:
    """Enable the plugins on every target node, without a restart. The source needs none."""
    enable(open_sheet(sheet)[1].target)
    console.print("the plugins are enabled on every target node")


@command(plugins, "off")
def plugins_off(sheet: Sheet = SHEET) -> None:
    """Disable the plugins. Refused while a link or shovel exists."""
    migration, sides = open_sheet(sheet)
    claim = Claim(migration, sides)
    claim.require()

    if left := [*Federation(migration, sides, progress_to(False)).left(), *map(str, Shovels(sides).there())]:
        remedy = "`migrate shovel off` and `migrate federate off` come first."
        raise OperationError(f"the plugins are in use: {', '.join(left[:5])}", remedy, ExitCode.REFUSED)
    parameters.require_unused(sides.target)
    Renewal(sides).stop()
    disable(sides.target)
    claim.release_target()
    console.print("the plugins are disabled on every target node, except those in broker.plugins")


@command(federate, "on")
def federate_on(sheet: Sheet = SHEET) -> None:
    """Federate the services' exchanges, except those whose copies would do harm. Run it again after bindings change."""
    migration, sides = open_sheet(sheet)
    Claim(migration, sides).take()
    Federation(migration, sides, progress_to(False)).on()
    keep_plan(migration, sides)
    Ledger(sides).note("federation")


@command(federate, "off")
def federate_off(sheet: Sheet = SHEET) -> None:
    """Remove all federation links, once they have delivered their backlog to the target."""
    migration, sides = open_sheet(sheet)
    claim = Claim(migration, sides)
    claim.require()

    Federation(migration, sides, progress_to(False)).off()
    Ledger(sides).strike("federation")
    claim.release_target()


@command(shovel, "on")
def shovel_on(
    sheet: Sheet = SHEET,
    once: Annotated[bool, typer.Option("--once", help="Check once and exit, for a scheduled job.")] = False,
    ignore: Ignore = None,
) -> None:
    """Shovel source queues that have no consumer, until they are empty and the longest delay has passed.

    If interrupted, the shovels keep running at low consumer priority. Run it again to resume. Exit code 1 with --once:
    they are still needed.
    """
    migration, sides = open_sheet(sheet)
    claim = Claim(migration, sides)
    claim.take()
    warn_of_untested_series(sides)
    keep_plan(migration, sides)

    emptying = Emptying(migration, sides, ignore or ())
    said: deque[str] = deque(maxlen=2)  # a pass can report before and after its attempt to end

    def say(state: State) -> None:
        if (words := _described(state)) not in said:
            console.print(words, soft_wrap=True)
        said.append(words)

    while True:
        state = emptying.look_after()
        say(state)
        if state.is_over:
            state = emptying.end()
            if state.is_over:
                claim.release_target()
                console.print(_ended(state), soft_wrap=True)
                return
            say(state)
        if once:
            raise typer.Exit(ExitCode.NOT_READY)
        time.sleep(POLL_SECONDS)


@command(shovel, "off")
def shovel_off(
    sheet: Sheet = SHEET,
    now: Annotated[
        bool, typer.Option("--now", help="Remove all without waiting. Later messages stay on the source.")
    ] = False,
    ignore: Ignore = None,
    queue: Annotated[
        str | None, typer.Option(help="Remove only this queue's failed shovel, so that it can be retried.")
    ] = None,
) -> None:
    """Remove the shovels, once the source is empty and the longest delay has passed."""
    migration, sides = open_sheet(sheet)
    claim = Claim(migration, sides)
    claim.require()

    if queue is not None:
        _remove_failed(migration, sides, queue)
        return

    emptying = Emptying(migration, sides, ignore or ())
    if now:
        emptying.remove()
    elif not (state := emptying.end()).is_over:
        remedy = "Wait, or leave it on the source with --now."
        raise OperationError(f"the shovels are still needed: {_described(state)}", remedy, ExitCode.REFUSED)

    claim.release_target()
    console.print("no shovel is left")


def _remove_failed(migration: Migration, sides: Sides, queue: str) -> None:
    """A connected shovel stays, because stopping it can cost its messages a delivery."""
    shovels = Shovels(sides)
    views = look(sides.source), look(sides.target)
    of_queue = [one for one in shovels.there() if one.queue == queue and one.vhost in migration.vhosts()]
    failed = [one for one in of_queue if one.place not in one.ends(*views)[0].shoveled]
    if not failed:
        remedy = "`migrate status` lists the shovels, and says why messages wait."
        raise OperationError(f"queue {queue} has no failed shovel", remedy, ExitCode.REFUSED)

    for one in failed:
        shovels.stop(one)
        console.print(
            f"removed shovel {one.name} in {one.vhost}. Repeat your command to start it again", soft_wrap=True
        )


def _ended(state: State) -> str:
    if not state.idle_clients:
        return "the source stays empty: the shovels are removed"
    return (
        "the source is empty: the shovels are removed. These clients are still connected there, and were not seen "
        f"publishing: {named(state.idle_clients)}. If one publishes later, run `migrate shovel on` again"
    )


def _described(state: State) -> str:
    waiting = ", ".join(f"{count} in {queue}" for (_, queue), count in sorted(state.waiting.items())[:10])
    summary = (
        f"{len(state.running)} shovels; source backlog: {waiting or 'none'}; delayed messages may arrive until "
        f"{state.until:%Y-%m-%d %H:%M} UTC"
    )
    if state.needed_by:
        summary += f"; still connected to the source: {', '.join(state.needed_by[:10])}"
    if state.returning:
        summary += f"; returning to the source: {', '.join(state.returning[:10])}"
    if state.returning or (state.waiting and state.is_early):
        summary += ". Move the services with `migrate run`. Use --absent for one that polls or connects occasionally."

    if state.publishers:
        summary += (
            f"\nwaiting for clients that publish on the source and are not in the migration file: "
            f"{named(state.publishers)}. "
            "Move or stop them. If one's messages are not needed, pass its name or user to --ignore."
        )
    for relay in state.relays:
        summary += (
            f"\nwaiting for the source's {relay}, which may deliver to a migrated queue. Move it to the target, and "
            f"delete it on the source ({parameters.MANUAL}). If it delivers elsewhere, pass "
            f"--ignore {shlex.quote(relay.name)}"
        )
    if state.receiving:
        summary += f"\nthe source still receives messages for {named(state.receiving)}. Move or stop their publishers."

    return "\n".join([summary, *(f"stopped shovel {shovel.name}" for shovel in state.stopped), *state.obstacles])
