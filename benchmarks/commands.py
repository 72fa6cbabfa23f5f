"""How long each command takes as a whole process, at the usual size and at ten times that.

`python -m benchmarks.commands` deploys the working tree in a lab of its own, which it removes at the end. The usual
size is 18 teams, 60 services, 1,000 quorum queues, 9,000 audit lines, and 100,000 delayed messages in one exchange. The
queues that the larger size adds are classic, because three brokers cannot run 10,000 quorum queues on one small
machine.

    python -m benchmarks.commands --only plan --only audit --only delayed
    python -m benchmarks.commands --teams 2 --delayed 1000 --factor 1 --runs 1    # a quick trial
"""

# The tests' helpers have no annotations.
# mypy: allow-untyped-calls

import json
import statistics
import sys
import tempfile
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from enum import StrEnum, auto
from pathlib import Path
from typing import Annotated

import pika
import typer

from benchmarks.teams import NAME, Site, teams
from rabbitmq_ec2.lab.hosts.host import Host
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.operations.clients.broker import amqp_parameters, broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import read_nodes
from rabbitmq_ec2.operations.errors import ExitCode
from tests.lab.delayed_messages.cancellations import EXCHANGE, FILL, Exchange, declare

USUAL_TEAMS, QUEUES_PER_TEAM, MESSAGES_PER_TEAM = 18, 52, 100
"""A team also has one declared queue and three of the cluster's."""

AUDIT_LINES_PER_TEAM = 500

DELAYED_VHOST = "reminders"
DELAYED_BATCH = 20_000
"""Messages that a node adds in one call, which a busy lab commits within the plugin's 30 s."""

PATIENCE_SECONDS = 300
"""For the delayed messages to settle, and for the audit trail to be shipped. The commands are then timed anyway."""

CLI = (sys.executable, "-m", "rabbitmq_ec2")
COMMANDS = (
    "capacity --messages 100",
    "cdk synth --quiet",
    "draft-teams --topology",
    "status",
    "status --teams",
    "status --user service0",
    "messages --user service0 --queue q0",
    "messages --id team0-99",
    "logs --since 10m",
    "password",
    "dead-letters list",
    "dead-letters show team0",
    "dead-letters replay team0",
    "rebalance",
    "roll",
    "rotate all",
    "backup create",
    "backup list",
    "restore",
    "verify",
)
"""Those that can change the cluster are dry runs."""

LONG_SECONDS = 5
"""A command that takes longer is not repeated."""


class Group(StrEnum):
    """Commands that share their preparation. `others` are COMMANDS."""

    OTHERS = auto()
    PLAN = auto()
    AUDIT = auto()
    DELAYED = auto()


class Node:
    """A node of the lab, with the method of the tests' `Brokers` that `Exchange` needs."""

    def __init__(self, deployment: Deployment) -> None:
        self._host = Host.load(str(read_nodes(deployment)[0].instance_id), LabPaths.of(deployment.environment))

    def evaluate(self, expression: str, _number: int) -> str:
        """Have its broker evaluate Erlang."""
        return self._host.run(["rabbitmqctl", "eval", expression], timeout=PATIENCE_SECONDS).stdout


def fill(deployment: Deployment, number: int) -> None:
    """Give a team its queues, waiting messages and a dead letter."""
    vhost, kind = f"team{number}", "quorum" if number < USUAL_TEAMS else "classic"

    with pika.BlockingConnection(amqp_parameters(deployment, vhost, "benchmark")) as connection:
        channel = connection.channel()
        for queue in range(QUEUES_PER_TEAM):
            channel.queue_declare(f"q{queue}", durable=True, arguments={"x-queue-type": kind})

        channel.confirm_delivery()
        for message in range(MESSAGES_PER_TEAM):
            properties = pika.BasicProperties(delivery_mode=2, message_id=f"{vhost}-{message}")
            channel.basic_publish("", f"q{message % 5}", bytes(500), properties)

        channel.basic_get("q0")
        channel.basic_reject(delivery_tag=1, requeue=False)


def time_command(site: Site, *words: str, runs: int, exit_code: int = 0) -> str:
    """The median, or the end of the output if the command failed. `{run}` in a word becomes the run's number."""
    seconds: list[float] = []
    while len(seconds) < runs and max(seconds, default=0) < LONG_SECONDS:
        start = time.monotonic()
        try:
            site.run(*CLI, *(word.format(run=len(seconds)) for word in words), exit_code=exit_code)
        except SystemExit as failure:
            return f"failed after {time.monotonic() - start:.1f} s: {json.dumps(str(failure)[-600:])}"
        seconds.append(time.monotonic() - start)

    return f"{statistics.median(seconds):.1f} s"


def report(site: Site, command: str, runs: int, *, note: str = "", exit_code: int = 0) -> None:
    """Time a command in the site's environment, and print the result."""
    name, *rest = command.split()
    words = (name, "--env", NAME, *rest) if name == "cdk" else (name, *rest, "--env", NAME)
    result = time_command(site, *words, runs=runs, exit_code=exit_code)
    print(f"  {command}{note and f' ({note})'}: {result}", flush=True)


def measure_plans(site: Site, count: int, runs: int) -> None:
    """Without a change, and with a TTL for every queue, whose effect the plan has to read from the brokers."""
    report(site, "plan", runs, note="no change")

    changed = teams(count)
    for vhost in changed["virtual_hosts"].values():
        vhost["policies"]["ttl"]["pattern"] = "^(work|q[0-9]+)$"
    site.configure(changed)
    site.cdk("synth", "--quiet", "--output", "changed")

    for command in ("plan", "plan --assembly changed"):
        report(site, command, runs, note="a TTL for every queue", exit_code=ExitCode.UNKNOWN)
    site.configure(teams(count))


