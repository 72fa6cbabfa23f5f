"""Tells a deployment, on request, whether the cluster is ready for a new RabbitMQ series."""

from __future__ import annotations

from rabbitmq_ec2.cluster.upgrade import READINESS_ITEM, readiness_blockers
from rabbitmq_ec2.node.host import Host


class AnswerUpgradeCheck:
    """Any node may answer: they all see the same cluster."""

    def __init__(self, host: Host) -> None:
        self._host = host

    def __call__(self) -> None:
        table = self._host.table
        item = table.get(READINESS_ITEM)
        if item is None or "blockers" in item:
            return
        answer = {"blockers": list(readiness_blockers(self._host.broker("administrator")))}
        # A newer request gets its own answer.
        table.try_update(READINESS_ITEM, put=answer, condition="#request = :asked", values={"asked": item["request"]})
