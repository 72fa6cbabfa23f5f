"""What teams cost: the time to add one, and the CPU that an idle agent uses with all of them.

`python -m benchmarks.teams` deploys the working tree in a lab of its own, which it removes at the end. Every deployment
is a plain `cdk deploy --all`, synthesis included. The agent's CPU time includes its child processes.
"""

import json
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Annotated, Any

import typer
import yaml

from rabbitmq_ec2.lab.hosts.host import Host
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.node.tasks.return_deliveries import AFTERWARDS_SECONDS
from rabbitmq_ec2.operations.clients.aws import process_environment
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import read_nodes
from rabbitmq_ec2.settings.load import load_environment

PROJECT = Path(__file__).resolve().parents[1]
NAME = "scale"
USAGE = "systemctl show --property CPUUsageNSec --value rabbitmq-node-agent"


def teams(count: int) -> dict[str, Any]:
    """Settings for teams with a limit, a policy, an exchange, a queue and a binding each: 60 users for 18 teams."""
    vhost = {
        "owner": "a team",
        "max_connections": 500,
        "policies": {"ttl": {"pattern": "^work$", "definition": {"message-ttl": 86_400_000}}},
        "definitions": {
            "exchanges": [{"name": "events", "type": "topic"}],
            "queues": [{"name": "work"}],
            "bindings": [{"source": "events", "destination": "work", "routing_key": "#"}],
        },
    }
    return {
        "virtual_hosts": {f"team{number}": vhost for number in range(count)},
        "users": {f"service{number}": {"virtual_host": f"team{number * 3 // 10}"} for number in range(count * 10 // 3)},
    }


class Site:
    """A project directory with an environment of its own, so that a running `local` lab is left alone."""

    def __init__(self, directory: Path, port: int) -> None:
        shutil.copytree(PROJECT / "environments", directory / "environments")
        for file in ("app.py", "cdk.json"):
            shutil.copy(PROJECT / file, directory)
        (directory / "node_modules").symlink_to(PROJECT / "node_modules")
        self._directory, self._file = directory, directory / f"environments/{NAME}.yaml"
        self._settings = yaml.safe_load((directory / "environments/local.yaml").read_text())
        self._settings |= {"name": NAME, "cluster_name": NAME, "aws_endpoint": f"http://localhost:{port}"}
        self._file.write_text(json.dumps(self._settings))
        self._environment = load_environment(NAME, self._file.parent)

    def run(self, *command: str | Path, exit_code: int = 0) -> None:
        """Run a command with the working tree's code, and exit with its output if it has another exit code."""
        variables = process_environment(self._environment) | {"PYTHONPATH": str(PROJECT)}
        done = subprocess.run(command, cwd=self._directory, env=variables, capture_output=True, text=True, check=False)
        if done.returncode != exit_code:
            sys.exit(done.stdout + done.stderr)

    def cdk(self, *arguments: str) -> None:
        """The plain CDK CLI."""
        app = ("--app", f"{sys.executable} app.py", "--context", f"environment={NAME}", "--no-notices")
        self.run(PROJECT / "node_modules/.bin/cdk", *arguments, *app)

    def configure(self, settings: dict[str, Any]) -> None:
        """Write these settings into the environment file."""
        self._file.write_text(json.dumps(self._settings | settings))

    def deploy(self, what: str, settings: dict[str, Any]) -> None:
        """Deploy these settings and print how long it took."""
        self.configure(settings)
        start = time.monotonic()
        self.cdk("deploy", "--all", "--require-approval", "never")
        print(f"{what}: {time.monotonic() - start:.1f} s", flush=True)

    def deployment(self) -> Deployment:
        """The deployed cluster."""
        return Deployment(self._environment)

    def agents_cpu_seconds(self) -> list[float]:
        """The CPU time of each node's agent since it started."""
        nodes, paths = read_nodes(self.deployment()), LabPaths.of(self._environment)
        return [int(Host.load(str(node.instance_id), paths).run(USAGE.split()).stdout) / 1e9 for node in nodes]


def main(
    count: Annotated[int, typer.Option("--teams", min=2)] = 18,
    seconds: Annotated[float, typer.Option(min=60, help="Length of the CPU measurement.")] = 120,
    port: Annotated[int, typer.Option(help="Of the lab's emulated AWS.")] = 4602,
) -> None:
    """Print each result as it is measured."""
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory), port)
        lab = (sys.executable, "-m", "rabbitmq_ec2", "lab")
        site.run(*lab, "up", "--env", NAME)
        try:
            site.cdk("bootstrap")
            site.deploy(f"first deployment, with {count - 1} teams", teams(count - 1))
            site.deploy("one more team", teams(count))
            time.sleep(AFTERWARDS_SECONDS)  # a new agent looks for stuck consumers for this long
            before = site.agents_cpu_seconds()
            time.sleep(seconds)
            used = zip(before, site.agents_cpu_seconds(), strict=True)
            print("idle agents, % of a core:", ", ".join(f"{100 * (end - start) / seconds:.2f}" for start, end in used))
        finally:
            site.run(*lab, "down", "--env", NAME)


if __name__ == "__main__":
    typer.run(main)
