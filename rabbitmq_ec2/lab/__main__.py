"""Run an emulated AWS with real hosts on this machine."""

import json
import os
import sys
import time
from pathlib import Path
from typing import Annotated, Any, NoReturn

import typer
from typer.core import TyperGroup

from rabbitmq_ec2.lab import faults
from rabbitmq_ec2.lab.cleanup import clean, leftovers
from rabbitmq_ec2.lab.control import ask, find_instance
from rabbitmq_ec2.lab.faults import COMMAND, Env, Node, paths_of
from rabbitmq_ec2.lab.hosts.host import Host
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX
from rabbitmq_ec2.lab.images.apt import debian_keyring, debian_mirror
from rabbitmq_ec2.lab.images.distribution import recipe_of
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.images.xfs import ensure_xfs_programs
from rabbitmq_ec2.lab.network import in_namespace
from rabbitmq_ec2.lab.paths import OPERATOR, LabPaths, cache_directory
from rabbitmq_ec2.lab.processes import Process, spawn, tail
from rabbitmq_ec2.lab.system import LabError, clean_environment, require_free, require_programs, require_root
from rabbitmq_ec2.lab.usage import usage
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from rabbitmq_ec2.settings.load import load_environment
from rabbitmq_ec2.terminal import Console, plain_table

START_LIMIT = 60.0
"""Seconds the daemon may take until it answers. It needs two."""

CONFIGURATION = (
    "RABBITMQ",
    "DELAYED_PLUGIN",
    "DEBIAN_MIRROR",
    "DEBIAN_KEYRING",
    "XDG_CACHE_HOME",
    "HOME",
    "SSL_CERT_FILE",
)
"""Variables of the caller that the daemon gets. It gets no others: they may hold credentials."""


class _Reporting(TyperGroup):
    """Exit code 1 for a failure, 2 for an invalid environment."""

    def invoke(self, ctx: Any) -> Any:
        try:
            return super().invoke(ctx)
        except LabError as error:
            print(f"lab: {error}", file=sys.stderr)
            sys.exit(1)
        except EnvironmentErrors as errors:
            print(errors, file=sys.stderr)
            sys.exit(2)


app = typer.Typer(
    cls=_Reporting, help=__doc__, no_args_is_help=True, pretty_exceptions_enable=False, rich_markup_mode=None
)
app.add_typer(faults.app, name="fault")
app.command()(faults.observe)
app.command()(usage)
app.command("kill")(faults.power_cut)
console = Console(soft_wrap=True)


@app.command()
def up(env: Env = "local") -> None:
    """Start the emulated AWS. It boots a host for every instance that is deployed into it."""
    environment = load_environment(env)
    paths = LabPaths.of(environment)
    require_root()
    require_programs()
    plugin = os.environ.get("DELAYED_PLUGIN")
    if plugin and not Path(plugin).is_file():
        raise LabError(f"DELAYED_PLUGIN={plugin}: there is no such file. It names the plugin's .ez file.")
    recipe = recipe_of(environment)
    daemon = Process.load(paths.process("daemon"))
    if daemon and daemon.alive:
        runs = _await_answer(paths, daemon)
        wanted = [paths.region, paths.endpoint_port, recipe.name]
        if runs != wanted[: len(runs)]:  # a daemon of an earlier release does not name its image
            raise LabError(
                f"lab {env} is running with a different region, port or host image ({', '.join(map(str, runs))}). "
                "Revert the change, give RABBITMQ the value that the lab was started with, or remove the lab: "
                f"`rabbitmq-ec2 lab down --env {env}`."
            )
        console.print(f"lab {env}: already running, AWS at {paths.endpoint}")
        return
    if found := leftovers(paths):
        console.print(f"lab {env}: cleaning up after an unclean shutdown:")
        for line in found:
            console.print(f"  {line}")
        clean(paths)
    require_free("127.0.0.1", paths.endpoint_port, "the emulated AWS")
    mirror = None
    if not recipe.is_cached(paths.cache):  # the daemon would fail only during the deployment
        mirror = debian_mirror()
        debian_keyring()
    _start(paths)
    console.print(f"lab {env}: AWS at {paths.endpoint}, dashboard at {paths.endpoint}/dashboard")
    if mirror:
        console.print(
            f"  Building the host image; hosts start when it is ready. `rabbitmq-ec2 lab status --env {env}` shows "
            "progress."
        )
    if environment.versions.delayed_plugin and not plugin:
        console.print("  Running without the delayed-message plugin. Set DELAYED_PLUGIN=/path/to/file.ez to add it.")


