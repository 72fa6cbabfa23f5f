"""Stream limits, budgets and declared policies (docs/teams.md, docs/queues.md), on two real brokers."""

import re
from contextlib import closing

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, ConnectionClosedByBroker

from messaging.pika_publisher import PikaPublisher
from messaging.publishing import Fate, Outgoing
from rabbitmq_ec2.cluster.backup.definitions import export
from rabbitmq_ec2.cluster.limits import OF_PLUGIN
from rabbitmq_ec2.migration.draft_teams.validation import as_environment
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.node.reconcile.topology import Topology
from rabbitmq_ec2.operations.backup.scope import Scope
from rabbitmq_ec2.operations.backup.transfer import restore_definitions
from rabbitmq_ec2.operations.status.teams import team_status
from rabbitmq_ec2.settings.live_settings import declarations
from tests.lab.queues.test_queue_semantics import declare, depth, eventually, management, send, warnings_for
from tests.lab.support.brokers import AMQP, broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("team limits")]

MIB, BODY = 1024**2, b"x" * 100_000
STREAM = {"x-queue-type": "stream"}

PUBLISH_AMQP10 = """
    {ok, Connection} = amqp10_client:open_connection(#{address => "127.0.0.1", port => PORT, container_id => <<"test">>,
        hostname => <<"vhost:over">>, sasl => {plain, <<"guest">>, <<"guest">>}}),
    {ok, Session} = amqp10_client:begin_session_sync(Connection),
    {ok, Receiver} = amqp10_client:attach_receiver_link(Session, <<"receiver">>, <<"/queues/spare">>, settled),
    {ok, Sender} = amqp10_client:attach_sender_link_sync(Session, <<"sender">>, <<"/queues/quorum">>),
    receive {amqp10_event, {link, Sender, credited}} -> ok after 5000 -> error(no_credit) end,
    ok = amqp10_client:send_msg(Sender, amqp10_msg:new(<<"tag">>, <<"x">>)),
    Outcome = receive {amqp10_event, {link, Sender, {detached, Why}}} -> element(2, Why);
                      {amqp10_disposition, Other} -> Other after 5000 -> none end,
    {ok, _} = amqp10_client:get_msg(Receiver, 5000),
    amqp10_client:close_connection(Connection),
    Outcome.
"""


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=2, cluster=10) as found:
        yield found


def deploy(brokers, vhost, **settings):
    """What an agent does with one entry of `virtual_hosts`."""
    assert try_to_deploy(brokers, vhost, **settings) == []


def try_to_deploy(brokers, vhost, **settings):
    declared = declarations(as_environment({"virtual_hosts": {vhost: {"owner": "team", **settings}}, "users": {}}))
    run, topology = Run(management(brokers), declared), Topology(declared)
    topology.read(run)
    topology.apply(run, "vhosts", "vhost-limits")
    ReconcileLimits().hold(run)
    topology.apply(run, "queues", "policies")
    return run.problems


def fill(channel, queue, count):
    for _ in range(count):
        channel.basic_publish("", queue, BODY)


def kept(channel, stream):
    """The bytes that a consumer can read."""
    sizes, seen = [], -1
    channel.basic_qos(prefetch_count=1000)
    tag = channel.basic_consume(stream, lambda *got: sizes.append(len(got[3])), arguments={"x-stream-offset": "first"})
    while len(sizes) > seen:
        seen = len(sizes)
        channel.connection.sleep(0.7)
    channel.basic_cancel(tag)
    return sum(sizes)


def sweep(brokers):
    """Twice, which also removes what is left over. The plugin does this every 10 s."""
    brokers.evaluate("quorum_compat_overflow:reconcile(quorum_compat_overflow:reconcile([])).")


def names(brokers, kind, vhost):
    return {policy["name"] for policy in brokers.api("GET", f"{kind}/{vhost}") if policy["name"].startswith(OF_PLUGIN)}


