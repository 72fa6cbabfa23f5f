"""Messages survive a destination that refuses them, consumers that return unannounced, and an upgrade of the tool."""

import time
from urllib.parse import quote

import pytest
import requests

from rabbitmq_ec2.cluster.migration_plugins import PLUGINS
from rabbitmq_ec2.lab.images.debian import OLD_DEBIAN
from rabbitmq_ec2.migration.cli.switch_commands import open_sheet
from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.shovel.renewal import COMPONENT, Renewal
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.operations.errors import ExitCode
from tests.lab.migration.migration_team import Team, until
from tests.lab.support.brokers import API, broker_image, plain_brokers
from tests.lab.support.resource_alarms import resource_alarm
from tests.releases import check_out

pytestmark = [
    pytest.mark.lab,
    # A shovel restarts when it is refused, and its AMQP client can fail when it is stopped during a delivery.
    pytest.mark.expects_crash(
        process="rabbit_shovel", reason="shutdown, ?restart|PRECONDITION_FAILED|noproc", loops=True
    ),
    pytest.mark.expects_crash(
        process="amqp_gen_consumer",
        reason="unexpected_delivery_and_no_default_consumer|reached_max_restart_intensity",
        loops=True,
    ),
]

RELEASE_0_8 = "111420d1"
DEFAULT_SIZE = 16 * 2**20


@pytest.fixture(scope="module")
def clusters(tmp_path_factory):
    """On the source's RabbitMQ 4.0, every requeue counts toward the delivery limit."""
    old = broker_image(OLD_DEBIAN)
    with (
        plain_brokers(old, tmp_path_factory.mktemp("source"), 1, plugins=(), cluster=71) as source,
        plain_brokers(
            broker_image(), tmp_path_factory.mktemp("target"), 1, plugins=(NAME, *PLUGINS), cluster=73
        ) as new,
    ):
        new.api("PUT", "cluster-name", {"name": "new"})
        yield source, new


@pytest.fixture
def team(clusters, tmp_path):
    with Team(*clusters, tmp_path) as created:
        yield created


def limit_size(side, size):
    side.evaluate(
        f"application:set_env(rabbit, max_message_size, {size}), persistent_term:put(max_message_size, {size})."
    )


@pytest.mark.parametrize("direction", ["forward", pytest.param("back", marks=pytest.mark.drill)])
def test_refused_messages_wait_and_status_says_why(team, direction):
    origin, destination = (team.source, team.target) if direction == "forward" else (team.target, team.source)
    limit = {"pattern": "large", "apply-to": "queues", "priority": 5, "definition": {"delivery-limit": 1}}
    for kind in ("policies", "operator-policies"):
        origin.api("PUT", f"{kind}/{team.vhost}/strict", limit)
    bound = {"pattern": "full", "apply-to": "queues", "definition": {"max-length": 20, "overflow": "reject-publish"}}
    destination.api("PUT", f"policies/{team.vhost}/bound", bound)
    limit_size(destination, 1000)
    team.callback(limit_size, destination, DEFAULT_SIZE)

    team.declare("large")
    team.declare("full")
    team.write_sheet(["large", "full"])
    team.await_statistics()
    if direction == "back":
        team.migrate("back", "1", "--absent", "large", "--absent", "full")

    team.publish(origin, "large", range(10))
    team.publish(origin, "large", [10], size=2000)
    team.publish(origin, "large", range(11, 20))
    team.publish(destination, "full", range(20))
    team.publish(origin, "full", range(20, 200))
    large = team.consume(destination, "large")
    full = team.consume(destination, "full")
    team.await_consumers(destination, "large", "full")
    team.migrate("shovel", "on", "--once", codes=(1,))

    time.sleep(10)  # several reconnections, and far more nacks than the default limit of 20
    reasons = ("message size 2000 is larger", "queue is full (max-length 20)", "lifts that queue's delivery limit")
    until(lambda: all(map(team.migrate("status").__contains__, reasons)))

    # The messages before the large one have left, so they are not sent again on each reconnection.
    until(lambda: origin.api("GET", f"queues/{team.vhost}/large")["messages"] <= 10)

    limit_size(destination, DEFAULT_SIZE)
    assert full.receive(range(200)) == list(range(200))
    large.receive(range(20))

    team.migrate(*(("shovel", "on") if direction == "forward" else ("abort",)))
    assert team.temporary_objects() == []


