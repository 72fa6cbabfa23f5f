"""Counting failures on a classic queue, which passes on the headers that a shovel brought from a quorum queue."""

from dataclasses import replace

import pytest

from messaging.failed_deliveries import ACQUIRED_COUNT, DELIVERY_COUNT, FailedDeliveries
from messaging.message import Message


@pytest.mark.parametrize("header", [ACQUIRED_COUNT, DELIVERY_COUNT])
@pytest.mark.parametrize(("first", "expected"), [(0, {5}), (1, {3, 4})])
def test_a_count_that_never_changes_allows_at_most_one_more_attempt(header, first, expected):
    failures = FailedDeliveries()
    counts = []

    for attempt in range(first, 6):
        message = Message("0", b"x", redelivered=attempt > 0, headers={header: 1})
        counts.append(failures.count(message))
        failures.add(replace(message, delivery_count=counts[-1]))

    assert counts[-1] in expected