def is_refused(brokers, vhost, key, exchange="", number=1, **properties):
    try:
        with brokers.channel(number, vhost=vhost) as channel:
            assert send(channel, key, exchange=exchange, **properties) == 1
    except ChannelClosedByBroker as error:
        assert f"is over its budget of {MIB} bytes" in error.reply_text  # noqa: PT017
        return True
    return False


def ignore(*_):
    pass


def enforce(brokers, *surviving):
    """Check the limits on channels and consumers now. The plugin does this every 2 s."""
    brokers.evaluate("vhost_client_limits:enforce(), timer:sleep(300).")
    for channel in surviving:
        channel.basic_qos(prefetch_count=1)


def closing_reason(channel, act):
    try:
        act()
        channel.connection.sleep(30)
    except ConnectionClosedByBroker as error:
        return error.reply_text
    return "still open"


# -- Consumers --


def test_a_classic_queues_consumers_are_limited_from_another_node_until_the_limit_is_removed(brokers):
    def consume(channel):
        for _ in range(3):
            channel.basic_consume("q", ignore)

    deploy(brokers, "remote", max_consumers=2)
    with brokers.channel(1, vhost="remote") as channel:
        declare(channel, "q", {"x-queue-type": "classic", "x-queue-leader-locator": "client-local"})
    with brokers.channel(2, vhost="remote") as channel:
        assert "over max_consumers" in closing_reason(channel, lambda: consume(channel))
    deploy(brokers, "remote")
    with brokers.channel(2, vhost="remote") as channel:
        consume(channel)
        enforce(brokers, channel)


# -- Streams --


@pytest.mark.parametrize(
    ("cap", "arguments", "limit"),
    [
        (1024 * MIB, {"x-max-length-bytes": 10**6, "x-stream-max-segment-size-bytes": 500_000}, 10**6),
        (1024 * MIB, {"x-max-length-bytes": 10**6}, 10**6),
        (MIB, {}, MIB),
        (MIB, {"x-stream-max-segment-size-bytes": 10**8}, MIB),
    ],
    ids=["own limit and segments", "own limit", "cap", "cap below own segments"],
)
def test_a_stream_keeps_the_lower_limit_from_its_first_message(brokers, cap, arguments, limit):
    deploy(brokers, "streams", queues={"max_length_bytes": cap})
    with brokers.channel(vhost="streams") as channel:
        for _ in range(2):  # redeclaring works
            declare(channel, "a.b", STREAM | arguments)
        fill(channel, "a.b", 63)
        assert limit / 2 <= kept(channel, "a.b") <= limit * 1.5 + len(BODY)
        channel.queue_delete("a.b")


def test_a_stream_follows_its_limits_however_it_was_declared(brokers):
    queues = [{"name": "s", "type": "stream", "arguments": {"x-max-length-bytes": 4 * MIB}}]
    deploy(brokers, "declared", definitions={"queues": queues})
    epoch = 'maps:get(epoch, amqqueue:get_type_state(element(2, rabbit_amqqueue:lookup({resource, <<"declared">>, queue, <<"s">>})))).'  # noqa: E501
    with brokers.channel(vhost="declared") as channel:
        for cap, limit in ((MIB, MIB), (1024 * MIB, 4 * MIB)):
            deploy(brokers, "declared", queues={"max_length_bytes": cap})
            sweep(brokers)
            fill(channel, "s", 100)
            assert limit / 2 <= kept(channel, "s") <= limit * 1.5 + len(BODY)
        before = brokers.evaluate(epoch)
        sweep(brokers)
        assert brokers.evaluate(epoch) == before, "a stream that is in order is not restarted"
    assert names(brokers, "operator-policies", "declared") == {"stream-limit:s"}


