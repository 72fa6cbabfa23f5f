"""What `topology` and federation do between two real brokers."""

import pytest
from pika.exceptions import ConnectionClosedByBroker, NackError

from rabbitmq_ec2.migration.clusters.view import look
from rabbitmq_ec2.migration.definitions import topology
from rabbitmq_ec2.migration.draft_teams.draft import Draft
from rabbitmq_ec2.migration.draft_teams.export import parse_export
from rabbitmq_ec2.migration.federate import federation
from rabbitmq_ec2.migration.federate.link_queues import LinkQueues
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from tests.lab.migration.migrating import HASH, Migrating, declare, publish, target_broker, until
from tests.lab.support.brokers import broker_image, plain_brokers, quoted
from tests.lab.teams.test_team_limits import deploy
from tests.releases import check_out

pytestmark = [
    pytest.mark.lab,
    pytest.mark.xdist_group("migration federation"),
    # RabbitMQ's own client logs this when a link stops during a delivery, which is then requeued.
    pytest.mark.expects_crash(
        process="amqp_gen_consumer",
        reason="unexpected_delivery_and_no_default_consumer|reached_max_restart_intensity",
        loops=True,
    ),
    # From 4.3.9 on, the source closes a link's connection when `federate` changes its permissions.
    pytest.mark.expects_crash(process="rabbit_federation_link_sup", reason="shutdown, ?restart"),
]


@pytest.fixture(scope="module")
def pair(tmp_path_factory):
    with (
        plain_brokers(broker_image(), tmp_path_factory.mktemp("old"), 1, plugins=(HASH,), cluster=76) as source,
        target_broker(tmp_path_factory.mktemp("new"), cluster=77) as target,
    ):
        yield source, target


@pytest.fixture(scope="module")
def release_0_8(tmp_path_factory):
    return check_out("111420d1", tmp_path_factory.mktemp("release") / "0.8")


def test_topology_stops_where_the_same_byte_limit_holds_fewer_messages(pair, tmp_path):
    def held(side):
        with shop.channel(side) as channel:
            publish(channel, "events", range(100, 200), content_type="application/json")
        return shop.take(side, "recent")

    with Migrating(*pair, tmp_path, worker={"consumes": ["recent"]}) as shop:
        with shop.channel(shop.source) as channel:
            declare(channel, "recent", "events", max_length_bytes=300, overflow="drop-head")
        assert "300 -> 300 including properties and headers" in shop.call("topology", "--yes", expect=1)

        shop.copy_topology(shop.migration.model_copy(update={"accept_drops": ("recent",)}))
        assert held(shop.source) == list(range(100, 200))
        assert 0 < len(held(shop.target)) < 20


def test_off_closes_a_connection_that_a_link_has_left_behind(pair, tmp_path, monkeypatch):
    """RabbitMQ leaves it if the link is removed while it starts, which a change of its permissions provokes."""
    monkeypatch.setattr(federation, "LIMIT_SECONDS", 20)
    with Migrating(*pair, tmp_path, worker={"consumes": ["jobs"]}) as shop:
        with shop.channel(shop.source) as channel:
            declare(channel, "jobs", "events")
        shop.copy_topology()
        shop.federation.on()

        stray = shop.sides.source.admit("federation stray", shop.vhost, read=".*")
        shop.source.api("PUT", f"users/{quoted(stray.username)}", {"password": stray.username, "tags": ""})
        with shop.channel(shop.source, "worker") as application, shop.channel(shop.source, stray.username) as left:
            until(lambda: stray.username in str(shop.source.api("GET", "connections")))
            shop.federation.off()
            application.queue_declare("jobs", passive=True)
            with pytest.raises(ConnectionClosedByBroker):
                left.connection.sleep(5)
        assert shop.federation.left() == []


def test_only_harmless_copies_reach_the_target(pair, tmp_path):
    queues = ["plain", "pay", "bounded", "billing", "shard", "first", "second", "capped", "ruled"]
    with Migrating(*pair, tmp_path, worker={"consumes": queues}) as shop, shop.channel(shop.source) as channel:
        declare(channel, "plain", "plain", message_ttl=600_000)
        declare(channel, "pay", "twins", message_ttl=600_000, dead_letter_exchange="plain")
        declare(channel, "bounded", "storm", max_length=20, overflow="reject-publish")
        declare(channel, "billing", "storm")
        declare(channel, "shard", "hash", "x-consistent-hash", "1")
        for name in ("first", "second", "capped", "ruled"):
            declare(channel, name, name)
        channel.exchange_bind("second", "first", "#")
        shop.copy_topology()
        for side, kind, name in ((shop.target, "operator-policies", "capped"), (shop.source, "policies", "ruled")):
            policy = {"pattern": name, "apply-to": "queues", "priority": 5, "definition": {"max-length": 50}}
            side.api("PUT", f"{kind}/{shop.vhost}/{name}", policy)

        assert [name for _, name in shop.federation.on()] == ["first", "plain"]
        left_out = [line.split()[3] for line in shop.said if line.startswith("left out")]
        assert left_out == ["capped", "hash", "ruled", "second", "storm", "twins"]

        for exchange in ("plain", "twins", "storm", "hash", "first", "capped", "ruled"):
            publish(channel, exchange, range(10), user_id="guest")
        shop.federation.off()

        for queue in queues:
            assert shop.take(shop.source, queue) == list(range(10)), queue
            assert shop.take(shop.target, queue) == list(range(10 * (queue in ("plain", "first", "second")))), queue


