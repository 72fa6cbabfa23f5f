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


def classic(locator):
    return {"x-queue-type": "classic", "x-queue-leader-locator": locator}


def test_a_node_whose_metadata_lags_routes_to_the_queue_that_it_has_declared(tmp_path):
    with plain_brokers(broker_image(), tmp_path, 3, cluster=118) as brokers:
        leader = brokers.evaluate("element(2, ra_leaderboard:lookup_leader(rabbitmq_metadata)).")
        follower = next(node for node in (1, 2, 3) if f"b{node}@" not in leader)

        with brokers.channel(follower) as channel:
            channel.queue_declare("here", durable=True, arguments=classic("client-local"))

            brokers.evaluate(LAG, follower)
            channel.queue_declare("elsewhere", durable=True, arguments=classic("balanced"))
            channel.basic_publish("", "elsewhere", b"first", mandatory=True)

            assert depth(channel, "elsewhere") == 1
            assert brokers.api("GET", "queues/%2F/elsewhere")["node"] != f"b{follower}@localhost"