def _start(paths: LabPaths) -> None:
    variables = {name: os.environ[name] for name in CONFIGURATION if name in os.environ}
    variables["PYTHONPATH"] = os.pathsep.join(path for path in sys.path if path)
    command = [sys.executable, "-m", "rabbitmq_ec2.lab.daemon", paths.name]
    daemon = spawn(command, log=paths.logs / "daemon.log", environment=variables)
    daemon.save(paths.process("daemon"))
    try:
        _await_answer(paths, daemon)
    except LabError:
        clean(paths)
        raise


def _await_answer(paths: LabPaths, daemon: Process) -> list[str | int]:
    """The region, the port and the host image that it was started with."""
    deadline = time.monotonic() + START_LIMIT
    while True:
        try:
            runs: list[str | int] = ask(paths, "ping", timeout=2)
            return runs
        except LabError:
            if not daemon.alive or time.monotonic() > deadline:
                words = tail(paths.logs / "daemon.log", 15)
                raise LabError(f"the lab's daemon is not responding. Its log ends with:\n{words}") from None
            time.sleep(0.05)


@app.command()
def down(env: Env = "local") -> None:
    """Stop the lab and delete its data. The image cache is kept."""
    paths = LabPaths.existing(env) or paths_of(env)  # the environment file may be invalid or gone
    require_root()
    if not leftovers(paths):
        console.print(f"lab {env}: not running, nothing to remove")
        return
    clean(paths)
    if still := leftovers(paths):
        raise LabError(f"lab {env}: these could not be removed:\n" + "\n".join(f"  {line}" for line in still))
    console.print(f"lab {env}: removed all processes, namespaces, mounts, cgroups and files")


@app.command()
def images() -> None:
    """Build the host images ahead of the first deployment. Takes several minutes."""
    require_root()
    ensure_image(cache_directory(), AMAZON_LINUX, console.print)  # made from parts of Debian's
    ensure_xfs_programs(cache_directory(), console.print)


@app.command()
def status(env: Env = "local", as_json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False) -> None:
    """Show instances, hosts and load balancer targets. JSON includes instances terminated in the last hour."""
    found = ask(paths_of(env), "status")
    if as_json:
        print(json.dumps(found, indent=2))
        return
    table = plain_table("node", "instance", "zone", "address", "state", "lifecycle", "host", "targets")
    for instance in (i for i in found["instances"] if i["state"] != "terminated"):
        targets = " ".join(f"{t['port']}:{_up_or_down(t['state'])}" for t in instance["targets"])
        cells = [instance[k] for k in ("node", "instance_id", "availability_zone", "address", "state")]
        table.add_row(*(str(c or "-") for c in [*cells, instance["lifecycle_state"], instance["host"], targets]))
    console.print(table)
    console.print(f"AWS at {found['endpoint']}; {found['image']}")
    for balancer in found["load_balancers"]:
        console.print(f"load balancer {balancer['name']}: {balancer['address']} {balancer['ports']}")
        console.print(f"  zones in DNS: {', '.join(balancer.get('zones_in_dns', ()))}")
    for volume in found.get("volumes", ()):  # a daemon of an earlier release may still run
        console.print(f"volume {volume['volume_id']} of {volume['node']}: {volume['size_gib']} GiB, {volume['state']}")
    for part, problem in found["problems"].items():
        console.print(f"problem: {part}: {problem}", style="red")


def _up_or_down(state: str) -> str:
    return {"healthy": "UP", "unhealthy": "DOWN"}.get(state, state.upper())


@app.command(context_settings=COMMAND)
def shell(context: typer.Context, node: Node, env: Env = "local") -> None:
    """Open a shell on a node, or run a command: `shell NODE -- COMMAND`."""
    _enter(paths_of(env), node, context.args or ["bash", "--login"])


