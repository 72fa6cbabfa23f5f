"""What still waits on a cluster is seen, is not used up by looking, and comes back when services do."""

import time

import pytest

from rabbitmq_ec2.operations.migrate.emptying import Emptying
from rabbitmq_ec2.operations.migrate.leftovers import full_queues
from rabbitmq_ec2.operations.migrate.migration_file import Cluster, Migration, Service
from rabbitmq_ec2.operations.migrate.shovels import PLUGIN, Shovel, Shovels
from rabbitmq_ec2.operations.migrate.sides import Sides
from rabbitmq_ec2.operations.migrate.view import look
from tests.unit.operations.migrate.fake_side import FakeApi, consumer, queue

NODES = [{"running": True, "enabled_plugins": [PLUGIN]}]
MIGRATION = Migration(
    source=Cluster(environment="a"),
    target=Cluster(environment="b"),
    services={"billing": Service(owner="team", consumes=("billing",), idempotent=True)},
)


def test_only_a_queue_that_seems_empty_is_looked_into() -> None:
    api = FakeApi(queues=[queue("counted", 5), queue("miscounted"), queue("empty"), queue("consumed")])
    api.lists["queues"].append(queue("stream") | {"type": "stream"})
    api.lists["consumers"] = [consumer("consumed")]
    api.messages = {"miscounted", "consumed"}
    side = api.side("source")
    assert full_queues(side, look(side)) == {("/", "counted"): 5, ("/", "miscounted"): 1}
    assert api.looked_into == ["miscounted", "empty"]


def test_what_was_published_on_the_target_with_a_delay_returns_too(monkeypatch: pytest.MonkeyPatch) -> None:
    """An order waits there until it expires, and comes into the queue after its consumers have left."""
    room = queue("later", 1, arguments={"x-message-ttl": 1000, "x-dead-letter-exchange": "orders"})
    source = FakeApi(queues=[queue("billing")], consumers=[consumer("billing")])
    target = FakeApi(queues=[queue("billing"), room], nodes=NODES)
    sides = Sides(source.side("source"), target.side("target"))
    back = Shovel("/", "billing", "back")
    Shovels(sides).start(back, look(sides.source), look(sides.target))

    def pass_time(_: float) -> None:
        assert Shovels(sides).there() == ([back] if room in target.lists["queues"] else [])
        target.lists["queues"] = [queue("billing")]

    monkeypatch.setattr(time, "sleep", pass_time)
    said: list[str] = []
    assert Emptying(MIGRATION, sides).return_all(said.append) == 0
    assert said == ["1 messages on the target are not due yet; the shovels bring them once they are"]
    assert not Shovels(sides).there()