def test_consumers_return_while_no_command_runs_and_abort_brings_back_the_rest(team):
    team.declare("single", single_active_consumer=True)
    team.declare("sole", queue_type="classic")
    team.declare("parked", delivery_limit=5)
    team.declare("history", queue_type="stream")
    for queue in ("single", "sole", "parked", "history"):
        team.publish(team.source, queue, range(5))
    team.write_sheet(["single", "sole"], shovel_despite_limit=["parked"])
    moved = [team.consume(team.target, queue) for queue in ("single", "sole")]
    team.await_statistics()
    team.await_consumers(team.target, "single", "sole")
    team.migrate("shovel", "on", "--once", codes=(1,))
    until(lambda: team.state(team.target, "parked").message_count == 5)

    for consumer in moved:
        assert consumer.receive(range(5)) == list(range(5))
        consumer.stop()
    until(lambda: not any(team.state(team.source, queue).consumer_count for queue in ("single", "sole")))

    team.publish(team.source, "single", [5])
    restarted = team.consume(team.target, "single")
    assert restarted.receive([5]) == [5]
    restarted.stop()

    team.publish(team.target, "single", [6])
    team.consume(team.source, "sole", exclusive=True)
    returned = team.consume(team.source, "single")
    team.source.api("DELETE", f"queues/{team.vhost}/parked")
    assert "5 messages stay on the target in parked" in team.migrate("abort", codes=(1,))

    team.declare("parked", delivery_limit=5)
    assert "safe" in team.migrate("abort")
    assert returned.receive([6]) == [6]
    assert team.state(team.source, "parked").message_count == 5
    assert team.temporary_objects() == []


@pytest.mark.parametrize("kind", ["classic", pytest.param("quorum", marks=pytest.mark.drill)])
def test_a_busy_shovel_that_pauses_or_is_removed_repeats_no_message(team, kind):
    team.declare("busy", queue_type=kind)
    team.write_sheet(["busy"])
    worker = team.consume(team.target, "busy")
    team.await_statistics()
    team.migrate("run")

    def await_shovels(count):
        until(lambda: team.state(team.source, "busy").consumer_count == count)

    await_shovels(1)
    with team.publishing(team.source, "busy") as published:
        worker.stop()
        await_shovels(0)
        worker = team.consume(team.target, "busy")
        await_shovels(1)
        team.migrate("shovel", "off", "--now")

    team.migrate("shovel", "on")
    assert worker.receive(published) == published


def start_shovel(team, direction):
    """Leaves a shovel for the queue `work`, and returns the consumer at its destination."""
    origin, destination = (team.source, team.target) if direction == "forward" else (team.target, team.source)
    team.write_sheet(["work"])
    worker = team.consume(destination, "work")
    team.await_statistics()
    team.await_consumers(destination, "work")
    team.migrate(*(("run",) if direction == "forward" else ("back", "1")))
    until(lambda: team.state(origin, "work").consumer_count == 1)
    return worker


@pytest.mark.parametrize(
    ("direction", "resource"), [("forward", "memory"), pytest.param("back", "disk", marks=pytest.mark.drill)]
)
def test_a_shovel_empties_the_side_that_has_an_alarm(team, direction, resource):
    origin = team.source if direction == "forward" else team.target
    team.declare("work")
    team.publish(origin, "work", range(300))

    with resource_alarm(origin, resource):
        worker = start_shovel(team, direction)
        assert worker.receive(range(300)) == list(range(300))
        team.migrate("shovel", "off", "--now")
        assert team.state(origin, "work").message_count == 0


@pytest.mark.drill
@pytest.mark.parametrize(("direction", "resource"), [("forward", "disk"), ("back", "memory")])
def test_a_shovel_adds_nothing_to_the_side_that_has_an_alarm(team, direction, resource):
    origin, destination = (team.source, team.target) if direction == "forward" else (team.target, team.source)
    team.declare("work")
    team.publish(destination, "work", range(50))

    # `migrate back` returns only once the queue is empty, so only the forward shovel starts during the alarm.
    worker = start_shovel(team, direction) if direction == "back" else None
    with resource_alarm(destination, resource):
        team.publish(origin, "work", range(50, 350))
        worker = worker or start_shovel(team, direction)
        assert worker.receive(range(50)) == list(range(50))
        until(lambda: "alarm at the destination blocks it" in team.migrate("status"))

        # A command asked it to drain, and was killed before it could delete it. It resumes after 10 s.
        team.target.api("POST", "migration-shovels", {"vhost": team.vhost, "name": f"migration {direction} work"})
        time.sleep(13)
        assert worker.receive([]) == list(range(50))

    assert worker.receive(range(350)) == list(range(350))
    team.migrate("shovel", "off", "--now")


