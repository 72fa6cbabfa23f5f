"""Whatever one virtual host holds, the agent's passes and the commands work for another. On plain brokers.

`SEEDS=1,2,3` selects other objects. tests/lab/test_isolation.py runs the agent itself, backups and a drain.
"""

import json
import os
import time
from dataclasses import replace
from decimal import Decimal

import pika
import pytest
import yaml
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations, VirtualHost
from rabbitmq_ec2.cluster.health import CatchUp, crashed_queues, incomplete_queues, short_of_members
from rabbitmq_ec2.lab.images.debian import OLD_DEBIAN
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.node.reconcile.topology import Topology
from rabbitmq_ec2.node.tasks.grow_streams import GROW
from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from rabbitmq_ec2.operations.status.queue_warnings import queue_warnings
from rabbitmq_ec2.operations.status.unlistable import unlistable_warnings
from tests.lab.dead_letters.test_held_dead_letters import declare_blocked
from tests.lab.migration_rehearsal import side_of
from tests.lab.odd_objects import LATIN_1, UNLISTABLE, Field, OddObjects, sized, typed_fields
from tests.lab.support.brokers import AMQP, API, broker_image, broker_version, plain_brokers
from tests.lab.test_rotation import until

pytestmark = [pytest.mark.lab, pytest.mark.drill, pytest.mark.expects_crash(*UNLISTABLE)]

SEEDS = [int(seed) for seed in os.environ.get("SEEDS", "1,2").split(",")]
ATTEMPTS = 120

QUEUES = Queues(1_000_000, 1024**3, 20, 1_050_000)

TEAM = VirtualHost(
    "a team",
    "quorum",
    QUEUES,
    exchanges={"events": {"type": "topic", "durable": True, "arguments": {}}},
    queues={"work": {"durable": True, "arguments": {}}},
    bindings=[
        {"source": "events", "destination_type": "queue", "destination": "work", "routing_key": "#", "arguments": {}}
    ],
)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("new"), 3, cluster=7) as found:
        yield found


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    image = ensure_image(cache_directory(), OLD_DEBIAN)
    with plain_brokers(image, tmp_path_factory.mktemp("old"), 1, plugins=(), cluster=8) as found:
        yield found


@pytest.fixture(autouse=True)
def _empty_afterwards(cluster, source):
    yield
    for brokers in (cluster, source):
        for vhost in {one["name"] for one in brokers.api("GET", "vhosts?disable_stats=true")} - {"/"}:
            api(brokers).change("DELETE", f"vhosts/{vhost}", None, timeout=120)


def api(brokers):
    return broker_at(f"http://127.0.0.1:{brokers.port(API)}", Credentials("guest", "guest"))


def odd_objects(seed, brokers):
    return OddObjects(seed, pika.ConnectionParameters("127.0.0.1", brokers.port(AMQP), "odd"), api(brokers))


def agent_pass(brokers, **vhosts):
    run = Run(api(brokers), Declarations(QUEUES, vhosts))
    topology = Topology(run.declared)
    topology.read(run)
    topology.apply(run, "vhosts")
    ReconcileLimits().hold(run)
    topology.apply(run, "exchanges", "queues", "bindings")
    return run.problems


def critical(broker):
    return {(item["virtual_host"], item["name"]) for item in broker.quorum_critical()}


def command(*arguments, codes=(0,)):
    done = CliRunner().invoke(app, list(map(str, arguments)), catch_exceptions=False)
    assert done.exit_code in codes, done.output
    return done.stdout


def write_sheet(directory, source, target):
    services = {"app": {"owner": "team", "vhost": "calm", "consumes": ["work"], "idempotent": True}}
    sides = {"source": side_of(source, directory), "target": side_of(target, directory)}
    (sheet := directory / "migration.yaml").write_text(yaml.safe_dump(sides | {"services": services}))
    return sheet


def assert_drafts(brokers, directory):
    side = side_of(brokers, directory)
    login = ("--user", "guest", "--password-file", side["password_file"])
    text = command("draft-teams", side["management"], *login, "--topology")
    assert yaml.safe_load(text)["virtual_hosts"]["calm"]["definitions"]["bindings"]
    assert r"queue latin in odd: caf\\xe9 is not UTF-8" in text


