"""`logs`: what the nodes' journals tell, from CloudWatch Logs; also of instances that are gone."""

import json
import re
import time
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Literal

import typer

from rabbitmq_ec2.cluster import audit
from rabbitmq_ec2.operations.cli import Env, Json, reported
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.escapes import printable

FOLLOW_SECONDS = 2.0

LATE_SECONDS = 60
"""So much later than the newest a line may arrive, and is still shown by `--follow`."""

Service = Literal["rabbitmq", "consul", "boot", "agent", "audit"]

_AGO = re.compile(r"(\d+)([smhd])")
_UNITS = {"s": "seconds", "m": "minutes", "h": "hours", "d": "days"}


@dataclass(frozen=True)
class Line:
    """One line of a node's journal."""

    time: str
    """ISO 8601, UTC."""
    node: str
    instance_id: str
    boot_id: str
    """The kernel's."""
    service: str
    message: str

    def __str__(self) -> str:
        return printable(f"{self.time} {self.node} {self.instance_id} {self.service}: {self.message}")


@dataclass(frozen=True)
class Search:
    """Which lines are wanted. Empty means all."""

    node: str = ""
    service: str = ""
    boot: str = ""
    """The beginning of an instance's id or of a boot's."""
    text: str = ""

    @property
    def stream_prefixes(self) -> list[str]:
        """Of the log streams that can have such lines."""
        node = f"{self.node}/" if self.node else ""
        if self.service == audit.SERVICE:
            return [audit.STREAM_PREFIX + node]
        if self.node and not self.service:
            return [node, audit.STREAM_PREFIX + node]
        return [node]

    def finds(self, line: Line) -> bool:
        """Whether a line is wanted."""
        return (
            self.service in ("", line.service)
            and (line.instance_id.startswith(self.boot) or line.boot_id.startswith(self.boot))
            and self.text.lower() in line.message.lower()
        )


def read(deployment: Deployment, search: Search, since: datetime) -> list[tuple[str, Line]]:
    """The lines since a time, of all nodes in one order, each with its id in CloudWatch Logs."""
    pages = (page for prefix in search.stream_prefixes for page in _pages(deployment, prefix, since))
    # A page is in order, one page and the next need not be.
    events = sorted((event for page in pages for event in page["events"]), key=lambda event: event["timestamp"])
    found = []
    for event in events:
        node, instance_id, boot_id = event["logStreamName"].removeprefix(audit.STREAM_PREFIX).split("/")
        moment = datetime.fromtimestamp(event["timestamp"] / 1000, UTC)
        line = Line(
            moment.isoformat(timespec="milliseconds"), node, instance_id, boot_id, **json.loads(event["message"])
        )
        if search.finds(line):
            found.append((event["eventId"], line))
    return found


def _pages(deployment: Deployment, prefix: str, since: datetime) -> Iterable[Any]:
    streams: dict[str, Any] = {"logStreamNamePrefix": prefix} if prefix else {}
    return deployment.aws.logs.get_paginator("filter_log_events").paginate(
        logGroupName=deployment.parameter("log-group"), startTime=int(since.timestamp() * 1000), **streams
    )


def follow(deployment: Deployment, search: Search, since: datetime) -> Iterator[Line]:
    """The lines since a time, and then each as it arrives, for ever."""
    shown: set[str] = set()
    while True:
        found = read(deployment, search, since)
        yield from (line for identifier, line in found if identifier not in shown)
        shown = {identifier for identifier, _ in found}
        since = max(since, datetime.now(UTC) - timedelta(seconds=LATE_SECONDS))
        time.sleep(FOLLOW_SECONDS)


def begin(text: str) -> datetime:
    """`10m` ago, or a time. Raises OperationError if it is neither."""
    try:
        if ago := _AGO.fullmatch(text):
            return datetime.now(UTC) - timedelta(**{_UNITS[ago[2]]: int(ago[1])})
        found = datetime.fromisoformat(text)
    except (ValueError, OverflowError) as error:
        raise OperationError(
            f"--since {text} is not a valid time", "Use 30s, 10m, 2h, 3d or 2026-12-01T09:00+00:00.", ExitCode.BAD_INPUT
        ) from error
    return found if found.tzinfo else found.replace(tzinfo=UTC)


def node_name(environment: Environment, wanted: str) -> str:
    """The name of a node that is called by its name or its zone. Raises OperationError if there is none."""
    for node in environment.nodes:
        if wanted in (node.name, node.availability_zone):
            return node.name
    raise OperationError(
        f"{wanted} is not a node of {environment.name}",
        f"Its nodes are {', '.join(node.name for node in environment.nodes)}. Instances: --boot i-...",
        ExitCode.BAD_INPUT,
    )


@reported
def logs(
    node: Annotated[str, typer.Argument(help="Node name or Availability Zone. Default: all nodes.")] = "",
    env: Env = "local",
    since: Annotated[str, typer.Option(help="Start time: 30s, 10m, 2h, 3d, or ISO 8601.")] = "10m",
    service: Annotated[Service | None, typer.Option(help="Only this service. `audit` shows who did what.")] = None,
    boot: Annotated[str, typer.Option(help="Only this instance ID or boot ID.")] = "",
    grep: Annotated[str, typer.Option(help="Only lines containing this text, ignoring case.")] = "",
    keep_on: Annotated[bool, typer.Option("--follow", "-f", help="Stream new lines.")] = False,
    as_json: Json = False,
) -> None:
    """Show node logs, including those of terminated instances. Exit code 1: no matching lines."""
    environment = find_environment(env)
    name = node_name(environment, node) if node else ""
    search, first = Search(name, service or "", boot, grep), begin(since)
    deployment = Deployment(environment)
    lines = follow(deployment, search, first) if keep_on else (line for _, line in read(deployment, search, first))
    is_empty = True
    for line in lines:
        print(json.dumps(asdict(line)) if as_json else line, flush=keep_on)
        is_empty = False
    if is_empty:
        raise typer.Exit(ExitCode.NOT_READY)
