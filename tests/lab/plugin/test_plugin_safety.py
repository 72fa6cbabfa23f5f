"""The plugin does no harm: to a queue of another state version, to its other parts, or on an unfit server."""

import shutil
import time
import urllib.error

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from rabbitmq_ec2.cluster.errors import Refusal
from tests.lab.support.brokers import broker_image, build_plugin, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]

PARTS = ("delayed_exchange", "compatibility", "backup", "failover", "budgets", "safeguards", "temporary_queues")
ALL_ON = dict.fromkeys(PARTS, "on")

AS_IN_4_2 = """
Name = '%2F_old',
Replicas = [{Name, b1@localhost}, {Name, b2@localhost}],
Call = fun({_, Node}, M, F, Argument) -> erpc:call(Node, M, F, [quorum_queues, Argument]) end,
Configs = [erpc:call(element(2, Id), ra_log, read_config,
                     [Call(Id, ra_env, server_data_dir, Call(Id, ra_directory, uid_of, Name))]) || Id <- Replicas],
[ok = ra:force_delete_server(quorum_queues, Id) || Id <- [{Name, b3@localhost} | Replicas]],
[ok = ra:start_server(quorum_queues, Config#{uid := UId, log_init_args := #{uid => UId}, initial_machine_version => 7})
 || {ok, Config} <- Configs, UId <- [ra:new_uid(<<"old">>)]],
ok = ra:trigger_election({Name, node()}),
{ok, _, _} = ra:members({Name, node()}).
"""
"""A queue upgrades its state only once all three replicas support the new version, so the third stays away."""

REPLICA = """
{ok, #{effective_machine_version := Version, current_term := Term}, _} = ra:member_overview({'%2F_old', node()}),
{Version, Term, whereis('%2F_old')}.
"""

STRANGE_CONSUMER = """
Meta = #{args => #{}, priority => 0},
Consumer = {<<"strange">>, spawn(timer, sleep, [600000])},
Checkout = rabbit_fifo:make_checkout(Consumer, {auto, {simple_prefetch, 0}}, Meta),
{ok, _, _} = ra:process_command({'%2F_strange', node()}, Checkout).
"""
"""Makes the queue list its consumers in a shape that the plugin does not know."""

KEEP_CRASHING = """
Others = fun() -> [whereis(delayed_exchange_manager), whereis(plugin_part_compatibility)] end,
Before = Others(),
[begin catch exit(whereis(quorum_failover), kill), timer:sleep(50) end || _ <- lists:seq(1, 20)],
{maps:get(parts, plugin_parts:status()), Others() =:= Before}.
"""


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=3, cluster=4) as brokers:
        await_parts(brokers, 3, ALL_ON)
        yield brokers


def status(brokers, number):
    return next((one for one in brokers.api("GET", "plugin-status") if one["node"] == f"b{number}@localhost"), {})


def await_parts(brokers, number, parts):
    deadline = time.monotonic() + 60
    while (found := status(brokers, number).get("parts")) != parts:
        assert time.monotonic() < deadline, found
        time.sleep(0.5)


def consume(channel, queue, **options):
    channel.connection.channel().basic_consume(queue, lambda *_: None, **options)


def test_a_queue_of_the_previous_series_keeps_its_leader_and_its_semantics(brokers):
    arguments = {"x-max-length": 2, "x-overflow": "reject-publish", "x-expires": 600_000}
    with brokers.channel() as channel:
        channel.queue_declare("old", durable=True, arguments=arguments)
        brokers.evaluate(AS_IN_4_2)
        before = brokers.evaluate(REPLICA)
        assert before.startswith("{7,")
        transactional = channel.connection.channel()
        transactional.tx_select()
        for _ in range(2):
            transactional.basic_publish("", "old", b"kept")
            transactional.tx_commit()
        transactional.basic_publish("", "old", b"refused")
        with pytest.raises(ChannelClosedByBroker, match="above 80%"):
            transactional.tx_commit()
        assert channel.queue_declare("old", durable=True, arguments=arguments).method.message_count == 2
        consume(channel, "old")
        consume(channel, "old")
        with pytest.raises(ChannelClosedByBroker, match="in exclusive use"):
            consume(channel, "old", exclusive=True)
        [backup] = [one for one in brokers.api("GET", "plugin-status/%2F/old") if one["node"] == "b1@localhost"]
        assert "another_rabbitmq_series" in backup["misfits"][0]
        assert brokers.evaluate(REPLICA) == before
        channel.queue_delete("old")
    assert status(brokers, 1)["problem"] is None


