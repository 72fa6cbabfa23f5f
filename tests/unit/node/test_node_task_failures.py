"""However an agent task fails, the time for which it has failed reaches the metric of its alarm."""

import itertools

import pytest

from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.node.agent import TASKS, Task, repeat
from tests.unit.node.test_node_agent import Stop
from tests.unit.node.world import World

HALF_HOUR = 1800


def after(world: World, seconds: float, task: Task):
    """A new agent's failing tasks after `seconds`, and the value of its metric."""
    host, seen = world.host(), []

    def look():
        seen.extend((host.failing_tasks, host.task_failures.longest_seconds()))
        raise Stop

    world.clock.later(seconds, look)
    with pytest.raises(Stop):
        repeat(host, task)
    return seen


def broken(*_):
    raise OSError("no route")


def test_an_hourly_task_is_retried_so_that_its_failure_counts_within_half_an_hour(world):
    failing, seconds = after(world, HALF_HOUR, Task("certificates", 3600, lambda _: broken))
    assert failing == {"certificates": "no route"}
    assert seconds >= HALF_HOUR - 60


def test_one_failure_of_an_hourly_task_is_not_reported_and_it_returns_to_its_schedule(world):
    calls = []

    def effect():
        calls.append(None)
        if len(calls) == 1:
            broken()

    assert after(world, HALF_HOUR, Task("certificates", 3600, lambda _: effect)) == [{}, 0]
    assert len(calls) == 2


@pytest.mark.parametrize(("limit", "hangs"), [({}, True), ({"longest_seconds": 7200}, False)])
def test_a_call_that_does_not_return_fails_from_its_beginning(world, limit, hangs):
    def effect():
        while True:
            world.clock.sleep(1)

    failing, seconds = after(world, HALF_HOUR, Task("names", 1, lambda _: effect, **limit))
    assert ("has not returned" in failing.get("names", ""), seconds) == (hangs, HALF_HOUR * hangs)


def test_a_task_that_cannot_even_be_made_fails(world):
    assert after(world, HALF_HOUR, Task("names", 1, broken))[0] == {"names": "no route"}


@pytest.mark.parametrize("name", ["rejoin", "raft", "lost servers"])
def test_an_error_that_a_task_tolerates_counts_once_it_outlasts_a_boot(world, name):
    [task] = [task for task in TASKS if task.name == name]
    assert after(world, 600, task) == [{}, 0]
    failing, seconds = after(world, HALF_HOUR - 600, task)
    assert list(failing) == [name]
    assert seconds >= HALF_HOUR - 60


def test_a_boot_may_tolerate_errors_too(world):
    failures = world.host().task_failures
    failures.tolerate(Unreachable("Consul is starting"))
    assert failures.lasting() == {}


def test_restarts_of_the_agent_do_not_hide_a_failure_and_success_ends_it(world):
    for _ in range(30):
        _, seconds = after(world, 60, Task("names", 1, lambda _: broken))
    assert seconds >= HALF_HOUR - 60
    assert after(world, 5, Task("names", 1, lambda _: lambda: None)) == [{}, 0]
    assert world.host().failing_tasks == {}


@pytest.mark.parametrize("content", ["", "[]", '{"names": {}}'])
def test_a_damaged_record_does_not_stop_the_agent(world, content):
    world.paths.run.mkdir(parents=True, exist_ok=True)
    world.paths.task_failures.write_text(content)
    assert after(world, 200, Task("names", 1, lambda _: broken))[0] == {"names": "no route"}


def test_a_failure_that_is_never_repeated_ends(world):
    calls = itertools.count()
    task = Task("declarations", 10, lambda _: lambda: broken() if next(calls) < 30 else False)
    assert after(world, 600, task)[1] == 290
    assert after(world, HALF_HOUR, task) == [{}, 0]