@app.command()
def logs(
    node: Node,
    env: Env = "local",
    follow: Annotated[bool, typer.Option("--follow", "-f", help="Stream new lines.")] = False,
) -> None:
    """Show a node's journal, or its console output if the host is gone."""
    paths = paths_of(env)
    instance = find_instance(paths, node)
    if instance["host"] == "up":
        _enter(paths, node, ["journalctl", "--no-pager", "--lines=500", *(["--follow"] if follow else [])])
    console_log = paths.console(instance["instance_id"])
    try:
        sys.stdout.write(console_log.read_text(errors="replace"))
    except FileNotFoundError:
        raise LabError(f"{node} has no host yet, so there are no logs") from None


@app.command()
def mail(env: Env = "local") -> None:
    """Show alarm notifications."""
    sent_so_far = ask(paths_of(env), "mail")
    if not sent_so_far:
        console.print("none yet: an alarm notifies alarms.recipients when its state changes")
    for sent in sent_so_far:
        console.print(f"To: {sent['to']}\nSubject: {sent['subject']}\n\n{sent['text']}\n")


@app.command()
def alarms(
    env: Env = "local",
    at_once: Annotated[
        bool | None,
        typer.Option("--at-once/--as-deployed", help="Fire alarms after one breaching minute, or as deployed."),
    ] = None,
    forget: Annotated[str, typer.Option(help="Delete this metric's data first, so that its alarms start over.")] = "",
) -> None:
    """Show alarm states, evaluated once a minute."""
    table = plain_table("alarm", "state", "why")
    for alarm in ask(paths_of(env), "alarms", at_once=at_once, forget=forget):
        table.add_row(alarm["name"], alarm["state"], alarm["reason"][:120])
    console.print(table)


@app.command("vault-jobs")
def vault_jobs(env: Env = "local") -> None:
    """Run the daily AWS Backup jobs now, with the newest backups."""
    if problems := ask(paths_of(env), "vault-jobs", timeout=900):
        raise LabError("; ".join(problems))
    console.print("the vault has a new recovery point")


@app.command("exec", context_settings=COMMAND)
def exec_(context: typer.Context, env: Env = "local") -> None:
    """Run a command against the emulated AWS: `exec -- aws ec2 describe-instances`."""
    if not context.args:
        raise LabError("missing command: `rabbitmq-ec2 lab exec -- COMMAND`")
    paths = paths_of(env)
    variables = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    variables |= {
        "AWS_ENDPOINT_URL": paths.endpoint,
        "AWS_ENDPOINT_URL_S3": paths.endpoint,  # by name: virtual-hosted buckets need one
        "AWS_ACCESS_KEY_ID": OPERATOR,
        "AWS_SECRET_ACCESS_KEY": OPERATOR,
        "RABBITMQ_EC2_LAB": paths.name,
        "RABBITMQ_EC2_LAB_PROJECT": str(Path.cwd()),
        "AWS_REGION": paths.region,
        "AWS_DEFAULT_REGION": paths.region,
    }
    _become(context.args, variables)


@app.command(context_settings=COMMAND)
def inside(context: typer.Context, env: Env = "local") -> None:
    """Run a local command in the VPC's network namespace: `inside -- COMMAND`."""
    if not context.args:
        raise LabError("missing command: `rabbitmq-ec2 lab inside -- COMMAND`")
    require_root()
    _become(in_namespace(paths_of(env).vpc_namespace, *context.args), dict(os.environ))


@app.command()
def terminate(node: Node, env: Env = "local") -> None:
    """Terminate a node's instance through Auto Scaling, with lifecycle hooks and a replacement."""
    paths = paths_of(env)
    instance = find_instance(paths, node)
    ask(paths, "terminate", instance_id=instance["instance_id"])
    console.print(f"{instance['node']} ({instance['instance_id']}): terminating")


# -- what the commands share -------------------------------------------------------------------------------------------


def _enter(paths: LabPaths, node: str, argv: list[str]) -> NoReturn:
    host = Host.load(find_instance(paths, node)["instance_id"], paths)
    _become(host.enter_command(argv), clean_environment())


def _become(argv: list[str], variables: dict[str, str]) -> NoReturn:
    sys.stdout.flush()
    try:
        os.execvpe(argv[0], argv, variables)  # noqa: S606
    except FileNotFoundError:
        raise LabError(f"{argv[0]}: no such program") from None


def main() -> NoReturn:
    """Run the command line."""
    sys.exit(app())


if __name__ == "__main__":
    main()