@pytest.mark.parametrize("seed", SEEDS)
def test_the_agent_the_drain_check_and_status_work_beside_any_objects(cluster, seed, tmp_path):
    broker = api(cluster)
    assert agent_pass(cluster, odd=TEAM) == []
    with odd_objects(seed, cluster) as odd:
        odd.fill(ATTEMPTS)
        assert len(odd.accepted) > 5, odd.accepted

        assert {problem.vhost for problem in agent_pass(cluster, odd=TEAM, calm=TEAM)} <= {"odd"}
        assert broker.is_bound("calm", "events", "work")
        assert broker.has("operator-policies/calm/quorum-queues")

        for number in (1, 2, 3):
            broker.grow(f"b{number}@localhost")
        until(lambda: not short_of_members(broker, broker.quorum_queues(), 3), 60)
        catch_up = CatchUp()
        until(lambda: not catch_up.behind(broker, broker.quorum_queues()), 60)
        assert ("calm", "work") in broker.quorum_statuses()
        assert "work" not in broker.without_leader("b1@localhost", all_run=True)
        until(
            lambda: cluster.evaluate(GROW) == "0" and critical(broker) <= crashed_queues(broker.quorum_statuses()), 90
        )
        assert not incomplete_queues(broker.replicated_queues()[1], 3)

        assert broker.delayed_messages()[0] >= 0
        assert not [line for line in queue_warnings(broker) if " in odd" not in line]
        assert all(" in odd" in line or "more objects" in line for line in unlistable_warnings(broker))
        assert_drafts(cluster, tmp_path)


@pytest.mark.expects_crash(process="request_process|cowboy_stream_h", reason="too_long")  # before 4.4.2
def test_queues_get_their_replicas_although_one_has_a_very_long_name(cluster):
    broker, names = api(cluster), {"a", "m" * 255, "z"}
    cluster.api("PUT", "vhosts/calm", {})
    with cluster.channel(vhost="calm") as channel:
        for name in names:
            arguments = {"x-quorum-initial-group-size": 1, "x-queue-leader-locator": "client-local"}
            channel.queue_declare(name, durable=True, arguments=arguments)

    def lacking():
        queues = [queue for queue in broker.quorum_queues() if queue.vhost == "calm"]
        return {queue.name for queue in queues if "b2@localhost" not in queue.members}

    assert lacking() == names
    broker.grow("b2@localhost")
    until(lambda: not lacking(), 10)


def test_a_crashed_queue_is_known_and_can_be_deleted(cluster):
    broker = api(cluster)
    agent_pass(cluster, odd=TEAM)
    with odd_objects(0, cluster) as odd:
        odd.crash("doomed", cluster.evaluate)
        until(lambda: crashed_queues(broker.quorum_statuses()) == critical(broker) == {("odd", "doomed")}, 90)
        until(lambda: not CatchUp().behind(broker, broker.quorum_queues()), 30)
    broker.change("DELETE", "queues/odd/doomed", None, timeout=90)
    assert not critical(broker)


def test_status_names_each_object_that_breaks_a_listing(cluster):
    names = ["queue deep in odd", "bindings of exchange amq.match in odd", "connection 127.0.0.1:"]
    names += [r"policy caf\xe9 in odd", r"operator policy caf\xe9 in odd"]
    if broker_version() < (4, 3, 9):  # later ones refuse such a queue, and list such an argument in base64
        names += [r"queue caf\xe9 in odd", "queue latin in odd", "exchange latin in odd"]
        names += ["binding amq.headers -> queue latin (key '') in odd", "consumer of queue latin in odd"]
    agent_pass(cluster, odd=TEAM)
    with odd_objects(0, cluster) as odd:
        odd.fill(0)
        until(lambda: all(name in "\n".join(unlistable_warnings(api(cluster))) for name in names), 30)
        assert len(unlistable_warnings(api(cluster))) == len(names)


# The source has no plugin to store a decimal in a stream.
@pytest.mark.expects_crash(
    process="rabbit_(channel|fifo_dlx_worker|amqqueue_process)|ra_server_proc",
    reason=r"mc_amqpl,from_091, \[decimal",
    loops=True,
)
@pytest.mark.parametrize("seed", SEEDS)
def test_a_virtual_host_migrates_beside_any_objects(source, cluster, seed, tmp_path):
    assert agent_pass(source, odd=TEAM, calm=TEAM) == []
    sheet = ("--sheet", write_sheet(tmp_path, source, cluster))
    with odd_objects(seed, source) as odd:
        odd.fill(ATTEMPTS)
        copied = json.loads(command("migrate", "topology", *sheet, "--yes", "--json", codes=(1, 4)))
        assert api(cluster).is_bound("calm", "events", "work")
        assert r"queue latin in odd: caf\xe9 is not UTF-8" in copied["manual"]
        assert all(" in odd" in text for text in (*copied["manual"], *copied["refused"]))

        findings = json.loads(command("migrate", "preflight", *sheet, "--json", codes=(1, 6)))["findings"]
        assert {one["severity"] for one in findings if "cannot be copied" in one["what"]} == {"note"}
        assert "app" in command("migrate", "plan", *sheet)
        command("migrate", "status", *sheet)
        assert "app (wave 1)" in command("migrate", "verify", *sheet, codes=(1,))
        side = side_of(source, tmp_path)
        options = [word for key, value in side.items() for word in (f"--{key.replace('_', '-')}", value)]
        command("migrate", "init", *options, "--target-env", "x", "--minutes", 0, "--sheet", tmp_path / "new.yaml")
        assert_drafts(source, tmp_path)