@pytest.mark.parametrize("begun_by", [pytest.param("this release", marks=pytest.mark.drill), "0.8"])
@pytest.mark.not_in_qualify
def test_off_keeps_a_backlog_until_the_target_takes_it(pair, tmp_path, monkeypatch, release_0_8, begun_by):
    with Migrating(*pair, tmp_path, worker={"consumes": ["jobs"]}) as shop:
        with shop.channel(shop.source) as channel:
            declare(channel, "jobs", "events")
        shop.copy_topology()
        if begun_by == "0.8":
            shop.call("federate", "on", checkout=release_0_8)
        else:
            shop.federation.on()

        full = {"pattern": "jobs", "apply-to": "queues", "priority": 5, "definition": {"max-length": 2}}
        shop.target.api("PUT", f"policies/{shop.vhost}/full", full)
        with shop.channel(shop.target) as channel, pytest.raises(NackError):
            publish(channel, "events", [0] * 10_000)
        with shop.channel(shop.source) as channel:
            channel.queue_delete("jobs")  # as if it had expired: the link gets the only copies
            for number in range(50):
                publish(channel, "events", [number])
                channel.connection.sleep(0.02)

        with monkeypatch.context() as patch:
            patch.setattr(federation, "LIMIT_SECONDS", 5)
            with pytest.raises(OperationError, match="in queue 'federation: events -> new'"):
                shop.federation.off()

        shop.target.api("DELETE", f"policies/{shop.vhost}/full")
        received = shop.take(shop.target, "jobs")
        shop.federation.off()
        assert {*received, *shop.take(shop.target, "jobs")} == set(range(50))
        assert shop.federation.left() == []


def test_a_second_migration_is_refused_and_the_first_keeps_its_links(pair, tmp_path):
    (tmp_path / "second").mkdir()
    with (
        Migrating(*pair, tmp_path, worker={"consumes": ["jobs"]}) as first,
        Migrating(*pair, tmp_path / "second", mailer={"consumes": ["jobs"]}) as second,
        first.channel(first.source) as channel,
    ):
        declare(channel, "jobs", "events")
        first.copy_topology()
        first.call("federate", "on")

        for command in ("federate on", "federate off", "abort"):
            assert first.vhost in second.call(*command.split(), expect=ExitCode.REFUSED)

        publish(channel, "events", range(40))
        first.federation.off()
        assert first.take(first.target, "jobs") == list(range(40))


@pytest.mark.expects_crash(process="rabbit_federation", reason="shutdown|CONNECTION_FORCED|auth_failure", loops=True)
def test_a_links_queue_that_expired_and_came_back_fails_verify(pair, tmp_path):
    with Migrating(*pair, tmp_path, worker={"consumes": ["jobs", "idle"]}) as shop:
        with shop.channel(shop.source) as channel:
            declare(channel, "jobs", "events")
            declare(channel, "idle", "quiet")
        shop.copy_topology()
        links = shop.federation.on()

        # With its login closed, each link stays down, and its queue expires after 1 s instead of an hour.
        queues = LinkQueues(shop.sides)
        shop.sides.source.dismiss(f"federation {shop.vhost}")
        until(lambda: not queues.consumed(links))
        with shop.channel(shop.source) as channel:
            publish(channel, "events", range(40))
            until(lambda: look(shop.sides.source).incoming[shop.vhost, "events"] == 40)
        soon = {"pattern": "^federation: ", "apply-to": "queues", "definition": {"expires": 1000}}
        shop.source.api("PUT", f"policies/{shop.vhost}/soon", soon)
        until(lambda: len(shop.source.api("GET", f"queues/{shop.vhost}")) == 2)
        shop.source.api("DELETE", f"policies/{shop.vhost}/soon")

        shop.federation.on()
        shop.federation.off()
        assert len(shop.take(shop.source, "jobs")) == 40
        assert shop.take(shop.target, "jobs") == []
        until(lambda: not look(shop.sides.source).messages.get((shop.vhost, "jobs")))  # statistics are seconds old

        said = shop.call("verify", "--absent", "worker", expect=1)
        assert "--accept-expired 'federation: events -> new'" in said
        assert "quiet" not in said
        shop.call("verify", "--absent", "worker", "--accept-expired", "federation: events -> new")


