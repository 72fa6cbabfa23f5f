"""Both ends of what cannot move get one wave, and the waves of a migration under way keep their numbers."""

import pytest

from rabbitmq_ec2.migration.plan.numbering import current_plan, keep_plan
from tests.unit.migration.fake_side import queue
from tests.unit.migration.test_checks import World

APART = [["billing"], ["shop"]]
TOGETHER = [["billing", "shop"]]


def world_with(kind):
    world = World()
    lists = world.source.lists
    lists["bindings"] = [world.binding]
    if kind == "stream":
        lists["queues"][0]["type"] = "stream"
        return world

    reader = "billing" if kind == "subscriber" else "shop"
    lists["queues"].append(queue("own", exclusive=True))
    lists["consumers"].append({"queue": queue("own"), "channel_details": {"connection_name": f"{reader}-address"}})
    if kind == "subscriber":
        lists["bindings"].append({**world.binding, "destination": "own"})
    return world


def plan(world):
    return [list(wave.services) for wave in current_plan(*world.sheet())]


@pytest.mark.parametrize("kind", ["stream", "subscriber", "reply queue"])
def test_both_ends_get_one_wave_and_a_finding(kind):
    world = world_with(kind)
    [finding] = world.findings()
    assert plan(world) == TOGETHER
    assert kind in finding.what
    assert "Wave 1 has both ends (billing, shop)" in finding.remedy
    assert world.target.calls == []


def test_the_plan_stays_when_the_subscriber_has_left_the_source():
    world = world_with("subscriber")
    keep_plan(*world.sheet())
    world.source.lists["queues"].pop()
    keep_plan(*world.sheet())
    assert plan(world) == TOGETHER


@pytest.mark.parametrize("entry", ["federation", "battery 1", "shovels"])
def test_a_migration_that_0_8_began_keeps_its_waves(entry):
    world = world_with("stream")
    world.target.lists["global-parameters/migration"] = {"value": {entry: "2020-01-01T00:00:00+00:00"}}
    keep_plan(*world.sheet())
    assert plan(world) == APART


def test_the_sheets_numbers_win_and_preflight_says_what_they_separate():
    world = world_with("stream")
    world.services["billing"]["wave"] = 1
    [finding] = world.findings()
    assert plan(world) == APART
    assert "billing in wave 1, shop in wave 2: give both ends the same `wave`" in finding.remedy


def test_preflight_takes_one_view_of_the_source_because_each_costs_seconds_on_a_large_one():
    world, paths = World(), []
    answer = world.source.request

    def request(method, path, **more):
        paths.append(path)
        return answer(method, path, **more)

    world.source.request = request
    assert world.findings() == []
    assert paths.count("/api/consumers") == 1
