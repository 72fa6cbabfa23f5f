"""Brokers are killed just after a declaration. The new queue keeps the messages that it has confirmed."""

import pytest

from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]


@pytest.mark.parametrize("count", [1, 3])
def test_a_new_queue_keeps_its_confirmed_messages_when_all_brokers_are_killed(tmp_path, count):
    numbers = range(1, count + 1)
    with plain_brokers(broker_image(), tmp_path, count=count, cluster=23) as brokers:
        with brokers.channel() as channel:
            channel.queue_declare("payments", durable=True)
            channel.basic_publish("", "payments", b"confirmed")
        for number in numbers:
            brokers.kill(number)
        for number in numbers:
            brokers.start(number)
        brokers.wait()
        with brokers.channel() as channel:
            assert next(channel.consume("payments", auto_ack=True, inactivity_timeout=30))[2] == b"confirmed"
