"""Which alarms count for a cluster, and which of them keep a node from leaving."""

import re
import subprocess
from unittest.mock import Mock

import pytest

from rabbitmq_ec2.cluster.report import QueueReport
from rabbitmq_ec2.operations.maintenance.replace import objections
from rabbitmq_ec2.operations.status.survey import read_alarms
from rabbitmq_ec2.settings.alarm_names import alarm_kind
from tests.releases import PACKAGED, PROJECT
from tests.unit.operations.test_survey import NOW, survey

HARMLESS = (
    *("oldest-event", "parked-events", "stalled-consumer", "dead-letters", "delayed-messages-late", "local-disk"),
    *("rotation-function", "efs-throughput-guard", "ebs-modification", "certificate-expiry-amqp-1111-abcd"),
)
UNSAFE = ("memory", "healthy-nodes-below-2", "not-whole", "consul-leader", "no-instance-us-gov-west-1a", "ebs-full")
FOREIGN = ("2-healthy-nodes-below-2", "ebs-memory", "memory-outage", "2-no-instance-eu-west-1a", "shop-parked-events")


@pytest.mark.parametrize("name", HARMLESS + UNSAFE + FOREIGN)
def test_only_own_alarms_are_shown_and_only_unsafe_ones_block(name, monkeypatch):
    firing = [{"AlarmName": f"mq-{name}", "StateValue": "ALARM"}]
    monkeypatch.setattr("rabbitmq_ec2.operations.status.survey.listed", lambda *_, **__: firing)

    seen = survey(alarms=read_alarms(Mock(environment=Mock(cluster_name="mq"))))

    assert bool(seen.findings) == (name not in FOREIGN)
    assert bool(objections(seen)) == (name in UNSAFE)


@pytest.mark.parametrize(
    ("line", "blocks"),
    [
        ("orders: clients still use the value replaced at noon", False),
        ("administrator: the last rotation was interrupted", False),
        ("consul-gossip-key: clients still use the value replaced at noon", False),
        ("consul-gossip-key: a node has not applied the new value", True),
    ],
)
def test_an_unfinished_rotation_blocks_only_if_a_replacement_may_not_join(line, blocks):
    seen = survey(alarms=["mq-unfinished-rotation: "], queues=[QueueReport(NOW.isoformat(), unfinished=[line])])
    assert bool(objections(seen)) == blocks


@pytest.mark.parametrize("release", PACKAGED)
def test_the_alarms_of_earlier_releases_are_recognized(release):
    command = ["git", "grep", "-h", "AlarmName", release, "--", "tests/synth/snapshots"]
    lines = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True, check=True).stdout
    names = re.findall(r"((rabbitmq-(?:production|staging|local))-[a-z0-9-]+)", lines)

    assert len(names) > 20
    assert [name for name, cluster in names if not alarm_kind(cluster, name)] == []
