"""Queues that share an internal name are named by `status`, by a roll and by a boot that waits for them."""

import json

import pytest

from rabbitmq_ec2.cluster.broker import QuorumQueue
from rabbitmq_ec2.cluster.queue_names import shared_names
from rabbitmq_ec2.operations.maintenance.replace import objections
from tests.unit.operations.test_day_two import cluster, run, table  # noqa: F401 - fixtures
from tests.unit.operations.test_survey import MEMBERS, broker, survey

PAIR = "quorum queues eu_orders in shop and orders in shop_eu share the internal name shop_eu_orders"


def queues(*places):
    return [QuorumQueue(name, vhost, MEMBERS[0], MEMBERS, MEMBERS) for vhost, name in places]


@pytest.mark.parametrize(
    ("places", "count"),
    [
        ([("a", "b_c_d"), ("a_b", "c_d"), ("a_b_c", "d"), ("a", "b_e"), ("a_b", "e")], 2),
        ([("/", "orders"), ("%2F", "orders")], 1),
        ([("/", "a_b"), ("/_a", "b")], 0),
        ([("a", "orders"), ("b", "orders")], 0),
        ([("a", "b_x" + "é" * 125), ("a_b", "x" + "é" * 125)], 1),
        ([("a", "b_" + "é" * 126), ("a_b", "é" * 126)], 0),
    ],
)
def test_names_are_compared_as_rabbitmq_forms_them(places, count):
    assert len(shared_names(queues(*places))) == count


def test_a_pair_degrades_the_cluster_and_stops_a_roll_while_all_members_run(cluster):  # noqa: F811
    cluster.seen["broker"] = broker(*queues(("shop_eu", "orders"), ("shop", "eu_orders")))
    done = run("status")
    assert (done.exit_code, f"degraded: {PAIR}" in done.stdout) == (1, True)
    assert [PAIR in one["what"] for one in json.loads(run("status", "--json").stdout)["findings"]] == [True]
    assert [PAIR in what for what in objections(survey(**cluster.seen))] == [True]
