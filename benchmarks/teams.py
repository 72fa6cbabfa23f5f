"""What teams cost: adding one compared with a roll.

`python -m benchmarks.teams 3536e09` deploys that commit in a lab of its own, rolls it to the working tree, and then
adds teams. Every deployment is a plain `cdk deploy --all`, synthesis included.
"""

import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Annotated, Any

import typer
import yaml

from rabbitmq_ec2.operations.clients.aws import process_environment
from rabbitmq_ec2.settings.load import load_environment

PROJECT = Path(__file__).resolve().parents[1]
NAME = "scale"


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
    """A directory with the baseline's files, and one environment file from which both versions deploy."""

    def __init__(self, directory: Path, commit: str, port: int, name: str = NAME) -> None:
        archive = subprocess.run(["git", "archive", commit], cwd=PROJECT, stdout=subprocess.PIPE, check=True)
        self.baseline = directory / "baseline"  # not the working directory, from which the lab would import it
        self.baseline.mkdir()
        subprocess.run(["tar", "-xC", self.baseline], input=archive.stdout, check=True)
        for part in ("environments", "app.py", "cdk.json"):
            (self.baseline / part).rename(directory / part)
        self.directory, self._file = directory, directory / f"environments/{name}.yaml"
        self._settings = yaml.safe_load((directory / "environments/local.yaml").read_text())
        self._settings |= {"name": name, "cluster_name": name, "aws_endpoint": f"http://localhost:{port}"}
        self._file.write_text(json.dumps(self._settings))
        self.environment = load_environment(name, self._file.parent)

    def run(self, source: Path, *command: str | Path) -> None:
        """Run a command with the code in `source`."""
        variables = process_environment(self.environment) | {"PYTHONPATH": str(source)}
        done = subprocess.run(command, cwd=self.directory, env=variables, capture_output=True, text=True, check=False)
        if done.returncode:
            sys.exit(done.stdout + done.stderr)

    def cdk(self, source: Path, *arguments: str) -> None:
        """The plain CDK CLI."""
        app = ("--app", f"{sys.executable} app.py", "--context", f"environment={self.environment.name}", "--no-notices")
        self.run(source, PROJECT / "node_modules/.bin/cdk", *arguments, *app)

    def deploy(self, what: str, settings: dict[str, Any], source: Path = PROJECT) -> float:
        """Print and return the seconds that it takes."""
        self._file.write_text(json.dumps(self._settings | settings))
        start = time.monotonic()
        self.cdk(source, "deploy", "--all", "--require-approval", "never")
        elapsed = time.monotonic() - start
        print(f"{what}: {elapsed:.1f} s", flush=True)
        return elapsed


def main(
    commit: Annotated[str, typer.Argument(help="The baseline.")],
    count: Annotated[int, typer.Option("--teams", min=2)] = 18,
    port: Annotated[int, typer.Option(help="Of the lab's emulated AWS.")] = 4602,
) -> None:
    """Print each result as it is measured."""
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory), commit, port)
        lab = (sys.executable, "-m", "rabbitmq_ec2", "lab")
        site.run(PROJECT, *lab, "up", "--env", NAME)
        try:
            site.cdk(site.baseline, "bootstrap")
            site.deploy(f"first deployment of {commit}", {}, site.baseline)
            roll = site.deploy("roll, with the first team", teams(1))
            site.deploy(f"{count - 2} more teams", teams(count - 1))
            print(f"  {site.deploy('one more team', teams(count)) / roll:.3f} of the roll", flush=True)
        finally:
            site.run(PROJECT, *lab, "down", "--env", NAME)


if __name__ == "__main__":
    typer.run(main)
