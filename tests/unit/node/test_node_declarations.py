"""What the agent must not do while it applies declarations. tests/lab/test_teams.py has the real broker."""

import json
from contextlib import suppress
from dataclasses import replace
from urllib.parse import unquote

import pytest
from botocore.exceptions import ClientError

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.backup.recreated import read_recreated
from rabbitmq_ec2.cluster.declarations import DOCUMENT, REQUEST, Declarations, User, VirtualHost
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.listings import quickest
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.cluster.rotation import Order
from rabbitmq_ec2.cluster.user_secrets import UserOrders
from rabbitmq_ec2.node.tasks.apply_declarations import DRIFT_SECONDS, ApplyDeclarations
from tests.unit.node.fakes import THROTTLED
from tests.unit.node.world import NODE, PEERS, QUEUES

SHOP = VirtualHost("checkout", "quorum", QUEUES)
POLICY = {"pattern": "x", "apply-to": "exchanges", "priority": 0, "definition": {"alternate-exchange": "y"}}
IDENTITY = {"users": ["name"], "vhosts": ["name"], "permissions": ["vhost", "user"]}


def without_hashes(found):
    """As RabbitMQ lists users from 4.4 on."""
    if isinstance(found, list):
        return list(map(without_hashes, found))
    return {key: value for key, value in found.items() if key != "password_hash"}


class Cluster:
    """An agent, with a management API that stores what it is given and a secret for every user."""

    def __init__(self, world):
        self.world, self.objects, self.failing = world, {}, {}
        self.changes, self.reads, self.username = [], [], None
        self.on_request = lambda path: None
        self.host = world.boot().host
        world.secrets.get_secret_value = self.secret
        self.agent = ApplyDeclarations(self.host)

    def secret(self, **request):
        self.reads.append(request)
        if "secrets" in self.failing:
            raise THROTTLED
        if "VersionId" in request:  # a stale replica knows only the first version
            raise ClientError({"Error": {"Code": "ResourceNotFoundException"}}, "GetSecretValue")
        login = {"username": self.username or request["SecretId"].split("/")[2], "password": "generated"}
        return {"SecretString": json.dumps(login), "VersionId": "1"}

    def request(self, method, path, body=None, **_):
        path = path.removeprefix("/api/").removeprefix("all-objects/").partition("?")[0]
        kind, *names = map(unquote, path.split("/"))
        self.on_request(path)
        if path in self.failing:
            return Answer(self.failing[path], {"reason": "no"})
        if method == "GET" and kind == "global-parameters":
            return Answer(200, self.objects[path]) if path in self.objects else Answer(404, {})
        if (method, path) == ("GET", "message-backup-users"):
            return Answer(200, self.listing("users"))
        if (method, path) == ("GET", "definitions"):
            return Answer(200, {"users": self.listing("users")})
        if method == "GET":
            return Answer(200, without_hashes(self.listing(path)))
        self.changes.append(f"{method} {path}")
        self.objects.pop(path, None)
        if (method, kind) == ("DELETE", "users"):
            self.objects = {key: one for key, one in self.objects.items() if one.get("user") != names[0]}
        if method != "DELETE":
            self.objects[path] = dict(zip(IDENTITY.get(kind, ["vhost", "name"]), names, strict=False)) | body
        return Answer(204, "")

    def listing(self, path):
        if path == "nodes":
            return [{"name": f"rabbit@{name}", "running": True} for name in (NODE, *PEERS)]
        if path == "whoami":
            return {"name": "administrator"}
        if path.startswith("users/") and path.endswith("/permissions"):
            return [one for one in self.listing("permissions") if one["user"] == path.split("/")[1]]
        if path.startswith("users/") and path in self.objects:
            return dict(self.objects[path])
        return [dict(body) for key, body in self.objects.items() if f"{key}/".startswith(f"{path}/")]

    def passes(self, count=2):
        self.changes.clear()
        self.reads.clear()
        for _ in range(count):
            self.world.clock.sleep(DRIFT_SECONDS)
            with suppress(NotYet):
                self.agent()
        return self.host.table.get(REQUEST).get("problems")

    def deploy(self, *users, shop=SHOP):
        self.world.declare(declared(*users, shop=shop))
        return self.passes()


def declared(*users, shop=SHOP):
    user = User("shop", [], {"shop": {"configure": "", "write": "", "read": ".*"}})
    return Declarations(QUEUES, {"shop": shop} if shop else {}, dict.fromkeys(users, user))


