"""`rotate` succeeds only when the operator's aim is reached."""

import json

import pytest

from rabbitmq_ec2.cluster.authority import PUBLISHED
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.lock import LOCK, REQUESTED
from tests.unit.node.access.used_cluster import DAY, USERS
from tests.unit.node.world import NODE

EACH_USER = pytest.mark.parametrize("user", USERS)


def printed(capsys):
    return " ".join("".join(capsys.readouterr()).split())


@EACH_USER
@pytest.mark.parametrize("interrupt_after", [0, 1, 2, None])
def test_leaked_ends_every_value_and_connection_of_an_earlier_rotation(cluster, user, interrupt_after, capsys):
    cluster.rotate(user, interrupt_after)
    cluster.wait(60)
    old = cluster.all_logins(user)
    cluster.connections = set(filter(cluster.accepts, old))

    assert cluster.rotate(user, leaked=True) == 0
    assert not any(map(cluster.accepts, old))
    assert not cluster.connections
    assert "refuses the old ones (2 tried)" in printed(capsys)


def test_leaked_disconnects_clients_only_once_if_there_is_one_login(cluster):
    assert cluster.rotate("orders", leaked=True) == 0
    assert len(cluster.all_logins("orders")) == 2


def test_leaked_says_that_it_could_not_try_the_old_logins(cluster, capsys):
    cluster.is_reachable = False
    assert cluster.rotate("all", leaked=True) == 0
    assert printed(capsys).count("the old logins were not tried") == len(USERS)


@pytest.mark.parametrize("is_reachable", [True, False])
def test_leaked_fails_while_another_user_that_the_secret_named_may_work(cluster, is_reachable, capsys):
    cluster.store.edit("monitoring", json.dumps({"username": "metrics", "password": "typed"}))
    cluster.boot()
    cluster.is_reachable = is_reachable
    assert cluster.rotate("monitoring", leaked=True) == 1
    assert "metrics" in printed(capsys)


def test_a_late_step_of_the_function_applies_no_value_from_before_a_leak(cluster):
    token = cluster.scheduled("orders", ["createSecret"])
    assert cluster.rotate("orders", leaked=True) == 0
    for step in ("setSecret", "finishSecret"):
        with pytest.raises(NotYet, match="took over"):
            cluster.scheduled("orders", [step], token)


def test_a_malformed_secret_gets_a_remedy_that_works(cluster, capsys):
    cluster.store.edit("orders", "only a password")
    assert cluster.rotate("orders", leaked=True) == 4
    assert "Move its label AWSCURRENT back" in printed(capsys)
    cluster.roll_back("orders")
    assert cluster.rotate("orders", leaked=True) == 0


def test_revoke_in_an_open_rotation_keeps_the_current_password_and_says_so(cluster, capsys):
    cluster.rotate("orders")
    assert cluster.rotate("orders", revoke=True) == 0
    assert list(map(cluster.accepts, cluster.all_logins("orders"))) == [False, True]
    assert "unchanged. If it has leaked, run `rabbitmq-ec2 rotate orders --env local --yes --leaked`" in printed(capsys)


@EACH_USER
def test_all_names_what_it_skips_and_then_rotates_only_that(cluster, user, capsys):
    cluster.rotate(user)
    assert cluster.rotate("all") == 4
    assert f"not rotated: {user} remedy" in printed(capsys)

    cluster.rotate(user, revoke=True)
    assert cluster.rotate("all") == 0
    assert [len(cluster.all_logins(name)) for name in USERS] == [2 + (name == user) for name in USERS]


@pytest.mark.parametrize("revoke", [False, True])
@pytest.mark.parametrize("interrupt_after", range(9))
def test_an_interrupted_all_rotates_everybody_once(cluster, interrupt_after, revoke):
    assert cluster.rotate("all", interrupt_after, revoke=revoke) == 130
    assert cluster.rotate("all", revoke=revoke) == 0
    assert [cluster.login(user).username for user in USERS] == [f"{user}-2" for user in USERS]


