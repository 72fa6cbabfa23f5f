"""Each remedy that `restore` prints is run, and brings back what was missing and nothing else."""

import json
import re
from datetime import timedelta

import pytest

from rabbitmq_ec2.cluster.backup.archive import MESSAGES
from rabbitmq_ec2.operations.backup.stored import timestamp
from tests.unit.operations.backup import test_plan
from tests.unit.operations.backup.printed import follow
from tests.unit.operations.backup.test_backups import frame, queue
from tests.unit.operations.backup.test_plan import INVOICES, ONE_QUEUE, ORDERS, OTHER, SHOP, back_up
from tests.unit.operations.backup.test_restore_records import ALL, LACKS_ORDERS, as_release_0_4, replace_cluster

cluster, broker, restore, at = test_plan.cluster, test_plan.broker, test_plan.restore, test_plan.at

LATER = {"vhost": "shop", "name": "later", "type": "x-delayed-message"}
WAITING = "shop", "amq.delayed.later"


def binding(source: str, kind: str, destination: str) -> dict[str, object]:
    ends = {"source": source, "destination_type": kind, "destination": destination}
    return {"vhost": "shop", "routing_key": "", "arguments": {}, **ends}


def latest(cluster) -> str:
    return f"--at={timestamp(cluster.clock.now() + timedelta(seconds=50))}"


@pytest.mark.parametrize("gap", ["before the copy", "during the copy", "definition"])
def test_a_queue_that_several_backups_lack_is_filled(cluster, restore, broker, at, gap: str) -> None:
    for _ in range(2):
        if gap == "definition":
            cluster.definitions["queues"] = [queue("invoices"), queue("other", "/")]
            back_up(cluster, INVOICES, OTHER, findings=[{"kind": gap, "vhost": "shop", "name": "queues: orders"}])
        elif gap == "before the copy":
            back_up(cluster, INVOICES, OTHER, findings=LACKS_ORDERS)
        else:
            saved = [frame(b"Q", json.dumps(one).encode()) + frame(b"M", b"\0\0\0\2terms") for one in (INVOICES, OTHER)]
            cluster.response = b"".join(saved) + frame(b"F", json.dumps(LACKS_ORDERS[0]).encode()) + frame(b"E")
            cluster.back_up(MESSAGES)
    replace_cluster(cluster)
    done = restore("--yes")
    assert (done.code, follow(*done.incomplete), broker.depths()) == (4, [0], ALL)


def test_no_command_is_offered_if_no_backup_can_help(cluster, restore) -> None:
    back_up(cluster, INVOICES)
    gaps = [*LACKS_ORDERS, {"kind": "definition", "vhost": "shop", "name": "exchanges: odd"}]
    done = restore("--messages", back_up(cluster, findings=gaps), "--yes")
    assert (len(done.incomplete), follow(*done.incomplete)) == (2, [])


def test_a_binding_that_the_backup_lacks_in_a_queues_route_returns(cluster, restore, broker) -> None:
    route = [binding("inner", "queue", "orders"), binding("later", "exchange", "inner")]
    cluster.definitions |= {"exchanges": [LATER, LATER | {"name": "inner", "type": "direct"}], "bindings": route}
    back_up(cluster)
    cluster.definitions["bindings"] = route[:1]
    at = back_up(cluster, findings=[{"kind": "definition", "vhost": "shop", "name": "bindings: later inner"}])
    assert follow(*restore(*ONE_QUEUE, at, "--yes").incomplete) == [0]
    assert (cluster.definitions["bindings"], broker.depths()) == (route, {ORDERS: 2})


@pytest.mark.parametrize("name", ["orders", "-it's $(a) [b]"])
def test_a_queue_that_was_deleted_after_the_message_backup_is_filled(cluster, restore, broker, name: str) -> None:
    cluster.definitions["queues"] = [queue(name), queue("invoices")]
    back_up(cluster, ("shop", name), INVOICES)
    cluster.definitions["queues"] = [queue("invoices")]
    cluster.back_up()
    assert follow(restore(SHOP, "--into=copy", "--yes").said) == [0]
    assert broker.depths() == {("copy", name): 2, ("copy", "invoices"): 2}


@pytest.mark.parametrize(("scope", "filled"), [(ONE_QUEUE, ORDERS), ((SHOP, "--messages"), WAITING)])
def test_a_route_that_was_deleted_after_the_message_backup_returns(cluster, restore, broker, scope, filled) -> None:
    cluster.definitions |= {"exchanges": [LATER], "bindings": [binding("later", "queue", "orders")]}
    back_up(cluster, WAITING)
    cluster.definitions |= {"exchanges": [], "bindings": []}
    cluster.back_up()
    assert follow(*restore(*scope, latest(cluster), "--yes").incomplete) == [0]
    assert (len(cluster.definitions["bindings"]), broker.depths()) == (1, {filled: 2})


