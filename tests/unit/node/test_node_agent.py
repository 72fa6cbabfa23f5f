"""The agent: tasks that go on whatever happens to one of them, and that rest while they would be in the way."""

import itertools
from collections.abc import Callable
from typing import Any

import pytest

from rabbitmq_ec2.cluster import configuration
from rabbitmq_ec2.cluster.errors import Conflict
from rabbitmq_ec2.cluster.report import PUSH_EVERY_SECONDS, Reporter
from rabbitmq_ec2.node import agent
from rabbitmq_ec2.node.agent import TASKS, Task, repeat, rests
from rabbitmq_ec2.node.machine.services import BOOT, CONSUL, MOUNT, RABBITMQ
from rabbitmq_ec2.node.tasks.leave_cluster import LeaveCluster
from rabbitmq_ec2.node.tasks.report_health import ReportHealth
from rabbitmq_ec2.node.tasks.stand_down import StandDown
from rabbitmq_ec2.node.tasks.start_services import StartServices
from tests.unit.node.fakes import THROTTLED, DynamoDB, ManualClock, client_error
from tests.unit.node.test_node_departure import Scene
from tests.unit.node.world import ME, NODE, World, set_mounted

NO_ACTION = client_error("ValidationError", "No active Lifecycle Action found with instance ID i-me")


class Stop(BaseException):
    """Ends a task's endless loop."""


def go_on(world: World, effect: Callable[[], Any], seconds: float, **task: Any) -> None:
    """Repeat a task for a while."""

    def stop() -> None:
        raise Stop

    world.clock.later(seconds, stop)
    with pytest.raises(Stop):
        repeat(world.host(), Task("names", 1, lambda _: effect, **task))


# -- tasks ------------------------------------------------------------------------------------------------------------


def test_a_task_goes_on_after_any_error(world: World, caplog: pytest.LogCaptureFixture) -> None:
    errors = iter([THROTTLED, OSError("no route"), ValueError("a mistake of ours")])
    done = []

    def task() -> None:
        for error in errors:
            raise error
        done.append(world.clock.passed)

    go_on(world, task, 100)
    assert len(done) > 10
    assert "names: no route" in caplog.text
    assert "names: unexpected error" in caplog.text


