"""Delayed messages that have no route when they are due, their replay, and the statistics of due messages."""

import shutil
from itertools import count

import pika
import pytest

from messaging.sweep import NEEDS_ROUTING, Act, Sweep
from rabbitmq_ec2.cluster.limits import UNROUTABLE
from rabbitmq_ec2.operations.dead_letters.sweeps import Request, sweep
from tests.lab.deployed import PROJECT
from tests.lab.migration.migrating import until
from tests.lab.plugin.values.team import Team
from tests.lab.queues.combinations.letter_tools import Tool, await_ready, drained, ids, ready
from tests.lab.support.brokers import broker_image, build_plugin, plain_brokers
from tests.lab.teams.test_team_limits import deploy
from tests.releases import check_out

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("delayed exchange")]

NUMBERS = count()
BODY = b"a delayed job"
DELAY_QUEUE = "amq.delayed.later"
ORIGIN = (DELAY_QUEUE, "no_route")
NO_ROUTE = "its delayed exchange routes it to no queue: bind one, and repeat the replay"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("broker"), count=1, cluster=30) as broker:
        yield broker


@pytest.fixture
def team(broker):
    """With the delayed exchange `later`, which has no binding."""
    team = Team(broker, f"team{next(NUMBERS)}")
    with broker.channel(vhost=team.name) as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "direct"})
    yield team
    broker.api("DELETE", f"vhosts/{team.name}")


@pytest.fixture
def channel(team):
    with team.broker.channel(vhost=team.name) as channel:
        yield channel


def publish(channel, names, *, exchange="later", key="k", delay=50, mandatory=True, headers=None, **more):
    for name in names:
        all_headers = {"x-delay": delay, **(headers or {})}
        properties = pika.BasicProperties(message_id=name, delivery_mode=2, headers=all_headers, **more)
        channel.basic_publish(exchange, key, BODY, properties, mandatory)


def bind(channel, queue, key="k", arguments=None):
    channel.queue_declare(queue, durable=True, arguments=arguments)
    channel.queue_bind(queue, "later", key)


def replay(team, *, apply=True):
    """The number of replayed messages, and those that stay by the reason."""
    tool = Tool("operator", team.broker, team.name)
    outcome = sweep(tool.api(), tool.parameters, Request(team.name, UNROUTABLE, Act.REPLAY, apply=apply))
    assert outcome.notes == []
    return outcome.counts[ORIGIN], dict(outcome.left)


def statistic(team, path, name):
    return team.broker.api("GET", path).get("message_stats", {}).get(name)


def waiting(team):
    return team.broker.api("GET", f"exchanges/{team.name}/later")


def test_only_mandatory_messages_are_kept_and_all_are_counted(team, channel):
    bind(channel, "due", "bound")
    channel.exchange_bind("later", "amq.fanout")
    for exchange in ("later", "amq.fanout"):
        publish(channel, ["dropped"] * 3, exchange=exchange, mandatory=False)
        publish(channel, [exchange] * 2, exchange=exchange)
        publish(channel, ["routed"] * 5, exchange=exchange, key="bound", mandatory=False)

    def counts():
        published = [statistic(team, f"queues/{team.name}/{queue}", "publish") for queue in ("due", UNROUTABLE)]
        return [*published, statistic(team, f"vhosts/{team.name}", "drop_unroutable")]

    until(lambda: counts() == [10, 4, 6], counts)
    assert sorted(ids(drained(channel, UNROUTABLE))) == ["amq.fanout"] * 2 + ["later"] * 2
    assert [properties.headers for _, properties in drained(channel, "due")] == [{"x-delay": -50}] * 10


@pytest.mark.parametrize("exchange", ["later", "amq.fanout"])
def test_a_message_that_had_a_durable_queue_is_kept_without_mandatory(team, channel, exchange):
    channel.exchange_bind("later", "amq.fanout")
    channel.queue_declare("audit", durable=True)
    channel.queue_bind("audit", "amq.fanout")
    queues = {"quorum": {}, "classic": {"x-queue-type": "classic"}, "stream": {"x-queue-type": "stream"}}
    for name, arguments in queues.items():
        bind(channel, name, name, arguments)
    channel.queue_declare("temporary", exclusive=True)
    channel.queue_bind("temporary", "later", "temporary")

    for name in ("temporary", *queues):
        publish(channel, [name], exchange=exchange, key=name, delay=3000, mandatory=False)
        channel.queue_unbind(name, "later", name)

    await_ready(channel, UNROUTABLE, 3)
    assert sorted(ids(drained(channel, UNROUTABLE))) == sorted(queues)


