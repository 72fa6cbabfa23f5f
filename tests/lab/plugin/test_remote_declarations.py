"""The cluster balances new queues, so a classic queue can start on another node than the one that declares it."""

import pytest

from tests.lab.queues.test_queue_semantics import depth
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

LAG = """
Supervisors = [Pid || Node <- nodes(), {ok, Pid} <- [rabbit_amqqueue_sup_sup:find_for_vhost(<<"/">>, Node)]],
[ok, ok] = [sys:suspend(Pid) || Pid <- Supervisors],
IsAsked = fun(Pid) -> erpc:call(node(Pid), erlang, process_info, [Pid, messages]) =/= {messages, []} end,
Await = fun Await() -> lists:any(IsAsked, Supervisors) orelse begin timer:sleep(10), Await() end end,
spawn(fun() ->
    Await(),
    sys:suspend(rabbitmq_metadata),
    [sys:resume(Pid) || Pid <- Supervisors],
    timer:sleep(3000),
    sys:resume(rabbitmq_metadata)
end).
"""
"""Stops this node's metadata store for 3 s once a peer is asked to start a queue. The choice of that peer needs it."""

PAUSE = "sys:suspend(rabbitmq_metadata), spawn(fun() -> timer:sleep(3000), sys:resume(rabbitmq_metadata) end)."


def classic(locator):
    return {"x-queue-type": "classic", "x-queue-leader-locator": locator}


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), 3, cluster=118) as running:
        yield running


@pytest.fixture
def leader(brokers):
    name = brokers.evaluate("element(2, ra_leaderboard:lookup_leader(rabbitmq_metadata)).")
    return next(node for node in (1, 2, 3) if f"b{node}@" in name)


@pytest.fixture
def follower(leader):
    return leader % 3 + 1


def test_a_node_whose_metadata_lags_routes_to_the_queue_that_it_has_declared(brokers, follower):
    with brokers.channel(follower) as channel:
        channel.queue_declare("here", durable=True, arguments=classic("client-local"))

        brokers.evaluate(LAG, follower)
        channel.queue_declare("elsewhere", durable=True, arguments=classic("balanced"))
        channel.basic_publish("", "elsewhere", b"first", mandatory=True)

        assert depth(channel, "elsewhere") == 1
        assert brokers.api("GET", "queues/%2F/elsewhere")["node"] != f"b{follower}@localhost"


def test_a_node_whose_metadata_lags_declares_the_queue_that_it_has_deleted(brokers, leader, follower):
    with brokers.channel(leader) as channel:
        channel.queue_declare("again", durable=True, arguments=classic("client-local"))
    brokers.evaluate("ok = plugin_metadata:catch_up(5000).", follower)

    with brokers.channel(follower) as channel:
        brokers.evaluate(PAUSE, follower)
        channel.queue_delete("again")
        channel.queue_declare("again", durable=True, arguments=classic("client-local") | {"x-max-length": 5})
        channel.basic_publish("", "again", b"first", mandatory=True)

        assert depth(channel, "again") == 1
        channel.queue_delete("again")


def test_declaring_direct_reply_to_needs_no_metadata_store(brokers, follower):
    with brokers.channel(follower) as channel:
        brokers.evaluate("sys:suspend(rabbitmq_metadata).", follower)
        try:
            assert channel.queue_declare("amq.rabbitmq.reply-to").method.consumer_count == 1
        finally:
            brokers.evaluate("sys:resume(rabbitmq_metadata).", follower)
