"""A revoked login stays revoked, and that never costs a working one."""

import pytest

from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.cluster.rotation import Orders
from rabbitmq_ec2.cluster.user_secrets import UserOrders
from rabbitmq_ec2.node.credentials.users import ROTATED
from tests.unit.node.access.used_cluster import DAY, USERS

EACH_USER = pytest.mark.parametrize("user", USERS)
OWN_USERS = pytest.mark.parametrize("user", USERS[:2])


def as_release_0_9_left_it(cluster, user):
    orders = (UserOrders if user == "orders" else Orders)(cluster.host.table, cluster.world.clock)
    orders.change(user, orders.read()[user], kept="", revoked_through="")
    found = cluster.objects[f"users/{user}-2"]
    found["tags"] = [tag for tag in found["tags"] if tag != ROTATED]


def adopt(cluster):
    for item in (Orders.item, UserOrders.item):
        cluster.host.table.put(item, {})
    cluster.create_secrets(adopted=True)


@OWN_USERS
@pytest.mark.parametrize("rotations", [1, 2])
def test_a_boot_imports_no_login_that_was_revoked_while_it_ran(cluster, user, rotations):
    cluster.boot(lambda: [cluster.rotate(user, revoke=True) for _ in range(rotations)])
    assert list(filter(cluster.accepts, cluster.all_logins(user))) == [cluster.login(user)]


@OWN_USERS
def test_a_boot_restores_a_deleted_login(cluster, user):
    del cluster.objects[f"users/{user}"]
    cluster.boot()
    assert cluster.accepts(cluster.login(user))


@EACH_USER
def test_a_revoked_login_that_an_older_node_or_an_export_imports_is_revoked_again(cluster, user):
    old, exported = cluster.login(user), cluster.objects[f"users/{user}"]
    cluster.rotate(user, revoke=True)
    as_release_0_9_left_it(cluster, user)
    cluster.objects[f"users/{user}"] = exported
    cluster.connections.add(old)
    cluster.wait(30)
    assert not cluster.accepts(old)


@EACH_USER
@pytest.mark.parametrize("change", ["edit", "roll_back"])
def test_rotate_repairs_a_secret_that_changed_in_an_open_rotation(cluster, user, change):
    cluster.rotate(user)
    getattr(cluster, change)(user)
    assert [cluster.rotate(user), cluster.rotate(user, revoke=True)] == [5, 0]
    if change == "roll_back":
        assert cluster.accepts(cluster.login(user))

    assert cluster.rotate(user) == 0
    cluster.wait(3 * DAY)
    assert list(filter(cluster.accepts, cluster.all_logins(user))) == [cluster.login(user)]
    assert cluster.warnings() == []


@EACH_USER
def test_a_rollback_to_a_revoked_value_is_reported_and_not_applied(cluster, user):
    cluster.rotate(user, revoke=True)
    if user != "orders":
        as_release_0_9_left_it(cluster, user)
    cluster.wait(600)
    cluster.roll_back(user)
    cluster.boot()
    cluster.wait(DAY)
    assert list(map(cluster.accepts, cluster.all_logins(user))) == [False, True]
    remedy = f"Fix it with `rabbitmq-ec2 rotate {user} --env ENV --yes`"
    assert cluster.warnings() == [f"{user}: the secret was rolled back to a revoked value. {remedy}"]


@EACH_USER
def test_a_rollback_from_before_the_upgrade_keeps_its_login(cluster, user):
    cluster.rotate(user, revoke=True)
    cluster.wait(600)
    as_release_0_9_left_it(cluster, user)
    cluster.roll_back(user)
    cluster.boot()
    cluster.wait(DAY)
    assert cluster.accepts(cluster.login(user))


@EACH_USER
def test_a_read_that_stays_stale_costs_no_login(cluster, user):
    cluster.wait(DAY)
    exported = cluster.objects[f"users/{user}"]
    cluster.rotate(user, revoke=True)
    cluster.objects[f"users/{user}"] = exported
    cluster.store.lag = lambda: DAY
    cluster.wait(DAY / 2)
    assert cluster.accepts(cluster.login(user))


@pytest.mark.parametrize("rotated_by", ["0.9", "this release"])
def test_adopted_data_loses_the_deleted_secrets_logins_once_they_are_unused(cluster, rotated_by):
    cluster.rotate("all", revoke=True)
    old = [cluster.login(user) for user in USERS[:2]]
    for user in USERS if rotated_by == "0.9" else ():
        as_release_0_9_left_it(cluster, user)
    cluster.connections.update(old)
    adopt(cluster)
    assert all(map(cluster.accepts, old))
    assert len(cluster.warnings()) == len(old)

    cluster.connections.clear()
    cluster.wait(300)
    assert not any(map(cluster.accepts, old))
    assert cluster.warnings() == []


@OWN_USERS
@pytest.mark.parametrize("is_rotated", [False, True])
def test_a_look_alike_is_reported_and_stays(cluster, user, is_rotated):
    if is_rotated:
        cluster.rotate(user, revoke=True)
    foreign = cluster.add_user(user if is_rotated else f"{user}-2", user)
    cluster.wait(30 * DAY)
    assert cluster.accepts(foreign)
    assert f"also has the user {foreign.username}," in cluster.warnings()[0]


def test_a_look_alike_stays_in_adopted_data(cluster):
    cluster.objects[f"permissions/{PROBE_VHOST}/administrator"] = {"vhost": PROBE_VHOST, "user": "administrator"}
    foreign = [cluster.add_user("administrator-2", "administrator"), cluster.add_user("monitoring-2", "monitoring")]
    adopt(cluster)
    cluster.wait(DAY)
    assert all(map(cluster.accepts, foreign))


@OWN_USERS
def test_a_boot_restores_a_removed_tag(cluster, user):
    cluster.objects[f"users/{user}"]["tags"] = ["management"]
    cluster.boot()
    assert cluster.objects[f"users/{user}"]["tags"] == [user]


def test_a_malformed_secret_does_not_keep_the_old_login_valid(cluster):
    old = cluster.login("administrator")
    cluster.rotate("administrator")
    cluster.store.edit("administrator", "only a password")
    assert cluster.rotate("administrator", revoke=True) == 0
    assert not cluster.accepts(old)


def test_the_administrators_open_rotation_is_no_evidence_against_a_look_alike(cluster):
    adopt(cluster)
    foreign = cluster.add_user("monitoring-2", "monitoring")
    cluster.rotate("administrator")
    as_release_0_9_left_it(cluster, "administrator")
    cluster.wait(3600)
    assert cluster.accepts(foreign)
