"""A terminating instance waits for the maintenance lock only while its broker serves."""

import pytest

from rabbitmq_ec2.node.availability import QUESTION
from rabbitmq_ec2.node.drain.departure import LOCK_LIMIT_SECONDS
from rabbitmq_ec2.node.machine.services import RABBITMQ
from tests.unit.node.test_node_departure import Scene
from tests.unit.node.world import NODE


@pytest.mark.parametrize(
    ("fault", "waits"),
    [
        *((fault, False) for fault in ("failed", "activating", "dead in its VM", "isolated")),
        *((fault, True) for fault in ("none", "only the API fails", "the peers are down")),
    ],
)
def test_only_a_broker_that_may_serve_waits_for_another_nodes_lock(world, fault, waits):
    scene = Scene(world)
    scene.held()
    if fault in ("failed", "activating"):
        world.systemd.states[RABBITMQ] = fault
    elif fault in ("isolated", "the peers are down"):
        world.cluster_runs(NODE)
    elif fault != "none":
        world.loopback.on("GET /api/nodes", {}, status=500)
        world.programs.on(
            "rabbitmqctl", "eval", QUESTION, output="{false,true,true}" if waits else "{false,true,false}"
        )
    if fault == "isolated":
        world.clock.later(50, world.peers_report)
    assert scene.leave()
    assert world.clock.passed >= LOCK_LIMIT_SECONDS if waits else world.clock.passed < 70
    assert (scene.holder, "drain" in scene.done) == ("i-peer", waits)