def test_an_unreadable_queue_serves_ordinary_consumers_and_is_reported(brokers):
    with brokers.channel(2) as channel:
        channel.queue_declare("strange", durable=True)
        channel.basic_publish("", "strange", b"kept")
        brokers.evaluate(STRANGE_CONSUMER)
        with brokers.channel(2) as other, pytest.raises(ChannelClosedByBroker, match="cannot read queue 'strange'"):
            consume(other, "strange", exclusive=True)
        assert next(channel.consume("strange", inactivity_timeout=10))[2] == b"kept"
        assert "cannot read query_consumers of queue %2F_strange" in status(brokers, 2)["problem"]
        assert all("queue state" in one["misfits"][0] for one in brokers.api("GET", "plugin-status/%2F/strange"))
        channel.queue_delete("strange")


@pytest.mark.expects_crash(process="quorum_failover", reason="reason: killed", loops=True)
@pytest.mark.expects_crash(process="id,failover", reason="reason: shutdown")
def test_a_part_that_keeps_crashing_fails_alone_and_starts_again(brokers):
    found = "".join(brokers.evaluate(KEEP_CRASHING).split())
    assert "failover=>failed" in found
    assert found.count("=>on") == len(ALL_ON) - 1
    assert found.endswith(",true}")
    await_parts(brokers, 1, ALL_ON)


def test_delays_work_with_every_optional_part_off(brokers):
    brokers.parts_off = ["compatibility", "backup", "failover", "safeguards"]
    brokers.kill(3)
    brokers.start(3)
    await_parts(brokers, 3, ALL_ON | dict.fromkeys(brokers.parts_off, "off"))
    assert brokers.evaluate("{whereis(quorum_failover), whereis(quorum_repair)}.", 3) == "{undefined,undefined}"
    with pytest.raises(urllib.error.HTTPError, match="404"):
        brokers.api("GET", "message-backup?rate=1", number=3)
    with brokers.channel(3) as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})
        channel.queue_declare("due", durable=True)
        channel.queue_bind("due", "later", "#")
        channel.basic_publish("later", "key", b"due", pika.BasicProperties(headers={"x-delay": 500}))
        assert next(channel.consume("due", inactivity_timeout=30))[2] == b"due"
        with pytest.raises(ChannelClosedByBroker, match="x-queue-mode"):  # the compatibility part would remove it
            channel.queue_declare("lazy", durable=True, arguments={"x-queue-mode": "lazy"})


def sources_with(brokers, directory, module, code):
    """The plugin and one more module, which hides the server's of the same name."""
    sources = brokers.root / "srv" / directory.name
    shutil.copytree(brokers.root / "srv/sources", sources)
    (sources / f"{module}.erl").write_text(f"-module({module}). -compile([export_all, nowarn_export_all]). {code}\n")
    return sources


@pytest.mark.parametrize(
    ("module", "code", "complaint"),
    [
        ("misfit", "-calls([{ra, gone, 1}]). f() -> erlang:gone(), gone:f().", "erlang:gone/0 gone:f/0 ra:gone/1"),
        ("misfit", "-behaviour(rabbit_msg_interceptor).", "undefined callback function intercept/4"),
        (
            "rabbit_fifo_v7",
            "init(C) -> C. apply(_, _, S) -> {S, ok}. query_consumers(_) -> #{1 => {self(), tag}}.",
            r"consumers in state version 7 \(delayed_exchange\): {unreadable,query_consumers}",
        ),
    ],
    ids=["functions", "callbacks", "shapes"],
)
def test_a_plugin_that_does_not_fit_the_server_is_not_installed(brokers, tmp_path, module, code, complaint):
    with pytest.raises(Refusal, match=complaint):
        build_plugin(sources_with(brokers, tmp_path, module, code), brokers.root)


def test_a_part_that_is_off_need_not_fit(brokers, tmp_path):
    sources = sources_with(brokers, tmp_path, "quorum_compat_misfit", "f() -> gone:f().")
    build_plugin(sources, brokers.root, ["compatibility"])
    with pytest.raises(Refusal, match="gone:f/0"):
        build_plugin(sources, brokers.root)