@pytest.mark.drill
@pytest.mark.not_in_qualify
def test_on_ends_a_harmful_link_of_0_8_and_resumes_after_an_interrupted_off(pair, tmp_path, release_0_8):
    with Migrating(*pair, tmp_path, worker={"consumes": ["shard", "plain"]}) as shop:
        with shop.channel(shop.source) as channel:
            declare(channel, "shard", "hash", "x-consistent-hash", "1")
            declare(channel, "plain", "plain")
        shop.copy_topology()
        shop.call("federate", "on", checkout=release_0_8)
        assert [line.split()[1] for line in shop.federation.warnings()] == ["hash"]

        link = (shop.vhost, "plain")
        assert shop.federation.on() == [link]
        queues = LinkQueues(shop.sides)
        queues.unbind(link)
        shop.federation.on()
        until(lambda: queues.bindings(link))

        with shop.channel(shop.source) as channel:
            publish(channel, "hash", range(50))
            publish(channel, "plain", range(50))
        shop.federation.off()
        assert shop.take(shop.source, "shard") == shop.take(shop.target, "plain") == list(range(50))


@pytest.mark.drill
@pytest.mark.not_in_qualify
def test_an_operator_can_give_up_a_backlog_of_copies(pair, tmp_path, monkeypatch, release_0_8):
    with Migrating(*pair, tmp_path, worker={"consumes": ["jobs"]}) as shop:
        with shop.channel(shop.source) as channel:
            declare(channel, "jobs", "events", max_length=20, overflow="reject-publish")
        shop.copy_topology()
        shop.call("federate", "on", checkout=release_0_8)
        for _ in range(5):
            with shop.channel(shop.source) as channel:
                publish(channel, "events", range(20))
            assert shop.take(shop.source, "jobs") == list(range(20))

        # `on` restarts the link. If a link loses its policy while it starts, RabbitMQ leaves its connections open.
        with monkeypatch.context() as patch:
            patch.setattr(federation, "LIMIT_SECONDS", 5)
            with pytest.raises(OperationError, match="delete the policy 'migration EXCHANGE'"):
                shop.federation.on()

        shop.target.api("DELETE", f"policies/{shop.vhost}/{quoted('migration events')}")
        until(lambda: not LinkQueues(shop.sides).consumed([(shop.vhost, "events")]))
        shop.source.api("DELETE", f"queues/{shop.vhost}/{quoted('federation: events -> new')}")
        assert shop.federation.on() == []
        assert LinkQueues(shop.sides).existing() == {}

        shop.federation.off()
        assert shop.federation.left() == []


def test_an_application_can_declare_its_drafted_queues(pair):
    queues = {"ranked": {"x-max-priority": 3}, "bounded": {"x-max-length": 3, "x-overflow": "reject-publish-dlx"}}
    listed = [{"vhost": "drafted", "name": name, "arguments": arguments} for name, arguments in queues.items()]
    export = parse_export({"rabbit_version": "3.13.7", "vhosts": [{"name": "drafted"}], "queues": listed}, "export")
    _, target = pair
    deploy(target, "drafted", **Draft(export, topology=True).sections["virtual_hosts"]["drafted"])

    with target.channel(vhost="drafted") as channel:
        for name, arguments in queues.items():
            channel.queue_bind(name, "amq.fanout")
            channel.queue_declare(name, durable=True, arguments=arguments)
        publish(channel, "amq.fanout", [1])
        publish(channel, "amq.fanout", [0], priority=3)
        assert channel.basic_get("ranked")[2] == b"0"


def test_an_application_finds_its_arguments_and_limits_on_the_target(pair, tmp_path):
    def declare_both(channel):
        declare(channel, "ranked", "ranked", max_priority=3)
        declare(channel, "bounded", "bounded", max_length=3, overflow="reject-publish-dlx")

    with Migrating(*pair, tmp_path, worker={"consumes": ["ranked", "bounded"]}) as shop:
        shop.source.api("PUT", "user-limits/worker/max-connections", {"value": 7})
        with shop.channel(shop.source) as channel:
            declare_both(channel)
        shop.copy_topology()

        with shop.channel(shop.target, "worker") as channel:
            declare_both(channel)
            publish(channel, "ranked", [1, 2])
            publish(channel, "ranked", [0], priority=3)
            with pytest.raises(NackError):
                publish(channel, "bounded", range(1000))

        assert shop.take(shop.target, "ranked") == shop.take(shop.target, "bounded")[:3] == [0, 1, 2]
        assert shop.target.api("GET", "users/worker")["limits"] == {"max-connections": 7}
        again = topology.compare(shop.sides)
        assert [*again.missing, *again.differing, *again.stripped] == []
