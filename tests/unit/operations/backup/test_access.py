"""A restore names all access that it adds, and never brings back a login whose password was in a secret."""

import shlex

import pytest

from rabbitmq_ec2.cluster.backup.recreated import write_recreated
from rabbitmq_ec2.cluster.limits import HOLDING_QUEUES
from tests.unit.operations.backup import test_plan
from tests.unit.operations.backup.printed import run_restore
from tests.unit.operations.backup.test_backups import queue
from tests.unit.operations.backup.test_plan import back_up

cluster, broker, restore = test_plan.cluster, test_plan.broker, test_plan.restore


def user(name, *tags):
    return {"name": name, "tags": list(tags), "password_hash": "secret"}


def permission(name):
    return {"vhost": "shop", "user": name, "configure": "", "write": "^a", "read": ".*"}


def delete_after_backup(cluster, **sections):
    cluster.definitions |= sections
    at = back_up(cluster)
    cluster.definitions |= {name: [] for name in sections}
    return at


@pytest.mark.usefixtures("restore")
def test_the_plan_and_the_result_list_every_permission_apart(cluster):
    names = [f"app{number:02}" for number in range(12)]
    cluster.definitions["users"] = [user(name) for name in names]
    at = delete_after_backup(cluster, permissions=[permission(name) for name in names])
    listed = "".join(f'  permissions: shop {name} (configure "", write "^a", read ".*")\n' for name in names)

    flags = at, "--from=backups", "--force", "--definitions-only"
    planned = run_restore(*flags).stdout
    assert f"Will give access:\n{listed}" in planned
    assert planned.count("app00") == 1
    assert "nothing is missing" not in planned
    assert "Gave access" not in planned

    assert f"Gave access:\n{listed}" in run_restore(*flags, "--yes").stdout
    assert "access" not in run_restore(*flags, "--yes").stdout


def test_a_revoked_permission_returns_only_with_force_but_a_topic_restriction_always(cluster, restore):
    cluster.definitions["users"] = [user("contractor")]
    restriction = {"vhost": "shop", "user": "contractor", "exchange": "events", "write": "", "read": "^eu"}
    at = delete_after_backup(cluster, permissions=[permission("contractor")], topic_permissions=[restriction])

    printed = run_restore(at, "--from=backups", "--definitions-only", "--yes").stdout
    assert "permissions: shop contractor (it may have been deleted on purpose; --force restores it)" in printed
    assert (cluster.definitions["permissions"], cluster.definitions["topic_permissions"]) == ([], [restriction])

    assert restore(at, "--vhost=shop", "--force", "--yes").code == 0
    assert cluster.definitions["permissions"] == [permission("contractor")]


def test_the_permissions_of_a_deleted_virtual_host_return_with_it_even_in_a_repeat_but_only_once(
    cluster, broker, restore
):
    cluster.definitions["users"] = [user("orders")]
    at = delete_after_backup(cluster, vhosts=cluster.definitions["vhosts"], permissions=[permission("orders")])

    broker.refused = {"permissions"}
    assert restore(at, "--definitions-only", "--yes").code == 4
    broker.refused = set()
    assert restore(at, "--definitions-only", "--yes").code == 0
    assert cluster.definitions["permissions"] == [permission("orders")]

    cluster.definitions["permissions"] = []
    assert restore(at, "--definitions-only", "--yes").code == 0
    assert cluster.definitions["permissions"] == []


@pytest.mark.parametrize("first", [(), ("--vhost=shop", "--queue=orders")], ids=["whole", "one queue first"])
def test_permissions_return_once_to_a_virtual_host_that_the_agent_has_created_again(cluster, broker, restore, first):
    cluster.definitions["users"] = [user("orders")]
    at = delete_after_backup(cluster, permissions=[permission("orders")])
    cluster.clock.sleep(30)
    write_recreated(broker, {"shop": cluster.clock.stamp()})

    broker.refused = {"permissions"}
    assert restore(at, *first, "--messages", "--yes").code == (0 if first else 4)
    broker.refused = set()
    assert restore(at, "--vhost=shop", "--messages", "--yes").code == 0
    assert cluster.definitions["permissions"] == [permission("orders")]

    cluster.definitions["permissions"] = []
    assert restore(at, "--definitions-only", "--yes").code == 0
    assert cluster.definitions["permissions"] == []


def test_a_permission_that_was_given_after_the_virtual_host_returned_stays_revoked(cluster, broker, restore):
    write_recreated(broker, {"shop": cluster.clock.stamp()})
    cluster.clock.sleep(30)
    cluster.definitions["users"] = [user("contractor")]
    at = delete_after_backup(cluster, permissions=[permission("contractor")])

    assert restore(at, "--definitions-only", "--yes").code == 0
    assert cluster.definitions["permissions"] == []


