"""What earlier restores have left in a cluster never makes a later one publish messages again."""

import itertools

import pytest

from rabbitmq_ec2.cluster.backup.definitions import RESTORE_API
from rabbitmq_ec2.cluster.errors import Rejected
from tests.unit.operations.backup import test_plan
from tests.unit.operations.backup.printed import follow
from tests.unit.operations.backup.test_backups import queue
from tests.unit.operations.backup.test_plan import INVOICES, ONE_QUEUE, ORDERS, OTHER, SHOP, back_up

cluster, broker, restore, at = test_plan.cluster, test_plan.broker, test_plan.restore, test_plan.at

DAY = 86400
RESTORED, UNFINISHED = "global-parameters/internal_restored", "global-parameters/internal_unfinished_restores"
LACKS_ORDERS = [{"kind": "messages", "vhost": "shop", "name": "orders"}]
ALL = {ORDERS: 2, INVOICES: 2, OTHER: 2}


def replace_cluster(cluster):
    cluster.start("new", vhosts=cluster.definitions["vhosts"])


def as_release_0_5(cluster, at, vhost=None):
    """The records of a restore that exited with 4, or was interrupted, as 9ba9afa writes them."""
    recovery = {"vhost": vhost, "cluster_id": "old", "time": at.removeprefix("--at="), "at": ""}
    cluster.api[UNFINISHED] = {"value": {"recoveries": [recovery]}}
    cluster.api.pop(RESTORED, None)


def as_release_0_4(cluster, vhost=None):
    """The record of a restore that ran to its end, complete or not, as 763b4b4 and b0769b4 write it."""
    cluster.api[RESTORED] = {"value": {"all": vhost is None, "vhosts": [vhost] if vhost else []}}
    cluster.api.pop(UNFINISHED, None)


def interrupt(restore, broker, moment):
    """A plain restore that ends right after this change to the cluster, counted from 0."""

    def change(method, path, body, timeout=0, original=broker.change):
        original(method, path, body)
        if next(count) == moment:
            raise InterruptedError

    count, broker.change = itertools.count(), change
    with pytest.raises(InterruptedError):
        restore("--yes")


def lose_shop(cluster, broker, days):
    """Applications consume everything and add a queue. Then the virtual host's queues are deleted."""
    for state in broker.states.values():
        state["messages"] = 0
    cluster.back_up()
    cluster.clock.sleep(days * DAY)
    cluster.definitions["queues"] = [*cluster.definitions["queues"], queue("added-since")]
    back_up(cluster, INVOICES)
    cluster.definitions["queues"] = [one for one in cluster.definitions["queues"] if one["vhost"] != "shop"]
    broker.states = {name: state for name, state in broker.states.items() if name[0] != "shop"}


@pytest.mark.parametrize("days", [1, 30])
@pytest.mark.parametrize("gap", [LACKS_ORDERS, [{"kind": "definition", "vhost": "shop", "name": "queues: odd"}]])
def test_a_gap_in_the_backup_keeps_no_recovery_open(cluster, restore, broker, at, gap, days):
    back_up(cluster, INVOICES, OTHER, findings=gap)
    replace_cluster(cluster)
    assert restore("--yes").code == 4
    assert restore(*ONE_QUEUE, at, "--yes").code == 0
    lose_shop(cluster, broker, days)
    done = restore(SHOP, "--yes")
    assert (done.code, "queues: shop added-since" in done.definitions, broker.depths()) == (0, True, {})


@pytest.mark.parametrize("days", [1, 30])
@pytest.mark.parametrize("later", ["", SHOP])
@pytest.mark.parametrize("first", [None, "shop"])
@pytest.mark.parametrize("release", ["0.4", "0.5", "current"])
def test_deleted_queues_never_get_an_abandoned_restores_messages(
    cluster, restore, broker, at, release, first, later, days
):
    replace_cluster(cluster)
    broker.full = {ORDERS}
    assert restore(*([SHOP] if first else []), "--yes").code == 4
    broker.full = set()
    if release == "0.4":
        as_release_0_4(cluster, first)
    elif release == "0.5":
        as_release_0_5(cluster, at, first)
    lose_shop(cluster, broker, days)
    done = restore(*later.split(), "--yes")
    assert broker.depths().keys() <= ({OTHER} if first and not later and days == 1 else set())
    if days == 30:
        assert "queues: shop added-since" in done.definitions
    elif release != "0.4":
        assert (done.code, "may have added them" in done.incomplete[0]) == (4, True)
    assert (restore(*later.split(), "--yes").code, broker.depths().get(INVOICES)) == (0, None)