@pytest.mark.parametrize("since", ["success", "days", "new CA"])
def test_all_does_not_count_the_rotations_of_a_finished_or_outdated_run(cluster, since):
    cluster.rotate("all", None if since == "success" else 8, keep_hours=0)
    cluster.wait(3 * DAY if since == "days" else 120)
    if since == "new CA":
        cluster.host.table.put(PUBLISHED, {"pem": "BEGIN CERTIFICATE " * 2})

    assert cluster.rotate("all") == 0
    assert [len(cluster.all_logins(user)) for user in USERS] == [3, 3, 3]


@EACH_USER
def test_an_overdue_login_is_reported_until_it_is_revoked(cluster, user):
    cluster.connections.add(cluster.login(user))
    cluster.rotate(user)
    cluster.wait(1.9 * DAY)
    assert cluster.warnings() == []

    cluster.wait(DAY)
    [warning] = cluster.warnings()
    assert f"`rabbitmq-ec2 rotate {user} --revoke --env ENV --yes`" in warning
    cluster.rotate(user, revoke=True)
    assert cluster.warnings() == []


@pytest.mark.parametrize("name", ["erlang_cookie", "consul_gossip_key"])
@pytest.mark.parametrize(
    ("item", "fault"),
    [
        (f"boot/{NODE}", {"state": "booting"}),
        (f"health/{NODE}", {"updated_at": "2020-01-01T00:00:00Z"}),
        (f"health/{NODE}", {"versions": {}}),
        (f"queues/{NODE}", {"whole_at": "2020-01-01T00:00:00Z"}),
        (LOCK, {"reason": "termination"}),
    ],
)
def test_a_scheduled_rotation_of_a_shared_key_needs_a_healthy_cluster(cluster, name, item, fault):
    table, now = cluster.host.table, cluster.world.clock.stamp()
    table.put(f"boot/{NODE}", {"state": "ready"})
    table.put(f"health/{NODE}", {"updated_at": now, "versions": {"rabbitmq": "4.3.6"}})
    table.put(f"queues/{NODE}", {"whole_at": now})
    holder = {"holder_node": NODE, "holder_instance": "i-1", "acquired_at": now}
    table.put(LOCK, holder | {"reason": REQUESTED, "expires_at": "2020-01-01T00:00:00Z"})
    token = cluster.scheduled(name, ["createSecret"])

    table.put(item, table.get(item) | fault)
    for step in ("createSecret", "setSecret"):
        with pytest.raises(NotYet, match="only in a healthy cluster"):
            cluster.scheduled(name, [step], token)
    cluster.scheduled("orders")


@pytest.mark.parametrize("revoke", [False, True])
def test_the_next_all_rotates_everybody_after_the_rest_was_rotated_by_name(cluster, revoke):
    assert cluster.rotate("all", 8 if revoke else 6, revoke=revoke, keep_hours=0) == 130
    for user in ("administrator", "orders") if revoke else ("orders",):
        cluster.rotate(user, revoke=revoke, keep_hours=0)
    cluster.wait(600)

    before = set(map(cluster.login, USERS))
    assert cluster.rotate("all", revoke=revoke) == 0
    assert not before & set(map(cluster.login, USERS))


@EACH_USER
def test_a_refused_scheduled_rotation_leaves_nothing_pending_and_can_be_retried(cluster, user):
    cluster.rotate(user)
    cluster.store.label(user, "AWSPENDING", "scheduled")
    with pytest.raises(NotYet, match="still valid"):
        cluster.scheduled(user, token="scheduled")
    assert "AWSPENDING" not in cluster.store.labels(user)
    with pytest.raises(NotYet, match="still valid"):
        cluster.scheduled(user, token="scheduled")

    cluster.rotate(user, revoke=True)
    cluster.scheduled(user, token="scheduled")
    assert cluster.store.labels(user)["AWSCURRENT"] == "scheduled"
    assert cluster.accepts(cluster.login(user))


def test_a_scheduled_rotation_that_the_nodes_have_not_applied_stays_pending(cluster):
    cluster.tasks.clear()
    with pytest.raises(NotYet, match="timed out"):
        cluster.scheduled("monitoring")
    assert "AWSPENDING" in cluster.store.labels("monitoring")


@EACH_USER
def test_rotate_ends_the_empty_pending_version_of_an_older_function(cluster, user):
    cluster.store.label(user, "AWSPENDING", "empty")
    assert cluster.rotate(user) == 0
    labels = cluster.store.labels(user)
    assert labels["AWSPENDING"] == labels["AWSCURRENT"]
