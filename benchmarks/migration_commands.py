"""How long each `migrate` command takes as a whole process, at the usual size and at ten times that.

    python -m benchmarks.migration_commands

It needs root and `./setup.sh lab`. The usual size is 18 teams, 60 services and 1,020 classic queues on stock
RabbitMQ 4.0. Each team has a virtual host, in which all services publish to one exchange and consume from it. The
topology is copied only at the usual size, because one small machine cannot run 10,000 quorum queues.
"""

import subprocess
import sys
import time
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Any

import typer
import yaml

from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from tests.lab.migration_rehearsal import broker_pair, side_of

TEAMS, SERVICES, QUEUES_PER_SERVICE = 18, 60, 17
CLUSTER, EXCHANGE = 84, "events"

Services = dict[str, dict[str, Any]]


def services_of(factor: int) -> Services:
    """The migration file's section `services`."""
    return {
        f"service{number}": {
            "owner": f"team{number % (TEAMS * factor)}",
            "vhost": f"team{number % (TEAMS * factor)}",
            "user": f"service{number}",
            "consumes": [f"service{number}.{queue}" for queue in range(QUEUES_PER_SERVICE)],
            "publishes": [EXCHANGE],
            "idempotent": True,
        }
        for number in range(SERVICES * factor)
    }


def definitions_of(service: dict[str, Any]) -> dict[str, Any]:
    """What a service has on the source, as a definitions file."""
    vhost, user = service["vhost"], service["user"]
    durable = {"vhost": vhost, "durable": True, "auto_delete": False, "arguments": {}}
    bound = {"vhost": vhost, "source": EXCHANGE, "destination_type": "queue", "arguments": {}}
    rights = {"vhost": vhost, "configure": ".*", "write": ".*", "read": ".*"}
    return {
        "vhosts": [{"name": vhost}],
        "users": [{"name": user, "password": user, "tags": []}],
        "permissions": [rights | {"user": name} for name in (user, "guest")],
        "exchanges": [durable | {"name": EXCHANGE, "type": "topic"}],
        "queues": [durable | {"name": queue} for queue in service["consumes"]],
        "bindings": [bound | {"destination": queue, "routing_key": queue} for queue in service["consumes"]],
    }


def time_command(sheet: Path, *words: str) -> None:
    """Prints the exit code and the last line too, because a check that finds something does not exit with 0."""
    start = time.monotonic()
    command = [sys.executable, "-m", "rabbitmq_ec2", "migrate", *words, "--sheet", str(sheet)]
    done = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
    name, last = " ".join(words[:2]), done.stdout.strip().rpartition("\n")[2]
    print(f"  {name}: {time.monotonic() - start:.1f} s, exit code {done.returncode}: {last[:100]}", flush=True)


def measure(directory: Path, factor: int) -> None:
    """Starts two brokers, fills the source, and times the commands in the order of the manual."""
    services, sheet = services_of(factor), directory / "migration.yaml"
    with broker_pair(directory, CLUSTER) as pair:
        sides = {side: side_of(brokers, directory) for side, brokers in pair.items()}
        source = broker_at(sides["source"]["management"], Credentials("guest", "guest"))
        for service in services.values():
            source.change("POST", "definitions", definitions_of(service), timeout=60)
        sheet.write_text(yaml.safe_dump(sides | {"wave_size": 20, "services": services}))
        print(f"{len(services)} services, {len(services) * QUEUES_PER_SERVICE:,} queues", flush=True)

        address = [f"--{key.replace('_', '-')}={value}" for key, value in sides["source"].items()]
        time_command(directory / "draft.yaml", "init", "--minutes=0", *address)
        time_command(sheet, "topology")
        if factor == 1:
            time_command(sheet, "topology", "--yes")
        for command in ("preflight", "plan", "status", "verify"):
            time_command(sheet, command)


def main(factor: Annotated[list[int], typer.Option(min=1, help="Of the usual size. Repeatable.")] = [1, 10]) -> None:  # noqa: B006
    """Print each result as it is measured."""
    for size in factor:
        with TemporaryDirectory() as directory:
            measure(Path(directory), size)


if __name__ == "__main__":
    typer.run(main)