@pytest.mark.drill
@pytest.mark.parametrize("direction", ["forward", "back"])
def test_a_shovel_that_is_removed_while_an_alarm_blocks_it_loses_nothing(team, direction):
    origin, destination = (team.source, team.target) if direction == "forward" else (team.target, team.source)
    team.declare("work")
    worker = start_shovel(team, direction)

    with resource_alarm(destination):
        team.publish(origin, "work", range(300))
        team.migrate("shovel", "off", "--now")
        assert worker.receive([]) == []
        until(lambda: team.state(origin, "work").message_count == 300)


@pytest.mark.drill
def test_a_drained_shovel_that_nobody_removes_continues(team):
    team.declare("work")
    worker = start_shovel(team, "forward")

    team.target.api("POST", "migration-shovels", {"vhost": team.vhost, "name": "migration forward work"})
    team.publish(team.source, "work", range(5))
    assert worker.receive([]) == []
    assert worker.receive(range(5)) == list(range(5))
    team.migrate("shovel", "off", "--now")


def test_a_shovel_back_pauses_for_a_consumer_that_moves_while_no_command_runs(team):
    team.declare("work")
    team.write_sheet(["work"])
    unmoved = team.consume(team.source, "work")
    team.await_statistics()
    team.migrate("back", "1")
    team.publish(team.target, "work", [0])
    assert unmoved.receive([0]) == [0]
    unmoved.stop()

    moved = team.consume(team.target, "work")
    until(lambda: team.state(team.target, "work").consumer_count == 1)
    team.publish(team.target, "work", range(1, 50))
    assert moved.receive(range(1, 50)) == list(range(1, 50))

    # A quorum queue lists an unacknowledged basic.get as a consumer, which must not keep the shovel paused.
    team.publish(team.target, "work", [50, 51])
    with team.target.channel(vhost=team.vhost) as channel:
        assert int(channel.basic_get("work")[2]) == 51
        moved.stop()
        assert team.consume(team.source, "work").receive([50]) == [50]
    team.migrate("shovel", "off", "--now")


@pytest.mark.drill
def test_a_scheduled_drain_leaves_a_rollback_alone_until_the_service_moves_again(team):
    team.declare("nightly")
    team.write_sheet(["nightly"])
    team.await_statistics()
    team.migrate("back", "1", "--absent", "nightly")

    team.publish(team.source, "nightly", range(20))
    assert "returning to the source: nightly" in team.migrate("shovel", "on", "--once", codes=(1,))
    team.publish(team.target, "nightly", range(20, 40))
    returned = team.consume(team.source, "nightly")
    assert returned.receive(range(40)) == list(range(40))
    returned.stop()

    until(lambda: not team.source.api("GET", f"consumers/{team.vhost}"))
    team.publish(team.source, "nightly", range(40, 60))
    team.migrate("run", "--absent", "nightly")
    team.migrate("shovel", "on")
    assert team.consume(team.target, "nightly").receive(range(40, 60)) == list(range(40, 60))
    assert team.temporary_objects() == []


@pytest.mark.drill
def test_a_fixed_delivery_limit_costs_no_message(team):
    limit_size(team.target, 1000)
    team.callback(limit_size, team.target, DEFAULT_SIZE)
    team.declare("strict", delivery_limit=2)
    team.publish(team.source, "strict", [0], size=2000)
    worker = team.consume(team.target, "strict")
    team.write_sheet(["strict"])
    team.await_statistics()
    assert "shovel_despite_limit" in team.migrate("run")

    team.write_sheet(["strict"], shovel_despite_limit=["strict"])
    team.migrate("run")
    time.sleep(10)  # reconnections would have used up the limit
    assert "shovel off --queue strict" in team.migrate("status")

    limit_size(team.target, DEFAULT_SIZE)
    assert "no failed shovel" in team.migrate("shovel", "off", "--queue", "other", codes=(ExitCode.REFUSED,))
    team.migrate("shovel", "off", "--queue", "strict")
    team.migrate("run")
    assert worker.receive([0]) == [0]
    team.migrate("shovel", "on")


