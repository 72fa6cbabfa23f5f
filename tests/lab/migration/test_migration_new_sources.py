"""A source of the target's own RabbitMQ, whose quorum queues can delay messages, and count only failed deliveries."""

import time

import pika
import pytest

from rabbitmq_ec2.cluster.migration_plugins import PLUGINS
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.migration.migration_team import Team, until
from tests.lab.support.brokers import broker_image, broker_version, plain_brokers

pytestmark = [
    pytest.mark.lab,
    pytest.mark.drill,
    # RabbitMQ's AMQP client can fail when a shovel is stopped during a delivery.
    pytest.mark.expects_crash(
        process="amqp_gen_consumer",
        reason="unexpected_delivery_and_no_default_consumer|reached_max_restart_intensity",
        loops=True,
    ),
]

DELAY_SECONDS = 45


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    image = broker_image()
    with (
        plain_brokers(image, tmp_path_factory.mktemp("source"), 1, plugins=(), cluster=85) as source,
        plain_brokers(image, tmp_path_factory.mktemp("target"), 1, plugins=(NAME, *PLUGINS), cluster=91) as target,
    ):
        target.api("PUT", "cluster-name", {"name": "new"})
        yield source, target


@pytest.fixture
def team(clusters, tmp_path):
    with Team(*clusters, tmp_path) as created:
        yield created


@pytest.mark.parametrize("direction", ["forward", "back"])
def test_a_full_destination_uses_up_no_limit_that_an_argument_sets(team, direction):
    origin, destination = (team.source, team.target) if direction == "forward" else (team.target, team.source)
    bound = {"pattern": "^jobs$", "priority": 5, "definition": {"max-length": 20, "overflow": "reject-publish"}}
    destination.api("PUT", f"policies/{team.vhost}/bound", bound)
    team.declare("jobs", delivery_limit=2)
    team.write_sheet(["jobs"])
    team.await_statistics()
    if direction == "back":
        team.migrate("back", "1", "--absent", "jobs")

    team.publish(destination, "jobs", range(20))
    team.publish(origin, "jobs", range(20, 200))
    slow = team.consume(destination, "jobs")
    team.await_consumers(destination, "jobs")
    team.migrate("shovel", "on", "--once", codes=(1,))
    until(lambda: "queue is full (max-length 20)" in team.migrate("status"))

    assert slow.receive(range(200)) == list(range(200))
    team.migrate(*(("shovel", "on") if direction == "forward" else ("abort",)))


def test_delayed_messages_keep_the_source_from_being_drained_and_arrive_when_due(team):
    team.declare("jobs", delayed_retry_type="failed", delayed_retry_min=DELAY_SECONDS * 1000)
    team.write_sheet(["jobs"])
    worker = team.consume(team.target, "jobs")
    team.await_statistics()
    team.await_consumers(team.target, "jobs")

    team.publish(team.source, "jobs", range(3))
    with team.source.channel(vhost=team.vhost) as channel:
        for _ in range(3):
            channel.basic_reject(channel.basic_get("jobs")[0].delivery_tag)
        scheduled = [3, 4] if broker_version() >= (4, 4) else []
        later = pika.BasicProperties(headers={"x-opt-delivery-time": int(1000 * (time.time() + DELAY_SECONDS))})
        for number in scheduled:
            channel.basic_publish("jobs", "order.new", str(number), later)
    numbers = [0, 1, 2, *scheduled]

    assert f"{len(numbers)} messages wait on the source in jobs" in team.migrate("verify", codes=(1,))
    team.migrate("shovel", "on", "--once", codes=(1,))
    until(lambda: f"0 ready, 0 unacknowledged, {len(numbers)} delayed" in team.migrate("status"))
    assert worker.receive([]) == []

    assert "not due yet" in team.migrate("shovel", "on")
    assert worker.receive(numbers) == numbers
    team.migrate("verify")