@pytest.mark.parametrize(("days", "code"), [(1, 4), (30, 0)])
def test_a_record_that_a_gap_left_open_in_release_0_5_ends(cluster, restore, broker, at, days, code):
    partial = back_up(cluster, INVOICES, OTHER, findings=LACKS_ORDERS)
    replace_cluster(cluster)
    restore("--yes")
    as_release_0_5(cluster, partial)
    lose_shop(cluster, broker, days)
    assert (restore(SHOP, "--yes").code, broker.depths()) == (code, {})
    assert restore(SHOP, "--yes").definitions_from["cluster_id"] == "new"
    assert (queue("added-since") in cluster.definitions["queues"], broker.depths()) == (True, {})


@pytest.mark.parametrize("release", ["0.3", "0.5"])
def test_a_restore_that_an_earlier_release_began_resumes(cluster, restore, broker, at, release):
    replace_cluster(cluster)
    broker.full = {ORDERS}
    restore("--yes")
    broker.full = set()
    as_release_0_5(cluster, at)
    if release == "0.3":  # like 0.4, it records an interrupted restore only in the queues
        del cluster.api[UNFINISHED]
    cluster.back_up()
    assert (restore("--yes").code, broker.depths()) == (0, ALL)


def test_a_restore_that_release_0_5_left_before_its_first_message_names_the_way_on(cluster, restore, broker, at):
    replace_cluster(cluster)
    as_release_0_5(cluster, at)
    done = restore("--yes")
    assert (done.code, broker.depths()) == (4, {})
    assert (follow(*done.incomplete), broker.depths()) == ([0], ALL)


@pytest.mark.parametrize("release", ["0.5", "current"])
@pytest.mark.parametrize("has_own_backup", [True, False])
def test_after_a_week_a_repetition_fails_and_names_the_command_that_resumes(
    cluster, restore, broker, at, release, has_own_backup
):
    """With --from, the cluster's own backups may not be there to show its age."""
    replace_cluster(cluster)
    broker.full = {ORDERS}
    restore("--yes")
    if has_own_backup:
        cluster.back_up()
    cluster.clock.sleep(6 * DAY)
    restore("--yes")  # does not extend the week
    if release == "0.5":
        as_release_0_5(cluster, at)
    broker.full = set()
    cluster.clock.sleep(2 * DAY)
    done = restore("--yes")
    assert (done.code, broker.depths()) == (4, {INVOICES: 2, OTHER: 2})
    assert "unfinished" not in restore().said
    assert (follow(done.incomplete[-1]), broker.depths()) == ([0], {INVOICES: 2, OTHER: 2})
    assert (follow(done.incomplete[-1], confirm=True), broker.depths()) == ([0], ALL)


def test_a_queues_own_progress_adds_no_message_unasked(cluster, restore, broker, at):
    replace_cluster(cluster)
    as_release_0_4(cluster)
    broker.full = {ORDERS}
    assert restore(*ONE_QUEUE, at, "--yes").code == 4
    broker.full = set()
    done = restore(SHOP, at, "--yes")
    assert (done.code, broker.depths()) == (4, {})
    assert (follow(*done.incomplete), broker.depths()) == ([0], {ORDERS: 2, INVOICES: 2})


def test_messages_that_were_asked_for_once_are_not_added_by_a_later_plain_restore(cluster, restore, broker, at):
    replace_cluster(cluster)
    as_release_0_4(cluster)
    broker.full = {ORDERS}
    assert restore("--messages", at, "--yes").code == 4
    broker.full = set()
    lose_shop(cluster, broker, 1)
    done = restore("--yes")
    assert (done.code, done.definitions_from["cluster_id"], broker.depths()) == (0, "new", {})


