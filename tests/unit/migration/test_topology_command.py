"""`migrate topology` copies the right users, and reports only what the target has kept."""

import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.migration.cli import topology_command
from rabbitmq_ec2.migration.clusters.sides import Sides
from rabbitmq_ec2.migration.definitions.topology import apply, items
from tests.unit.migration.fake_definitions import DefinitionsApi, migration_of

QUEUE = {"vhost": "/", "name": "q", "durable": True, "arguments": {}}
EXCHANGE = {"name": "theirs", "type": "topic", "auto_delete": False}


def add_user(api, name, *tags, vhost="/", **more):
    api.export["users"].append({"name": name, "password_hash": "h", "hashing_algorithm": "a", "tags": tags, **more})
    rights = {"user": name, "vhost": vhost, "write": ".*", "read": ".*"}
    api.export["permissions"].append(rights | {"configure": ".*"})
    api.export["topic_permissions"].append(rights | {"exchange": "amq.topic"})


@pytest.fixture
def source():
    return DefinitionsApi({}, "boss")


@pytest.fixture
def target():
    return DefinitionsApi({}, "root")


@pytest.fixture
def topology(source, target, monkeypatch):
    def call(*words, code=0, declared=(), **settings):
        deployment = SimpleNamespace(environment=SimpleNamespace(users=declared))
        sides = Sides(source.side("source"), replace(target.side("target"), deployment=deployment))
        monkeypatch.setattr(topology_command, "open_sheet", lambda _: (migration_of(**settings), sides))
        target.calls.clear()

        result = CliRunner().invoke(app, ["migrate", "topology", *words], catch_exceptions=False)
        assert result.exit_code == code, result.output
        return " ".join(result.output.split())

    return call


def tags_on(api):
    return {user["name"]: user["tags"] for user in api.export["users"]}


@pytest.mark.parametrize("tag", ["administrator", "monitoring", "policymaker", "management, administrator"])
def test_a_privileged_tag_is_copied_only_for_the_user_that_the_file_names(source, target, topology, tag):
    privileged = tag.rpartition(" ")[2]
    add_user(source, "named", privileged)
    add_user(source, "other", tag, "own")
    add_user(source, "app")

    said = topology("--yes", keep_tags={"named": (privileged,)})
    assert tags_on(target) == {"named": privileged, "other": "management,own", "app": ""}
    assert f"user other does not get the tag {privileged}" in said
    assert said.count("does not get") == 1


def test_the_file_names_each_tag(source, target, topology):
    add_user(source, "exporter", "administrator", "monitoring")
    topology("--yes", keep_tags={"exporter": ("monitoring",)})
    assert tags_on(target) == {"exporter": "management,monitoring"}


def test_a_tag_is_named_until_the_target_has_it(source, target, topology):
    add_user(source, "boss", "administrator")
    topology("--yes")
    assert "set the tag there" in topology("--yes", keep_tags={"boss": ("administrator",)})

    target.export["users"][0]["tags"] = "administrator"
    assert "does not get" not in topology()


def test_another_teams_user_of_the_same_name_gets_no_permission(source, target, topology):
    add_user(source, "app", limits={"max-connections": 1})
    add_user(target, "app", password_hash="other", vhost="payroll")
    assert "user app is not copied" in topology("--yes")
    assert target.calls == []


USES = {
    "the queue private": lambda api: api.export["queues"].append(QUEUE | {"name": "private"}),
    "the exchange theirs": lambda api: api.export["exchanges"].append(QUEUE | EXCHANGE),
    "the user team": lambda api: add_user(api, "team"),
    "the user declared": lambda api: add_user(api, "declared", "managed:cluster"),
    "messages in queue q": lambda api: api.lists["queues"].append(QUEUE | {"messages": 1}),
    "a connection of team": lambda api: api.lists["connections"].append({"vhost": "/", "user": "team"}),
}


@pytest.fixture
def shared_name(source, target):
    """Both clusters have the virtual host `/`, and an operator with one password."""
    for api in (source, target):
        api.export["vhosts"].append({"name": "/"})
        add_user(api, "operator", "administrator")
    add_user(source, "legacy")
    source.export["queues"].append(QUEUE)
    policy = {"pattern": "", "priority": 0, "apply-to": "all", "definition": {"message-ttl": 1}}
    source.export["policies"].append({"vhost": "/", "name": "ttl", **policy})


def users_with_access(api):
    return {right["user"] for kind in ("permissions", "topic_permissions") for right in api.export[kind]}


@pytest.mark.usefixtures("shared_name")
@pytest.mark.parametrize("consent", [{"vhost": "/"}, {"vhost": "shop", "virtual_hosts": ("/",)}])
@pytest.mark.parametrize("sign", USES)
def test_a_virtual_host_that_the_target_uses_gets_nothing_until_the_file_lists_it(target, topology, sign, consent):
    USES[sign](target)
    assert f"virtual host /, because on the target it has {sign}" in topology("--yes", vhost="shop")
    assert [path for _, path, _ in target.calls if not path.startswith("global-")] == ["users/legacy"]

    topology("--yes", **consent)
    assert "legacy" in users_with_access(target)


@pytest.mark.usefixtures("shared_name")
def test_the_sources_own_queues_are_no_sign_of_use(target, topology):
    for name in ("q", "dead-letter"):
        target.export["queues"].append(QUEUE | {"name": name})

    topology("--yes", vhost="shop")
    assert "legacy" in users_with_access(target)


