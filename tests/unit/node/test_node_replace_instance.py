"""An instance whose EFS is dead is given up, and only while the others are well."""

import logging
import sys
from typing import Any

import pytest

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.lock import MaintenanceLock
from rabbitmq_ec2.node.host import DEAD_STORAGE_SECONDS
from rabbitmq_ec2.node.tasks.replace_instance import ReplaceInstance
from rabbitmq_ec2.node.tasks.report_health import ReportHealth
from tests.unit.node.world import ME, PEERS, World, set_mounted

WELL: dict[str, Any] = {"instance_id": "i-peer", "mounted": True, "write_ms": 3, "versions": {"rabbitmq": "4.3.6"}}


class Host:
    """A host whose writes to EFS fail when it is told so, and two peers that report every 30 s."""

    def __init__(self, world: World) -> None:
        self.world, self.fails, self.silent = world, True, False
        self.peers = {peer: dict(WELL) for peer in PEERS}
        set_mounted(world.paths)
        world.programs.react(
            sys.executable, reaction=lambda _: Result(124, "no answer") if self.fails else Result(0, "2.5")
        )
        host = world.boot().host
        self.report, self.replace = ReportHealth(host), ReplaceInstance(host)

    def pass_time(self, seconds: float) -> list[Any]:
        """Returns what Auto Scaling was told in all."""
        for _ in range(int(seconds / 5)):
            if not self.silent:
                for peer, told in self.peers.items():
                    self.world.dynamodb.put(f"health/{peer}", updated_at=self.world.clock.stamp(), **told)
            self.report()
            self.replace()
            self.world.clock.sleep(5)
        return self.world.autoscaling.calls


@pytest.fixture
def host(world: World) -> Host:
    return Host(world)


def test_a_dead_file_system_is_told_to_auto_scaling_after_five_minutes(host: Host) -> None:
    assert host.pass_time(DEAD_STORAGE_SECONDS) == []
    told = {"InstanceId": ME, "HealthStatus": "Unhealthy", "ShouldRespectGracePeriod": False}
    assert host.pass_time(40)[0] == ("set_instance_health", told)


def test_one_that_comes_back_in_time_is_not(host: Host) -> None:
    assert host.pass_time(DEAD_STORAGE_SECONDS - 10) == []
    host.fails = False
    host.pass_time(40)
    host.fails = True
    assert host.pass_time(DEAD_STORAGE_SECONDS - 10) == []


def test_a_host_without_the_mount_boots_or_leaves_and_is_not_judged(host: Host) -> None:
    host.pass_time(DEAD_STORAGE_SECONDS - 10)
    set_mounted(host.world.paths, False)
    assert host.pass_time(DEAD_STORAGE_SECONDS) == []
    set_mounted(host.world.paths)
    assert host.pass_time(DEAD_STORAGE_SECONDS - 10) == []


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"write_ms": None, "write_error": "no answer"}, "cannot write to EFS either"),
        ({"versions": {}}, "does not run RabbitMQ"),
    ],
)
def test_a_cluster_that_needs_the_node_keeps_it(
    change: dict[str, Any], reason: str, host: Host, caplog: pytest.LogCaptureFixture
) -> None:
    peer = PEERS[1]
    host.peers[peer] = {name: value for name, value in {**WELL, **change}.items() if value is not None}
    with caplog.at_level(logging.WARNING):
        assert host.pass_time(2 * DEAD_STORAGE_SECONDS) == []
    [said] = [record.getMessage() for record in caplog.records if "EFS has failed" in record.getMessage()]
    assert said.endswith(f"not replacing this instance, because {peer} {reason}")
    host.peers[peer] = dict(WELL)
    assert len(host.pass_time(10)) >= 1


def test_a_peer_that_is_not_heard_of_may_be_dead(host: Host) -> None:
    host.pass_time(DEAD_STORAGE_SECONDS - 100)
    host.silent = True
    assert host.pass_time(DEAD_STORAGE_SECONDS) == []


def test_another_nodes_lock_neither_delays_the_replacement_nor_is_touched(host: Host, world: World) -> None:
    other = MaintenanceLock(world.dynamodb.table, PEERS[0], "i-other", world.clock)
    assert other.acquire("a roll")
    held = other.read()
    assert len(host.pass_time(DEAD_STORAGE_SECONDS + 40)) >= 1
    assert other.read() == held