def test_a_regular_policy_replaces_the_argument_and_keeps_its_other_keys(brokers):
    more = {"pattern": "^s$", "apply_to": "streams", "definition": {"max-length-bytes": 3 * MIB, "max-age": "1D"}}
    deploy(brokers, "raised", policies={"more": more})
    with brokers.channel(vhost="raised") as channel:
        declare(channel, "s", STREAM | {"x-max-length-bytes": 100_000})
        fill(channel, "s", 63)
        assert 1.5 * MIB <= kept(channel, "s") <= 4.5 * MIB
    sweep(brokers)
    assert names(brokers, "policies", "raised") | names(brokers, "operator-policies", "raised") == set()


def test_a_refused_stream_leaves_no_policy(brokers):
    deploy(brokers, "churn", max_queues=0)
    with brokers.channel(vhost="churn") as channel, pytest.raises(ChannelClosedByBroker):
        declare(channel, "s", STREAM | {"x-max-length-bytes": 10**6})
    assert names(brokers, "policies", "churn") | names(brokers, "operator-policies", "churn") == set()
    deploy(brokers, "churn", max_queues=1)


# -- Lower limits --


def test_a_lower_limit_is_refused_until_streams_and_dropping_queues_are_shrunk(brokers):
    lower = {"max_stream_bytes": MIB, "max_length": 1000}
    queues = {"ring": {"x-overflow": "drop-head"}, "newest": {"x-max-length": 5000}, "rejecting": {}}

    deploy(brokers, "lowered")
    with brokers.channel(vhost="lowered") as channel:
        declare(channel, "history", STREAM | {"x-stream-max-segment-size-bytes": 250_000})
        fill(channel, "history", 30)
        for queue, arguments in queues.items():
            declare(channel, queue, arguments)
            channel.queue_bind(queue, "amq.direct", "all")
        unconfirmed = channel.connection.channel()
        send(unconfirmed, "all", 1100, "amq.direct")
        eventually(lambda: all(depth(channel, queue) == 1100 for queue in queues))

        [problem] = try_to_deploy(brokers, "lowered", queues=lower)
        sweep(brokers)

        assert problem.is_final
        assert set(re.findall(r"(\w+) holds \d+", problem.text)) == {"history", "ring", "newest"}
        assert [depth(channel, queue) for queue in queues] == [1100] * 3
        assert kept(channel, "history") == 30 * len(BODY)

        # docs/queues.md, "Lower a limit"
        policies = {
            "history": {"pattern": "^history$", "apply_to": "streams", "definition": {"max-length-bytes": MIB}},
            "ring": {"pattern": "^(ring|newest)$", "apply_to": "quorum_queues", "definition": {"max-length": 1000}},
        }
        deploy(brokers, "lowered", policies=policies)
        deploy(brokers, "lowered", policies=policies, queues=lower)

        assert [depth(channel, queue) for queue in queues] == [1000, 1000, 1100]
        eventually(lambda: MIB / 2 <= kept(channel, "history") <= MIB * 1.5)
    brokers.api("DELETE", "vhosts/lowered")


def test_an_inspection_copy_keeps_the_higher_stream_limit_of_its_original(brokers):
    deploy(brokers, "audit", queues={"max_length_bytes": 2**40, "max_stream_bytes": 2**40})
    copy = Scope("audit", into="inspected").select(export(management(brokers))[1])
    assert restore_definitions(management(brokers), copy | {"queues": [], "bindings": []}, ignore) == []

    deploy(brokers, "audit")

    assert brokers.api("GET", "operator-policies/inspected/streams")["definition"] == {"max-length-bytes": 2**40}
    for vhost in ("audit", "inspected"):
        brokers.api("DELETE", f"vhosts/{vhost}")


# -- Delivery limits --