def test_an_interrupted_recovery_can_go_on_with_one_virtual_host_first(cluster, restore, broker, at):
    replace_cluster(cluster)
    interrupt(restore, broker, 1)
    assert (restore(SHOP, "--yes").code, broker.depths()) == (0, {ORDERS: 2, INVOICES: 2})
    lose_shop(cluster, broker, 1)
    assert (restore("--yes").code, broker.depths()) == (0, {OTHER: 2})


@pytest.mark.parametrize("moment", range(11))
def test_a_recovery_resumes_after_an_interruption_at_any_request(cluster, restore, broker, at, moment):
    replace_cluster(cluster)
    interrupt(restore, broker, moment)
    cluster.back_up()
    assert (restore("--yes").code, broker.depths()) == (0, ALL)


def test_a_queue_that_refused_to_begin_gets_its_messages_from_the_repetition(cluster, restore, broker, at):
    def alarmed(method, path, body, timeout=0, original=broker.change):
        if path.startswith(RESTORE_API) and path.endswith("=orders"):
            raise Rejected("PUT: HTTP 400: resource_alarm", status=400, reason="resource_alarm")
        original(method, path, body)

    replace_cluster(cluster)
    change, broker.change = broker.change, alarmed
    assert (restore("--yes").code, broker.depths()) == (4, {INVOICES: 2, OTHER: 2})
    broker.change = change
    assert (restore("--yes").code, broker.depths()) == (0, ALL)


@pytest.mark.parametrize("release", ["0.5", "current"])
def test_force_without_a_time_refills_no_queue_from_an_unfinished_recovery(cluster, restore, broker, at, release):
    replace_cluster(cluster)
    broker.full = {ORDERS}
    assert restore("--yes").code == 4
    broker.full = set()
    if release == "0.5":
        as_release_0_5(cluster, at)
    lose_shop(cluster, broker, 3)
    assert (restore(SHOP, "--force", "--yes").code, broker.depths()) == (4, {})


@pytest.mark.parametrize("scope", [(), (SHOP,)])
@pytest.mark.parametrize("is_finished", [True, False])
def test_force_needs_a_time_even_if_only_the_dead_cluster_has_a_backup(
    cluster, restore, broker, at, scope, is_finished
):
    replace_cluster(cluster)
    broker.full = set() if is_finished else {ORDERS}
    restore("--yes")
    broker.full, broker.states, cluster.definitions["queues"] = set(), {}, []
    for _ in range(2):
        restore(*scope, "--force", "--yes")
        assert broker.depths() == {}
    assert (restore(*scope, "--force", at, "--yes").code, broker.depths()[INVOICES]) == (0, 2)


def test_a_record_of_release_0_6_resumes_and_refills_no_queue_that_it_had_begun(cluster, restore, broker, at):
    replace_cluster(cluster)
    time = at.removeprefix("--at=")
    recovery = {"vhost": None, "cluster_id": "old", "time": time, "at": "", "since": time}
    recovery["untouched"] = ['["/", "other"]', '["shop", "orders"]']
    cluster.api[UNFINISHED] = {"value": {"recoveries": [recovery]}}
    done = restore("--yes")
    assert (done.code, broker.depths()) == (4, {ORDERS: 2, OTHER: 2})
    assert (follow(*done.incomplete), broker.depths()) == ([0], ALL)


def test_a_recovery_with_force_resumes(cluster, restore, broker, at):
    replace_cluster(cluster)
    broker.full = {ORDERS}
    assert restore("--force", "--yes").code == 4
    broker.full = set()
    cluster.back_up()
    assert (restore("--force", "--yes").code, broker.depths()) == (0, ALL)


def test_force_without_a_time_refills_no_virtual_host_whose_recovery_has_finished(cluster, restore, broker, at):
    replace_cluster(cluster)
    assert restore(SHOP, "--yes").code == 0
    lose_shop(cluster, broker, 3)
    assert (restore("--force", "--yes").code, broker.depths()) == (0, {OTHER: 2})
