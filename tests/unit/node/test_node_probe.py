"""When the agent probes, and when a failed check becomes a failing probe. tests/lab has the checks themselves."""

from dataclasses import replace

import pytest

from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.cluster.probe import STEP_SECONDS, ProbeError
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.tasks import probe_service
from rabbitmq_ec2.node.tasks.probe_service import ProbeService
from tests.unit.node.world import NODE, PEERS

VHOST, PERMISSIONS = f"/api/vhosts/{PROBE_VHOST}", f"/api/permissions/{PROBE_VHOST}/administrator"


class Probing:
    def __init__(self, world, monkeypatch):
        self.world, self.host = world, world.boot().host
        self.host.cluster = replace(self.host.cluster, amqp_over_tls=False)
        self.task, self.checks, self.error, self.seconds = ProbeService(self.host), 0, None, 0
        world.systemd.states[RABBITMQ] = "active"
        world.cluster_runs(NODE, *PEERS)
        for path in (VHOST, PERMISSIONS):
            world.loopback.on(f"GET {path}", {})
            world.loopback.on(f"PUT {path}", status=201)
        monkeypatch.setattr(probe_service, "probe", self._check)

    def _check(self, *_, **__):
        self.checks += 1
        if self.error:
            self.world.clock.sleep(self.seconds)
            raise self.error

    def states(self, seconds):
        found, end = set(), self.world.clock.passed + seconds
        while self.world.clock.passed < end:
            self.task()
            found.add(self.host.probe["state"])
            self.world.clock.sleep(5)
        return found


@pytest.fixture
def probing(world, monkeypatch):
    return Probing(world, monkeypatch)


def test_a_passing_node_checks_every_45_seconds_and_changes_nothing(probing, world):
    assert probing.states(450) == {"passing"}
    assert probing.checks == 10
    assert not [call for call in world.loopback.calls if not call.startswith("GET")]


@pytest.mark.parametrize("seconds", [0, STEP_SECONDS], ids=["refused", "hangs"])
def test_a_fault_just_after_a_pass_is_known_within_100_seconds_and_nothing_is_stopped(probing, world, seconds):
    probing.states(5)
    probing.error, probing.seconds = ProbeError("confirms", "no confirm"), seconds
    while probing.host.probe["state"] != "failing":
        probing.states(1)
    assert world.clock.passed <= 100
    assert probing.states(3600) == {"failing"}
    assert probing.host.probe == {"state": "failing", "function": "confirms", "error": "no confirm"}
    assert (world.systemd.asked, world.autoscaling.calls) == ([], [])
    probing.error = None
    assert probing.states(5) == {"passing"}


@pytest.mark.parametrize(("run_queue", "state"), [(1, "failing"), (60, "passing")])
def test_only_a_saturated_broker_passes_with_a_classic_queue(probing, world, monkeypatch, run_queue, state):
    def check(*_, classic=False, **__):
        if not classic:
            raise ProbeError("declarations", "cluster_not_formed")

    world.loopback.on(f"GET /api/nodes/rabbit%40{NODE}", {"run_queue": run_queue, "processors": 2})
    monkeypatch.setattr(probe_service, "probe", check)
    probing.states(60)
    assert probing.states(300) == {state}
    monkeypatch.setattr(probe_service, "probe", probing._check)
    probing.error = ProbeError("confirms", "no confirm")
    assert "failing" in probing.states(120)


def test_a_saturated_broker_without_classic_queues_passes_with_a_slow_quorum_queue(probing, world, monkeypatch):
    def check(*_, classic=False, seconds=STEP_SECONDS, **__):
        if classic:
            raise ProbeError("declarations", "the queue type is not enabled")
        if seconds < 30:
            raise ProbeError("confirms", "no confirm")

    probing.host.cluster = replace(probing.host.cluster, config={"queue_types.classic.enabled": "false"})
    world.loopback.on(f"GET /api/nodes/rabbit%40{NODE}", {"run_queue": 60, "processors": 2})
    monkeypatch.setattr(probe_service, "probe", check)
    assert probing.states(300) == {"passing"}


def test_short_failures_never_add_up(probing):
    for _ in range(5):
        probing.error = ProbeError("declarations", "timeout")
        assert "failing" not in probing.states(35)
        probing.error = None
        probing.states(50)


@pytest.mark.parametrize("cause", ["stopped", "minority"])
def test_a_broker_that_cannot_be_expected_to_serve_is_left_to_other_alarms(probing, world, cause):
    probing.states(5)
    probing.error = ProbeError("logins", "refused")
    if cause == "stopped":
        world.systemd.states[RABBITMQ] = "activating"
    else:
        world.cluster_runs(NODE)
    assert probing.states(600) == {"passing", "pending"}


def test_a_cluster_that_has_lost_one_node_is_still_probed(probing, world):
    world.cluster_runs(NODE, PEERS[0])
    probing.error = ProbeError("logins", "refused")
    assert "failing" in probing.states(60)


def test_a_refused_login_creates_what_is_missing(probing, world):
    probing.states(50)
    probing.error = ProbeError("logins", "NOT_ALLOWED")
    for path in (VHOST, PERMISSIONS):
        world.loopback.on(f"GET {path}", status=404)
    probing.states(50)
    assert {f"PUT {VHOST}", f"PUT {PERMISSIONS}"} <= set(world.loopback.calls)


def test_it_waits_until_no_agent_of_an_earlier_release_is_left(probing, world):
    world.peers_report()
    assert (probing.states(300), world.loopback.calls) == ({"off"}, [])
    for peer in PEERS:
        world.dynamodb.put(f"health/{peer}", probe={"state": "off"})
    assert "passing" in probing.states(50)


def test_it_is_off_if_the_broker_takes_no_passwords(probing):
    probing.host.cluster = replace(probing.host.cluster, config={"auth_mechanisms.1": "EXTERNAL"})
    assert probing.states(100) == {"off"}


def test_a_defect_in_the_probe_holds_back_no_drain(probing):
    probing.error = ValueError("a defect")
    with pytest.raises(ValueError, match="a defect"):
        probing.task()
    assert probing.host.probe == {"state": "off"}