def purge_repeatedly(deployment: Deployment, number: int) -> None:
    """Give a team its audit lines. The queue is classic, whose purge does not wait for the disk."""
    with pika.BlockingConnection(amqp_parameters(deployment, f"team{number}", "benchmark")) as connection:
        channel = connection.channel()
        channel.queue_declare("purged", durable=True, arguments={"x-queue-type": "classic"})
        for _ in range(AUDIT_LINES_PER_TEAM):
            channel.queue_purge("purged")
        channel.queue_delete("purged")


def measure_audit(site: Site, new_teams: Sequence[int], runs: int) -> None:
    """Search the whole trail for its last line."""
    deployment = site.deployment()
    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda number: purge_repeatedly(deployment, number), new_teams))

    last = f"last{new_teams[-1]}"
    for method in ("PUT", "DELETE"):
        broker_of(deployment).change(method, f"queues/team0/{last}", {"durable": True}, timeout=60)

    query = f'logs --service audit --grep name="{last}" --since 7d'
    deadline = time.monotonic() + PATIENCE_SECONDS
    while time_command(site, *query.split(), "--env", NAME, runs=1).startswith("failed"):
        if time.monotonic() > deadline:
            break

    note = f"{(new_teams[-1] + 1) * AUDIT_LINES_PER_TEAM:,} lines"
    report(site, query, runs, note=note)
    report(site, "logs --service audit --since 7d", runs, note=note)


def schedule(later: Exchange, count: int) -> int:
    """Add delayed messages, wait until the exchange's worker has set them aside, and return their number."""
    for first in range(0, count, DELAYED_BATCH):
        later.evaluate(f"{{First, Last}} = {{{first}, {min(count, first + DELAYED_BATCH) - 1}}}," + FILL)

    deadline = time.monotonic() + PATIENCE_SECONDS
    while True:
        waiting, total = later.overview()
        if waiting == total or time.monotonic() > deadline:
            return int(waiting)
        time.sleep(2)


def measure_delayed(site: Site, count: int, runs: int) -> None:
    """The first search reads every message's ID. The virtual host is deleted at the end."""
    deployment, start = site.deployment(), time.monotonic()
    broker_of(deployment).change("PUT", f"vhosts/{DELAYED_VHOST}", {}, timeout=60)
    with pika.BlockingConnection(amqp_parameters(deployment, DELAYED_VHOST, "benchmark")) as connection:
        declare(connection.channel())

    waiting = schedule(Exchange(Node(deployment), DELAYED_VHOST), count)
    print(f"{waiting:,} delayed messages wait after {time.monotonic() - start:.0f} s", flush=True)

    # The run's number is the ID's last digit, so that each run has a message of its own.
    message = f"{DELAYED_VHOST} --exchange {EXCHANGE} --id m{count // 20}{{run}}"
    report(site, f"messages {message}", 1, note="the first search")
    report(site, f"messages {message}", runs)
    report(site, f"cancel {message} --yes", runs)
    broker_of(deployment).change("DELETE", f"vhosts/{DELAYED_VHOST}", None, timeout=PATIENCE_SECONDS)


def measure(site: Site, new_teams: range, delayed: int, groups: Collection[Group], runs: int) -> None:
    """Add these teams to the cluster, and time the commands."""
    count = new_teams.stop
    site.deploy(f"deploy with {count} teams", teams(count))
    deployment = site.deployment()

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(lambda number: fill(deployment, number), new_teams))
    queues = broker_of(deployment).get("queues?disable_stats=true&columns=name", list)
    print(f"{count} teams, {len(queues):,} queues", flush=True)

    if Group.OTHERS in groups:
        print(f"  check: {time_command(site, 'check', NAME, runs=runs)}", flush=True)
        for command in COMMANDS:
            report(site, command, runs)
    if Group.PLAN in groups:
        measure_plans(site, count, runs)
    if Group.AUDIT in groups:
        measure_audit(site, new_teams, runs)
    if Group.DELAYED in groups:
        measure_delayed(site, delayed, runs)


def main(
    only: Annotated[list[Group] | None, typer.Option(help="Time only these commands. Repeatable.")] = None,
    count: Annotated[int, typer.Option("--teams", min=1, help="At the usual size.")] = USUAL_TEAMS,
    delayed: Annotated[int, typer.Option(min=100, help="Delayed messages at the usual size.")] = 100_000,
    factor: Annotated[int, typer.Option(min=1, help="Of the larger size.")] = 10,
    runs: Annotated[int, typer.Option(min=1, max=9, help="Of each quick command.")] = 3,
    port: Annotated[int, typer.Option(help="Of the lab's emulated AWS.")] = 4602,
) -> None:
    """Print each result as it is measured."""
    groups = only or list(Group)
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory), port)
        site.run(*CLI, "lab", "up", "--env", NAME)
        try:
            site.cdk("bootstrap")
            measure(site, range(count), delayed, groups, runs)
            if factor > 1:
                measure(site, range(count, factor * count), factor * delayed, groups, runs)
        finally:
            site.run(*CLI, "lab", "down", "--env", NAME)


if __name__ == "__main__":
    typer.run(main)