@pytest.fixture
def cluster(world, monkeypatch):
    found = Cluster(world)
    monkeypatch.setattr(loopback, "request", found.request)
    assert found.deploy("orders") == []
    return found


def test_without_drift_nothing_is_written_and_no_secret_is_read(cluster):
    assert cluster.deploy(*(f"service{number}" for number in range(600))) == []
    assert len(cluster.reads) == len(cluster.listing("users")) == 600
    cluster.passes()
    assert (cluster.changes, cluster.reads) == ([], [])


@pytest.mark.parametrize("plugin", [{}, {"message-backup-users": 404}], ids=["with the plugin", "without"])
def test_a_password_that_was_changed_manually_is_put_back(cluster, plugin):
    cluster.failing = plugin
    declared_hash = cluster.objects["users/orders"]["password_hash"]
    cluster.objects["users/orders"]["password_hash"] = "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR"

    assert (cluster.passes(), cluster.changes) == ([], ["PUT users/orders"])
    assert cluster.objects["users/orders"]["password_hash"] == declared_hash


@pytest.mark.parametrize("document", ["", "{}", '{"queues":', "bm90IHpsaWI="])
def test_an_unreadable_document_changes_nothing(cluster, document):
    cluster.host.table.put(DOCUMENT, {"revision": "new", "document": document, "secret_versions": {}})
    cluster.host.table.put(REQUEST, {"revision": "new"})
    assert (cluster.passes(), cluster.changes) == (None, [])


def test_a_revision_that_is_replaced_during_its_pass_revokes_nobody(cluster, world):
    world.declare(declared())
    cluster.on_request = lambda path: path == "message-backup-users" and world.declare(declared("orders"))
    assert (cluster.passes(1), cluster.changes) == (None, [])


def test_a_rollback_interrupts_a_long_pass(cluster, world):
    world.declare(declared("first", "second"))
    cluster.on_request = lambda path: path == "users/first" and (world.clock.sleep(10), world.declare(declared()))
    cluster.passes(1)
    assert cluster.changes == ["PUT users/first", "PUT permissions/shop/first"]


def test_an_unreadable_secret_leaves_its_user_alone(cluster, world):
    cluster.failing["secrets"] = 500
    world.clock.sleep(3600)
    cluster.passes()
    assert cluster.reads
    assert cluster.changes == []


def test_a_secret_cannot_name_another_user(cluster):
    cluster.username = "administrator"
    assert "must be new or new-2" in cluster.deploy("orders", "new")[0]
    assert cluster.changes == []


def test_a_retired_login_that_a_restore_brings_back_is_revoked(cluster):
    cluster.objects["users/orders-2"] = cluster.objects["users/orders"] | {"name": "orders-2"}
    cluster.passes()
    assert cluster.changes == ["DELETE users/orders-2"]


def test_a_stale_secret_never_gets_the_new_login_revoked(cluster, world):
    cluster.objects["users/orders-2"] = cluster.objects["users/orders"] | {"name": "orders-2"}
    UserOrders(cluster.host.table, world.clock).place("orders", Order("2", world.clock.stamp(), revoked=True))
    cluster.passes()
    assert cluster.changes == []


def test_a_passing_error_does_not_fail_the_deployment(cluster):
    cluster.failing["users/new"] = 500
    assert cluster.deploy("orders", "new") is None
    cluster.failing.clear()
    assert cluster.passes() == []


def test_a_rollback_removes_only_what_the_failed_deployment_created(cluster):
    cluster.request("PUT", "policies/shop/manual", POLICY)
    cluster.failing["policies/shop/bad"] = 400
    assert cluster.deploy(shop=replace(SHOP, policies=dict.fromkeys(("bad", "manual", "new"), POLICY)))
    assert (cluster.deploy("orders"), cluster.changes) == ([], ["DELETE policies/shop/new"])


def test_a_rollback_succeeds_and_keeps_a_raised_limit_that_a_queue_has_outgrown(cluster, world):
    assert cluster.deploy("orders", "new", shop=replace(SHOP, caps=replace(QUEUES, max_length=10**8))) == []
    cluster.request("PUT", "queues/shop/long", {"type": "classic", "messages": 10**8})

    world.declare(declared("orders"))
    cluster.host.table.put(REQUEST, cluster.host.table.get(REQUEST) | {"is_rollback": True})

    assert cluster.passes() == []
    assert "users/new" not in cluster.objects
    assert cluster.objects["operator-policies/shop/classic-queues"]["definition"]["max-length"] == 10**8


