"""The boot's end: clients may come once a majority runs, and the next node may leave once the cluster is whole."""

import pytest

from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.lock import LOCK
from rabbitmq_ec2.node.leaders import SPREAD_LEADERS
from rabbitmq_ec2.node.machine.services import CONSUL, RABBITMQ
from rabbitmq_ec2.node.steps.attempt import Attempt
from tests.unit.node.boots import run
from tests.unit.node.world import ME, NODE, PEERS, World


@pytest.fixture
def started(world: World, context: Attempt) -> Attempt:
    """A boot whose services run already."""
    world.systemd.states |= {CONSUL: "active", RABBITMQ: "active"}
    return context


def test_it_serves_as_soon_as_a_majority_runs_whatever_else_is_missing(world: World, started: Attempt) -> None:
    world.cluster_runs(NODE, PEERS[0])
    with pytest.raises(NotYet, match=f"2 of 3 nodes running, missing: rabbit@{PEERS[1]}"):
        run(started, "ownership", "storage", "serving", "ready")
    assert world.hook_calls()[0] == "complete_lifecycle_action launch"
    assert world.dynamodb.item(f"node/{NODE}")["member_since"]
    assert (ME, "SUCCESS") not in world.signals()


def test_alone_it_does_not_serve(world: World, started: Attempt) -> None:
    world.cluster_runs(NODE)
    with pytest.raises(NotYet, match="1 of 3 nodes running: no majority"):
        run(started, "ownership", "storage", "serving")
    assert "complete_lifecycle_action launch" not in world.hook_calls()
    assert "member_since" not in world.dynamodb.item(f"node/{NODE}")


MEMBERS = [f"rabbit@{node}" for node in (NODE, *PEERS)]


def test_a_queue_without_a_leader_delays_the_next_node_but_no_clients(world, started):
    queue = {"name": "orders", "vhost": "/", "type": "quorum", "members": MEMBERS, "online": MEMBERS}
    world.loopback.on("GET /api/queues", [queue])
    with pytest.raises(NotYet, match="orders"):
        run(started, "ownership", "storage", "serving", "ready")
    assert world.hook_calls()[0] == "complete_lifecycle_action launch"
    assert (ME, "SUCCESS") not in world.signals()


def test_a_service_that_is_stopped_during_a_long_wait_is_started_by_the_next_attempt(
    world: World, context: Attempt
) -> None:
    world.cluster_runs(NODE, PEERS[0])
    world.clock.later(300, lambda: world.systemd.states.update({RABBITMQ: "failed"}))
    with pytest.raises(NotYet, match=f"{RABBITMQ} is failed"):
        run(context)
    assert 300 <= world.clock.passed < 310


def test_first_comes_the_hook_then_the_load_balancers_then_lock_and_signal(world: World, context: Attempt) -> None:
    world.dynamodb.put(LOCK, holder_node=NODE, holder_instance="i-old", acquired_at="2026-03-01T00:00:00+00:00")
    world.load_balancing.health = ("initial", "Elb.RegistrationInProgress")
    seen: list[tuple[list[str], bool, list[tuple[str, str]]]] = []

    def healthy() -> None:
        seen.append((world.hook_calls(), bool(world.dynamodb.item(LOCK)), world.signals()))
        world.load_balancing.health = ("healthy", "")

    world.clock.later(30, healthy)
    run(context, "ownership", "storage", "serving", "ready")
    assert seen == [(["complete_lifecycle_action launch"], True, [])]
    assert world.dynamodb.item(LOCK) == {}
    assert world.signals() == [(ME, "SUCCESS")]


def test_the_slowest_registration_is_waited_for(world: World, context: Attempt) -> None:
    world.load_balancing.health = ("initial", "Elb.RegistrationInProgress")
    world.clock.later(320, lambda: setattr(world.load_balancing, "health", ("healthy", "")))
    run(context, "ownership", "storage", "serving", "ready")
    assert world.clock.passed >= 320
    assert world.signals() == [(ME, "SUCCESS")]


@pytest.mark.parametrize("state", ["initial", "unhealthy", "unused"])
def test_a_node_that_never_becomes_a_healthy_target_signals_failure_and_keeps_the_lock(state, world, context):
    world.dynamodb.put(LOCK, holder_node=NODE, holder_instance="i-old", acquired_at="2026-03-01T00:00:00+00:00")
    world.load_balancing.health = (state, "")
    with pytest.raises(NotYet, match=f"reports this instance as {state}"):
        run(context, "ownership", "storage", "serving", "ready")
    assert world.signals() == [
        (f"{ME} {context.report.step}: not a healthy load balancer target", "FAILURE"),
        (ME, "FAILURE"),
    ]
    assert world.dynamodb.item(LOCK)["holder_node"] == NODE


def test_who_lost_the_node_meanwhile_does_not_serve(world: World, context: Attempt) -> None:
    run(context, "storage")
    world.dynamodb.put(f"node/{NODE}", owner="i-another")
    with pytest.raises(NotYet, match="another instance owns"):
        run(context, "serving")
    assert world.hook_calls() == []


# -- ready -------------------------------------------------------------------------------------------------------------


def test_the_next_node_may_leave_only_once_every_node_votes_in_consul(world: World, started: Attempt) -> None:
    world.consul_has(*PEERS)
    world.clock.later(30, lambda: world.consul_has(NODE, *PEERS))
    run(started, "ownership", "storage", "serving", "ready")
    assert 30 <= world.clock.passed < 35
    report = world.dynamodb.item(f"boot/{NODE}")
    assert report["detail"] == f"Consul: not yet voting: {NODE}"


REBALANCE = ("rabbitmqctl", "eval", SPREAD_LEADERS)


def test_leaders_are_spread_once_every_member_has_the_whole_log(world: World, started: Attempt) -> None:
    names = [f"rabbit@{node}" for node in (NODE, *PEERS)]
    log = {"Last Log Index": 9, "Commit Index": 9}
    members = [{"Node Name": name, "Raft State": "follower", **log} for name in names]
    members[1]["Raft State"] = "leader"
    members[0]["Last Log Index"] = 4
    queue = {"name": "orders", "vhost": "/", "type": "quorum", "leader": names[1], "members": names, "online": names}
    world.loopback.on("GET /api/queues", [queue])
    world.loopback.on("GET /api/queues/quorum/%2F/orders/status", members)
    asked: list[bool] = []

    def catch_up() -> None:
        asked.append(bool(world.programs.ran(*REBALANCE)))
        members[0]["Last Log Index"] = 9

    world.clock.later(30, catch_up)
    run(started, "ownership", "storage", "ready")
    assert asked == [False]
    assert len(world.programs.ran(*REBALANCE)) == 1
