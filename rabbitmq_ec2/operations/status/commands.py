"""`rabbitmq-ec2 status`, `password` and `authority`."""

import json
from dataclasses import asdict, replace
from functools import cache
from typing import Annotated

import typer

from rabbitmq_ec2 import installation
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.left_out_guards import left_out_guards
from rabbitmq_ec2.custom_resources.version_check import is_older
from rabbitmq_ec2.operations.cli import Env, Json, console, reported
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.clients.login import ADMINISTRATOR, Login, User, log_in
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.status.absent_queues import absent_queue_warnings
from rabbitmq_ec2.operations.status.activity import measure
from rabbitmq_ec2.operations.status.activity_screen import teams_document, teams_screen, vhost_document, vhost_screen
from rabbitmq_ec2.operations.status.connections import connection_status, describe
from rabbitmq_ec2.operations.status.diverged_replicas import diverged_replicas
from rabbitmq_ec2.operations.status.drift import declaration_status, orphan_line
from rabbitmq_ec2.operations.status.leftover_replicas import leftover_replicas
from rabbitmq_ec2.operations.status.queue_statistics import queue_statistics
from rabbitmq_ec2.operations.status.queue_warnings import queue_warnings
from rabbitmq_ec2.operations.status.screen import status_screen, summary, summary_lines
from rabbitmq_ec2.operations.status.survey import survey
from rabbitmq_ec2.operations.status.teams import TeamUse, team_status, team_table
from rabbitmq_ec2.operations.status.unlistable import unlistable_warnings
from rabbitmq_ec2.operations.status.virtual_hosts import stopped_virtual_hosts
from rabbitmq_ec2.settings.support import release_warnings
from rabbitmq_ec2.terminal import Text


@reported
def status(
    env: Env = "local",
    as_json: Json = False,
    teams: Annotated[bool, typer.Option("--teams", help="Rank the teams by their rates, backlog and memory.")] = False,
    vhost: Annotated[
        str | None,
        typer.Option(
            metavar="NAME", help="Show one team's queues and connections. With --user, the default is its own."
        ),
    ] = None,
    user: User = None,
) -> None:
    """Show cluster health, or what teams are doing. Exit code 0: healthy, 1: degraded, 6: some checks could not run."""
    if teams and vhost is not None:
        raise OperationError("--teams and --vhost ask different questions", "Pass one of them.", ExitCode.BAD_INPUT)

    if teams or vhost is not None or user not in (None, ADMINISTRATOR):
        login = log_in(env, user)
        own = None if teams else login.vhost
        _show_activity(login, own if vhost is None else vhost, as_json=as_json)
    else:
        _show_health(env, as_json=as_json)


def _show_activity(login: Login, vhost: str | None, *, as_json: bool) -> None:
    activity = measure(login, vhost)

    if as_json:
        print(json.dumps(teams_document(activity) if vhost is None else vhost_document(activity), indent=2))
    else:
        for part in teams_screen(activity) if vhost is None else vhost_screen(activity):
            console.print(part, soft_wrap=isinstance(part, Text), crop=False)

    if activity.exit_code:
        raise typer.Exit(activity.exit_code)


def _show_health(env: str, *, as_json: bool) -> None:
    deployment = Deployment(find_environment(env))
    seen = survey(deployment)
    orphans, warnings = declaration_status(deployment)
    deployed, installed = deployment.parameters().get("version"), installation.version()
    if is_older(installed, deployed or ""):
        warnings.append(f"rabbitmq-ec2 {installed} is older than the cluster's {deployed}: update it before deploying")
    running = [version for told in seen.current_health().values() if (version := told.versions.get("rabbitmq"))]
    warnings += release_warnings(running, seen.at.date())
    warnings += seen.full_queues()
    connections: dict[str, int] = {}
    teams: list[TeamUse] = []
    if seen.broker:
        broker = broker_of(deployment)
        connections, skew = connection_status(broker, seen.broker.running)
        statistics = cache(queue_statistics)
        teams, refusals = team_status(broker, statistics)
        warnings += left_out_guards(seen.broker.plugin) + leftover_replicas(seen.broker.plugin)
        warnings += absent_queue_warnings(broker, seen.broker.running)
        warnings += skew + refusals + queue_warnings(broker, statistics) + unlistable_warnings(broker)
        try:
            seen = replace(seen, stopped_virtual_hosts=stopped_virtual_hosts(broker))
        except Unreachable as error:
            seen = replace(seen, missing=[*seen.missing, f"virtual hosts cannot be listed: {error}"])
        try:
            diverged, uncompared = diverged_replicas(broker)
            seen = replace(seen, diverged_replicas=diverged)
            warnings += uncompared
        except Unreachable as error:
            seen = replace(seen, missing=[*seen.missing, f"the queues' replicas cannot be compared: {error}"])
    if as_json:
        more: dict[str, object] = {"warnings": warnings, "orphaned": orphans, "connections": connections}
        more |= {"version": {"deployed": deployed, "installed": installed}, "teams": list(map(asdict, teams))}
        print(json.dumps(seen.as_dict() | {"endpoints": deployment.endpoints(), **more}, indent=2, default=str))
    else:
        status_screen(console, seen)
        console.print(f"Version: deployed with {deployed or '0.3 or earlier'}, installed {installed}", soft_wrap=True)
        if connections:
            console.print(f"Connections: {describe(connections)}", soft_wrap=True)
        if teams:
            console.print()
            console.print(team_table(teams))
            console.print()
        for warning in warnings:
            console.print(f"warning: {warning}", style="yellow", soft_wrap=True)
        for orphan in orphans:
            console.print(orphan_line(orphan), style="yellow", soft_wrap=True)
        console.print()
        for line in summary_lines(summary(deployment, seen.nodes)):
            console.print(line, markup=False, soft_wrap=True)
    severities = {finding.severity for finding in seen.findings}
    if severities:
        raise typer.Exit(ExitCode.NOT_READY if "degraded" in severities else ExitCode.UNKNOWN)


@reported
def password(
    env: Env = "local",
    user: Annotated[str, typer.Option(help="administrator, monitoring or an application user.")] = "administrator",
) -> None:
    """Print a user's password."""
    print(Deployment(find_environment(env)).credentials(user).password)


@reported
def authority(env: Env = "local") -> None:
    """Print the CA certificate, for clients whose TLS terminates on the nodes."""
    print(Deployment(find_environment(env)).authority(), end="")
