"""No update or rollback stops a serving node unless the other two are healthy, and the cluster heals afterward."""

import os
import random
from functools import partial
from itertools import product

import pytest

from rabbitmq_ec2.cluster.lock import LOCK
from rabbitmq_ec2.custom_resources.node_replacement import CLEANUP, LIMIT_SECONDS, ROLLBACK, UPDATE, Replacement
from rabbitmq_ec2.custom_resources.protocol import RejectedError, UnfinishedError
from rabbitmq_ec2.replacement.decision import NodeState, decide
from tests.unit.node.fakes import client_error
from tests.unit.replacement.busy_model import RPO_SECONDS, BusyModel
from tests.unit.replacement.flapping import AWS_WAIT, RHYTHMS, Flapping
from tests.unit.replacement.model import NAMES, A, B, C, Model

SEEDS = int(os.environ.get("REPLACEMENT_SEEDS", "30"))


@pytest.fixture(params=[False, True], ids=["0.4", "from-0.3"])
def model(request, tmp_path):
    made = Model(tmp_path, old_agents=request.param)
    yield made
    assert made.breaches == []


def test_no_state_lets_the_decision_choose_a_running_node_without_two_healthy_peers():
    conditions = [{}] + [
        {"problem": "x", "is_running": runs, "has_failed": failed, "down_seconds": 0 if runs else down}
        for runs, failed, down in product((True, False), (True, False), (0, 1e9))
    ]
    kinds = list(product((True, False), conditions))
    for chosen, holder in product(product(kinds, repeat=3), (None, B)):
        nodes = {name: NodeState(name, old, **rest) for name, (old, rest) in zip(NAMES, chosen, strict=True)}
        decision = decide(list(nodes.values()), holder)
        if any(node.is_outdated and node.is_broken for node in nodes.values()):
            assert decision.action == "repair"
        if (node := nodes.get(decision.node)) and node.is_running:
            assert not any(peer.problem for peer in nodes.values() if peer is not node)
            assert holder in (None, node.name)


def test_an_update_replaces_each_node_once(model):
    assert model.deploy() is None
    assert (model.stopped, model.on, model.is_healthy) == (NAMES, ["new"] * 3, True)


@pytest.mark.parametrize("index", range(3))
@pytest.mark.parametrize(("fault", "reason"), [("unbootable", "install: no such"), ("unlaunchable", "no capacity")])
def test_a_failed_replacement_is_rolled_back_and_later_nodes_are_left_alone(model, index, fault, reason):
    getattr(model, fault).add(("new", NAMES[index]))
    failure = model.deploy()
    assert failure.startswith(NAMES[index])
    assert reason in failure
    assert (model.on, model.is_healthy) == (["old"] * 3, True)
    assert model.stopped == NAMES[: index + 1] + NAMES[:index]


def test_a_zone_that_stays_down_fails_the_update_and_no_healthy_node_is_touched(model):
    model.kill(B, 10 * LIMIT_SECONDS)
    assert f"Timed out after 55 minutes: {B}: waiting for an instance" in model.deploy()
    assert (model.stopped, model.running) == ([], [A, C])
    assert {model.contents[version] for version in model.assigned.values()} == {"old"}
    assert model.passed < LIMIT_SECONDS + 1000


@pytest.mark.parametrize("broken", [[C], [B, C]])
@pytest.mark.parametrize("fault", ["unbootable", "unlaunchable"])
def test_nodes_that_their_template_keeps_down_are_repaired_first(model, broken, fault):
    for name in broken:
        getattr(model, fault).add(("old", name))
        model.kill(name)
    model.wait(600)
    assert model.deploy() is None
    assert (model.stopped, model.on) == ([name for name in NAMES if name not in broken], ["new"] * 3)


def test_a_peer_that_dies_during_the_update_returns_on_the_template_that_works(model):
    model.unbootable |= {("new", name) for name in NAMES}
    model.later(30, partial(model.kill, C, 60))
    assert model.deploy().startswith(A)
    assert (model.stopped, model.on) == ([A], ["old"] * 3)


def test_a_drain_waits_without_a_time_limit_and_the_node_takes_clients_again(tmp_path):
    model = Model(tmp_path)
    model.later(30, partial(model.kill, C, 100 * LIMIT_SECONDS))
    assert "Timed out" in model.deploy()
    model.wait(4 * LIMIT_SECONDS)
    assert [one.node for one in model.machines if one.is_healthy_target] == [A, B]
    assert (model.stopped, model.table.get(LOCK)) == ([], None)


def test_a_drain_that_nobody_renews_is_called_off(tmp_path):
    model = Model(tmp_path)
    model.paused_until[C] = model.passed + 1000
    assert model._lock(model.machines[0]).request_drain()
    model.wait(2000)
    assert (model.stopped, model.is_healthy, model.table.get(LOCK)) == ([], True, None)


def test_an_update_that_is_invoked_again_during_its_rollback_stops(tmp_path):
    model = Model(tmp_path)
    model.kill(B, 10 * LIMIT_SECONDS)
    model.status, event = UPDATE, model.event("Update", "2", 2)
    with pytest.raises(UnfinishedError):
        Replacement(event, model, model).run()
    model.status, model.assigned[B] = ROLLBACK, "3"
    with pytest.raises(RejectedError, match="canceled"):
        Replacement(event, model, model).run()
    assert model.assigned == {A: "1", B: "3", C: "1"}


