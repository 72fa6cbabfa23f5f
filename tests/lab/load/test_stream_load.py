"""The load test's stream clients against three real brokers, of which one loses power."""

import threading
import time
from itertools import islice

import pytest

from rabbitmq_ec2.loadtest.accounts import account
from rabbitmq_ec2.loadtest.fast_amqp import Address
from rabbitmq_ec2.loadtest.load import drive
from rabbitmq_ec2.loadtest.plan import Plan
from rabbitmq_ec2.loadtest.stream_clients import members
from rabbitmq_ec2.loadtest.streams import streams_at
from tests.lab.support.brokers import STREAM, broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]

PLAN = Plan(
    protocol="stream", messages=200_000, duration=120, rate=20_000, size=100, queues=3, connections=3,
    in_flight=5000, sub_entry_size=10,
)  # fmt: skip


def test_every_message_is_accounted_for_through_the_loss_of_a_leader(tmp_path):
    image = broker_image()
    with plain_brokers(image, tmp_path, 3, plugins=("rabbitmq_stream",), cluster=12) as brokers:
        first = Address("127.0.0.1", brokers.port(STREAM), "guest", "guest")
        with streams_at(first, PLAN, 1 << 30, print) as made:
            victim = max(members(made, stream)[0].port for stream in range(3)) - brokers.port(STREAM, 0)
            assert victim != 1  # which stands in for the load balancer
            power_cut = threading.Timer(3, brokers.kill, [victim])
            done = drive(made, PLAN, print, power_cut.start)
            with brokers.channel() as channel:
                channel.basic_qos(prefetch_count=10)
                read = channel.consume(made.queues[1], arguments={"x-stream-offset": "first"}, inactivity_timeout=30)
                bodies = [body for _, _, body in islice(read, 3)]
        deadline = time.monotonic() + 30
        while brokers.api("GET", "queues?disable_stats=true"):
            assert time.monotonic() < deadline
            time.sleep(0.5)
    found = account(done.ledger)
    print(found)
    assert (found.published, found.confirmed, found.delivered, found.problems) == (200_000, 200_000, 200_000, [])
    assert done.ledger.opened[: PLAN.connections].max() > 1
    assert found.twice <= found.published_again
    assert bodies == [number.to_bytes(4).ljust(100, b".") for number in (1, 4, 7)]
