"""A deployment that rewrites a user's secret while that user rotates."""

from itertools import chain, count, repeat

import pytest

from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.rotation import Rotation
from tests.unit.node.access.overlap import TO_THE_END
from tests.unit.node.access.used_cluster import DAY


def working_logins(cluster):
    return set(filter(cluster.accepts, cluster.all_logins("orders")))


def assert_rotated(cluster, old, host):
    cluster.wait(600)
    assert cluster.endpoint("orders") == host
    assert working_logins(cluster) == {cluster.login("orders")} - {old}
    assert cluster.warnings() == []


def test_rotate_succeeds_with_a_deployment_between_any_two_of_its_calls(cluster, deployments):
    for calls in count():
        old = cluster.login("orders")
        deployments.start(f"host-{calls}", chain(repeat(0, calls), [TO_THE_END]).__next__)
        assert cluster.rotate("orders", revoke=True) == 0

        was_last = deployments.is_running
        deployments.finish()
        assert_rotated(cluster, old, f"host-{calls}")
        if was_last:
            break


def test_a_deployment_succeeds_with_a_rotation_between_any_two_of_its_calls(cluster, deployments):
    for calls in count():
        old = cluster.login("orders")
        deployments.start(f"host-{calls}", lambda: 0)
        deployments.advance(calls)
        assert cluster.rotate("orders", revoke=True) == 0

        was_last = not deployments.is_running
        deployments.finish()
        assert_rotated(cluster, old, f"host-{calls}")
        if was_last:
            break


def test_rotate_fails_with_a_remedy_if_deployments_keep_overtaking_it(cluster, deployments, monkeypatch, capsys):
    old = cluster.login("orders")
    hosts = ["c", "b", "a"]
    finish = Rotation.finish

    def after_a_deployment(rotation, version):
        if hosts:
            deployments.deploy(hosts.pop())
        finish(rotation, version)

    monkeypatch.setattr(Rotation, "finish", after_a_deployment)
    assert cluster.rotate("orders", revoke=True) != 0
    assert "repeat this command" in capsys.readouterr().err
    assert cluster.login("orders") == old
    assert cluster.accepts(old)

    assert cluster.rotate("orders", revoke=True) == 0
    assert_rotated(cluster, old, "c")


@pytest.mark.parametrize("hosts", [["new"], ["new", "amqp"]], ids=["deployed", "rolled back"])
def test_a_scheduled_rotation_that_a_deployment_overtakes_fails_and_status_has_the_remedy(cluster, deployments, hosts):
    old = cluster.login("orders")
    token = cluster.scheduled("orders", ["createSecret", "setSecret"])
    for host in hosts:
        deployments.deploy(host)
    with pytest.raises(NotYet, match="changed during its rotation"):
        cluster.scheduled("orders", token=token)

    cluster.wait(600)
    assert cluster.login("orders") == old
    assert cluster.accepts(old)
    remedy = "Resume it with `rabbitmq-ec2 rotate orders --env ENV --yes`"
    assert cluster.warnings() == [f"orders: the last rotation was interrupted. {remedy}"]

    assert cluster.rotate("orders") == 0
    cluster.wait(3 * DAY)
    assert_rotated(cluster, old, hosts[-1])


def test_a_deployment_keeps_a_rotation_that_was_interrupted_in_its_last_step(cluster, deployments):
    old = cluster.login("orders")
    token = cluster.scheduled("orders", ["createSecret", "setSecret"])
    cluster.store.label("orders", "AWSCURRENT", token)
    deployments.deploy("new")
    cluster.scheduled("orders", token=token)
    assert cluster.accepts(old)

    cluster.wait(3 * DAY)
    assert_rotated(cluster, old, "new")


def test_another_nodes_copy_of_the_ca_certificate_does_not_fail_a_rotation(cluster):
    cluster.host.table.put("authority", {"pem": "one node's"})
    token = cluster.scheduled("orders", ["createSecret", "setSecret"])
    cluster.host.table.put("authority", {"pem": "another node's"})
    cluster.scheduled("orders", ["finishSecret"], token)
    assert cluster.login("orders").username == "orders-2"


def test_a_deployment_right_after_a_rotation_outlasts_stale_reads(cluster, deployments):
    assert cluster.rotate("orders") == 0
    rotated = cluster.login("orders")

    cluster.store.lag = lambda: 40  # longer than the deployment's retries
    deployments.deploy("new")

    cluster.wait(600)
    assert (cluster.endpoint("orders"), cluster.login("orders")) == ("new", rotated)
    assert cluster.accepts(rotated)


def test_a_new_cluster_never_reads_a_deleted_secret(cluster, deployments, monkeypatch):
    """It can be encrypted with an earlier cluster's KMS key."""
    store, old = cluster.store, cluster.login("orders")
    unreadable, deletion = set(store.versions["orders"]), {"DeletedDate": 1}
    get, describe = store.get_secret_value, store.describe_secret

    def get_readable(**request):
        found = get(**request)
        if "orders" in request["SecretId"] and found["VersionId"] in unreadable:
            raise store._error("AccessDeniedException")
        return found

    monkeypatch.setattr(store, "get_secret_value", get_readable)
    monkeypatch.setattr(store, "describe_secret", lambda **request: describe(**request) | deletion)
    monkeypatch.setattr(store, "restore_secret", lambda **_: deletion.clear(), raising=False)
    deployments.deploy("new", is_first=True)

    cluster.wait(600)
    assert cluster.login("orders") != old
    assert cluster.accepts(cluster.login("orders"))