def test_a_task_that_needs_a_login_rests_before_the_first_boot_has_stored_it(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    go_on(world, world.host().broker, 10)
    assert caplog.text == ""


def test_the_same_error_is_logged_once_a_minute(world: World, caplog: pytest.LogCaptureFixture) -> None:
    def task() -> None:
        raise OSError("no route")

    go_on(world, task, 150)
    assert caplog.text.count("names: no route") == 3


def test_tasks_rest_while_the_node_stops_but_the_lifecycle_and_the_audit_trail_go_on(world: World) -> None:
    host = world.host()
    names = {task.name for task in TASKS}

    def running() -> set[str]:
        return {task.name for task in TASKS if not rests(host, task)}

    assert running() == names
    host.leaving.set()
    resting = {"services", "rebuild", "split", "broker", "instance", "message backup", "streams", "file locks"}
    assert running() == names - resting
    host.stopping.set()
    assert running() == {"lifecycle", "logins"}


def test_every_task_can_be_made_and_done_on_a_host_that_has_not_booted(world: World) -> None:
    for task in TASKS:
        go_on(world, task.effect(world.host()), 3)


def test_an_agent_that_cannot_start_says_why_and_systemd_tries_again(
    world: World, caplog: pytest.LogCaptureFixture
) -> None:
    world.paths.instance_file.unlink()
    assert agent.agent(world.paths) == 1
    assert "the agent cannot start" in caplog.text
    assert configuration.REMEDY in caplog.text


# -- leaving -----------------------------------------------------------------------------------------------------------

STATE = "autoscaling/target-lifecycle-state"


@pytest.fixture
def scene(world: World) -> Scene:
    """A node that is told to end."""
    world.metadata.values[STATE] = "Terminated"
    return Scene(world)


def test_an_instance_in_service_stays(scene: Scene) -> None:
    scene.world.metadata.values[STATE] = "InService"
    LeaveCluster(scene.host)()
    assert scene.done == []
    assert not scene.host.leaving.is_set()


def test_an_instance_that_is_to_end_leaves_and_then_completes_the_hook(scene: Scene) -> None:
    leave = LeaveCluster(scene.host)
    leave()
    done = scene.done
    assert "drain" in done
    assert scene.owner is None
    assert scene.world.hook_calls()[-1] == "complete_lifecycle_action terminate"
    leave()
    assert scene.done == done


@pytest.mark.parametrize("error", [THROTTLED, NO_ACTION])
def test_a_completion_that_fails_is_tried_again_without_leaving_twice(error: Exception, scene: Scene) -> None:
    scene.world.autoscaling.errors = [error, error]
    go_on(scene.world, LeaveCluster(scene.host), 10)
    assert scene.done.count("drain") == 1
    assert scene.world.hook_calls() == ["complete_lifecycle_action terminate"]


def test_a_departure_cut_off_by_an_error_begins_again(scene: Scene) -> None:
    errors = iter([THROTTLED])

    def stumble(_: str) -> None:
        for error in errors:
            raise error

    scene.world.dynamodb.before = stumble
    go_on(scene.world, LeaveCluster(scene.host), 10)
    assert scene.done[:4] == ["stop boot", "stop boot", "deregister", "drain"]


def test_metadata_that_falls_silent_does_not_call_a_departure_off(scene: Scene) -> None:
    leave = LeaveCluster(scene.host)
    scene.world.autoscaling.errors = [THROTTLED]
    with pytest.raises(type(THROTTLED)):
        leave()
    scene.world.metadata.values.clear()
    leave()
    assert scene.world.hook_calls() == ["complete_lifecycle_action terminate"]


# -- services ----------------------------------------------------------------------------------------------------------


class Watch:
    """The task `services` of a host that has booted."""

    def __init__(self, world: World) -> None:
        self.world, self.start = world, StartServices(world.host())
        world.systemd.states |= {BOOT: "active", CONSUL: "active", RABBITMQ: "active"}

    def look(self, times: int) -> list[tuple[str, str]]:
        """What systemd was told in all."""
        for _ in range(times):
            self.start()
            self.world.clock.sleep(10)
        return self.world.systemd.asked


@pytest.fixture
def watch(world: World) -> Watch:
    return Watch(world)


@pytest.mark.parametrize("unit", [CONSUL, RABBITMQ])
@pytest.mark.parametrize("state", ["inactive", "failed"])
def test_a_service_that_was_ended_comes_back_through_the_boot(unit: str, state: str, watch: Watch) -> None:
    watch.world.systemd.states[unit] = state
    assert watch.look(2) == []
    assert watch.look(1) == [("restart", BOOT)]


def test_a_restart_by_hand_is_not_interfered_with(watch: Watch) -> None:
    for state in ("inactive", "active", "inactive", "activating", "inactive", "deactivating"):
        watch.world.systemd.states[RABBITMQ] = state
        assert watch.look(1) == []


@pytest.mark.parametrize("state", ["activating", "failed", "inactive"])
def test_a_boot_that_goes_on_or_refused_has_the_last_word(state: str, watch: Watch) -> None:
    watch.world.systemd.states |= {BOOT: state, RABBITMQ: "inactive", CONSUL: "inactive"}
    assert watch.look(10) == []


def test_a_systemd_that_does_not_answer_starts_nothing(watch: Watch) -> None:
    watch.world.programs.on("systemctl", code=None, output="timed out after 30 s")
    watch.look(10)
    assert watch.world.programs.ran("systemctl", "restart") == []


# -- ownership ---------------------------------------------------------------------------------------------------------


def test_who_lost_the_node_stands_down_and_goes_back_to_the_fence(world: World) -> None:
    set_mounted(world.paths)
    world.dynamodb.put(f"node/{NODE}", owner="i-another")
    StandDown(world.host())()
    first, *stopped, last = world.systemd.asked
    assert (first, last) == (("stop", BOOT), ("restart", BOOT))
    assert stopped[:2] == [("stop", RABBITMQ), ("stop", CONSUL)]
    assert ("stop", MOUNT) in stopped


@pytest.mark.parametrize(
    ("mounted", "item"),
    [(True, {"owner": ME}), (True, {"released_at": "x"}), (False, {"owner": "i-another"})],
)
def test_who_still_is_the_node_or_has_not_begun_goes_on(mounted: bool, item: dict[str, str], world: World) -> None:
    set_mounted(world.paths, mounted)
    world.dynamodb.put(f"node/{NODE}", **item)
    StandDown(world.host())()
    assert world.systemd.asked == []


def test_a_table_that_does_not_answer_proves_nothing(world: World) -> None:
    set_mounted(world.paths)
    stand_down = StandDown(world.host())

    def fail(_: str) -> None:
        raise THROTTLED

    world.dynamodb.before = fail
    with pytest.raises(type(THROTTLED)):
        stand_down()
    assert world.systemd.asked == []


# -- report ------------------------------------------------------------------------------------------------------------


def test_a_wait_is_stored_when_its_reason_is_new_and_then_twice_a_minute(
    dynamodb: DynamoDB, clock: ManualClock
) -> None:
    stored: list[str] = []
    dynamodb.before = stored.append
    report = Reporter(dynamodb.table, "boot/x", ME, clock)
    for reason in ["a"] * 10 + ["b"] * 10:
        report.waiting(reason)
        clock.sleep(1)
    assert len(stored) == 2
    for _ in range(61):
        report.waiting("b")
        clock.sleep(1)
    assert len(stored) == 2 + 60 // int(PUSH_EVERY_SECONDS)


def test_a_note_is_kept_once(dynamodb: DynamoDB, clock: ManualClock) -> None:
    report = Reporter(dynamodb.table, "boot/x", ME, clock)
    report.note("without the plugin")
    report.note("without the plugin")
    report.ready()
    assert dynamodb.item("boot/x")["notes"] == ["without the plugin"]


@pytest.mark.parametrize(
    ("outcomes", "is_failing"),
    [
        ([OSError("no")], True),
        ([KeyError("no")], True),
        ([OSError("no"), False], True),
        ([OSError("no"), None], False),
        ([Conflict("no")], False),
    ],
)
def test_a_task_that_keeps_failing_is_reported_until_it_succeeds(world, outcomes, is_failing):
    host, upcoming, seen = world.host(), itertools.cycle(outcomes), []

    def effect():
        outcome = next(upcoming) if world.clock.passed < 300 else None
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def look():
        ReportHealth(host)()
        seen.append(list(world.dynamodb.item(f"health/{NODE}")["failing_tasks"]))
        if len(seen) == 3:
            raise Stop

    for seconds in (50, 200, 400):
        world.clock.later(seconds, look)
    with pytest.raises(Stop):
        repeat(host, Task("names", 1, lambda _: effect))
    assert seen == [[], ["names"] * is_failing, []]
