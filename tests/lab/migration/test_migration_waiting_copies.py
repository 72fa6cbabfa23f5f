"""A queue with `x-expires` is still on the target when its wave comes, and until it has returned in a rollback."""

import time
from contextlib import ExitStack

import pytest

from rabbitmq_ec2.migration.clusters.view import look
from tests.lab.migration.migrating import Migrating, declare, publish, target_broker, until
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

EXPIRY_SECONDS = 20
QUEUES = {"shared": {}, "single": {"single_active_consumer": True}}
POLLED = {"polled": {}, "polled quorum": {"queue_type": "quorum"}}


@pytest.fixture
def shop(tmp_path_factory, tmp_path):
    services = {"worker": {"consumes": list(QUEUES), "wave": 1}, "job": {"consumes": [*POLLED, "abandoned"], "wave": 2}}
    with (
        plain_brokers(broker_image(), tmp_path_factory.mktemp("old"), 1, plugins=(), cluster=66) as source,
        target_broker(tmp_path_factory.mktemp("new"), cluster=67) as target,
        Migrating(source, target, tmp_path, **services) as shop,
    ):
        yield shop


def consume(shop, side, received):
    """The consumers declare nothing, so they depend on the copies and their bindings."""
    consumers = ExitStack()
    for queue in QUEUES:
        consumers.enter_context(shop.consuming(side, "worker", lambda _, queue=queue: queue, received))
    return consumers


def test_run_keeps_the_copies_of_the_queues_in_use(shop):
    with shop.channel(shop.source) as channel:
        for queue, arguments in {**QUEUES, **POLLED, "abandoned": {}}.items():
            declare(channel, queue, "orders", expires=1000 * EXPIRY_SECONDS, **arguments)

    with consume(shop, shop.source, []):
        shop.copy_topology()
        _, output = shop.start("run", "--yes")

        # A renewal must not pass for a consumer, or a shovel would take the source's messages.
        deadline = time.monotonic() + 2 * EXPIRY_SECONDS
        while time.monotonic() < deadline:
            assert shop.target.api("GET", f"consumers/{shop.vhost}") == []
            for queue in POLLED:
                shop.take(shop.source, queue)
            time.sleep(0.5)

        copies = {name for vhost, name in look(shop.sides.target).queues if vhost == shop.vhost}
        assert copies & {*QUEUES, *POLLED, "abandoned"} == {*QUEUES, *POLLED}

    received = []
    with consume(shop, shop.target, received):
        for side, numbers in ((shop.source, range(5)), (shop.target, range(5, 10))):
            with shop.channel(side) as channel:
                publish(channel, "orders", numbers)
        until(lambda: len(received) >= 20 and "wave 1 has arrived" in output(), output)

    assert sorted(received) == sorted([*range(10)] * 2)
    assert "expired" not in output()


def test_a_rollback_keeps_the_backlog_until_the_consumers_have_returned(shop):
    with shop.channel(shop.source) as channel:
        for queue, arguments in QUEUES.items():
            declare(channel, queue, "orders", expires=1000 * EXPIRY_SECONDS, **arguments)

    with consume(shop, shop.source, []):
        shop.copy_topology()
        run, output = shop.start("run", "--yes")
        until(lambda: "not there yet" in output(), output)

    with consume(shop, shop.target, []):
        until(lambda: "wave 1 has arrived" in output(), output)
        run.kill()

    # The command never sees a consumer on the target, and then has to do without the source.
    back, output = shop.start("back", "1")
    with shop.channel(shop.target) as channel:
        publish(channel, "orders", range(5))
    until(lambda: "not there yet" in output(), output)

    shop.source.evaluate("application:stop(rabbitmq_management).")
    time.sleep(1.5 * EXPIRY_SECONDS)
    shop.source.evaluate("application:start(rabbitmq_management).")

    received = []
    with consume(shop, shop.source, received):
        until(lambda: back.poll() is not None, output)

    assert sorted(received) == sorted([*range(5)] * 2), output()
    assert back.returncode == 0, output()
