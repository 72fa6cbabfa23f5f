"""The `rabbitmq-ec2` command. A subcommand is imported only when it is used, so help and completion are fast."""

import sys
from pkgutil import resolve_name
from typing import Annotated, Any, NamedTuple, NoReturn

import typer
from typer.core import TyperCommand, TyperGroup

from rabbitmq_ec2 import manual


class Command(NamedTuple):
    """`target` is `module:name` of a function or a Typer in this package. `extra` installs what it imports."""

    target: str
    summary: str
    extra: str = ""


GROUPS = {
    "Configure": {
        "init": Command("operations.init.command:init", "Create a CDK project."),
        "check": Command("settings.commands:check", "Validate environment files."),
        "schema": Command("settings.commands:schema", "Print the JSON Schema of an environment file."),
        "draft-teams": Command(
            "migration.draft_teams.command:draft_teams", "Draft virtual hosts and users from a broker."
        ),
        "capacity": Command("operations.capacity.command:capacity", "Size instances and EFS, and estimate the cost."),
        "image": Command("operations.deploy.commands:image", "Compare the AMI with the latest, or pin the latest."),
        "versions": Command(
            "operations.versions.command:versions", "Find or pin the newest patches of RabbitMQ, Erlang and Consul."
        ),
    },
    "Deploy": {
        "preflight": Command("operations.deploy.commands:preflight_", "Find what would make a deployment fail."),
        "plan": Command("operations.plan.command:plan", "Show what a deployment would do to the running cluster."),
        "deploy": Command("operations.deploy.commands:deploy", "Deploy all stacks and wait until the cluster serves."),
        "destroy": Command("operations.deploy.commands:destroy", "Delete the stacks, or the lab."),
        "cdk": Command("operations.deploy.commands:cdk_command", "Run the CDK CLI for an environment."),
        "artifacts": Command("operations.deploy.commands:artifacts", "Mirror packages into the cluster's bucket."),
        "file-system": Command("operations.deploy.commands:file_system", "Check an existing EFS file system."),
    },
    "Inspect": {
        "status": Command("operations.status.commands:status", "Show nodes, health and endpoints."),
        "messages": Command("operations.messages.command:messages", "Show waiting messages, or find one by its ID."),
        "logs": Command("operations.logs:logs", "Read the nodes' logs."),
        "password": Command("operations.status.commands:password", "Print a user's password."),
        "authority": Command("operations.status.commands:authority", "Print the cluster's CA certificate."),
    },
    "Operate": {
        "roll": Command("operations.maintenance.commands:roll", "Replace the nodes, one at a time."),
        "node": Command("operations.maintenance.commands:node_commands", "Terminate, rebuild or release a node."),
        "lock": Command("operations.maintenance.commands:lock_commands", "Manage the maintenance lock."),
        "rebalance": Command("operations.maintenance.rebalance:rebalance", "Spread client connections over the nodes."),
        "rotate": Command("operations.rotate.command:rotate", "Rotate a secret."),
        "backup": Command("operations.backup.commands:backup_commands", "Take and list backups."),
        "restore": Command("operations.backup.commands:restore", "Restore definitions and messages from a backup."),
        "cancel": Command("operations.messages.cancel:cancel", "Cancel a delayed message by its ID."),
        "dead-letters": Command(
            "operations.dead_letters.commands:dead_letter_commands", "Inspect, replay or delete dead letters."
        ),
        "migrate": Command("migration.cli.commands:migrate_commands", "Migrate services from another cluster."),
    },
    "Test": {
        "verify": Command("operations.verify.command:verify", "Run the acceptance test against a deployed cluster."),
        "lab": Command("lab.__main__:app", "Run an emulated AWS with real hosts on this machine.", "lab"),
        "drill": Command("drills.command:drill", "Inject faults and account for every message.", "drills"),
        "loadtest": Command("loadtest.command:loadtest", "Measure throughput and latency.", "drills"),
    },
}

COMMANDS = {name: command for group in GROUPS.values() for name, command in group.items()}


def _require_runnable(name: str, *, for_help: bool) -> None:
    """Exits with code 2 where this installation cannot run the command."""
    from rabbitmq_ec2 import installation  # at the top, it would be a third of the time of --help

    command = COMMANDS[name]
    if name == "lab" and sys.platform != "linux":
        _refuse(
            f"the lab needs Linux namespaces and root, and this is {sys.platform}",
            "Run it in a virtual machine with Debian 12 or 13, or Ubuntu 24.04. "
            "For AWS, choose another environment with --env.",
        )
    if command.extra and not for_help and (missing := installation.missing(command.extra)):
        _refuse(
            f"`{name}` needs Python packages that are not installed: {', '.join(missing)}",
            installation.install_command(command.extra),
        )


def load(name: str) -> Any:
    """The complete Click command or group. Its module imports an extra's packages only when the command runs."""
    target = resolve_name(f"{__package__}.{COMMANDS[name].target}")
    parent = typer.Typer(rich_markup_mode=None)
    if not isinstance(target, typer.Typer):
        parent.command(name)(target)
    elif [one.name for one in target.registered_commands] == [name]:  # one command with parser settings of its own
        parent.add_typer(target)
    else:
        parent.add_typer(target, name=name)
    return typer.main.get_group(parent).commands[name]


def _refuse(problem: str, remedy: str) -> NoReturn:
    print(f"error: {problem}\n  remedy: {remedy}", file=sys.stderr)
    raise SystemExit(2)


class _LazyGroup(TyperGroup):
    """Lists placeholders, and loads the one command that the arguments name."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.commands = {name: TyperCommand(name, short_help=command.summary) for name, command in COMMANDS.items()}

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        if args[0] in COMMANDS:
            _require_runnable(args[0], for_help="--help" in args)
            self.commands[args[0]] = load(args[0])
        return super().resolve_command(ctx, args)

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        width = max(map(len, COMMANDS))
        for heading, commands in GROUPS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), command.summary) for name, command in commands.items()])

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        # Not wrapped, so that the path can be copied.
        formatter.write(f"\nThe manual, which messages and alarms refer to as docs/:\n  {manual.directory()}\n")


app = typer.Typer(
    name="rabbitmq-ec2", cls=_LazyGroup, no_args_is_help=True, pretty_exceptions_enable=False, rich_markup_mode=None
)


def _print_version(wanted: bool) -> None:
    if wanted:
        from rabbitmq_ec2 import installation

        print(installation.NAME, installation.version())
        raise typer.Exit


@app.callback()
def _options(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version and exit.")
    ] = False,
) -> None:
    """Deploy and operate a three-node RabbitMQ cluster on EC2."""