@pytest.mark.usefixtures("shared_name")
def test_a_namesake_in_a_virtual_host_of_the_same_name_gets_no_permission_in_another(source, target, topology):
    add_user(target, "legacy", password_hash="other")
    source.export["permissions"].append(source.export["permissions"][-1] | {"vhost": "shop"})

    assert "user legacy is not copied" in topology("--yes", vhost="shop")
    assert {right["vhost"] for right in target.export["permissions"]} == {"/"}


@pytest.mark.usefixtures("shared_name")
@pytest.mark.parametrize("tag", ["administrator", "monitoring"])
@pytest.mark.parametrize("is_used", [False, True])
def test_an_operators_login_from_an_earlier_source_proves_nothing(source, target, topology, tag, is_used):
    add_user(source, "provisioned", tag)
    add_user(target, "provisioned", "management")
    if is_used:
        add_user(target, "team")

    topology("--yes", vhost="shop")
    assert ("legacy" in users_with_access(target)) != is_used


@pytest.mark.usefixtures("shared_name")
def test_a_repeated_topology_completes_a_virtual_host_that_its_own_users_have_moved_to(source, target, topology):
    topology("--yes", vhost="shop")
    for use in USES.values():
        use(target)

    add_user(source, "later")
    topology("--yes", vhost="shop")
    assert "later" in users_with_access(target)


@pytest.mark.parametrize(
    "name", ["root", "guest", "administrator", "monitoring-2", "a", "a-2", "b", "b-2", "b-2-2", "new-2", "provider"]
)
def test_nothing_of_a_reserved_login_is_written(source, target, topology, name):
    add_user(target, "a", "managed:cluster")
    add_user(target, "b-2", "managed:cluster")
    add_user(source, name, "protected" if name == "provider" else "management", limits={"max-connections": 1})

    assert f"user {name} is not copied" in topology("--yes", declared=["new"])
    assert target.calls == []


def test_a_declared_user_that_ends_like_a_second_login_reserves_no_other(source, target, topology):
    add_user(target, "worker-2", "managed:cluster")
    add_user(source, "worker")
    assert "made user worker" in topology("--yes", declared=["worker-2"])


@pytest.mark.parametrize("was_there", [False, True])
@pytest.mark.parametrize("deleted", [("permissions",), ("users", "permissions", "topic_permissions")])
def test_revoked_access_returns_only_on_request(source, target, topology, deleted, was_there):
    for api in (source, target) if was_there else (source,):
        add_user(api, "app")
        add_user(api, "leaked")
    topology("--yes")
    for kind in deleted:
        target.export[kind].clear()

    assert ("revoked user app" if "users" in deleted else "revoked permission of app") in topology("--yes")
    assert target.calls == []
    assert "no such user" in topology("--yes", "--grant-again", "ap", code=2)

    add_user(source, "later")
    topology("--yes", "--grant-again", "app")
    assert {right["user"] for right in target.export["permissions"]} == {"app", "later"}


def test_a_user_that_is_deleted_during_the_command_is_named_and_stays_deleted(source, target, topology):
    add_user(source, "app")
    target.forgets = 3
    assert "revoked user app" in topology("--yes")
    assert target.export["users"] == []


@pytest.mark.parametrize(
    ("forgets", "arguments", "code", "text"),
    [(1, {}, 0, "made queue q"), (2, {}, 4, "refused queue q"), (2, {"x-expires": 1}, 0, "queue q in / is gone again")],
)
def test_the_result_is_compared_again(source, target, topology, forgets, arguments, code, text):
    source.export["queues"].append(QUEUE | {"arguments": arguments})
    target.forgets = forgets
    assert text in topology("--yes", code=code)
    assert len(target.export["queues"]) == 2 - forgets


def test_limits_that_are_stored_as_one_value_do_not_overwrite_each_other(source):
    stored = {}

    def request(_, path, **__):
        owner, _, limit = path.rpartition("/")
        before = stored.get(owner, set())
        time.sleep(0.02)
        stored[owner] = before | {limit}
        return Answer(204, "")

    add_user(source, "app", limits={"a": 1, "b": 2})
    source.export["parameters"].append({"component": "vhost-limits", "vhost": "shop", "value": {"a": 1, "b": 2}})
    apply(Broker(request), list(items(source.export)))
    assert stored["/api/vhost-limits/shop"] == stored["/api/user-limits/app"] == {"a", "b"}


def test_a_deleted_virtual_host_returns_with_its_permissions_but_without_a_deleted_user(source, target, topology):
    source.export["vhosts"].append({"name": "/"})
    add_user(source, "app")
    add_user(source, "leaked")
    topology("--yes")
    target.export["permissions"].clear()
    assert "revoked permission of app" in topology("--yes")

    target.export["vhosts"].clear()
    target.export["users"] = [user for user in target.export["users"] if user["name"] == "app"]
    assert "permission of app in / is granted again" in topology()
    assert "revoked user leaked" in topology("--yes")
    assert [right["user"] for right in target.export["permissions"]] == ["app"]


@pytest.mark.usefixtures("shared_name")
def test_a_topology_without_a_virtual_host_is_not_called_complete(target, topology):
    add_user(target, "team")
    topology("--yes", vhost="shop")

    said = topology(vhost="shop")
    assert "complete" not in said
    assert said.startswith("the target has the source's topology, except virtual host /;")

    topology("--yes", vhost="/")
    assert topology(vhost="/").startswith("the target's topology is complete")


def test_a_topology_without_a_user_is_not_called_complete(source, topology):
    add_user(source, "guest")
    topology("--yes")

    said = topology()
    assert "complete" not in said
    assert said.startswith("the target has the source's topology, except user guest;")
