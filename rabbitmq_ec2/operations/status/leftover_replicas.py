"""Deleted quorum queues whose files a node has kept (plugin/src/safeguards/safeguard_leftover_files.erl)."""

from collections.abc import Iterable, Mapping
from typing import Any

from rabbitmq_ec2.cluster.health import named

RUNBOOK = "docs/runbook.md#leftover-replicas"


def leftover_replicas(plugin_status: Iterable[Mapping[str, Any]]) -> list[str]:
    """A warning for each such node, from `Broker.plugin_status`. Nodes of release 0.13 and earlier report none."""
    return sorted(
        f"{node['node']} keeps the files of replicas that belong to no queue: {named(names)}; see {RUNBOOK}"
        for node in plugin_status
        if (names := node.get("leftover_replicas"))
    )
