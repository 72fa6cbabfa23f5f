"""The fault that declares queues again during an outage, with its client on a broker of dictionaries."""

import json
import time
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest

from rabbitmq_ec2.drills import redeclared_queues
from rabbitmq_ec2.drills.catalog import BY_NAME
from rabbitmq_ec2.drills.faults import Options
from rabbitmq_ec2.drills.faults.random_rounds import FAULTS
from rabbitmq_ec2.drills.faults.redeclaration import LED_ELSEWHERE, LED_THERE, OLD
from rabbitmq_ec2.operations.errors import OperationError
from tests.unit.drills.test_faults import ZONES, NotedCluster


class Cluster(NotedCluster):
    """With `has_leftovers`, a consumer gets the deleted messages in place of the first new ones."""

    def __init__(self, *, has_leftovers=False, failing_step=None):
        super().__init__()
        self.environment.access = SimpleNamespace(amqp=SimpleNamespace(plain=True))
        self.deployment.parameter = lambda _: "amqp://broker:5672"
        self.directory = self.addresses_file = Path("drill")
        self.queues, self.has_leftovers, self.failing_step = {}, has_leftovers, failing_step

    def wait_healthy(self, *_, **__):
        self.lab.told.append("healthy")

    def start(self, _, settings):
        self.lab.told.append(f"{settings['step']} {ZONES[settings['node']]}")
        if len(self.lab.told) == self.failing_step:
            return mock.Mock(communicate=lambda timeout: ("", None))

        channel = mock.Mock(basic_consume=self.consume)
        channel.queue_delete = lambda queue: self.queues.pop(queue, None)
        channel.queue_declare = lambda queue, **_: self.queues.setdefault(queue, [])
        channel.basic_publish = lambda _, queue, body, *__, **___: self.queues[queue].append(body)
        output = json.dumps(redeclared_queues.run(channel, settings["step"], settings["queues"]))
        return mock.Mock(communicate=lambda timeout: (output, None))

    def consume(self, queue, deliver, auto_ack):
        for body in OLD + self.queues[queue][len(OLD) :] if self.has_leftovers else self.queues[queue]:
            deliver(None, None, None, body.encode())


@pytest.fixture(autouse=True)
def without_waits(monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: None)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize(
    ("name", "outage", "undo"),
    [("redeclare-during-links-cut", "cut-links", "heal"), ("redeclare-during-freeze", "freeze", "thaw")],
)
def test_queues_are_replaced_on_another_node_during_the_outage_and_read_on_the_returned_one(name, outage, undo, seed):
    cluster = Cluster()
    dict(FAULTS)[name](cluster, Options(seed=seed))

    out, other = (told.split()[1] for told in cluster.lab.told[:2])
    during = [f"{outage} {out}", f"replace {other}", f"{undo} {out}"]
    assert out != other
    assert cluster.lab.told == [f"replace {out}", f"replace {other}", *during, "healthy", f"read {out}"]
    assert [node for node, _ in cluster.thaws] == ([f"q-{out}"] if undo == "thaw" else [])


@pytest.mark.parametrize("drill", ["redeclare-queues", "random"])
def test_the_queues_stay_until_the_recovery_has_been_timed(drill):
    cluster = Cluster()
    dict(FAULTS)["redeclare-during-links-cut"](cluster, Options())
    assert set(cluster.queues) == {LED_THERE, LED_ELSEWHERE}

    BY_NAME[drill].clean_up(cluster)
    assert cluster.queues == {}


def test_a_failed_cleanup_is_reported_and_raises_nothing():
    cluster = Cluster(failing_step=1)
    cluster.mark = mock.Mock()
    BY_NAME["random"].clean_up(cluster)
    assert cluster.mark.call_args.args[0].startswith("could not delete")


def test_deleted_messages_in_place_of_confirmed_ones_fail_the_drill():
    with pytest.raises(OperationError) as error:
        dict(FAULTS)["redeclare-during-freeze"](Cluster(has_leftovers=True), Options())

    for text in ("5 of 5 confirmed", "20 of 40 confirmed", "20 deleted ones came", LED_THERE, LED_ELSEWHERE):
        assert text in error.value.message


def test_a_client_that_fails_during_the_outage_fails_the_drill_and_the_outage_ends():
    cluster = Cluster(failing_step=4)
    with pytest.raises(OperationError, match="could not replace"):
        dict(FAULTS)["redeclare-during-freeze"](cluster, Options())
    assert cluster.lab.told[-1].startswith("thaw ")
