"""`rabbitmq-ec2 migrate ...`"""

from collections.abc import Callable
from pathlib import Path
from typing import Annotated

import typer

from rabbitmq_ec2.migration.cli.switch_commands import (
    SHEET,
    Sheet,
    command,
    federate,
    open_sheet,
    plugins,
    shovel,
)
from rabbitmq_ec2.migration.cli.topology_command import topology
from rabbitmq_ec2.migration.cli.wave_commands import abort, back, run, status, verify
from rabbitmq_ec2.migration.clusters.claim import REMEDY, Claim
from rabbitmq_ec2.migration.clusters.sides import open_side
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.file.model import Cluster, input_files, schema_text
from rabbitmq_ec2.migration.plan.draft import Draft
from rabbitmq_ec2.migration.plan.numbering import current_plan
from rabbitmq_ec2.migration.plan.report import as_csv, as_page, as_table, check_before
from rabbitmq_ec2.migration.plan.shared_users import shared_users
from rabbitmq_ec2.migration.preflight.checks import CHECKS
from rabbitmq_ec2.migration.preflight.connectivity import reachable
from rabbitmq_ec2.migration.preflight.facts import read_case
from rabbitmq_ec2.migration.procedure.takeover import take_over, temporary_objects
from rabbitmq_ec2.operations.cli import Json, Yes, console, progress_to, show
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.findings import Finding
from rabbitmq_ec2.terminal import Text

migrate_commands = typer.Typer(
    no_args_is_help=True,
    help="Migrate services to a new cluster without message loss, or roll back (docs/migration.md).",
)
for part in (plugins, federate, shovel):
    migrate_commands.add_typer(part)

_VERDICTS = {
    "no-go": ("no go", ExitCode.NOT_READY),
    "unknown": ("go, if people can answer what is unknown", ExitCode.UNKNOWN),
    "note": ("go", ExitCode.OK),
}


@command(migrate_commands)
def init(
    sheet: Sheet = SHEET,
    source_env: Annotated[str, typer.Option(help="The source, if it is a deployment of this project.")] = "",
    management: Annotated[str, typer.Option(help="Otherwise its management URL, such as https://old:15671.")] = "",
    amqp: Annotated[str, typer.Option(help="Its AMQP address, as the target's nodes reach it.")] = "",
    user: Annotated[str, typer.Option(help="An administrator on the source.")] = "",
    password_file: Annotated[str, typer.Option(help="A file with that user's password.")] = "",
    target_env: Annotated[str, typer.Option(help="The environment of the target.")] = "production",
    minutes: Annotated[
        float, typer.Option(min=0, help="Minutes to observe. A full working day finds more services.")
    ] = 10,
) -> None:
    """Draft the migration file from the source's connections, consumers and publishers. Read-only."""
    if sheet.exists():
        remedy = "Give another name with --sheet, or remove it."
        raise OperationError(f"{sheet} already exists", remedy, ExitCode.REFUSED)
    given = {
        "environment": source_env,
        "management": management,
        "amqp": amqp,
        "user": user,
        "password_file": password_file,
    }
    source = {key: value for key, value in given.items() if value}
    if not source_env and len(source) < 4:
        remedy = "Give --source-env, or all of --management, --amqp, --user and --password-file."
        raise OperationError("the source is not named", remedy, ExitCode.BAD_INPUT)
    draft = Draft(open_side("source", Cluster(**source)))
    with console.status("Observing") as spinner:
        draft.watch(minutes * 60, lambda text: spinner.update(Text(text)))
    _write(sheet, draft.sheet(source, {"environment": target_env}))
    console.print(f"{sheet}: {len(draft.services)} services. Ask their owners to complete each TODO")


@command(migrate_commands)
def preflight(sheet: Sheet = SHEET, as_json: Json = False) -> None:
    """Check both clusters and the migration file. Exit code 0: go, 1: no go, 6: needs manual review.

    Sends one test message from the source to the target to check connectivity.
    """
    migration, sides = open_sheet(sheet)
    case = read_case(migration, sides)
    found = [finding for check in (*CHECKS, reachable) for finding in check(case)]
    found += [
        Finding("no-go", "that migration's operator", rival, REMEDY) for rival in Claim(migration, sides).rivals()
    ]
    worst_first = [finding for severity in _VERDICTS for finding in found if finding.severity == severity]
    verdict, code = _VERDICTS[worst_first[0].severity if worst_first else "note"]
    lines = []
    for finding in worst_first:
        lines += [f"{finding.severity:<8} {finding.what}", f"         {finding.where}: {finding.remedy}"]
    findings = [finding.as_dict() | {"who": finding.where, "remedy": finding.remedy} for finding in found]
    document = {"verdict": verdict, "findings": findings}
    show(document, as_json, [*lines, "", verdict])
    if code:
        raise typer.Exit(code)


command(migrate_commands)(topology)


@command(migrate_commands)
def plan(
    sheet: Sheet = SHEET,
    csv: Annotated[Path | None, typer.Option(help="Also write the plan to this CSV file.")] = None,
    html: Annotated[Path | None, typer.Option(help="Also write the plan to this printable HTML file.")] = None,
) -> None:
    """Group the services into waves and print their order."""
    migration, sides = open_sheet(sheet)
    for output in (csv, html):
        if output and output.exists() and any(map(output.samefile, input_files(sheet))):
            raise OperationError(f"{output} is an input of this plan", "Write to another file.", ExitCode.REFUSED)
    source = look(sides.source)
    found = current_plan(migration, sides, view=source)
    console.print(as_table(found))
    for wave in found:
        console.print(f"Before wave {wave.number}: {check_before(found, wave)}", soft_wrap=True)
    for finding in shared_users(migration, found, source):
        console.print(f"Note: {finding.what}. {finding.remedy}", soft_wrap=True)
    if csv:
        text = as_csv(found)
        _write(csv, text if text.isascii() else f"\ufeff{text}")  # Excel needs the mark to recognize UTF-8
    if html:
        names = [str(side.broker.get("cluster-name", dict)["name"]) for side in (sides.source, sides.target)]
        _write(html, as_page(found, *names))


_WAVE_COMMANDS: list[Callable[..., None]] = [run, status, back, abort, verify]
for wave_command in _WAVE_COMMANDS:
    command(migrate_commands)(wave_command)


@command(migrate_commands)
def takeover(sheet: Sheet = SHEET, yes: Yes = False) -> None:
    """End an abandoned migration that uses one of the migration file's clusters. Its messages stay where they are.

    Use it only if that migration can be neither finished nor aborted with its own sheet.
    """
    migration, sides = open_sheet(sheet)
    rivals = Claim(migration, sides).rivals()
    if not rivals:
        console.print("no other migration uses these clusters, so nothing was changed")
        return

    show({}, False, [*rivals, *(f"remove   {item}" for item in temporary_objects(sides))])
    if not yes:
        console.print("dry run: nothing was changed. With --yes, that migration's messages stop moving", soft_wrap=True)
        return

    take_over(migration, sides, progress_to(False))
    console.print("the other migration has ended. Its messages are where they were")


@migrate_commands.command()
def schema() -> None:
    """Print the JSON Schema of a migration file, for completion and validation in editors."""
    print(schema_text(), end="")


def _write(file: Path, text: str) -> None:
    try:
        file.write_bytes(text.encode())
    except OSError as error:
        remedy = "Check the path and its permissions."
        raise OperationError(f"{file} cannot be written: {error.strerror}", remedy, ExitCode.BAD_INPUT) from error
