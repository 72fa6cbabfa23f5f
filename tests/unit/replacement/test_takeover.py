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

PENDING = {"state": "pending"}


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


def report(model, results, *, after):
    """Has the old instances of some nodes repeat their `results`, each for 40 s."""
    usual, start = model._probe, model.passed + after

    def probe(machine):
        if machine.version != "1" or machine.node not in results or model.passed < start:
            return usual(machine)
        cycle = results[machine.node]
        return cycle[int(model.passed - start) // 40 % len(cycle)]

    model._probe = probe


@pytest.mark.parametrize("after", [60, 200, 280])
@pytest.mark.parametrize("results", [[failing("logins")], [failing("logins"), PENDING]], ids=["steady", "unsteady"])
def test_the_only_working_node_takes_clients_again_within_150_seconds(tmp_path, after, results):
    model, registered = Model(tmp_path, deregistration_wait=AWS_WAIT), []
    [working] = [one for one in model.machines if one.node == A]
    report(model, {B: results, C: results}, after=after)
    for seconds in (0, 150, 250):
        model.later(after + seconds, lambda: registered.append(working.is_registered))
    assert model.deploy() is None
    assert (registered, model.stopped, model.breaches) == ([False, True, True], [B, C, A], [])


@pytest.mark.parametrize("after", [0, 200], ids=["before the deployment", "during a drain"])
@pytest.mark.parametrize("results", [[PENDING], [PENDING, *[failing("confirms")] * 5]], ids=["always", "or failing"])
def test_a_node_whose_probe_stays_pending_goes_first(tmp_path, after, results):
    model = Model(tmp_path, deregistration_wait=AWS_WAIT)
    report(model, {C: results}, after=after)
    model.wait(60)
    assert model.deploy() is None
    assert (model.stopped, model.breaches) == ([C, A, B], [])


@pytest.mark.parametrize("seed", range(3))
def test_a_node_whose_probe_stays_pending_also_goes_first_under_a_flapping_fault(tmp_path, seed):
    model = Model(tmp_path, deregistration_wait=AWS_WAIT)
    model.flapping = Flapping(random.Random(seed), "minutes")
    report(model, {C: [PENDING]}, after=0)
    model.wait(100)
    assert model.deploy() is None
    assert (model.stopped, model.breaches) == ([C, A, B], [])


def test_no_node_stops_while_two_probes_stay_pending_and_the_third_node_serves(model):
    report(model, {B: [PENDING], C: [PENDING]}, after=40)
    registered = []
    model.later(190, lambda: registered.extend(one.node for one in model.machines if one.is_registered))
    assert "has no result yet" in model.deploy()
    assert (model.deregistered, registered, model.stopped) == ([A], NAMES, [])