def test_every_kind_of_access_is_named_without_its_secrets_unless_it_was_refused(cluster, broker, restore):
    broker.list_if_offered = lambda _: []  # no queue holds dead letters
    components = ("federation-upstream", "federation-upstream-set", "shovel", "vhost-limits")
    policies = {"linked": {"federation-upstream-set": "all"}, "plain": {"alternate-exchange": "x"}}
    at = delete_after_backup(
        cluster,
        users=[user("former", "administrator")],
        policies=[{"vhost": "shop", "name": name, "pattern": "^x", "definition": policies[name]} for name in policies],
        parameters=[{"vhost": "shop", "component": one, "name": "x", "value": {"uri": "secret"}} for one in components],
        topic_permissions=[{"vhost": "shop", "user": "former", "exchange": "events", "write": "", "read": "^eu"}],
        permissions=[permission("former")],
    )
    expected = [
        "users: former (with the password that it had then; tags: administrator)",
        "policies: shop linked (starts federation links)",
        *(f"parameters: shop {one} x" for one in components[:3]),
        'topic_permissions: shop former events (write "", read "^eu")',
        'permissions: shop former (configure "", write "^a", read ".*")',
    ]
    assert restore(at, "--force").access == expected

    broker.refused = {"permissions"}
    done = restore(at, "--force", "--yes")
    assert (done.code, done.access) == (4, expected[:-1])


@pytest.mark.parametrize("flags", ["", "--force", "--force --vhost=shop --into=copy"])
@pytest.mark.parametrize("is_replaced", [False, True])
@pytest.mark.parametrize("kept", [[""], ["-2"], []])
def test_a_revoked_login_of_a_managed_user_never_returns(cluster, restore, kept, is_replaced, flags):
    def logins(suffixes):
        tags = {"administrator": "administrator", "monitoring": "monitoring", "app": "managed:mq"}
        return [user(name + suffix, tags[name]) for name in tags for suffix in suffixes]

    saved = logins(["", "-2"])
    at = delete_after_backup(cluster, users=saved, permissions=[permission(one["name"]) for one in saved])
    if is_replaced:
        cluster.start("new")
    cluster.definitions["users"] = logins(kept)

    assert restore(at, *flags.split(), "--definitions-only", "--yes").code == 0
    assert cluster.definitions["users"] == logins(kept)
    permitted = {one["user"] for one in cluster.definitions["permissions"]}
    assert permitted == {name + suffix for name in ("administrator", "monitoring") for suffix in kept}


def mover(component):
    return {"vhost": "shop", "component": component, "name": "feed", "value": {"uri": "secret"}}


@pytest.mark.parametrize("component", ["shovel", "federation-upstream"])
@pytest.mark.parametrize("creator", ["agent", "restore"])
def test_a_shovel_returns_once_with_its_virtual_host_even_in_a_repeat(cluster, broker, restore, creator, component):
    lost = {"vhosts": cluster.definitions["vhosts"]} if creator == "restore" else {}
    at = delete_after_backup(cluster, parameters=[mover(component)], **lost)
    cluster.clock.sleep(30)
    if creator == "agent":
        write_recreated(broker, {"shop": cluster.clock.stamp()})

    broker.refused = {"parameters"}
    assert restore(at, "--definitions-only", "--yes").code == 4
    broker.refused = set()
    assert run_restore(at, "--from=backups", "--definitions-only", "--yes").stdout.endswith("restore complete\n")
    assert cluster.definitions["parameters"] == [mover(component)]

    cluster.definitions["parameters"] = []
    assert restore(at, "--definitions-only", "--yes").code == 0
    assert cluster.definitions["parameters"] == []


@pytest.mark.usefixtures("restore")
def test_access_to_a_virtual_host_that_another_tool_has_created_again_is_named_as_missing(cluster):
    cluster.definitions["users"] = [user("orders")]
    access = {"permissions": [permission("orders")], "parameters": [mover("shovel")]}
    holding = [queue(name) for name in HOLDING_QUEUES]
    at = delete_after_backup(cluster, queues=cluster.definitions["queues"] + holding, **access)
    cluster.definitions["queues"] = holding

    done = run_restore(at, "--from=backups", "--vhost=shop", "--definitions-only", "--yes")

    assert (done.exit_code, "restore complete" in done.output) == (4, False)
    missing = [line for line in done.stdout.splitlines() if line.startswith("not restored: ")]
    assert [line.split()[2] for line in missing] == ["parameters:", "permissions:"]
    remedy = shlex.split(missing[0].partition("rabbitmq-ec2 restore ")[2].removesuffix(")"))
    assert run_restore(*remedy, "--yes").stdout.endswith("restore complete\n")
    assert {section: cluster.definitions[section] for section in access} == access


@pytest.mark.usefixtures("restore")
def test_a_revocation_fails_no_restore_of_another_loss_but_is_not_called_complete(cluster):
    cluster.definitions["users"] = [user("contractor")]
    cluster.definitions["queues"].append(queue("invoices"))
    at = delete_after_backup(cluster, permissions=[permission("contractor")])
    cluster.definitions["queues"].pop()

    for _ in range(2):
        done = run_restore(at, "--from=backups", "--definitions-only", "--yes")
        assert (done.exit_code, "restore complete" in done.output, "nothing is missing" in done.output) == (
            0,
            False,
            False,
        )
        assert done.stdout.endswith("--force restores it:\n  permissions: shop contractor\n")
