"""A node of an earlier release ignores a filter that it does not know, and would select every dead letter."""

import pytest

from messaging.sweep import Act
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.dead_letters.sweeps import Request, sweep
from rabbitmq_ec2.operations.errors import OperationError


@pytest.mark.parametrize("act", Act)
def test_a_node_that_cannot_select_by_id_is_asked_for_nothing_else(act):
    paths = []

    def earlier_release(_method, path, **_):
        paths.append(path)
        return Answer(405, None)

    request = Request("shop", "dead-letter", act, apply=True, expect="digest", ids=("order-17",))
    with pytest.raises(OperationError, match="cannot select by ID"):
        sweep(Broker(earlier_release), lambda: pytest.fail("it fell back to AMQP"), request)

    assert paths == ["/api/dead-letters/by-id"]
