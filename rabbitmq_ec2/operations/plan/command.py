"""`rabbitmq-ec2 plan`."""

import json
from dataclasses import asdict
from pathlib import Path
from typing import Annotated

import typer

from rabbitmq_ec2.operations.cli import Env, Json, console, reported
from rabbitmq_ec2.operations.clients.aws import Aws
from rabbitmq_ec2.operations.clients.cdk import synthesis
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import locate_cluster
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan import screen
from rabbitmq_ec2.operations.plan.run import Planner
from rabbitmq_ec2.operations.preflight.account import require_account
from rabbitmq_ec2.operations.preflight.target import Target
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.load import load_environment
from rabbitmq_ec2.settings.published import PREFIX


@reported
def plan(
    env: Env = "local",
    assembly: Annotated[
        Path | None,
        typer.Option(metavar="DIRECTORY", help="Use this output of `cdk synth`. Required for a construct."),
    ] = None,
    as_markdown: Annotated[bool, typer.Option("--markdown", help="Print Markdown for a pull request.")] = False,
    as_json: Json = False,
) -> None:
    """Show what a deployment would do to the running cluster. It changes nothing.

    Exit code 1: the deployment would fail. 6: it would or might lose messages.
    """
    if as_markdown and as_json:
        raise OperationError("--markdown and --json exclude each other", "Pass one of them.", ExitCode.BAD_INPUT)
    if env.startswith(PREFIX) and assembly is None:
        raise OperationError(
            "the new settings of a construct are in its CDK app",
            "Run `npx cdk synth` for that app, and pass `--assembly cdk.out`.",
            ExitCode.BAD_INPUT,
        )

    environment = _environment(env)
    planner = Planner(Deployment(environment))
    if assembly is None:
        # A directory of its own, because a deployment may be waiting for approval of what is in the usual one.
        with synthesis(environment, folder=f"plan-{environment.name}") as synthesized:
            assembly = synthesized()
    found = planner.plan(assembly)

    if as_json:
        print(json.dumps(asdict(found), indent=2))
    elif as_markdown:
        print(screen.markdown(found))
    else:
        screen.show(console, found)
    raise typer.Exit(found.code)


def _environment(name: str) -> Environment:
    """In another account than the intended one, the plan would be that of a new cluster."""
    if not name.startswith(PREFIX):
        environment = load_environment(name, to_deploy=True)
        require_account(Target(environment, Aws(environment)))
        return environment

    located = locate_cluster(name)
    return located.model_copy(update={"account": Aws(located).identity.get_caller_identity()["Account"]})
