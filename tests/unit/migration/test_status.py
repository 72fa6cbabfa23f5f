"""`migrate status` says where services and messages are."""

import time
from typing import Any

import pytest

from rabbitmq_ec2.cluster.migration_plugins import PLUGINS
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.file.model import Cluster, Migration, Service
from rabbitmq_ec2.migration.plan.waves import waves
from rabbitmq_ec2.migration.procedure.status import status
from tests.unit.migration.fake_pair import FakePair
from tests.unit.migration.fake_side import FakeApi, consumer, queue


def _clients(*names: str) -> dict[str, Any]:
    return {
        "connections": [{"name": name, "user": name, "vhost": "/"} for name in names],
        "consumers": [consumer(name, name) for name in names],
        "bindings": [],
        "cluster-name": {"name": "new"},
    }


def test_services_on_either_side_and_every_waiting_message() -> None:
    names = ("mail", "stock", "billing", "refunds")
    services = {name: Service(owner="team", consumes=(name,), wave=1 + i // 2) for i, name in enumerate(names)}
    migration = Migration(source=Cluster(environment="a"), target=Cluster(environment="b"), services=services)
    stuck = queue("mail", messages_ready=2, messages_unacknowledged=3, consumers=1)
    source = FakeApi(queues=[queue(name) for name in names], **_clients("billing", "stock"))
    target = FakeApi(
        queues=[stuck, *(queue(name) for name in names[1:])],
        **_clients("mail"),
        nodes=[{"running": True, "enabled_plugins": sorted(PLUGINS)}],
    )
    sides = Sides(source.side("source"), target.side("target"))
    found = status(migration, sides, waves(migration, []), Federation(migration, sides, print))
    assert found.lines() == [
        "wave 1: on the target, but stock: a client of it is on the source",
        "wave 2: on the source, but refunds: not connected anywhere",
        "on the target, mail in /: 2 ready, 3 unacknowledged, 1 consumers",
    ]


def _lines(pair: FakePair) -> str:
    federation = Federation(pair.migration, pair.sides, print)
    return "\n".join(status(pair.migration, pair.sides, waves(pair.migration, []), federation).lines())


def test_delayed_messages_wait_too() -> None:
    pair = FakePair("4.4.2")
    pair.source.holds(queue("q", 4, messages_delayed=4))
    assert "on the source, q in /: 0 ready, 0 unacknowledged, 4 delayed, 0 consumers" in _lines(pair)


@pytest.mark.parametrize(("version", "warns"), [("4.3.6", False), ("4.4.2", True)])
def test_a_shovel_that_can_use_up_a_delivery_limit_is_named(version, warns, monkeypatch) -> None:
    monkeypatch.setattr(time, "sleep", lambda _: None)
    pair = FakePair("4.3.6", shovel_despite_limit=("q",))
    pair.target.lists["overview"] = {"rabbitmq_version": version}
    pair.source.holds(queue("q", type="quorum", arguments={"x-delivery-limit": 5}))
    pair.target.serves("q")
    pair.follow()
    assert ("may have dropped or dead-lettered" in _lines(pair)) == warns