def test_a_conflict_in_an_unchanged_virtual_host_does_not_block_a_revocation(cluster):
    del cluster.objects["bindings/shop/e/dead-letter/q/dead-letter"]
    cluster.failing["exchanges/shop/dead-letter"] = 400
    assert (cluster.deploy(), cluster.changes) == ([], ["DELETE users/orders"])


def test_an_orphaned_virtual_host_keeps_its_policies_and_higher_caps(cluster):
    cluster.deploy(shop=replace(SHOP, caps=replace(QUEUES, max_length_bytes=1024**4), policies={"own": POLICY}))
    assert (cluster.deploy(shop=None), cluster.changes) == ([], [])


def test_a_default_cap_that_cannot_be_set_in_an_undeclared_virtual_host_fails_the_deployment(cluster, world):
    cluster.request("PUT", "vhosts/manual", {})
    cluster.request("PUT", "queues/manual/long", {"type": "classic", "messages": 5000})
    world.declare(replace(declared("orders"), queues=replace(QUEUES, max_length=1000)))
    assert "long holds 5000 messages" in cluster.passes()[0]


@pytest.mark.parametrize("listing", ["queues", "whoami", "message-backup-users"])
def test_a_listing_that_fails_stops_nothing_else_and_ends_the_deployment_with_its_name(cluster, listing):
    cluster.failing[listing] = 500
    cluster.request("PUT", "vhosts/new", {})
    assert (
        cluster.deploy("orders", "more", shop=replace(SHOP, queues={"work": {"type": "quorum", "arguments": {}}}))
        is None
    )
    done = {
        "queues": "queues/shop/work",
        "whoami": "operator-policies/new/streams",
        "message-backup-users": "users/more",
    }
    assert {kind for kind, path in done.items() if path not in cluster.objects} == {listing}
    [problem] = cluster.passes(4)
    assert f"GET /api/{quickest(listing)}" in problem


def test_a_server_error_in_an_unchanged_virtual_host_fails_the_task_but_no_deployment(cluster, world):
    del cluster.objects["bindings/shop/e/dead-letter/q/dead-letter"]
    cluster.failing["exchanges/shop/dead-letter"] = 500
    assert (cluster.deploy(), cluster.changes) == ([], ["DELETE users/orders"])
    world.clock.sleep(DRIFT_SECONDS)
    with pytest.raises(NotYet, match="virtual host shop"):
        cluster.agent()
    assert cluster.agent() is False


def test_a_policy_is_not_narrowed_before_its_other_parts_exist(cluster):
    wide = {**POLICY, "apply-to": "queues"}
    assert cluster.deploy("orders", shop=replace(SHOP, policies={"p": wide})) == []
    parts = {"p": {**wide, "apply-to": "quorum_queues"}, "p:streams": {**wide, "apply-to": "streams"}}
    cluster.failing["policies/shop/p%3Astreams"] = 500
    cluster.deploy("orders", shop=replace(SHOP, policies=parts))
    assert cluster.objects["policies/shop/p"]["apply-to"] == "queues"
    cluster.failing.clear()
    cluster.passes()
    assert [one for one in cluster.changes if one.startswith("PUT policies/shop/p")] == [
        "PUT policies/shop/p%3Astreams",
        "PUT policies/shop/p",
    ]


def test_only_a_virtual_host_that_was_deleted_is_recorded_for_a_restore(cluster):
    broker = cluster.host.broker("administrator")
    assert read_recreated(broker) == {}

    del cluster.objects["vhosts/shop"]
    cluster.passes()
    recorded = read_recreated(broker)
    assert list(recorded) == ["shop"]

    cluster.passes()
    assert read_recreated(broker) == recorded


def test_a_deleted_virtual_host_returns_only_after_rabbitmq_had_time_to_remove_it(cluster):
    asked_at = {}
    del cluster.objects["vhosts/shop"]
    cluster.on_request = lambda path: asked_at.setdefault(path, cluster.world.clock.monotonic())
    cluster.passes(1)
    assert "vhosts/shop" in cluster.objects
    assert asked_at["vhosts/shop"] - asked_at["vhosts"] == 5
