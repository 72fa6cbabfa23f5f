"""The rule of `cluster/takeover.py`, applied by a node that is about to leave."""

from __future__ import annotations

from rabbitmq_ec2.cluster import takeover
from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.node_table import record
from rabbitmq_ec2.cluster.report import Health
from rabbitmq_ec2.node.availability import RECENT
from rabbitmq_ec2.node.host import Host


def takeover_objection(host: Host) -> takeover.Objection | None:
    """Why the peers cannot take over from this node, according to the nodes' recent health reports."""
    try:
        items = {node: host.table.get(f"health/{node}") for node in host.cluster.node_names}
    except AwsError as error:
        return takeover.Objection(f"cannot read the peers' probes: {error}")
    reports = {node: record(Health, item) for node, item in items.items() if item}
    probes = {
        node: health.probe
        for node, health in reports.items()
        if "rabbitmq" in health.versions and host.clock.now() - parse_stamp(health.updated_at) <= RECENT
    }
    return takeover.objection(host.node, probes)
