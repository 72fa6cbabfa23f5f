"""Queues that expire, in restores that are interrupted, repeated or incomplete."""

import re
from queue import SimpleQueue
from threading import Event
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.operations.backup import commands
from rabbitmq_ec2.operations.backup.expiry import LEASES_API, Lease, Renewal
from rabbitmq_ec2.operations.backup.target import Target
from tests.unit.operations.backup import test_plan
from tests.unit.operations.backup.printed import follow
from tests.unit.operations.backup.test_backups import queue
from tests.unit.operations.backup.test_plan import INVOICES, ORDERS, back_up
from tests.unit.operations.backup.test_remedies import LATER, WAITING, latest
from tests.unit.operations.backup.test_restore_records import replace_cluster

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


@pytest.mark.parametrize(("reason", "failed"), [("not_renewed [{}]", LEASES[1:]), ("invalid_queues", LEASES)])
def test_only_the_listed_queues_fail_unless_there_is_no_list(reason: str, failed: list[Lease]) -> None:
    def change(_method: str, _path: str, body: dict) -> None:
        raise Rejected("refused", status=400, reason=reason.format(body["queues"].index(INVOICES)))

    with Renewal(SimpleNamespace(change=change), LEASES) as renewal:
        pass
    assert list(renewal.failed) == failed


def test_a_repetition_with_nothing_to_add_renews(cluster, restore, at: str) -> None:
    for _ in range(2):
        assert restore("--messages", at, "--yes").code == 0
        assert cluster.api.pop(LEASES_API) == {"queues": [list(ORDERS)]}


def expire_orders(cluster, broker) -> None:
    cluster.definitions["queues"] = [one for one in cluster.definitions["queues"] if one["name"] != "orders"]
    broker.states.pop(ORDERS, None)


@pytest.mark.parametrize("flags", ["--messages AT", "--force AT", ""])
@pytest.mark.parametrize("cause", ["full queue", "refused exchange"])
def test_the_remedy_refills_no_queue_that_has_expired(cluster, restore, broker, at, flags, cause) -> None:
    cluster.definitions["exchanges"] = [{"vhost": "shop", "name": "events", "type": "direct"}]
    command = flags.replace("AT", back_up(cluster, ORDERS, INVOICES)).split()
    replace_cluster(cluster)
    broker.full, broker.refused = ({INVOICES}, set()) if cause == "full queue" else (set(), {"exchanges"})
    done = restore(*command, "--yes")
    assert (done.code, broker.depths()[ORDERS]) == (4, 2)

    expire_orders(cluster, broker)
    broker.full, broker.refused = set(), set()

    assert (follow(done.said, confirm=True), broker.depths()) == ([0], {INVOICES: 2})
    assert (len(cluster.definitions["exchanges"]), Target(broker).was_restored(None)) == (1, True)


def test_the_remedy_fills_an_expiring_queue_that_was_full(restore, broker, at) -> None:
    broker.full = {ORDERS}
    said = restore("--messages", at, "--yes").said
    broker.full = set()
    assert (follow(said), broker.depths()) == ([0], {ORDERS: 2})


def test_the_command_for_a_deleted_exchange_refills_no_queue_that_has_expired(cluster, restore, broker, at) -> None:
    cluster.definitions["exchanges"] = [LATER]
    back_up(cluster, ORDERS, WAITING)
    cluster.definitions["exchanges"] = []
    cluster.back_up()
    done = restore("--messages", latest(cluster), "--yes")

    expire_orders(cluster, broker)

    assert (follow(*done.incomplete, *done.left_out), broker.depths()) == ([0], {WAITING: 2})


@pytest.mark.parametrize("properties", [{"auto_delete": True}, {"arguments": {"x-expires": 60_000}}])
def test_the_plan_names_the_flag_that_keeps_a_repeat_from_refilling(cluster, restore, broker, properties) -> None:
    name = "it's/50% [b]"
    cluster.definitions["queues"].append(queue(name, "/") | properties)
    at = back_up(cluster, ORDERS, ("/", name))

    plan = restore("--messages", at)

    assert plan.refilled_by_repeat == [{"vhost": "/", "queue": name}]
    [flag] = re.findall(r"--skip-queue\S+", plan.said)
    assert (restore("--messages", at, flag, "--yes").code, broker.depths()) == (0, {ORDERS: 2})


@pytest.mark.parametrize("confirmed", [True, False])
def test_queues_are_renewed_during_verification_but_not_by_a_dry_run(
    cluster, restore, broker, at, monkeypatch, confirmed
) -> None:
    renewed, seen = Event(), []

    def change(method, path, body, timeout=0, original=broker.change):
        original(method, path, body)
        if path == LEASES_API:
            renewed.set()

    broker.change = change
    monkeypatch.setattr(commands, "verify", lambda *_: seen.append(renewed.wait(30 * confirmed)))
    restore("--messages", at, *["--yes"] * confirmed)
    assert (seen, renewed.is_set()) == ([confirmed], confirmed)


def test_queues_are_renewed_after_their_last_message(restore, broker, at) -> None:
    broker.change = Mock(wraps=broker.change)
    restore("--messages", at, "--yes")
    assert (broker.change.call_args.args[1], broker.depths()) == (LEASES_API, {ORDERS: 2})


def test_queues_are_renewed_again_and_again() -> None:
    paths = SimpleQueue()
    with Renewal(SimpleNamespace(change=lambda _, path, __: paths.put(path)), [Lease(ORDERS, 0.1, None)]):
        assert [paths.get(timeout=30) for _ in range(3)] == [LEASES_API] * 3


@pytest.mark.parametrize("step", ["make_plan", "verify"])
def test_a_queue_that_expires_before_its_first_renewal_returns(cluster, restore, broker, at, monkeypatch, step) -> None:
    original = getattr(commands, step)

    def late(*arguments):
        expire_orders(cluster, broker)
        return original(*arguments)

    monkeypatch.setattr(commands, step, late)
    assert (restore("--messages", at, "--yes").code, broker.depths()) == (0, {ORDERS: 2})
