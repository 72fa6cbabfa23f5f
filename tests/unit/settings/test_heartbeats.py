"""`check` warns about a heartbeat timeout that lets the load balancer drop idle connections."""

import pytest

from rabbitmq_ec2.settings.load import load_environment, warnings


@pytest.mark.parametrize(
    ("name", "idle", "heartbeat", "limit"),
    [
        ("development", 350, "0", 350),
        ("development", 350, "350", 350),
        ("development", 350, "349", None),
        ("development", 1000, "900", None),
        ("development", 100, "120", 100),
        ("production", 1000, "900", 350),  # AWS fixes the timeout of a listener with a certificate
    ],
)
def test_the_heartbeat_is_compared_with_the_shortest_idle_timeout(name, idle, heartbeat, limit):
    base = load_environment(name)
    amqp = base.access.amqp.model_copy(update={"idle_timeout_seconds": idle})
    access = base.access.model_copy(update={"amqp": amqp})
    broker = base.broker.model_copy(update={"config": {"heartbeat": heartbeat}})

    warning = warnings(base.model_copy(update={"access": access, "broker": broker})).get("broker.config.heartbeat")

    assert warning is None if limit is None else f"silent for {limit} seconds" in warning
