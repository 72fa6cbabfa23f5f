"""Full queues and held dead letters, while nodes of release 0.13 run beside new ones, and after a rollback."""

import time

import pytest

from rabbitmq_ec2.cluster.held_dead_letters import held_dead_letters
from tests.lab.queues.test_declarations import assert_dead_letters_overflow, assert_drops_head, spilling
from tests.lab.queues.test_queue_semantics import declare, depth, drain, eventually, management, send
from tests.lab.support.brokers import broker_image, plain_brokers
from tests.lab.teams.test_team_limits import MIB, STREAM, deploy, fill, try_to_deploy
from tests.lab.upgrade.test_inheritance_upgrade import TICKS, Cluster
from tests.releases import RELEASES

pytestmark = [pytest.mark.lab, pytest.mark.drill]

RING = {"pattern": "^ring$", "apply-to": "queues", "definition": {"max-length": 3, "overflow": "drop-head"}}


def hold_letters_and_a_backlog(channel, queue):
    """Its target is full. Returns the number of ready messages, which is above the queue's limit of 3."""
    send(channel, f"{queue}.spill", 10)
    deliveries = []
    for _ in range(9):
        assert send(channel, queue) == 1
        deliveries.append(channel.basic_get(queue)[0].delivery_tag)

    for number, tag in enumerate(deliveries):
        channel.basic_reject(tag, requeue=number >= 4)
    eventually(lambda: depth(channel, queue) == 5)
    return 5


def test_neither_an_upgrade_nor_its_rollback_deletes_held_letters_or_a_backlog(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=3, cluster=18) as brokers:
        cluster = Cluster(brokers, tmp_path / "old", RELEASES[12])
        deploy(brokers, "/")
        with brokers.channel(3) as channel:
            declare(channel, "switched", spilling(channel, "switched"))
            declare(channel, "ring")
            send(channel, "ring", 20)
            brokers.api("PUT", "policies/%2F/ring", RING)
            declare(channel, "history", STREAM | {"x-queue-leader-locator": "client-local"})
            fill(channel, "history", 20)

        # A queue that 0.13 has switched stays so while an old node could lead it.
        cluster.replace(1, "new")
        with brokers.channel(1) as channel:
            declare(channel, "new", spilling(channel, "new"))
            declare(channel, "newest", {"x-max-length": 3})
            cluster.lead(1)
            channel.connection.sleep(TICKS)
            assert_dead_letters_overflow(channel, "switched")
            assert_drops_head(channel, "newest")

        cluster.replace(2, "new")
        cluster.replace(3, "new")
        cluster.expect("switched", "at_least_once")
        [problem] = try_to_deploy(brokers, "/", queues={"max_stream_bytes": MIB})
        assert "history holds 20" in problem.text

        full = {"pattern": "spill$", "apply-to": "queues", "definition": {"max-length": 1}}
        brokers.api("PUT", "policies/%2F/full", full)
        with brokers.channel(1) as channel:
            backlogs = {queue: hold_letters_and_a_backlog(channel, queue) for queue in ("switched", "new")}

        cluster.replace(3, "old")
        cluster.lead(3)
        time.sleep(TICKS)
        for queue in backlogs:
            cluster.expect(queue, "at_least_once")
        held = {one.name: one.messages for one in held_dead_letters(management(brokers), "/")}
        assert held == {"switched": 4, "new": 4}
        with brokers.channel(3) as channel:
            assert {queue: depth(channel, queue) for queue in backlogs} == backlogs
            assert drain(channel, "ring") == list(range(20))
