"""What `status` says first: the one cause behind many findings, and what to do about it."""

from collections.abc import Mapping, Sequence

from rabbitmq_ec2.cluster.health import has_majority
from rabbitmq_ec2.cluster.report import Health
from rabbitmq_ec2.operations.clients.nodes import Node

SILENT_SECONDS = 50.0
"""An agent reports every 30 s, and its test write can add 15 s."""

_UNBLOCK = {
    "memory": "Get the consumers of the longest queues running",
    "disk": "Get the consumers of the longest queues running, or add disk space",
}


def blocked_publishers(alarms: Sequence[tuple[str, str]]) -> list[str]:
    """A line for each kind of alarm in `Broker.resource_alarms`."""
    nodes = {resource: [node for one, node in alarms if one == resource] for resource, _ in alarms}
    return [
        f"all publishers are blocked by a {resource} alarm on {', '.join(names)}. "
        f"{_UNBLOCK[resource]} (docs/runbook.md#publishers-blocked)"
        for resource, names in nodes.items()
    ]


def lost_nodes(nodes: Sequence[Node], reports: Mapping[str, Health], running: Mapping[str, bool] | None) -> list[str]:
    """Says that the majority is lost or that a zone is isolated. A single node that is being replaced needs no line.

    `reports`: by node, unless its agent has been silent for SILENT_SECONDS. `running`: by RabbitMQ node name, or None
    if the management API does not answer.
    """
    away = [node for node in nodes if not _seems_to_serve(node, reports.get(node.name), running)]
    if not has_majority(len(nodes) - len(away), len(nodes)):
        return [_no_majority(nodes, away, reports)]

    return [
        f"zone {node.availability_zone} seems to be isolated: {evidence}. The other two nodes serve the quorum queues. "
        "Do not restart or replace them, and check AWS Health (docs/runbook.md#isolated-zone)"
        for node in away
        if (evidence := _isolation(node, reports))
    ]


def _seems_to_serve(node: Node, report: Health | None, running: Mapping[str, bool] | None) -> bool:
    if node.serves:  # `running` may be the view of the isolated node
        return True
    if running is not None:
        return running.get(f"rabbit@{node.name}", False)

    # Health checks also fail if only the management API is overloaded. The node's probe then still passes.
    return report is not None and report.probe.get("state") == "passing"


def _no_majority(nodes: Sequence[Node], away: Sequence[Node], reports: Mapping[str, Health]) -> str:
    # The last node stops serving too, so the operator needs to know which ones to look at.
    gone = [node.name for node in away if not _has_booted(node) or node.name not in reports]
    which = f" Down, starting or unreachable: {', '.join(gone)}." if gone else ""
    return (
        f"the majority is lost: {len(nodes) - len(away)} of {len(nodes)} nodes serve, so publishing and delivery have "
        f"stopped.{which} Do not restore, rebuild or delete anything: nodes and their replacements rejoin with their "
        "data. Check AWS Health and the nodes' states (docs/runbook.md#healthy-nodes-below-2)"
    )


def _isolation(node: Node, reports: Mapping[str, Health]) -> str | None:
    """Why a node that does not serve seems to be cut off. If only its broker has stopped, its Consul has a leader."""
    if not _has_booted(node):
        return None
    if node.name not in reports:
        return f"the broker and the agent of {node.name} are silent, as they also are if its instance has failed"

    with_leader = {name for name, report in reports.items() if report.consul.get("leader")}
    consul_runs = "error" not in reports[node.name].consul
    if consul_runs and with_leader and node.name not in with_leader:
        return f"{node.name} runs, but reaches neither of the other nodes"
    return None


def _has_booted(node: Node) -> bool:
    return node.lifecycle_state == "InService" and node.boot is not None and node.boot.state == "ready"
