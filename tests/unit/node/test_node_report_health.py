"""What a node tells people far away about its file system, Consul and versions."""

import sys
from typing import Any

import pytest

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.node.crash_loop import CrashLoop
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.tasks.report_health import ReportHealth
from tests.unit.node.world import ME, NODE, World, set_mounted


def told(world: World) -> dict[str, Any]:
    ReportHealth(world.boot().host)()
    return world.dynamodb.item(f"health/{NODE}")


@pytest.fixture(autouse=True)
def _mounted(world: World) -> None:
    set_mounted(world.paths)
    world.programs.on(sys.executable, output="2.5")


def test_a_healthy_node_tells_its_latency_its_consul_and_its_versions(world: World) -> None:
    world.loopback.on("GET /v1/status/leader", "10.77.1.5:8300")
    world.loopback.on("GET /v1/status/peers", ["10.77.1.5:8300", "10.77.2.5:8300"])
    world.loopback.on("GET /v1/agent/self", {"Config": {"Version": "1.8.7"}})
    world.loopback.on("GET /api/overview", {"rabbitmq_version": "4.3.6", "erlang_version": "29.1.1"})
    applications = [{"name": "rabbit", "version": "4.3.6"}]
    applications.append({"name": "rabbitmq_delayed_message_exchange", "version": "4.0.2"})
    world.loopback.on(f"GET /api/nodes/rabbit%40{NODE}", {"applications": applications})
    assert told(world) == {
        "id": f"health/{NODE}",
        "instance_id": ME,
        "updated_at": world.clock.stamp(),
        "drains_on_request": True,
        "skips_crashed_queues": True,
        "skips_hung_queues": True,
        "starts_rebuilds": True,
        "crash_loop": "",
        "failing_tasks": {},
        "probe": {"state": "pending"},
        "storage": "EFS",
        "volume": {},
        "mounted": True,
        "write_ms": 2.5,
        "consul": {"leader": "10.77.1.5:8300", "peers": ["10.77.1.5:8300", "10.77.2.5:8300"]},
        "versions": {"consul": "1.8.7", "rabbitmq": "4.3.6", "erlang": "29.1.1", "delayed_plugin": "4.0.2"},
    }


def test_a_node_without_consul_broker_or_mount_says_so_instead_of_nothing(world: World) -> None:
    set_mounted(world.paths, False)
    item = told(world)
    assert item["mounted"] is False
    assert "write_ms" not in item
    assert item["versions"] == {}
    assert "error" in item["consul"]


def test_a_file_system_that_takes_no_write_is_told_with_its_reason(world: World) -> None:
    world.programs.on(sys.executable, code=1, output="OSError: [Errno 30] Read-only file system")
    assert "Read-only file system" in told(world)["write_error"]


def test_a_login_that_is_not_there_yet_is_no_error(world: World) -> None:
    ReportHealth(world.host())()
    assert world.dynamodb.item(f"health/{NODE}")["versions"] == {}


def test_what_stays_the_same_is_stored_twice_a_minute_and_a_change_at_once(world: World) -> None:
    report, stored = ReportHealth(world.boot().host), set[str]()
    for _ in range(12):
        report()
        stored.add(world.dynamodb.item(f"health/{NODE}")["updated_at"])
        world.clock.sleep(5)
    assert len(stored) == 2
    report()
    world.clock.sleep(5)
    set_mounted(world.paths, False)
    world.programs.on(sys.executable, code=None)
    report()
    assert world.dynamodb.item(f"health/{NODE}")["mounted"] is False


def test_the_reason_is_the_last_line_of_what_the_probe_said(world: World) -> None:
    world.programs.react(sys.executable, reaction=lambda _: Result(1, "Traceback:\n  line 1\nOSError: full"))
    assert told(world)["write_error"].endswith("OSError: full")


def test_a_change_of_the_probe_is_reported_at_once(world):
    host = world.boot().host
    report = ReportHealth(host)
    report()
    host.probe = {"state": "failing", "function": "confirms", "error": "no confirm"}
    report()
    assert world.dynamodb.item(f"health/{NODE}")["probe"] == host.probe


@pytest.mark.parametrize(
    ("restarts", "is_loop"),
    [
        ([0, 1, 2], True),
        ([0, None, 1, None, 2], True),
        ([7, 8, 8, 8], False),
        ([0, 1, *[None] * 7, 2, 3], False),
        ([0, 5, 0, 1], False),
        ([0, 5, None], False),
    ],
)
def test_only_a_broker_that_keeps_restarting_is_in_a_crash_loop(world, restarts, is_loop):
    """`restarts` is systemd's count every 10 s, or None while the broker answers."""
    loop = CrashLoop(world.host().services, world.clock)
    world.systemd.states[RABBITMQ] = "activating"
    world.systemd.printed[RABBITMQ] = "error: bad header"

    for count in restarts:
        world.systemd.restarts[RABBITMQ] = count
        found = loop.check(answers=count is None)
        world.clock.sleep(10)

    assert found == ("error: bad header" if is_loop else "")


def test_a_crash_is_explained_by_its_cause_and_not_by_its_supervisors(world):
    cause = 'exception exit: {unknown_wal_file_format,<<"garb">>,97}'
    lines = (cause, "errorContext: start_error", "exception exit: {{{shutdown,", "errorContext: child_terminated")
    world.systemd.printed[RABBITMQ] = "\n".join(f"[error] <0.1.0>     {line}" for line in lines)
    assert world.host().services.crash_reason(RABBITMQ) == cause