def test_mandatory_messages_without_a_subscriber_leave_room_for_the_others(team, channel):
    deploy(team.broker, team.name, queues={"max_length": 1000})
    bind(channel, "due", "bound")
    returned = []
    events = channel.connection.channel()
    events.add_on_return_callback(lambda *_: returned.append(1))

    # All are accepted while `unroutable` is empty.
    publish(events, ["event"] * 700, delay=8000)
    publish(events, ["last"], key="bound", delay=8000)
    publish(events, ["event"] * 800, delay=4000)
    await_ready(channel, "due", 1)
    assert (returned, ready(channel, UNROUTABLE)) == ([], 800)

    publish(events, ["event"] * 20)
    until(lambda: events.connection.sleep(0.1) or len(returned) == 20)
    publish(channel, ["routed"] * 20, key="bound")
    await_ready(channel, "due", 21)

    publish(channel, ["payment"], key="bound", delay=1000, mandatory=False)
    channel.queue_unbind("due", "later", "bound")
    await_ready(channel, UNROUTABLE, 801)


def test_a_replay_waits_for_a_binding_and_then_reaches_every_bound_queue(team, channel):
    names = [f"job-{number:03}" for number in range(150)]
    publish(channel, names, headers={"mine": "yes", "BCC": ["hidden"]}, expiration="1")
    await_ready(channel, UNROUTABLE, 150)
    assert replay(team) == (0, {NO_ROUTE: 150})

    for queue, key in (("first", "k"), ("second", "k"), ("blind", "hidden"), ("other", "other")):
        bind(channel, queue, key)
    assert replay(team, apply=False) == (150, {})
    assert ready(channel, "first") == 0
    assert replay(team) == (150, {})

    assert [ready(channel, queue) for queue in (UNROUTABLE, "other")] == [0, 0]
    for queue in ("first", "second", "blind"):
        received = drained(channel, queue)
        assert ids(received) == names
        assert {(method.exchange, method.routing_key) for method, _ in received} == {("later", "k")}
        assert [properties.headers for _, properties in received] == [{"x-delay": -50, "mine": "yes"}] * 150


def test_the_library_leaves_them_and_replays_the_letters_behind_them(team, channel):
    publish(channel, ["delayed"])
    await_ready(channel, UNROUTABLE, 1)
    channel.queue_declare("work", durable=True, arguments={"x-dead-letter-exchange": UNROUTABLE})
    publish(channel, ["rejected"], exchange="", key="work")
    channel.basic_reject(channel.basic_get("work")[0].delivery_tag, requeue=False)
    await_ready(channel, UNROUTABLE, 2)

    parameters = Tool("library", team.broker, team.name).parameters()
    outcome = Sweep(parameters, UNROUTABLE, Act.REPLAY, dry_run=False, force=True).run()

    assert outcome.left == {NEEDS_ROUTING: 1}
    assert ids(drained(channel, "work")) == ["rejected"]
    assert ids(drained(channel, UNROUTABLE)) == ["delayed"]


def test_a_replay_gives_no_queue_a_message_that_another_cannot_take(team, channel):
    publish(channel, "abcde")
    await_ready(channel, UNROUTABLE, 5)
    bind(channel, "large")
    bind(channel, "small", arguments={"x-max-length": 3, "x-overflow": "drop-head"})

    assert replay(team) == (3, {"queue small refuses: it is full": 2})
    assert ids(drained(channel, "small")) == list("abc")

    assert replay(team) == (2, {})
    assert ids(drained(channel, "small")) == list("de")
    assert ids(drained(channel, "large")) == list("abcde")


def test_an_alternate_exchange_comes_first_and_can_be_unroutable_itself(team, channel):
    def use(exchange):
        policy = {"pattern": "^later$", "apply-to": "exchanges", "definition": {"alternate-exchange": exchange}}
        team.broker.api("PUT", f"policies/{team.name}/alternate", policy)

    use("amq.fanout")
    publish(channel, ["no queue there"])
    await_ready(channel, UNROUTABLE, 1)

    channel.queue_declare("spare", durable=True)
    channel.queue_bind("spare", "amq.fanout")
    publish(channel, ["spare"])
    await_ready(channel, "spare", 1)

    use(UNROUTABLE)
    publish(channel, ["asked for"], mandatory=False)
    await_ready(channel, UNROUTABLE, 2)
    assert replay(team) == (0, {NO_ROUTE: 2})

    bind(channel, "due")
    assert replay(team) == (2, {})
    assert ids(drained(channel, "due")) == ["no queue there", "asked for"]


