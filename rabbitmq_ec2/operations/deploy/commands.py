"""`rabbitmq-ec2 deploy` and `destroy`, and the commands that prepare a deployment."""

import json
import socket
import subprocess
import sys
from dataclasses import asdict
from typing import Annotated
from urllib.parse import urlsplit

import typer

from rabbitmq_ec2.custom_resources.version_check import VERSION
from rabbitmq_ec2.operations.artifacts import mirror as mirror_artifacts
from rabbitmq_ec2.operations.cli import Env, Json, console, reported, show
from rabbitmq_ec2.operations.clients.aws import Aws
from rabbitmq_ec2.operations.clients.cdk import run_cdk
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.deploy.review import FLAG
from rabbitmq_ec2.operations.deploy.run import deploy as deploy_environment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.file_system import differences
from rabbitmq_ec2.operations.image import Images, take
from rabbitmq_ec2.operations.preflight.account import require_account
from rabbitmq_ec2.operations.preflight.run import preflight
from rabbitmq_ec2.operations.preflight.screen import show as show_preflight
from rabbitmq_ec2.operations.preflight.target import Target
from rabbitmq_ec2.operations.status.screen import node_table, summary, summary_lines
from rabbitmq_ec2.operations.status.virtual_hosts import closing_warnings
from rabbitmq_ec2.settings.load import load_environment, warnings

artifacts = typer.Typer(no_args_is_help=True, help="Manage the installation files in the cluster's artifact bucket.")
cdk_command = typer.Typer()


@reported
def deploy(
    env: Env = "local",
    yes: Annotated[
        bool, typer.Option("--yes", help="Do not ask before widening permissions or network access.")
    ] = False,
    allow_message_loss: Annotated[
        bool,
        typer.Option(FLAG, help="Do not ask before deleting messages or removing a route that is in use."),
    ] = False,
    allow_downgrade_from: Annotated[
        str | None,
        typer.Option(
            metavar="VERSION", help="Deploy over this newer version of rabbitmq-ec2, as the refusal names it."
        ),
    ] = None,
) -> None:
    """Show the plan, deploy every stack, and wait until the cluster serves. For a lab, start it first."""
    if allow_downgrade_from is not None and not VERSION.fullmatch(allow_downgrade_from):
        raise OperationError(
            f"--allow-downgrade-from: {allow_downgrade_from!r} is not a version of rabbitmq-ec2",
            "Copy the deployed version from the refusal, such as 0.10.20270104093000+g1a2b3c4.",
            ExitCode.BAD_INPUT,
        )
    environment = load_environment(env, to_deploy=True)
    for field, warning in warnings(environment).items():
        console.print(f"warning: {field}: {warning}", style="yellow", soft_wrap=True)
    if environment.aws_endpoint and not _listens(environment.aws_endpoint):
        _lab("up", environment.name)
        yes = True  # a new lab has no permissions to widen
    nodes, changed = deploy_environment(
        environment, console, approve=yes, allow_loss=allow_message_loss, downgrade_from=allow_downgrade_from
    )
    shown = summary(Deployment(environment), nodes)
    console.print()
    state = "ready" if changed else "ready; no changes"
    console.print(node_table(nodes, f"{environment.cluster_name} is {state}"))
    console.print()
    for line in summary_lines(shown):
        console.print(line, soft_wrap=True)
    for warning in closing_warnings(Deployment(environment)):
        console.print(f"warning: {warning}", style="yellow", soft_wrap=True)


@reported
def destroy(env: Env = "local") -> None:
    """In AWS, run `cdk destroy --all`: it asks first, and protected stacks refuse. A lab is removed with its data."""
    environment = load_environment(env)
    if environment.aws_endpoint:
        _lab("down", environment.name)
    else:
        raise typer.Exit(run_cdk(environment, ["destroy", "--all"]))


def _listens(endpoint: str) -> bool:
    url = urlsplit(endpoint)
    try:
        with socket.create_connection((url.hostname, url.port or 80), timeout=5):
            return True
    except OSError:
        return False


def _lab(command: str, name: str) -> None:
    if code := subprocess.call([sys.executable, "-m", "rabbitmq_ec2", "lab", command, "--env", name]):
        raise typer.Exit(code)


@reported
def preflight_(env: Env = "local", as_json: Json = False) -> None:
    """Run read-only checks before a deployment. Exit code 0: passed, 1: failed, 6: incomplete."""
    environment = load_environment(env, to_deploy=True)
    report = preflight(environment, Aws(environment))
    if as_json:
        print(json.dumps(report.as_dict(), indent=2))
    else:
        show_preflight(console, report)
    raise typer.Exit(report.code)


@reported
def image(
    env: Env = "local",
    take_it: Annotated[
        bool,
        typer.Option("--take", help="Pin the latest AMI in the environment file, without deploying."),
    ] = False,
    as_json: Json = False,
) -> None:
    """Compare the pinned AMI with the latest Amazon Linux 2023."""
    environment = load_environment(env) if take_it else find_environment(env)
    images = Images(Aws(environment))
    pinned, newest = images.find(environment.instance.ami), images.newest(environment.architecture)
    missing = f"{environment.instance.ami}: {environment.region} has no such image"
    unpinned = "none: each new instance launches from the newest"
    lines = [f"pinned  {pinned or (missing if environment.instance.ami else unpinned)}", f"newest  {newest}"]
    taken = take_it and newest.id != environment.instance.ami
    if taken:
        file = take(environment, newest.id)
        lines.append(f"{file} now pins the latest AMI; the next deployment of {env} replaces its nodes, one at a time")
    elif newest.id == environment.instance.ami:
        lines.append("the latest AMI is pinned")
    else:
        lines.append(f"to pin the latest: rabbitmq-ec2 image --env {env} --take")
    document = {"pinned": pinned and asdict(pinned), "newest": asdict(newest), "taken": taken}
    show(document, as_json, lines)


@cdk_command.command("cdk", context_settings={"allow_extra_args": True, "ignore_unknown_options": True})
@reported
def cdk(context: typer.Context, env: Env = "local") -> None:
    """Run the CDK CLI for an environment: `cdk --env staging diff --all`."""
    if not context.args:
        raise OperationError("no cdk command was given", "For example: cdk --env local diff --all", ExitCode.BAD_INPUT)
    environment = load_environment(env)
    if context.args[0] == "bootstrap":  # without credentials the CDK answers with a stack trace
        require_account(Target(environment, Aws(environment)))
    raise typer.Exit(run_cdk(environment, context.args))


@reported
def file_system(env: Env = "local", as_json: Json = False) -> None:
    """Compare an existing file system (efs.existing) with the environment. Exit code 1: it differs."""
    found = differences(find_environment(env))
    lines = [f"{one.what}\n  remedy: {one.remedy}" for one in found]
    show({"differences": [asdict(one) for one in found]}, as_json, lines or ["matches the environment"])
    if found:
        raise typer.Exit(ExitCode.NOT_READY)


@artifacts.command()
@reported
def mirror(env: Env = "local", as_json: Json = False) -> None:
    """Copy missing artifacts into the cluster's bucket."""
    rows = mirror_artifacts(Deployment(find_environment(env)))
    show(rows, as_json, [f"{row['result']:<10} {row['key']}  {row['detail']}" for row in rows])
