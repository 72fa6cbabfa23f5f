"""What a rebuild deletes, how to bring that back, and why a requested one has not begun."""

import shlex
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import Node, read_nodes
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.maintenance.replace import Say, find
from rabbitmq_ec2.operations.status.survey import Survey

MANUAL = "docs/operations.md#rebuild-a-node"

OUT_OF_SERVICE_SECONDS = 120.0
"""The agent closes the ports 20 s after the storage fails, and the health checks then have to fail."""

POLL_SECONDS = 2.0


@dataclass(frozen=True, order=True)
class LostQueue:
    """A queue that exists on only one node."""

    vhost: str
    name: str


def wait_until_out_of_service(deployment: Deployment, node: Node, say: Say) -> None:
    """A node whose volume has just failed still gets management requests, and refuses their logins."""
    if "healthy" in node.target_health.values():
        say(f"waiting up to {OUT_OF_SERVICE_SECONDS:.0f} s for the load balancers to stop using {node.name}")

    deadline = time.monotonic() + OUT_OF_SERVICE_SECONDS
    while "healthy" in node.target_health.values() and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        node = find(read_nodes(deployment), node.name)


def lost_queues(deployment: Deployment, node: Node) -> list[LostQueue]:
    """The node's durable classic queues, which RabbitMQ deletes when it forgets the node. Raises OperationError."""
    try:
        columns = "vhost,name,type,node,durable,exclusive"
        queues = broker_of(deployment).get(f"queues?disable_stats=true&columns={columns}", list)
    except Unreachable as error:
        raise OperationError(
            f"cannot list the queues that a rebuild of {node.name} would delete: {error}",
            "Nothing was changed. Repeat the command.",
            ExitCode.REFUSED,
        ) from error

    local = (one for one in queues if one.get("type") == "classic" and one.get("node") == f"rabbit@{node.name}")
    lasting = (one for one in local if one.get("durable") and not one.get("exclusive"))
    return sorted(LostQueue(one["vhost"], one["name"]) for one in lasting)


def loss_lines(seen: Survey, node: Node, queues: Sequence[LostQueue]) -> list[str]:
    """A line for each of `queues`, and for each stream that has no replica on another node."""
    deleted = "the rebuild deletes the classic queue {0.name} in {0.vhost}, with its bindings and messages"
    emptied = "the rebuild empties the stream {0.name} in {0.vhost}, which has no other replica"

    streams = seen.broker.streams if seen.broker else ()
    unreplicated = [stream for stream in streams if set(stream.members) == {f"rabbit@{node.name}"}]
    return [*map(deleted.format, queues), *map(emptied.format, unreplicated)]


def restore_commands(queues: Sequence[LostQueue], at: str, env: str) -> list[str]:
    """One for each virtual host. It names the queues, so that nothing returns that was deleted on purpose."""
    commands = []
    for vhost in sorted({queue.vhost for queue in queues}):
        names = [word for queue in queues if queue.vhost == vhost for word in ("--queue", queue.name)]
        options = ["--definitions-only", "--at", at, "--env", env, "--yes"]
        commands.append(shlex.join(["rabbitmq-ec2", "restore", "--vhost", vhost, *names, *options]))
    return commands


def not_begun(deployment: Deployment, node: Node, request: str) -> str:
    """What the request waits for, or nothing once it has begun. Raises OperationError if it never will."""
    table = NodeTable(deployment)
    record = Ownership.of(table, node.name)
    if record.rebuild != request or record.is_rebuilding:
        return ""

    if not (table.get(f"health/{node.name}") or {}).get("starts_rebuilds"):
        return ""  # earlier releases do not record the beginning

    if not record.has_recent_rebuild_request(datetime.now(UTC)):
        raise OperationError(
            f"{node.name} has not begun the rebuild that was requested at {request}, and keeps its data",
            "Check in `status` that all agents report. If the node's start hangs, run `sudo systemctl stop "
            "rabbitmq-node-boot rabbitmq-server` there. Then repeat the command.",
            ExitCode.NOT_READY,
        )
    return f"waiting for the node's agent, which first lets a start finish or fail ({MANUAL})"