def test_a_message_waits_while_unroutable_is_missing(team, channel):
    channel.queue_delete(UNROUTABLE)
    publish(channel, ["for a binding"])
    publish(channel, ["for the queue"], key="unbound")
    until(lambda: waiting(team)["delayed_late_ms"] > 1000)

    bind(channel, "due")
    await_ready(channel, "due", 1)
    channel.queue_declare(UNROUTABLE, durable=True)
    await_ready(channel, UNROUTABLE, 1)
    assert ids(drained(channel, UNROUTABLE)) == ["for the queue"]


def test_a_message_that_unroutable_refuses_is_routed_again(team, channel):
    channel.queue_delete(UNROUTABLE)
    full = {"x-queue-type": "classic", "x-max-length": 1, "x-overflow": "reject-publish"}
    channel.queue_declare(UNROUTABLE, durable=True, arguments=full)
    publish(channel, "abc")
    until(lambda: waiting(team)["delayed_late_ms"] > 1000)

    bind(channel, "due")
    await_ready(channel, "due", 2)
    received = drained(channel, "due")
    assert sorted(ids(received)) == ["b", "c"]
    assert [properties.headers for _, properties in received] == [{"x-delay": -50}] * 2
    assert ids(drained(channel, UNROUTABLE)) == ["a"]


def test_they_are_kept_without_dead_lettering_and_without_their_exchange(team, channel):
    deploy(team.broker, team.name, dead_lettering=False)
    publish(channel, "ab", delay=1000)
    channel.exchange_delete("later")
    await_ready(channel, UNROUTABLE, 2)
    assert replay(team) == (0, {NO_ROUTE: 2})


def test_messages_of_amqp_1_0_and_dead_letters_are_kept(team, channel):
    with team.client("amqp10") as publisher:
        publisher.produce("later", "k", BODY, {"annotation": {"x-delay": 50}})
    wait = {"x-message-ttl": 0, "x-dead-letter-exchange": "later", "x-dead-letter-routing-key": "k"}
    channel.queue_declare("wait", durable=True, arguments=wait)
    publish(channel, ["expired"], exchange="", key="wait", mandatory=False)
    await_ready(channel, UNROUTABLE, 2)

    bind(channel, "due")
    assert replay(team) == (2, {})
    headers = {properties.message_id: properties.headers for _, properties in drained(channel, "due")}
    assert headers[None] == {"x-delay": -50}
    assert [death["queue"] for death in headers["expired"]["x-death"]] == ["wait"]


def test_a_restore_keeps_the_flag_and_the_origin(team, channel):
    publish(channel, ["dropped"], delay=6000, mandatory=False)
    publish(channel, ["kept"], delay=6000)
    optional, mandatory = (team.backed_up(name)[DELAY_QUEUE] for name in (b"dropped", b"kept"))
    await_ready(channel, UNROUTABLE, 1)
    letter = team.backed_up(BODY)[UNROUTABLE]

    for queue, message in ((DELAY_QUEUE, optional), (DELAY_QUEUE, mandatory), (UNROUTABLE, letter)):
        team.restore(queue, message)
    until(lambda: statistic(team, f"vhosts/{team.name}", "drop_unroutable") == 2)

    bind(channel, "due")
    assert replay(team) == (3, {})
    assert ids(drained(channel, "due")) == ["kept"] * 3


@pytest.mark.drill
@pytest.mark.not_in_qualify
def test_a_rollback_to_release_0_12_and_the_upgrade_from_it_lose_nothing(team, tmp_path):
    broker = team.broker

    def restart_with(checkout):
        broker.kill(1)
        sources = broker.root / "srv/sources"
        shutil.rmtree(sources)
        shutil.copytree(checkout / "plugin/src", sources)
        build_plugin(sources, broker.root)
        broker.start(1)
        broker.wait()

    with broker.channel(vhost=team.name) as channel:
        bind(channel, "due", "bound")
        publish(channel, ["letter"])
        await_ready(channel, UNROUTABLE, 1)
        publish(channel, ["marked"], key="bound", delay=5000, mandatory=False)
        saved = team.backed_up(BODY)

    restart_with(check_out("528d66da", tmp_path / "0.12"))
    try:
        for queue, message in saved.items():
            team.restore(queue, message)
        with broker.channel(vhost=team.name) as channel:
            await_ready(channel, "due", 2)
            assert [properties.headers for _, properties in drained(channel, "due")] == [{"x-delay": -5000}] * 2
            assert replay(team) == (0, {"it names no queue that it came from": 2})
            publish(channel, ["stored by 0.12"], delay=5000)
    finally:
        restart_with(PROJECT)

    with broker.channel(vhost=team.name) as channel:
        await_ready(channel, UNROUTABLE, 3)
        bind(channel, "due")
        assert replay(team) == (3, {})
        assert ids(drained(channel, "due")) == ["letter", "letter", "stored by 0.12"]