def test_migrate_keeps_a_bindings_types_or_names_it(source, cluster, tmp_path):
    exact = {"text": "é", "flag": True, "long": Field(b"l" + bytes(8))}
    same_routing = {"integer": 1, "bytes": sized(b"x", b"text")}
    other_routing = {"binary": sized(b"x", LATIN_1), "void": None, "list": [1], "table": {"k": 1}}
    other_routing["decimal"] = Decimal("1.5")
    agent_pass(source, calm=TEAM)
    topology = ("migrate", "topology", "--sheet", write_sheet(tmp_path, source, cluster), "--json")

    def bind(brokers, values, method="queue_bind"):
        with typed_fields(), brokers.channel(vhost="calm") as channel:
            for name, value in values.items():
                getattr(channel, method)("work", "amq.headers", name, {"k": value})

    def named(texts):
        return {name for name in exact | same_routing | other_routing if any(f"('{name}' " in text for text in texts)}

    bind(source, exact | same_routing | other_routing)
    copied = json.loads(command(*topology, "--yes", codes=(1,)))
    assert (named(copied["manual"]), named(copied["notes"])) == (set(other_routing), set(same_routing))
    with typed_fields(), cluster.channel(vhost="calm") as channel:
        for value in (exact | same_routing).values():
            channel.basic_publish("amq.headers", "", b"", pika.BasicProperties(headers={"k": value}), mandatory=True)
    bind(cluster, exact, "queue_unbind")
    left = api(cluster).get("exchanges/calm/amq.headers/bindings/source")
    assert {binding["routing_key"] for binding in left} == set(same_routing)

    bind(cluster, exact | same_routing | other_routing)
    again = json.loads(command(*topology))
    assert (again["missing"], again["manual"], named(again["notes"])) == ([], [], set())


def test_a_stream_gets_its_replicas_one_at_a_time_and_keeps_its_messages(cluster):
    agent_pass(cluster, calm=replace(TEAM, queues={}, bindings=[]))
    with cluster.channel(vhost="calm") as channel:
        for name, size in (("small", 10), ("large", 10_000)):
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "stream", "x-initial-cluster-size": 1})
            for _ in range(20):
                channel.basic_publish("", name, bytes(size))

    def grow():
        cluster.evaluate("Limit = 100000," + GROW.partition(",")[2])
        time.sleep(1)
        return {stream.name: len(stream.members) for stream in api(cluster).replicated_queues()[1]}

    assert [grow(), grow()] == [{"small": 2, "large": 1}, {"small": 3, "large": 1}]
    for number in (1, 2, 3):  # a consumer reads its own node's replica
        with cluster.channel(number, vhost="calm") as channel:
            channel.basic_qos(prefetch_count=100)
            deliveries = channel.consume("small", arguments={"x-stream-offset": "first"}, inactivity_timeout=10)
            assert [next(deliveries)[2] for _ in range(20)] == [bytes(10)] * 20


def test_status_warns_about_a_small_queue_that_dead_letters_fill(cluster):
    agent_pass(cluster, calm=TEAM)
    with cluster.channel(vhost="calm") as channel:
        declare_blocked(channel)
        for name, limit in {"few": {"x-max-length": 4}, "tiny": {"x-max-length-bytes": 40}, "roomy": {}}.items():
            arguments = {
                "x-dead-letter-exchange": "blocked",
                "x-message-ttl": 0,
                "x-overflow": "reject-publish",
            } | limit
            channel.queue_declare(name, durable=True, arguments=arguments)
            for _ in range(4):
                channel.basic_publish("", name, bytes(10))

    def warnings():
        return [line for line in queue_warnings(api(cluster)) if "dead letters" in line]

    until(lambda: sum("are waiting" in line for line in warnings()) >= 3, 60)
    fill = ", and take 100% of this queue's limit"
    assert [line.partition(". ")[0] for line in warnings()] == [
        f"queue {name} in calm: 4 dead letters are waiting{more}"
        for name, more in {"few": fill, "roomy": "", "tiny": fill}.items()
    ]
