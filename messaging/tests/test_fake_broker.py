"""The fake broker passes the same tests as RabbitMQ."""

import pytest

from messaging.testing.broker import FakeBroker
from messaging.tests.broker_contract import BINDINGS, QUEUES, BrokerContract, Client
from messaging.tests.fakes.amqp import AmqpServer


class TestFakeBroker(BrokerContract):
    @pytest.fixture
    def client(self):
        bindings = {("", queue): [queue] for queue in QUEUES} | BINDINGS
        with AmqpServer(FakeBroker(bindings, full={"full"})) as server:
            yield Client(server.url)