@pytest.mark.parametrize("ending", ["finish", pytest.param("abort", marks=pytest.mark.drill)])
@pytest.mark.not_in_qualify
def test_a_migration_that_release_0_8_began_can_end(team, tmp_path, ending):
    released = check_out(RELEASE_0_8, tmp_path / "released")
    for queue in ("work", "parked"):
        team.declare(queue)
        team.publish(team.source, queue, range(5))
    team.declare("history", queue_type="stream")
    team.publish(team.source, "history", range(5))
    team.write_sheet(["work"])

    worker = team.consume(team.target, "work")
    team.migrate("federate", "on", project=released)
    team.await_statistics()
    until(lambda: "3 shovels" in team.migrate("shovel", "on", "--once", codes=(1,), project=released))
    worker.receive(range(5))
    until(lambda: team.state(team.target, "parked").message_count == 5)

    if ending == "finish":
        team.migrate("run", "--yes")
        team.publish(team.source, "parked", [5])
        team.migrate("shovel", "on")
        team.migrate("federate", "off")
        assert "stream history" in team.migrate("verify")
    else:
        worker.stop()
        team.consume(team.source, "work")
        team.publish(team.target, "parked", [5])
        team.migrate("abort")

    parked = team.consume(team.target if ending == "finish" else team.source, "parked")
    assert parked.receive(range(6)) == list(range(6))
    assert parked.keys[5] == "order.new"
    assert team.temporary_objects() == []


def test_the_target_keeps_an_expiring_classic_queue_alive_until_the_renewal_stops(team, tmp_path):
    queues = ["abandoned", "deleted", "kept"]
    team.write_sheet(queues)
    migration, sides = open_sheet(tmp_path / "migration.yaml")
    consumers = []
    for name in (*queues, "unlisted"):
        team.declare(name, queue_type="classic", expires=6000)
        consumers.append(team.consume(team.source, name))
        if name != "abandoned":
            team.consume(team.target, name)

    def existing():
        return [queue["name"] for queue in team.source.api("GET", f"queues/{team.vhost}")]

    renewal = Renewal(sides)
    renewal.start(migration, look(sides.source))
    team.migrate("shovel", "off", "--now")
    assert renewal.warnings(migration, look(sides.source)) == []

    for consumer in consumers:
        consumer.stop()
    team.source.api("DELETE", f"queues/{team.vhost}/deleted")
    team.publish(team.source, "kept", range(5))
    until(lambda: existing() == ["kept"])
    time.sleep(3)
    assert team.state(team.source, "kept").message_count == 5

    renewal.stop()
    until(lambda: not existing())
    assert renewal.leftovers() == []


def test_another_team_can_neither_read_a_renewal_nor_set_one(team, tmp_path):
    team.write_sheet(["q"])
    team.declare("q", queue_type="classic", expires=600_000)
    migration, sides = open_sheet(tmp_path / "migration.yaml")
    Renewal(sides).start(migration, look(sides.source))
    team.callback(Renewal(sides).stop)
    [stored] = team.target.api("GET", f"parameters/{COMPONENT}")

    team.target.api("PUT", "users/other", {"password": "other", "tags": "policymaker"})
    team.callback(team.target.api, "DELETE", "users/other")
    team.target.api("PUT", "permissions/%2F/other", dict.fromkeys(("configure", "write", "read"), ".*"))

    def ask(method, path, body=None):
        url = f"http://127.0.0.1:{team.target.port(API, 1)}/api/{path}"
        return requests.request(method, url, json=body, auth=("other", "other"), timeout=30)

    for path in ("global-parameters", "parameters", f"parameters/{COMPONENT}"):
        answer = ask("GET", path)
        assert answer.ok
        assert "renewal" not in answer.text

    path = f"parameters/{COMPONENT}/{team.vhost}/{quote(stored['name'])}"
    assert team.target.api("GET", path) == stored
    assert ask("GET", path).status_code == 404
    assert "only an administrator" in ask("PUT", f"parameters/{COMPONENT}/%2F/own", {"value": stored["value"]}).text
