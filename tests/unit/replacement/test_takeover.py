"""No node is drained onto peers that serve less than it does, and some node may always go."""

import random
from functools import partial
from itertools import product

import pytest

from rabbitmq_ec2.cluster.lock import LOCK
from rabbitmq_ec2.cluster.probe import FUNCTIONS
from rabbitmq_ec2.cluster.takeover import objection
from tests.unit.replacement.flapping import AWS_WAIT, RHYTHMS, Flapping
from tests.unit.replacement.model import NAMES, A, B, C, Model


def failing(function):
    return {"state": "failing", "function": function, "error": "x"}


@pytest.fixture
def model(tmp_path):
    made = Model(tmp_path)
    yield made
    assert made.breaches == []


def test_whatever_the_results_some_node_may_go_but_no_passing_one_while_a_peer_fails():
    results = [{}, {"state": "off"}, {"state": "passing"}, *map(failing, (*FUNCTIONS, "of a later release"))]
    for chosen in product(results, repeat=3):
        probes = dict(zip(NAMES, chosen, strict=True))
        free = {name for name in NAMES if not objection(name, probes)}
        assert free
        assert free <= ({name for name in NAMES if "function" in probes[name]} or set(NAMES))


def test_the_node_that_serves_least_goes_first_and_a_fault_on_all_can_be_fixed(model):
    model.broken = {("old", A): "delayed delivery", ("old", B): "dead-lettering", ("old", C): "logins"}
    model.wait(60)
    assert model.deploy() is None
    assert model.stopped == [C, B, A]


def test_a_deployment_that_does_not_fix_the_fault_still_ends(model):
    model.broken = dict.fromkeys(product(("old", "new"), NAMES), "confirms")
    model.wait(60)
    assert model.deploy() is None


def test_a_deployment_that_breaks_the_service_stops_at_the_first_node(model):
    model.broken = {("new", name): "dead-lettering" for name in NAMES}
    assert f"{A} cannot take over" in model.deploy()
    assert (model.stopped, model.on) == ([A, A], ["old"] * 3)


def test_a_request_gives_way_to_a_peer_that_begins_to_fail(model):
    model.later(20, partial(model.broken.update, {("old", C): "confirms"}))
    assert model.deploy() is None
    assert (model.stopped, model.table.get(LOCK)) == ([C, A, B], None)
    assert model.deregistered == [A, C, A, B]


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("rhythm", RHYTHMS)
def test_a_fault_that_comes_and_goes_on_all_nodes_changes_no_order_and_withdraws_no_drain(tmp_path, rhythm, seed):
    model = Model(tmp_path, deregistration_wait=AWS_WAIT)
    model.flapping = Flapping(random.Random(seed), rhythm)
    model.wait(100)
    assert model.deploy() is None
    assert (model.deregistered, model.stopped, model.breaches) == (NAMES, NAMES, [])


@pytest.mark.parametrize("seed", range(3))
def test_a_node_with_a_fault_of_its_own_still_goes_first_under_such_a_fault(tmp_path, seed):
    model = Model(tmp_path, deregistration_wait=AWS_WAIT)
    model.flapping, model.broken = Flapping(random.Random(seed), "minutes"), {("old", C): "logins"}
    model.wait(100)
    assert model.deploy() is None
    assert (model.deregistered, model.breaches) == ([C, A, B], [])
