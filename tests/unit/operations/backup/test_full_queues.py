"""A restore that fills `invoices`, into which the expiring queue `orders` dead-letters. Each has two messages."""

import re

import pytest

from tests.unit.operations.backup import test_plan
from tests.unit.operations.backup.printed import follow
from tests.unit.operations.backup.test_backups import queue
from tests.unit.operations.backup.test_expiry import expire_orders
from tests.unit.operations.backup.test_plan import INVOICES, ORDERS, OTHER, SHOP, back_up
from tests.unit.operations.backup.test_remedies import binding
from tests.unit.operations.backup.test_skip_advice import OPTIONAL_FLAG

cluster, broker, restore = test_plan.cluster, test_plan.broker, test_plan.restore

WARNING = "invoices beyond its limit. Its consumers must run"


def declare(cluster, limits, exchange="", key="invoices"):
    delay = {"x-expires": 20_000, "x-message-ttl": 10_000, "x-dead-letter-exchange": exchange}
    if key:
        delay["x-dead-letter-routing-key"] = key

    cluster.definitions["queues"] = [
        queue("orders") | {"arguments": delay},
        queue("invoices") | {"arguments": {"x-overflow": "reject-publish", **limits}},
        queue("other", "/"),
    ]
    return back_up(cluster, ORDERS, INVOICES, OTHER)


@pytest.mark.parametrize(
    ("limits", "is_full"),
    [
        ({"x-max-length": 1}, True),
        ({"x-max-length": 3}, True),
        ({"x-max-length": 4}, False),
        ({"x-max-length-bytes": 5}, True),
        ({"x-max-length-bytes": 5000}, False),
        ({"x-max-length": 1, "x-overflow": "drop-head"}, False),
    ],
)
@pytest.mark.parametrize("scope", [["--messages"], [SHOP, "--into=copy"]])
def test_a_restore_is_complete_only_if_the_delayed_messages_have_room(cluster, restore, limits, is_full, scope):
    at = declare(cluster, limits)

    planned = restore(*scope, at).said
    done = restore(*scope, at, "--yes")

    assert (WARNING in planned, OPTIONAL_FLAG in planned, WARNING in str(done.warnings)) == (is_full,) * 3
    assert done.code == (4 if is_full else 0)


@pytest.mark.parametrize(
    ("exchange", "key", "code"),
    [("", "elsewhere", 0), ("", None, 4), ("amq.direct", "due", 4), ("amq.direct", "no", 0), ("amq.fanout", "due", 4)],
)
def test_only_a_delay_queue_with_a_route_to_the_full_queue_is_at_risk(cluster, restore, exchange, key, code):
    cluster.definitions["bindings"] = [
        binding("amq.direct", "queue", "invoices") | {"routing_key": "due"},
        binding("amq.fanout", "exchange", "amq.direct"),
    ]

    done = restore("--messages", declare(cluster, {"x-max-length": 1}, exchange, key), "--yes")

    assert (done.code, WARNING in str(done.warnings)) == (code, True)


@pytest.mark.parametrize(
    ("pattern", "key", "code"),
    [
        ("metrics.#", "jobs.due", 0),
        ("jobs.*.late", "jobs.due.now", 0),
        ("jobs.due", "jobs.due", 4),
        ("*.due", "jobs.due", 4),
        ("jobs.#", "jobs", 4),
        ("#.due", "all.jobs.due", 4),
        ("metrics.#", None, 4),
    ],
)
def test_a_full_subscriber_of_another_topic_blocks_no_delay_queue(cluster, restore, pattern, key, code):
    cluster.definitions["bindings"] = [binding("amq.topic", "queue", "invoices") | {"routing_key": pattern}]

    assert restore("--messages", declare(cluster, {"x-max-length": 3}, "amq.topic", key), "--yes").code == code


def test_the_limit_of_an_operator_policy_counts(cluster, restore):
    policy = {"pattern": ".*", "definition": {"max-length": 3}}
    cluster.definitions["parameters"] = [
        {"vhost": "shop", "component": "operator_policy", "name": "cap", "value": policy}
    ]

    assert restore("--messages", declare(cluster, {"x-max-length": 100}), "--yes").code == 4


def test_consumers_that_keep_up_let_the_restore_complete(cluster, restore, broker, monkeypatch):
    def change(*request, original=broker.change, **options):
        original(*request, **options)
        broker.state(*INVOICES)["messages"] = 0

    monkeypatch.setattr(broker, "change", change)

    assert restore("--messages", declare(cluster, {"x-max-length": 3}), "--yes").code == 0


def test_a_delay_queue_that_was_not_filled_gets_only_one_remedy(cluster, restore, broker):
    broker.full = {ORDERS}

    done = restore("--messages", declare(cluster, {"x-max-length": 1}), "--yes")

    assert (len(done.refused), done.gaps) == (1, [])


def test_the_printed_command_adds_only_the_expired_messages(cluster, restore, broker):
    [gap] = restore("--messages", declare(cluster, {"x-max-length": 3}), "--yes").gaps

    expire_orders(cluster, broker)
    broker.state(*INVOICES)["messages"] = 0

    assert (follow(gap), broker.depths()) == ([0], {ORDERS: 2, OTHER: 2})


@pytest.mark.parametrize(("limit", "is_skipped"), [(3, False), (4, True)])
def test_a_repeat_for_another_team_skips_the_delay_queue_if_it_had_room(cluster, restore, broker, limit, is_skipped):
    # In a line of output, this virtual host looks like an object of `shop`.
    cluster.definitions["vhosts"].append({"name": "shop eu"})
    cluster.definitions["bindings"] = [binding("amq.direct", "exchange", "amq.topic") | {"vhost": "shop eu"}]
    at = declare(cluster, {"x-max-length": limit})
    cluster.definitions["bindings"] = []
    broker.refused = {"bindings"}

    [command] = re.findall("Fix the causes above.*", restore("--messages", at, "--yes").said)

    assert ("--skip-queue=shop/orders" in command) == is_skipped
