"""The agent drains on request only while both peers are healthy, and then has its instance replaced."""

from itertools import count

import pytest

from rabbitmq_ec2.cluster.broker import WITHOUT_MEMBER
from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.cluster.lock import DRAINING, LOCK, REQUEST_LIFETIME, MaintenanceLock
from rabbitmq_ec2.node.leaders import TRANSFER_LEADERS
from rabbitmq_ec2.node.tasks.leave_cluster import LeaveCluster
from tests.unit.node.fakes import THROTTLED
from tests.unit.node.test_node_departure import CHECK, STOP, Scene, probes
from tests.unit.node.world import ME, NODE, PEERS


@pytest.fixture
def scene(world):
    made = Scene(world)
    made.agent = LeaveCluster(made.host)
    return made


def run(scene, seconds, *, renewed=True):
    for _ in range(int(seconds / 10)):
        if renewed:
            scene.host.lock.request_drain()
        scene.agent()
        scene.world.clock.sleep(10)


def test_the_node_drains_first_and_then_asks_for_its_replacement(scene):
    run(scene, 10)
    assert scene.done == ["deregister", "stop boot", "drain", *STOP]
    assert (scene.owner, scene.world.dynamodb.item(LOCK)["reason"]) == (None, DRAINING)
    [(operation, arguments)] = scene.world.autoscaling.calls
    assert (operation, arguments["InstanceId"], arguments["HealthStatus"]) == ("set_instance_health", ME, "Unhealthy")


def test_a_missing_peer_is_waited_for_longer_than_a_lifecycle_hook_could(scene):
    scene.world.cluster_runs(NODE, PEERS[0])
    for _ in range(5):
        run(scene, 20)
        scene.world.clock.sleep(86400)
    assert scene.done == ["deregister"]
    assert "2 of 3 nodes running" in scene.report["detail"]


@pytest.mark.parametrize("peers_serve", [True, False])
def test_an_isolated_node_leaves_only_if_its_peers_keep_serving_without_it(scene, peers_serve):
    scene.world.cluster_runs(NODE)
    run(scene, 20)
    if not peers_serve:
        scene.world.load_balancing.targets.clear()
    run(scene, 100)
    assert ("drain" in scene.done) == peers_serve


def test_a_peer_that_dies_during_the_leader_transfer_stops_the_drain(scene):
    def die(_):
        scene.world.cluster_runs(NODE, PEERS[0])
        del scene.world.load_balancing.targets["i-peer"]
        return Result(0, "")

    scene.world.programs.react("rabbitmqctl", "eval", TRANSFER_LEADERS, reaction=die)
    run(scene, 60)
    assert scene.done == ["deregister", "register"]


def test_a_request_that_is_withdrawn_at_the_last_moment_stops_nothing(scene):
    def withdraw(_):
        scene.host.lock.withdraw_request()
        return Result(0, "")

    scene.world.programs.react("rabbitmqctl", "eval", TRANSFER_LEADERS, reaction=withdraw)
    scene.host.lock.request_drain()
    run(scene, 60, renewed=False)
    assert scene.done == ["deregister", "register"]


def test_a_restarted_agent_registers_again_when_the_request_expires(scene):
    scene.world.cluster_runs(NODE, PEERS[0])
    run(scene, 10)
    scene.agent = LeaveCluster(scene.host)
    scene.world.clock.sleep(REQUEST_LIFETIME.total_seconds())
    run(scene, 60, renewed=False)
    assert (scene.done, scene.holder) == (["deregister", "register"], None)


def test_a_node_that_cannot_read_the_request_takes_clients_again(scene):
    def fail(_):
        raise THROTTLED

    scene.world.cluster_runs(NODE, PEERS[0])
    run(scene, 10)
    scene.world.dynamodb.before = fail
    with pytest.raises(type(THROTTLED)):
        scene.agent()
    assert scene.done == ["deregister", "register"]


def test_an_accepted_request_is_neither_withdrawn_nor_renewed_and_a_restarted_agent_finishes_it(scene):
    lock = scene.host.lock
    assert lock.request_drain()
    assert lock.accept_request()
    lock.withdraw_request()
    assert not lock.request_drain()
    scene.world.clock.sleep(3600)
    run(scene, 10, renewed=False)
    assert scene.done == ["stop boot", "drain", *STOP]


def test_a_request_for_another_instance_of_the_node_is_ignored(scene):
    assert MaintenanceLock(scene.host.table, NODE, "i-before", scene.world.clock).request_drain()
    run(scene, 30, renewed=False)
    assert scene.done == []


def test_a_peer_whose_probe_begins_to_fail_postpones_the_drain(scene):
    scene.world.cluster_runs(NODE, PEERS[0])
    run(scene, 10)
    scene.world.cluster_runs(NODE, *PEERS)
    probes(scene, c="dead-lettering")
    run(scene, 600)
    assert scene.done == ["deregister"]
    assert "its probe of dead-lettering is failing" in scene.report["detail"]
    probes(scene)
    run(scene, 10)
    assert scene.done == ["deregister", "stop boot", "drain", *STOP]


def test_a_queue_that_the_probe_left_behind_holds_back_no_drain(scene):
    scene.world.loopback.on(CHECK, status=500)
    left = {"virtual_host": PROBE_VHOST, "name": NODE, "type": "rabbit_quorum_queue"}
    scene.world.loopback.on(f"GET /api/{WITHOUT_MEMBER}", {"queues": [left]}, status=503)
    assert scene.host.broker().without_member() == []
    run(scene, 10)
    assert "drain" in scene.done


def test_a_drain_that_waits_for_queues_with_one_internal_name_says_so(scene):
    members = [f"rabbit@{name}" for name in (NODE, *PEERS)]
    queue = {"type": "quorum", "leader": members[0], "members": members, "online": members[:1]}
    pair = [{**queue, "vhost": "a", "name": "b_c"}, {**queue, "vhost": "a_b", "name": "c"}]
    scene.world.loopback.on("GET /api/queues", pair)
    rows = [{"Node Name": member, "Raft State": "follower"} for member in members]
    scene.world.loopback.on("GET /api/quorum-status", [{**one, "members": rows} for one in pair])
    run(scene, 30)
    assert "share the internal name a_b_c" in scene.report["detail"]


def test_a_follower_that_always_trails_costs_one_leader_transfer_and_delays_the_drain_by_two_polls(scene):
    indexes, members = count(1000, 1000), [f"rabbit@{name}" for name in (NODE, *PEERS)]

    def status():
        index = next(indexes)
        rows = zip(members, ("follower", "follower", "leader"), (index, index - 1, index), strict=True)
        found = [{"Node Name": n, "Raft State": s, "Last Log Index": i, "Commit Index": i} for n, s, i in rows]
        return [{"vhost": "/", "name": "orders", "members": found}]

    queue = {"name": "orders", "vhost": "/", "type": "quorum", "leader": members[2]}
    scene.world.loopback.on("GET /api/queues", [{**queue, "members": members, "online": members}])
    scene.world.loopback.on("GET /api/quorum-status", status)
    run(scene, 30)
    assert "drain" in scene.done
    assert len(scene.world.programs.ran("rabbitmqctl", "eval", TRANSFER_LEADERS)) == 1
