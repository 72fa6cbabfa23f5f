"""`rabbitmq-ec2 drill`: which drills there are, and running them."""

import json
import time
from pathlib import Path
from typing import Annotated

import typer
from rich.table import Table

from rabbitmq_ec2.operations.cli import reported
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.drill.catalog import BY_NAME, DRILLS, Drill
from rabbitmq_ec2.operations.drill.faults import Options
from rabbitmq_ec2.operations.drill.result import Result
from rabbitmq_ec2.operations.drill.run import run_drill
from rabbitmq_ec2.operations.drill.saved import SavedResults
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.terminal import Console

console = Console(stderr=True)


def choose(names: list[str], environment: Environment, *, meant: bool) -> list[Drill]:
    """The drills to run. Raises OperationError with everything that speaks against them; then nothing was done."""
    wanted = list(DRILLS) if names == ["all"] else [BY_NAME[name] for name in names if name in BY_NAME]
    if names == ["all"] and not environment.aws_endpoint:
        wanted = [drill for drill in wanted if drill.in_aws]
    if names == ["all"]:
        wanted = [drill for drill in wanted if not drill.misfit(environment)]
        wanted.sort(key=lambda drill: drill.cuts_power)  # these leave the nodes on the slower NFS model
    problems = [f"there is no drill {name}" for name in names if name not in BY_NAME and names != ["all"]]
    problems += [problem for drill in wanted if (problem := drill.misfit(environment))]
    if environment.aws_endpoint is None:
        problems += [
            f"{drill.name} injects a lab-only fault, and {environment.name} is in AWS"
            for drill in wanted
            if not drill.in_aws
        ]
        if not meant:
            problems.append(f"{environment.name} is in AWS: a drill terminates nodes that may serve real clients")
    if problems:
        in_aws = ", ".join(drill.name for drill in DRILLS if drill.in_aws)
        raise OperationError(
            "; ".join(problems),
            f"`drill` lists the drills; outside the lab only these run: {in_aws}, and only with --i-mean-it.",
            ExitCode.BAD_INPUT,
        )
    return wanted


def list_drills(*, as_json: bool) -> None:
    """What there is, without touching anything."""
    if as_json:
        rows = [
            {"name": d.name, "fault": d.description, "expected": d.expected, "in_aws": d.in_aws, "storage": d.storage}
            for d in DRILLS
        ]
        print(json.dumps(rows, indent=2))
        return
    table = Table("Drill", "Fault", "Expected", "Where", box=None, pad_edge=False, header_style="bold")
    for drill in DRILLS:
        where = "anywhere" if drill.in_aws else f"lab, {drill.storage.upper()}" if drill.storage else "lab"
        table.add_row(drill.name, drill.description, drill.expected, where)
    Console().print(table)


def run_drills(
    environment: Environment,
    drills: list[Drill],
    options: Options,
    directory: Path,
    *,
    as_json: bool,
    resume: bool = False,
) -> list[Result]:
    """Run drills one after the other; the report is written after each, so that an end in the middle loses nothing."""
    from rabbitmq_ec2.operations.drill.report import result_table, write_report  # here, because it loads what draws

    directory.mkdir(parents=True, exist_ok=True)
    saved = SavedResults(directory, environment, options)
    known = [saved.load(drill) if resume else None for drill in drills]
    if results := [result for result in known if result]:
        console.print(f"already passed: {', '.join(result.drill.name for result in results)}")
        write_report(directory, environment.cluster_name, results)
    for index, drill in enumerate(drills):
        if known[index]:
            continue
        console.print(f"{drill.name}: {drill.description}. Expected: {drill.expected}", style="bold")
        begun = time.monotonic()

        def say(what: str, begun: float = begun) -> None:
            console.print(f"  {time.monotonic() - begun:6.1f} s  {what}", markup=False)

        saved.file(drill).unlink(missing_ok=True)
        known[index] = result = run_drill(Deployment(environment), drill, options, directory / drill.name, say)
        if not result.failures:
            saved.save(result)
        results = [one for one in known if one]
        say("; ".join(result.failures) or "as expected")
        write_report(directory, environment.cluster_name, results)
    if as_json:
        print(json.dumps([result.as_dict() for result in results], indent=2))
    else:
        console.print()
        Console().print(result_table(results))
    console.print(f"report: {directory / 'report.html'}", soft_wrap=True)
    return results


@reported
def drill(
    names: Annotated[list[str] | None, typer.Argument(help="Drill names, or `all`. Default: list the drills.")] = None,
    env: Annotated[str, typer.Option("--env", help="Environment: the name of a file in environments/.")] = "local",
    as_json: Annotated[bool, typer.Option("--json", help="JSON on standard output.")] = False,
    report: Annotated[Path, typer.Option(help="Directory for the report and the clients' logs.")] = Path(
        "drill-report"
    ),
    replace_after: Annotated[float, typer.Option(min=0, help="Seconds from a loss to its replacement's launch.")] = 0,
    seed: Annotated[int, typer.Option(help="Chooses nodes, zones, and the faults of `random`.")] = 1,
    rounds: Annotated[int, typer.Option(min=1, help="Rounds of `random`.")] = 20,
    i_mean_it: Annotated[bool, typer.Option("--i-mean-it", help="Allow it on AWS.")] = False,
    nfs: Annotated[
        bool, typer.Option(help="With EFS, cut power on the NFS model, which loses unflushed writes.")
    ] = True,
    resume: Annotated[
        bool, typer.Option("--resume", help="Skip drills that passed with the same source, settings and options.")
    ] = False,
) -> None:
    """Inject faults under traffic, and account for every message. Exit code 1: not as expected."""
    if not names:
        list_drills(as_json=as_json)
        return
    environment = find_environment(env)
    chosen = choose(names, environment, meant=i_mean_it)
    options = Options(replace_after=replace_after, rounds=rounds, seed=seed, nfs=nfs)
    try:
        results = run_drills(environment, chosen, options, report.resolve(), as_json=as_json, resume=resume)
        if any(result.failures for result in results):
            raise typer.Exit(ExitCode.NOT_READY)
    except BaseException:
        if len(chosen) > 1:
            console.print("To skip the drills that passed, add --resume (with make: RESUME=1).", soft_wrap=True)
        raise