def test_messages_without_a_saved_queue_return_once_it_is_declared(cluster, restore, broker) -> None:
    done = restore("--messages", back_up(cluster, INVOICES), "--yes")
    assert "declare it" in done.incomplete[0]
    cluster.definitions["queues"].append(queue("invoices"))
    assert (follow(*done.incomplete), broker.depths()) == ([0], {INVOICES: 2})


def test_messages_return_after_a_second_accident(cluster, restore, broker, at) -> None:
    replace_cluster(cluster)
    restore(SHOP, "--yes")
    assert (follow(restore(SHOP, "--yes").said), broker.depths()) == ([0], {ORDERS: 4, INVOICES: 4})
    back_up(cluster)
    assert (follow(*restore(*ONE_QUEUE, latest(cluster), "--yes").incomplete), broker.depths()[ORDERS]) == ([0], 6)


def test_a_dry_runs_remedy_is_a_dry_run(cluster, restore, broker, at) -> None:
    replace_cluster(cluster)
    as_release_0_4(cluster)
    assert (follow(*restore().left_out), broker.depths()) == ([0], {})
    assert (follow(*restore("--yes").left_out), broker.depths()) == ([0], ALL)


def test_a_queues_missing_virtual_host_returns(cluster, restore, broker, at) -> None:
    cluster.start("old")
    command = (*ONE_QUEUE, "--messages", at, "--yes")
    assert (follow(restore(*command).said), restore(*command).code, broker.depths()) == ([0], 0, {ORDERS: 2})


def test_objects_that_were_deleted_before_the_backup_return(cluster, restore, broker, at) -> None:
    cluster.definitions["queues"] = [queue("invoices")]
    cluster.back_up()
    hint = restore(SHOP, "--yes").said
    assert (follow(hint), cluster.definitions["queues"]) == ([0], [queue("invoices")])
    assert follow(hint, confirm=True) == [0]
    assert (cluster.definitions["queues"], broker.depths()) == ([queue("invoices"), queue("orders")], {})


@pytest.mark.parametrize("cause", ["damage", "failed recovery"])
def test_the_time_in_a_refusal_selects_a_backup_that_restores(cluster, restore, broker, at, cause: str) -> None:
    if cause == "damage":
        started = {"started": latest(cluster).removeprefix("--at=")}
        cluster.s3.put_object(Bucket="backups", Key="messages/old.zip", Body=b"cut off", Metadata=started)
    else:
        cluster.start("failed", queues=[queue("declared")])
        cluster.back_up(MESSAGES)
    replace_cluster(cluster)
    option = re.findall(r"--at \S+", restore("--yes").said)[-1]
    assert (restore("--yes", *option.split()).code, broker.depths()) == (0, ALL)


def test_the_flag_that_force_asks_for_adds_the_messages(restore, broker, at) -> None:
    command = (SHOP, "--force", at, "--yes")
    [flag] = re.findall(r"add (--\w+)", restore(*command).incomplete[0])
    assert (restore(*command, flag).code, broker.depths()) == (0, {ORDERS: 2, INVOICES: 2})


def test_an_occupied_stream_is_filled_once_it_is_deleted_or_in_a_copy(cluster, restore, broker, at) -> None:
    broker.state(*ORDERS).update(occupied=True, is_stream=True)
    assert "delete the queue first, or use --into" in restore(*ONE_QUEUE, at, "--yes").incomplete[0]
    assert restore(*ONE_QUEUE, at, "--yes", "--into=copy").code == 0
    cluster.definitions["queues"].remove(queue("orders"))
    del broker.states[ORDERS]
    assert (restore(*ONE_QUEUE, at, "--yes").code, broker.depths()) == (0, {ORDERS: 2, ("copy", "orders"): 2})


def test_one_command_at_the_same_rate_adds_ready_and_delayed_messages_once(cluster, restore, broker) -> None:
    cluster.definitions |= {"exchanges": [LATER], "bindings": [binding("later", "queue", "orders")]}
    back_up(cluster, ORDERS, WAITING)
    replace_cluster(cluster)
    as_release_0_4(cluster)
    done = restore("--yes", "--rate=2.5")
    assert (follow(*done.left_out), broker.depths()) == ([0], {ORDERS: 2, WAITING: 2})
    assert "--rate 2.5" in done.said


@pytest.mark.parametrize(("read", "lost", "kind"), [(ORDERS, WAITING, "ready"), (WAITING, ORDERS, "delayed")])
def test_an_earlier_backups_duplicates_are_named(cluster, restore, broker, read, lost, kind: str) -> None:
    cluster.definitions |= {"exchanges": [LATER], "bindings": [binding("later", "queue", "orders")]}
    back_up(cluster, ORDERS, WAITING)
    at = back_up(cluster, read, findings=[LACKS_ORDERS[0] | {"name": lost[1]}])
    [gap] = restore(*ONE_QUEUE, at, "--yes").incomplete
    assert f"duplicate up to 2 {kind} messages" in gap
    assert (follow(gap), broker.depths()) == ([0], {ORDERS: 6})
