"""Queues that expire, in restores that are interrupted, repeated or incomplete."""

from queue import SimpleQueue
from types import SimpleNamespace

import pytest

from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.operations.backup.expiry import LEASES_API, Lease, Renewal
from tests.unit.operations.backup import test_plan
from tests.unit.operations.backup.test_backups import queue
from tests.unit.operations.backup.test_plan import INVOICES, ORDERS, back_up

cluster, broker, restore = test_plan.cluster, test_plan.broker, test_plan.restore

LEASES = [Lease(ORDERS, 600, 590), Lease(INVOICES, 600, 590)]


@pytest.fixture
def at(cluster) -> str:
    arguments = {"x-expires": 20_000, "x-message-ttl": 10_000, "x-dead-letter-exchange": ""}
    cluster.definitions["queues"] = [queue("orders") | {"arguments": arguments}, queue("invoices")]
    return back_up(cluster)


def test_an_interrupted_restore_renews_once_more() -> None:
    requests: SimpleQueue[object] = SimpleQueue()

    def interrupted() -> None:
        with Renewal(SimpleNamespace(change=lambda *request: requests.put(request)), LEASES):
            requests.get(timeout=10)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        interrupted()
    assert requests.qsize() == 1


@pytest.mark.parametrize(("reason", "failed"), [("not_renewed [{}]", LEASES[1:]), ("not_renewed [{},", LEASES)])
def test_only_the_listed_queues_fail_unless_the_list_is_cut_off(reason: str, failed: list[Lease]) -> None:
    def change(_method: str, _path: str, body: dict) -> None:
        raise Rejected(reason.format(body["queues"].index(INVOICES)))

    with Renewal(SimpleNamespace(change=change), LEASES) as renewal:
        pass
    assert list(renewal.failed) == failed


def test_a_repetition_with_nothing_to_add_renews(cluster, restore, at: str) -> None:
    for _ in range(2):
        assert restore("--messages", at, "--yes").code == 0
        assert cluster.api.pop(LEASES_API) == {"queues": [list(ORDERS)]}


@pytest.mark.parametrize("is_full", [False, True])
def test_the_advice_to_repeat_names_the_duplicates(cluster, restore, broker, at: str, is_full: bool) -> None:
    cluster.definitions["queues"].pop()
    broker.refused, broker.full = {"queues"}, {ORDERS} if is_full else set()
    said = " ".join(restore("--messages", at, "--yes").said.split())
    assert ("arrive twice" in said, "--definitions-only" in said) == (True, not is_full)
