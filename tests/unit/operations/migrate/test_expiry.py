"""A queue that has expired on the source is named for as long as that costs messages."""

import pytest

from rabbitmq_ec2.operations.migrate.clusters.view import look
from rabbitmq_ec2.operations.migrate.file.model import Service
from rabbitmq_ec2.operations.migrate.shovel.expiry import expired_queues
from tests.unit.operations.migrate.fake_pair import FakePair
from tests.unit.operations.migrate.fake_side import queue


@pytest.mark.parametrize("unless", ["", "it exists", "its publisher has moved", "it is new", "nobody consumes it"])
def test_an_expired_queue_is_named(unless):
    pair = FakePair()
    pair.migration.services["shop"] = Service(owner="team", publishes=("orders",))
    pair.target.holds(queue("q", arguments={} if unless == "it is new" else {"x-expires": 1000}))
    if unless != "it exists":
        pair.source.holds()
    if unless != "its publisher has moved":
        pair.source.lists["connections"] = [{"name": "shop", "user": "shop", "vhost": "/"}]
    if unless != "nobody consumes it":
        pair.target.serves("q")

    warnings = expired_queues(pair.migration, look(pair.sides.source), look(pair.sides.target))

    assert len(warnings) == (0 if unless else 1)