def test_a_rollback_leaves_a_node_that_has_run_a_newer_series_on_its_template(tmp_path):
    model = Model(tmp_path)
    model.rabbitmq["old"] = "4.2.5"
    model.wait(60)
    model.unbootable.add(("new", B))
    assert model.deploy().startswith(B)
    assert (model.on, model.assigned[A], model.is_healthy) == (["new", "old", "old"], "2", True)


def test_a_rollback_that_starts_while_aws_throttles_still_repairs_the_node(model):
    model.unbootable.add(("new", A))
    model.status = UPDATE
    kind = "Create" if model.has_old_agents else "Update"
    assert model.request(kind, "2", 2).startswith(A)
    model.status, model.throttled_until = CLEANUP if model.has_old_agents else ROLLBACK, model.passed + 30
    assert model.request(*(("Delete", "2") if model.has_old_agents else ("Update", "3")), 2) is None
    assert (model.on, model.is_healthy) == (["old"] * 3, True)


def test_a_rollback_catches_an_instance_that_launches_just_before_its_group_is_restored(tmp_path):
    model = Model(tmp_path)
    restore, model.assigned[A] = model.update_auto_scaling_group, "2"
    assert model._lock(model.machines[0]).request_drain()

    def restore_late(**asked):
        model.wait(100 * (model.on == ["old"] * 3))
        restore(**asked)

    model.update_auto_scaling_group, model.status = restore_late, ROLLBACK
    assert model.request("Update", "3", 2) is None
    assert (model.stopped, model.on, model.is_healthy) == ([A, A], ["old"] * 3, True)


def test_a_request_is_withdrawn_when_a_peer_is_unhealthy_in_a_way_that_the_node_cannot_see(tmp_path):
    model = Model(tmp_path)
    model.later(30, lambda: model.table.put(f"node/{C}", {"owner": "i-other"}))
    assert model.deploy() is None
    assert model.stopped == [C, A, B]


def test_a_node_that_starts_a_newer_series_during_the_rollback_gets_its_template_back(tmp_path):
    model = Model(tmp_path)
    model.rabbitmq["old"] = "4.2.5"
    model.wait(60)
    model.later(130, model.cancel)
    assert model.deploy()
    assert (model.on, model.assigned[A]) == (["new", "old", "old"], "2")


def test_a_template_that_auto_scaling_rejects_costs_no_node(model):
    def reject(**_):
        raise client_error("ValidationError", "The image id does not exist")

    model.update_auto_scaling_group = reject
    assert "The image id does not exist" in model.deploy()
    assert model.stopped == []


def test_groups_that_are_not_in_this_stack_are_left_alone(model):
    def missing(**_):
        raise client_error("ValidationError")

    model.describe_stack_resource, model.status = missing, UPDATE
    assert model.request("Create", "2", 0) is None
    assert (model.stopped, set(model.assigned.values())) == ([], {"1"})


def random_fault(model, chance):
    node, seconds = chance.choice(NAMES), chance.choice([0, 20, 100, 400, 1000, 4000])
    until = lambda: model.passed + min(seconds, 1000)  # noqa: E731
    return chance.choice(
        [
            lambda: model.kill(node, seconds),
            lambda: model.paused_until.update({node: until()}),
            lambda: model.restart_agent(node),
            lambda: model.stop_broker(node),
            lambda: model.down_until.update({node: model.passed + seconds}),  # its next replacement is slow
            lambda: setattr(model, "crashes", chance.choice([1, 3])),
            lambda: setattr(model, "throttled_until", model.passed + 30),
            lambda: setattr(model, "stale_until", until()),
            model.cancel,
        ]
    )


@pytest.mark.parametrize("seed", range(SEEDS))
def test_the_rule_holds_and_the_cluster_heals_in_a_random_order_of_faults(seed, tmp_path):
    chance = random.Random(seed)
    model = BusyModel(tmp_path, old_agents=seed % 3 == 0, deregistration_wait=AWS_WAIT if seed % 2 else 60)
    if seed % 4 > 1 and not model.has_old_agents:
        model.flapping = Flapping(random.Random(seed), chance.choice(list(RHYTHMS)))
    if chance.random() < 0.5:
        chance.choice([model.unbootable, model.unlaunchable]).add(("new", chance.choice(NAMES)))
    for _ in range(chance.randint(1, 7)):
        model.later(chance.uniform(0, 900), random_fault(model, chance))
    failure = model.deploy()
    assert model.breaches == []
    assert failure or model.on == ["new"] * 3

    # Once the faults are over, the cluster heals by itself, and deploying a working template needs no manual step.
    model.unbootable, model.unlaunchable = set(), set()
    model.wait(1100)
    model.down_until, model.crashes, model.stale_until = dict.fromkeys(NAMES, 0), 0, 0
    model.paused_until = dict.fromkeys(NAMES, 0)
    model.wait(300)
    assert (model.breaches, model.is_healthy, model.table.get(LOCK)) == ([], True, None)
    assert model.passed - model.backed_up_at <= RPO_SECONDS
    assert model.deploy() is None
    model.wait(200)
    assert (model.breaches, model.on, model.is_healthy) == ([], ["new"] * 3, True)
    assert model.table.get(LOCK) is None
