"""The ledger fits RabbitMQ 4.4's limit for a global parameter, whatever the number of queues."""

import json
from contextlib import suppress

import pytest

from rabbitmq_ec2.migration.clusters.stored_state import Ledger, entries_of
from tests.unit.migration.fake_pair import FakePair

FIRST = "global-parameters/migration"
LONG_AGO = "2020-01-01T00:00:00+00:00"


def needed(numbers):
    return entries_of("needed ", (("orders", f"replies-{number:036}") for number in numbers))


def parameters(pair):
    return {path: body["value"] for path, body in pair.target.lists.items() if path.startswith(FIRST)}


def largest(pair):
    return max(len(json.dumps(value)) for value in parameters(pair).values())


def test_thousands_of_entries_are_kept_within_the_limit_and_removed_without_a_trace():
    pair = FakePair()
    ledger = Ledger(pair.sides)
    ledger.note(*needed(range(5000)))
    assert set(ledger.read()) == set(needed(range(5000)))
    assert largest(pair) < 100_000
    count = len(parameters(pair))

    ledger.strike(*needed(range(4000)))
    assert set(ledger.read()) == set(needed(range(4000, 5000)))

    ledger.note(*needed(range(5000, 9000)))
    assert set(ledger.read()) == set(needed(range(4000, 9000)))
    assert len(parameters(pair)) == count

    ledger.close("scope")
    assert parameters(pair) == {}


@pytest.mark.parametrize("writes", range(5))
def test_a_large_ledger_of_release_0_13_is_split_and_an_interruption_loses_nothing(writes, monkeypatch):
    pair = FakePair()
    ledger = Ledger(pair.sides)
    ledger.note("shovels")
    pair.target.lists[FIRST]["value"] |= dict.fromkeys(needed(range(3000)), LONG_AGO)
    before = ledger.read()
    change = type(pair.sides.target.broker).change
    allowed = iter(range(writes))

    def interrupted(*arguments):
        next(allowed)
        return change(*arguments)

    with monkeypatch.context() as patch, suppress(StopIteration):
        patch.setattr(type(pair.sides.target.broker), "change", interrupted)
        ledger.note("arrived")
    assert before.items() <= ledger.read().items()

    ledger.note("arrived", "federation")
    assert before.items() < ledger.read().items()
    assert largest(pair) < 100_000