def test_a_queue_can_have_its_own_delivery_limit_and_keeps_its_caps_and_overflow(brokers):
    def deliveries(queue, arguments=None):
        declare(channel, queue, arguments)
        send(channel, queue)
        for count in range(8):
            if not (method := channel.basic_get(queue)[0]):
                return count
            channel.basic_reject(method.delivery_tag)
        return "unlimited"

    deploy(brokers, "held", queues={"delivery_limit": 1}, delivery_limits={"eta.*": 3, "eta.long+": -1})
    with brokers.channel(vhost="held") as channel:
        found = [deliveries(queue) for queue in ("etas", "eta.short", "eta.long+", "default.DQ")]
        assert found == [2, 4, "unlimited", "unlimited"]
        assert deliveries("eta.newest", {"x-max-length": 2, "x-overflow": "drop-head"}) == 4
        assert send(channel, "eta.newest", 6) == 6
        declare(channel, "eta.capped", {"x-max-length": 2, "x-dead-letter-exchange": "amq.fanout"})
        assert send(channel, "eta.capped", 6) < 6
        deploy(brokers, "held", queues={"delivery_limit": 1})
        assert deliveries("eta.later") == 2


# -- Declared policies --


def test_a_policy_for_all_queues_keeps_poison_messages_and_still_applies_to_the_other_types(brokers):
    policy = {"pattern": "", "apply_to": "queues", "definition": {"max-length": 3}}
    deploy(brokers, "wide", policies={"short": policy})
    with brokers.channel(vhost="wide") as channel:
        declare(channel, "classic", {"x-queue-type": "classic"})
        assert send(channel, "classic", 5) == 3
        declare(channel, "quorum", {"x-delivery-limit": 0})
        send(channel, "quorum")
        channel.basic_reject(channel.basic_get("quorum")[0].delivery_tag)
        eventually(lambda: depth(channel, "dead-letter") == 1)


# -- Budgets --


@pytest.fixture(scope="module")
def filled(brokers):
    """A team that is over its budget only by the sum of queues of all kinds, on two nodes."""
    deploy(brokers, "other", max_bytes=MIB)
    deploy(brokers, "over", max_bytes=MIB)
    local = {"x-queue-leader-locator": "client-local"}
    with brokers.channel(1, vhost="over") as one, brokers.channel(2, vhost="over") as two:
        declare(one, "quorum", local)
        declare(two, "classic", local | {"x-queue-type": "classic"})
        declare(two, "newest", local | {"x-overflow": "drop-head", "x-max-length": 100})
        declare(one, "stream", STREAM)
        declare(one, "spare")
        one.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        one.queue_bind("spare", "later")
        send(one, "spare", 20)
        fill(one, "stream", 30)
        for queue in ("quorum", "classic", "newest"):
            fill(one, queue, 3)
        one.basic_publish("later", "", BODY * 2, pika.BasicProperties(headers={"x-delay": 3_600_000}))
    for number in (1, 2):
        eventually(lambda: brokers.evaluate('vhost_budget:is_over(<<"over">>).', number) == "true")  # noqa: B023


@pytest.fixture
def over(brokers, filled):
    with brokers.channel(vhost="over") as channel:
        yield channel


def test_only_that_teams_publishers_are_refused_and_nothing_is_dropped(brokers, over):
    for number in (1, 2):
        assert all(is_refused(brokers, "over", queue, number=number) for queue in ("quorum", "classic", "newest"))
        assert is_refused(brokers, "over", "", "later", number, headers={"x-delay": 1000})
        assert not is_refused(brokers, "over", "stream", number=number)
        assert not is_refused(brokers, "other", "dead-letter", number=number)
    assert [depth(over, queue) for queue in ("quorum", "classic", "newest")] == [3, 3, 3]


def test_a_transaction_stores_nothing(brokers, over):
    before = kept(over.connection.channel(), "stream")
    with brokers.channel(vhost="over") as other:
        channel = other.connection.channel()
        channel.tx_select()
        channel.basic_publish("", "stream", b"x")
        channel.basic_publish("", "quorum", b"x")
        with pytest.raises(ChannelClosedByBroker, match="over its budget"):
            channel.tx_commit()
    assert (kept(over.connection.channel(), "stream"), depth(over, "quorum")) == (before, 3)


