"""The cluster balances new queues, so a classic queue can start on another node than the one that declares it."""

import pytest

from tests.lab.queues.test_queue_semantics import depth
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

LAG = """
Store = whereis(rabbitmq_metadata),
sys:suspend(Store),
{ok, _} = timer:apply_after(3000, sys, resume, [Store]).
"""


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
