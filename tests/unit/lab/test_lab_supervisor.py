"""The supervisor makes hosts, directories and proxy follow what the emulated AWS says."""

import threading
import time
from dataclasses import replace
from typing import Any

import pytest

from rabbitmq_ec2.lab import firewall
from rabbitmq_ec2.lab.emulator.emulator import AccessPoint
from rabbitmq_ec2.lab.load_balancers.configuration import HealthCheck, Listener, LoadBalancer, Target, TargetGroup
from rabbitmq_ec2.lab.load_balancers.health import TargetHealth
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.lab.system import LabError
from tests.unit.lab.fakes import MACHINE, FakeHost, FakeLab


@pytest.fixture
def lab(paths: LabPaths, monkeypatch: pytest.MonkeyPatch) -> FakeLab:
    return FakeLab(paths, monkeypatch)


def test_a_pending_instance_gets_a_host_whose_metadata_is_served_before_it_boots(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()
    assert lab.done == ["prepare i-0000000a", "serve i-0000000a", "boot i-0000000a"]
    assert lab.emulator.by_id[MACHINE.id].state == "running"
    spec = lab.hosts[MACHINE.id].spec
    assert (spec.address, spec.subnet, spec.az) == (MACHINE.address, MACHINE.subnet_cidr, "eu-west-1a")
    assert (spec.image, spec.layer, spec.efs) == (lab.files.image, lab.files.layer, lab.paths.efs)


def test_hosts_wait_for_their_image_and_say_so(lab: FakeLab) -> None:
    layer, lab.files.layer, lab.files.progress = lab.files.layer, None, "host image: package lists"
    lab.emulator.put(MACHINE)
    lab.rounds()
    assert lab.done == []
    assert lab.emulator.explained == {MACHINE.id: "host image: package lists"}
    lab.files.layer = layer
    lab.rounds()
    assert "boot i-0000000a" in lab.done


def test_hosts_wait_for_their_network(lab: FakeLab) -> None:
    lab.emulator.network = []
    lab.emulator.put(MACHINE)
    lab.rounds()
    assert (lab.done, lab.networks) == ([], [])
    lab.emulator.network = [("10.9.0.0/24", "eu-west-1a")]
    lab.rounds()
    assert lab.networks == [[("10.9.0.0/24", "eu-west-1a")]]
    assert "boot i-0000000a" in lab.done


def test_an_instance_that_shuts_down_is_terminated_when_its_host_has_stopped_and_not_before(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()
    lab.stopping.clear()
    lab.emulator.put(lab.emulator.by_id[MACHINE.id], state="shutting-down")
    lab.supervisor.step()
    lab.supervisor.step()
    assert lab.emulator.by_id[MACHINE.id].state == "shutting-down"
    lab.stopping.set()
    lab.settle()
    assert lab.emulator.by_id[MACHINE.id].state == "terminated"
    assert lab.done.count("stop i-0000000a") == 1
    assert lab.hosts == {}


def test_a_host_that_takes_long_to_stop_keeps_no_other_waiting(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()
    lab.stopping.clear()
    lab.emulator.put(lab.emulator.by_id[MACHINE.id], state="shutting-down")
    lab.emulator.put(replace(MACHINE, id="i-0000000b", name="node-b"))
    lab.supervisor.step()
    lab.supervisor._at_work["i-0000000b"].result(5)
    assert "boot i-0000000b" in lab.done
    assert "stop i-0000000a" not in lab.done
    lab.stopping.set()


def test_a_host_that_ends_by_itself_is_a_terminated_instance(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()
    lab.hosts[MACHINE.id].alive = False
    lab.rounds()
    assert lab.emulator.by_id[MACHINE.id].state == "terminated"
    assert lab.hosts == {}
    assert lab.done[-2:] == ["withdraw i-0000000a", "discard i-0000000a"]


def test_a_host_that_cannot_boot_ends_its_instance_and_leaves_nothing(lab: FakeLab) -> None:
    lab.boot_error = LabError("no space left")
    lab.emulator.put(MACHINE)
    lab.rounds()
    assert lab.emulator.by_id[MACHINE.id].state == "terminated"
    assert lab.hosts == {}
    assert "no space left" in lab.supervisor.problems["node-a"]
    assert lab.emulator.held == [("node-a", 5.0)]


def test_an_instance_whose_host_cannot_be_stopped_is_not_called_terminated(
    lab: FakeLab, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()

    def refuse(*_: object) -> None:
        raise LabError("busy")

    def refuse_and_note(*_: object) -> None:
        lab.done.append("busy")
        refuse()

    with monkeypatch.context() as patch:
        patch.setattr(FakeHost, "stop", refuse_and_note)
        patch.setattr(FakeHost, "discard", refuse)
        lab.emulator.put(lab.emulator.by_id[MACHINE.id], state="shutting-down")
        lab.rounds()
        assert lab.emulator.by_id[MACHINE.id].state == "shutting-down"
        assert "busy" in lab.supervisor.problems["node-a"]
        assert lab.done.count("busy") == 1  # the next attempt comes a second later
    lab.supervisor._not_before.clear()
    lab.rounds(1)
    assert lab.emulator.by_id[MACHINE.id].state == "terminated"
    assert lab.supervisor.problems == {}


@pytest.mark.linux
def test_a_surprise_in_the_middle_of_another_is_logged_and_the_node_is_replaced_all_the_same(
    lab: FakeLab, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    lab.boot_error = MemoryError("first")
    lab.emulator.put(MACHINE)

    def second(*_: object) -> None:
        raise RuntimeError("second")

    with monkeypatch.context() as patch:
        patch.setattr(FakeHost, "discard", second)
        lab.rounds(1)
    assert [str(r.exc_info[1]) for r in caplog.records if r.exc_info and r.exc_info[1]] == ["first", "second"]
    assert lab.supervisor.problems == {"node-a": "i-0000000a: first"}
    lab.boot_error = None
    lab.supervisor._not_before.clear()
    lab.rounds()
    assert lab.emulator.by_id[MACHINE.id].state == "terminated"  # and Auto Scaling launches the next one
    assert lab.supervisor.problems == {}


def test_a_host_whose_instance_is_unknown_is_removed(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()
    lab.emulator.by_id.clear()
    lab.rounds()
    assert lab.hosts == {}


def test_a_power_cut_takes_the_host_at_once_and_holds_its_replacement(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()
    lab.supervisor.kill(MACHINE.id, replace_after=45)
    assert lab.done[-3:] == ["withdraw i-0000000a", "power loss i-0000000a", "discard i-0000000a"]
    assert lab.emulator.by_id[MACHINE.id].state == "terminated"
    assert lab.emulator.held == [("node-a", 45)]
    with pytest.raises(LabError, match="not an instance with a host"):
        lab.supervisor.kill(MACHINE.id)


def test_a_power_cut_waits_for_whoever_works_on_the_host(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds()
    lab.stopping.clear()
    lab.emulator.put(lab.emulator.by_id[MACHINE.id], state="shutting-down")
    lab.supervisor.step()
    threading.Timer(0.2, lab.stopping.set).start()
    lab.supervisor.kill(MACHINE.id)
    assert "stop i-0000000a" in lab.done
    assert lab.emulator.by_id[MACHINE.id].state == "terminated"


def test_access_points_with_one_path_show_one_directory(lab: FakeLab) -> None:
    lab.emulator.points = [
        AccessPoint("fs-1", "fsap-1", "/nodes/a"),
        AccessPoint("fs-1", "fsap-2", "/nodes/b"),
        AccessPoint("fs-1", "fsap-3", "/nodes/a"),
    ]
    lab.rounds()
    (lab.paths.efs / "fs-1/fsap-1/file").write_text("kept")
    lab.rounds()
    assert (lab.paths.efs / "fs-1/fsap-3/file").read_text() == "kept"
    assert list((lab.paths.efs / "fs-1/fsap-2").iterdir()) == []
    assert [image.name for image in lab.images] == ["fs-1.root.nodes.a", "fs-1.root.nodes.b"]


def test_file_systems_are_told_what_they_may_move_when_it_changes(lab: FakeLab) -> None:
    said = lab.paths.efs_permitted("fs-1")
    lab.rounds(1)
    assert said.read_text() == "64.0"
    lab.emulator.permitted_throughput = lambda: {"fs-1": 96.0}
    lab.rounds(1)
    assert said.read_text() == "96.0"


def test_every_hosts_tunnels_are_looked_at_in_every_round(lab: FakeLab) -> None:
    lab.emulator.put(MACHINE)
    lab.rounds(2)
    lab.followed.clear()
    lab.rounds(2)
    assert lab.followed == [MACHINE.id] * 2


@pytest.mark.linux
def test_a_part_that_fails_is_reported_once_and_keeps_no_other_from_its_work(
    lab: FakeLab, caplog: pytest.LogCaptureFixture
) -> None:
    def broken() -> None:
        raise RuntimeError("out of order")

    lab.emulator.advance = broken
    lab.emulator.put(MACHINE)
    lab.rounds()
    assert "boot i-0000000a" in lab.done
    assert lab.supervisor.problems == {"auto scaling": "RuntimeError: out of order"}
    assert len([r for r in caplog.records if r.levelname == "ERROR" and r.exc_info is None]) == 1
    lab.emulator.advance = lambda: None
    lab.rounds()
    assert lab.supervisor.problems == {}


def _balancing(*targets: Target) -> tuple[Any, Any]:
    group = TargetGroup("amqp", "TCP", 5672, HealthCheck(), targets)
    return (LoadBalancer("nlb", "127.77.1.10", (Listener(5672, "TCP", "amqp"),)),), (group,)


def test_the_proxy_is_told_when_something_changed_and_only_then(lab: FakeLab) -> None:
    lab.emulator.balancing = _balancing()
    lab.rounds(4)
    assert len(lab.setups) == 1
    lab.emulator.balancing = _balancing(Target("i-0000000a", "10.9.0.9"))
    lab.rounds(4)
    assert [len(setup.target_groups[0].targets) for setup in lab.setups] == [0, 1]
    front = lab.setups[-1].front
    assert (front.address, front.emulator_port) == ("10.77.0.2", 4566)


def test_a_proxy_that_ended_or_refused_is_told_again(lab: FakeLab) -> None:
    lab.rounds(2)
    lab.proxy.running = False
    lab.rounds(1)
    assert len(lab.setups) == 2
    lab.proxy.running = True
    refused = iter([LabError("port taken"), None])

    def apply(setup: Any) -> None:
        lab.setups.append(setup)
        if (error := next(refused)) is not None:
            raise error

    lab.proxy.apply = apply
    lab.emulator.balancing = _balancing()
    lab.rounds(1)
    assert lab.supervisor.problems == {"load balancers": "port taken"}
    lab.rounds(1)
    assert lab.supervisor.problems == {}
    assert len(lab.setups) == 4


def test_a_proxy_that_refused_a_change_is_told_even_what_it_did_before(lab: FakeLab) -> None:
    lab.rounds(1)

    def refuse(_: Any) -> None:
        raise LabError("port taken")

    told, lab.proxy.apply = lab.proxy.apply, refuse
    lab.emulator.balancing = _balancing()
    lab.rounds(1)
    lab.proxy.apply, lab.emulator.balancing = told, ((), ())
    lab.rounds(1)
    assert [len(setup.balancers) for setup in lab.setups] == [0, 0]


def test_what_the_proxy_finds_out_about_targets_reaches_aws_and_the_status(lab: FakeLab) -> None:
    lab.emulator.balancing = _balancing(Target("i-0000000a", "10.9.0.9"))
    lab.checks.follow = lambda _: {"amqp": {"i-0000000a": TargetHealth("healthy", "HTTP 200")}}
    lab.rounds(1)
    assert [target.healthy for target in lab.setups[-1].target_groups[0].targets] == [True]
    lab.checks.follow = lambda _: {"amqp": {"i-0000000a": TargetHealth("unhealthy", "HTTP 503")}}
    lab.rounds(1)
    assert [target.healthy for target in lab.setups[-1].target_groups[0].targets] == [False]
    assert lab.emulator.health[-1] == {"amqp": {"i-0000000a": "unhealthy"}}
    (target,) = lab.supervisor.targets["i-0000000a"]
    assert (target.group, target.port, target.state) == ("amqp", 5672, "unhealthy")


def test_the_loop_ends_when_it_is_told_to(lab: FakeLab) -> None:
    stop = threading.Event()
    loop = threading.Thread(target=lab.supervisor.run, args=(stop,))
    lab.emulator.put(MACHINE)
    loop.start()
    deadline = time.monotonic() + 5
    while "boot i-0000000a" not in lab.done and time.monotonic() < deadline:
        time.sleep(0.01)
    stop.set()
    loop.join(2)
    assert not loop.is_alive()
    assert "boot i-0000000a" in lab.done


@pytest.mark.parametrize(("zone", "is_open", "mounts"), [("a", True, True), ("a", False, False), ("b", True, False)])
def test_a_mount_needs_a_reachable_mount_target_in_its_zone(lab, monkeypatch, zone, is_open, mounts):
    monkeypatch.setattr(firewall, "apply", lambda *_: None)
    monkeypatch.setattr(firewall, "passes", lambda *_: is_open)
    lab.emulator.topology = lambda: firewall.Topology(mount_targets={("fs-1", f"eu-west-1{zone}"): "198.18.0.9"})
    lab.emulator.efs_zone = lambda *_: "eu-west-1a"
    lab.emulator.efs_rights = lambda *_: (True, "ClientMount")
    lab.load = lab.find
    lab.emulator.put(MACHINE)
    lab.rounds()
    assert lab.supervisor._may_mount(MACHINE.id, {"file_system": "fs-1"})[0] == mounts


def test_no_host_starts_in_a_vpc_without_a_firewall(lab, monkeypatch):
    def refuse(*_):
        raise LabError("nft failed")

    monkeypatch.setattr(firewall, "apply", refuse)
    lab.emulator.topology = lambda: firewall.Topology(routers=("10.9.0.1",))
    lab.emulator.put(MACHINE)
    lab.rounds()
    assert (lab.done, lab.supervisor.problems) == ([], {"network": "nft failed"})