def test_the_messaging_library_takes_it_for_a_nack(brokers, over):
    with closing(PikaPublisher([f"amqp://guest:guest@127.0.0.1:{brokers.port(AMQP)}/over"])) as publisher:
        receipts = publisher.publish([Outgoing("", key, b"x", key) for key in ("quorum", "stream")])
    assert [receipt.fate for receipt in receipts] == [Fate.NACKED, Fate.CONFIRMED]


def test_an_amqp10_publisher_loses_only_its_link(brokers, over):
    brokers.load("amqp10_client")
    assert "amqp:resource-limit-exceeded" in brokers.evaluate(PUBLISH_AMQP10.replace("PORT", str(brokers.port(AMQP))))
    assert depth(over, "quorum") == 3


def test_consumers_can_forward_reply_and_dead_letter(brokers, over):
    declare(over, "forwarded")
    with brokers.channel(vhost="over") as worker:
        worker.basic_reject(worker.basic_get("spare")[0].delivery_tag, requeue=False)
        eventually(lambda: depth(over, "dead-letter") == 1)
        assert send(worker, "forwarded") == 1
        with pytest.raises(ChannelClosedByBroker, match="over its budget"):
            send(worker, "forwarded")
    with brokers.channel(vhost="over") as next_stage:
        next_stage.basic_consume("forwarded", lambda *_: None, auto_ack=True)
        eventually(lambda: not is_refused(brokers, "over", "forwarded"))
        assert is_refused(brokers, "over", "quorum")


def test_status_shows_use_by_team(brokers, over):
    deploy(brokers, "over", max_bytes=MIB, max_connections=1, max_queues=50)
    eventually(lambda: len(team_status(management(brokers))[1]) == 2)
    teams, warnings = team_status(management(brokers))
    [team] = [team for team in teams if team.vhost == "over"]
    assert (team.owner, team.connections, team.max_queues, team.max_bytes) == ("team", 1, 53, MIB)
    assert MIB < team.bytes < 1_110_000
    assert [warning.partition(", so")[0] for warning in warnings] == [
        "virtual host over: its queues hold more than max_bytes",
        "virtual host over: it has reached max_connections",
    ]
    brokers.api("DELETE", "vhost-limits/over/max-connections")


def test_draining_or_removing_the_budget_admits_publishers_again(brokers, over):
    deploy(brokers, "over")
    eventually(lambda: not is_refused(brokers, "over", "spare"))
    deploy(brokers, "over", max_bytes=MIB)
    eventually(lambda: is_refused(brokers, "over", "spare"))
    assert [over.basic_get("quorum", auto_ack=True)[2] for _ in range(3)] == [BODY] * 3
    eventually(lambda: not is_refused(brokers, "over", "quorum"))


# -- Upgrades --


@pytest.mark.drill
def test_a_stream_that_outgrew_its_limit_before_the_upgrade_keeps_its_data_until_told(tmp_path):
    def restart(*parts_off):
        broker.evaluate("rabbit:stop().")
        broker.kill(1)
        broker.parts_off = parts_off
        broker.start(1)
        broker.wait()

    with plain_brokers(broker_image(), tmp_path, count=1, cluster=11) as broker:
        deploy(broker, "old")
        restart("compatibility")
        with broker.channel(vhost="old") as channel:
            for stream, count in (("large", 40), ("small", 2)):
                declare(channel, stream, STREAM | {"x-max-length-bytes": 10**6})
                fill(channel, stream, count)
        restart()
        eventually(lambda: names(broker, "operator-policies", "old") == {"stream-limit:small"})
        sweep(broker)
        with broker.channel(vhost="old") as channel:
            fill(channel, "large", 20)
            assert kept(channel, "large") == 60 * len(BODY)
            eventually(lambda: "asks for max-length-bytes 1000000" in warnings_for(broker, "large"))
            policy = {"pattern": "^large$", "apply-to": "streams", "definition": {"max-length-bytes": 10**6}}
            broker.api("PUT", "operator-policies/old/stream-limit:large", policy | {"priority": 1})
            sweep(broker)
            fill(channel, "large", 20)
            assert 500_000 <= kept(channel, "large") <= 1_600_000
