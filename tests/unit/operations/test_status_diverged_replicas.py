"""`status` names the replicas that hold other messages than their peers."""

from dataclasses import replace

import pytest

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.status import commands
from rabbitmq_ec2.operations.status.diverged_replicas import diverged_replicas
from tests.unit.operations import test_day_two, test_survey

cluster, table = test_day_two.cluster, test_day_two.table


def queue(nodes):
    return [{"vhost": "shop", "name": "orders", "nodes": nodes}]


@pytest.mark.usefixtures("cluster")
@pytest.mark.parametrize("flags", [[], ["--json"]])
@pytest.mark.parametrize(
    ("answer", "code", "text"),
    [
        (Answer(200, queue(["rabbit@b", "rabbit@a"])), 1, "orders in shop has diverged on rabbit@a, rabbit@b,"),
        (Answer(200, queue(None)), 0, "no time to compare the replicas of orders in shop"),
        (Answer(200, []), 0, ""),
        (Answer(404, {}), 0, ""),
        (Answer(503, {}), 6, "replicas cannot be compared"),
    ],
)
def test_a_diverged_replica_degrades_the_cluster(monkeypatch, answer, code, text, flags):
    broker = Broker(lambda *_, **__: answer)
    monkeypatch.setattr(commands, "diverged_replicas", lambda _: diverged_replicas(broker))

    done = test_day_two.run("status", *flags)
    assert (done.exit_code, text in done.stdout, "has diverged" in done.stdout) == (code, True, code == 1)


@pytest.mark.parametrize("flags", [[], ["--json"]])
def test_the_files_of_a_leftover_replica_are_a_warning(cluster, flags):
    node = {"parts": {}, "problem": None}
    plugin = [node | {"node": "rabbit@a", "leftover_replicas": ["shop_orders"]}, node | {"node": "rabbit@b"}]
    cluster.seen["broker"] = replace(test_survey.broker(), plugin=plugin)

    done = test_day_two.run("status", *flags)
    assert (done.exit_code, done.stdout.count("keeps the files")) == (0, 1)
    assert "rabbit@a keeps the files of replicas that belong to no queue: shop_orders;" in done.stdout
