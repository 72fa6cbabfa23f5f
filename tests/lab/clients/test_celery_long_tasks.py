"""Long tasks with the settings of docs/celery.md. The consumer timeout and the heartbeat are scaled down to seconds."""

import psutil
import pytest

from tests.lab.clients.team import Team, blocks, celery_recipe, one_broker
from tests.lab.clients.test_celery_recipes import ONE, UNLIMITED, Shop, installed

pytestmark = pytest.mark.lab

TIMEOUT_SECONDS = 10
SLOW = {"celery": ("shop.slow", {})}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with one_broker(tmp_path_factory.mktemp("broker"), cluster=47) as broker:
        yield broker


@pytest.fixture
def team(broker, tmp_path_factory):
    with Team(broker, tmp_path_factory.mktemp("celery")) as team:
        yield team


def shorten_the_timeout(team):
    """The broker's default, which a policy overrides."""
    change = "application:set_env(rabbit, consumer_timeout, {})."
    team.broker.evaluate(change.format(1000 * TIMEOUT_SECONDS))
    team.callback(team.broker.evaluate, change.format(1_800_000))


def test_a_backlog_of_long_tasks_runs_once(team):
    shorten_the_timeout(team)
    shop = Shop(team, "shop", celery_recipe(), SLOW, TASK_SECONDS="4")
    shop.start_workers()
    team.expect_end(shop.send("backlog", *[(0, None)] * 8), {})


@pytest.mark.drill
def test_an_old_producers_countdown_that_outlasts_the_usual_timeout_cancels_no_worker(team):
    shorten_the_timeout(team)
    team.deploy(*blocks("Change a running application", "yaml", "celery"))
    old, new = Shop(team, "old", "", ONE), Shop(team, "new", celery_recipe(late=False) + UNLIMITED, ONE)
    new.start_workers()

    pending = old.send("pending", *[(0, 3 * TIMEOUT_SECONDS)] * 20)
    behind = new.send("behind", (0, None))
    team.expect(team.attempts, behind, seconds=2 * TIMEOUT_SECONDS)
    team.expect_end(pending + behind, {})
    assert "Basic.cancel" not in team.log()


HEARTBEAT = 5
"""Seconds. A green pool notices SIGTERM after 2 s without a frame, and the broker sends two heartbeats in this time."""


@pytest.mark.drill
@pytest.mark.parametrize(
    ("pool", "heartbeat", "repeats"),
    [
        ("prefork", HEARTBEAT, False),
        ("gevent", HEARTBEAT, False),
        ("eventlet", HEARTBEAT, False),
        ("threads", HEARTBEAT, True),
        ("threads", 0, False),
        ("solo", HEARTBEAT, True),
        ("solo", 0, False),
    ],
)
def test_a_warm_shutdown_finishes_a_task_that_outlasts_the_heartbeat(team, tmp_path, pool, heartbeat, repeats):
    variables = installed("gevent==26.9.0", tmp_path) if pool == "gevent" else {}
    settings = celery_recipe() + f"broker_heartbeat = {heartbeat}\n"
    shop = Shop(team, "shop", settings, SLOW, TASK_SECONDS="20", **variables)
    shop.start_workers("-c", "1", pool=pool)
    team.expect(team.attempts, shop.send("running", (0, None)))

    [namespace] = shop.workers
    [worker] = psutil.Process(namespace.pid).children()
    worker.terminate()
    team.expect(lambda: "finished shop-running-celery-0" in team.log(), True)

    if pool != "eventlet":  # which can hang after it has acknowledged the task
        namespace.wait(60)
    team.expect(team.messages, {"celery": 1} if repeats else {}, seconds=10)
