"""Quorum queues whose replicas do not hold the same messages (plugin/src/status/diverged_replicas_api.erl)."""

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.health import named

RUNBOOK = "docs/runbook.md#diverged-replicas"


def diverged_replicas(broker: Broker) -> tuple[list[str], list[str]]:
    """A finding for each such queue, and a warning if some could not be compared. Raises Unreachable.

    Both are empty if a node of release 0.13 or earlier answers.
    """
    queues = sorted(broker.optional_list("diverged-replicas"), key=lambda queue: (queue["vhost"], queue["name"]))

    findings = [
        f"quorum queue {queue['name']} in {queue['vhost']} has diverged on {', '.join(sorted(queue['nodes']))}, "
        f"where consumers can get the wrong messages: see {RUNBOOK}"
        for queue in queues
        if queue["nodes"]
    ]

    skipped = [f"{queue['name']} in {queue['vhost']}" for queue in queues if queue["nodes"] is None]
    warnings = [f"there was no time to compare the replicas of {named(skipped)}"] if skipped else []
    return findings, warnings
