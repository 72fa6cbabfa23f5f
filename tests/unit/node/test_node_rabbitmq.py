"""RabbitMQ: its configuration, users and policies, and when it counts as ready."""

import base64
import hashlib
import json
from dataclasses import replace
from typing import Any

import pytest

from rabbitmq_ec2.cluster.broker import QuorumQueue
from rabbitmq_ec2.cluster.configuration import Cluster
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.health import incomplete_queues, missing_nodes, uneven_leaders
from rabbitmq_ec2.cluster.migration_plugins import lend
from rabbitmq_ec2.node.credentials.logins import Login, Secrets
from rabbitmq_ec2.node.steps import definitions
from rabbitmq_ec2.node.steps.rabbitmq_files import enabled_plugins, node_config, write_configuration
from rabbitmq_ec2.node.steps.ready import ClusterHealth
from tests.unit.node.world import (
    COOKIE,
    GOSSIP_KEY,
    NODE,
    PEERS,
    PROJECT,
    USERS,
    World,
    cluster_of,
    mode_of,
    myself,
    tell,
    with_server,
)


def rendered() -> dict[str, Any]:
    return dict(json.loads(definitions.render(USERS)))


# -- users -------------------------------------------------------------------------------------------------------------


def accepts(stored: str, password: str) -> bool:
    """As rabbit_password_hashing_sha256 checks: base64 of a 4-byte salt and of SHA-256 over salt and password."""
    raw = base64.b64decode(stored)
    return raw[4:] == hashlib.sha256(raw[:4] + password.encode()).digest()


def test_a_hash_known_from_rabbitmqs_documentation_is_made_alike() -> None:
    assert accepts("kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR", "test12")


def test_rabbitmq_accepts_exactly_the_password_of_the_secret() -> None:
    for user in rendered()["users"]:
        login = USERS[user["name"]]
        assert user["hashing_algorithm"] == "rabbit_password_hashing_sha256"
        assert accepts(user["password_hash"], login.password)
        assert not accepts(user["password_hash"], login.password + "x")


def test_three_nodes_arrive_at_the_same_file_and_a_rotation_changes_it() -> None:
    assert definitions.render(USERS) == definitions.render(dict(reversed(USERS.items())))
    rotated = {**USERS, "monitoring": Login("monitoring", "new", "next")}
    assert definitions.render(rotated) != definitions.render(USERS)


def test_salts_differ_between_secrets() -> None:
    salts = {base64.b64decode(user["password_hash"])[:4] for user in rendered()["users"]}
    assert len(salts) == 2


def test_there_are_two_users_each_with_its_rights_and_no_guest() -> None:
    users = {user["name"]: user["tags"] for user in rendered()["users"]}
    assert users == {"administrator": ["administrator"], "monitoring": ["monitoring"]}
    rights = {entry["user"]: entry["read"] for entry in rendered()["permissions"]}
    assert rights == {"administrator": ".*", "monitoring": "^$"}


# -- files -------------------------------------------------------------------------------------------------------------


def cluster(*, plain: bool = True, tls: bool = False) -> Cluster:
    return replace(cluster_of("local"), plain_amqp=plain, amqp_over_tls=tls)


@pytest.mark.parametrize(
    ("plain", "tls", "lines"),
    [
        (True, False, ["listeners.tcp.default = 5672"]),
        (False, True, ["listeners.tcp = none", "listeners.ssl.default = 5671"]),
        (True, True, ["listeners.tcp.default = 5672", "listeners.ssl.default = 5671"]),
    ],
)
def test_the_nodes_own_part_says_which_listeners_there_are(plain: bool, tls: bool, lines: list[str]) -> None:
    text = node_config(cluster(plain=plain, tls=tls))
    assert [line for line in text.splitlines() if line.startswith("listeners")] == lines
    assert "cluster_name = rabbitmq-local" in text


def test_the_plugin_is_enabled_before_the_first_start_where_there_is_one() -> None:
    static = (PROJECT / "userdata/rabbitmq/enabled_plugins").read_text()
    assert enabled_plugins(static, None) == static
    assert enabled_plugins("[rabbitmq_management].\n", "delays") == "[delays,rabbitmq_management].\n"


def write(world: World, **changes: bool) -> bool:
    tell(world.paths, cluster(**changes))
    return write_configuration(world.host(), Secrets(USERS, COOKIE, GOSSIP_KEY), myself(), None)


def test_configuration_is_written_once_and_with_the_right_modes(world: World) -> None:
    assert write(world)
    assert not write(world)
    etc = world.paths.rabbitmq_etc
    assert mode_of(world.paths.rabbitmq_home / ".erlang.cookie") == "0o400"
    assert (world.paths.rabbitmq_home / ".erlang.cookie").read_text() == COOKIE.value
    for name in ("rabbitmq.conf", "advanced.config", "rabbitmq-env.conf", "distribution.config"):
        assert (etc / name).read_text() == (PROJECT / "userdata/rabbitmq" / name).read_text()


def test_the_broker_is_told_which_parts_of_the_plugin_are_off(world: World) -> None:
    tell(world.paths, replace(world.host().cluster, plugin_parts_off=["backup", "failover"]))
    write_configuration(world.host(), Secrets(USERS, COOKIE, GOSSIP_KEY), myself(), None)
    assert "[{off, [backup, failover]}]" in (world.paths.rabbitmq_etc / "advanced.config").read_text()


def test_a_replacement_starts_with_the_plugins_that_the_cluster_has_for_a_while(world: World) -> None:
    lend(world.host().table, ["rabbitmq_shovel"])
    write(world)
    enabled = (world.paths.rabbitmq_etc / "enabled_plugins").read_text()
    assert enabled.startswith("[rabbitmq_shovel,rabbitmq_management")
    assert not write(world)


def test_mnesias_partitions_are_handled_only_where_there_may_be_some(world: World) -> None:
    series = world.paths.rabbitmq_etc / "conf.d/50-series.conf"
    write(world)
    assert "partition" not in series.read_text()
    tell(world.paths, with_server(cluster(), "4.2.9"))
    write_configuration(world.host(), Secrets(USERS, COOKIE, GOSSIP_KEY), myself(), None)
    assert "pause_minority" in series.read_text()
    assert "{raw," not in (world.paths.rabbitmq_etc / "advanced.config").read_text()


# -- ready -------------------------------------------------------------------------------------------------------------


def test_a_complete_cluster_has_all_its_nodes_running_and_no_stranger() -> None:
    running = {f"rabbit@{node}": True for node in "abc"}
    assert missing_nodes("abc", running) is None
    assert missing_nodes("abc", {**running, "rabbit@c": False}) == "2 of 3 nodes running, missing: rabbit@c"
    assert "unexpected members: rabbit@d" in str(missing_nodes("abc", {**running, "rabbit@d": False}))


def queue(name: str, *online: str) -> QuorumQueue:
    return QuorumQueue(name, "/", "a", online, online)


def test_queues_without_all_members_online_are_named_and_then_counted() -> None:
    assert incomplete_queues([queue("whole", "a", "b", "c")], 3) is None
    assert (
        incomplete_queues([queue("twice", "a", "a", "b")], 3)
        == "quorum queues without 3 online members: twice (2 of 3)"
    )
    here = QuorumQueue("orders", "/", "a", "a", "a")
    there = QuorumQueue("orders", "other", "a", "abc", "abc")
    assert incomplete_queues([here, there], 3) == "quorum queues without 3 online members: orders (1 of 3)"
    many = [queue(f"q{number}", "a") for number in range(9)]
    assert str(incomplete_queues(many, 3)).endswith("q4 (1 of 3) and 4 more")


def test_a_queue_without_a_leader_is_not_healthy() -> None:
    assert str(incomplete_queues([QuorumQueue("orders", "/", "", "abc", "abc")], 3)).endswith("orders (no leader)")


def test_a_share_of_the_leaders_and_one_more_is_even_enough() -> None:
    def led(*counts: int) -> list[QuorumQueue]:
        return [QuorumQueue("q", "/", f"n{node}", (), ()) for node, count in enumerate(counts) for _ in range(count)]

    assert uneven_leaders(led(2, 2, 2), 3) is None
    assert uneven_leaders(led(3, 2, 1), 3) is None
    assert uneven_leaders(led(4, 1, 1), 3) == "n0 leads 4 of 6"
    assert uneven_leaders([], 3) is None


def queues_with(world: World, *nodes: str) -> None:
    members = [f"rabbit@{node}" for node in nodes]
    queue = {"name": "orders", "vhost": "/", "type": "quorum", "leader": members[0]}
    answer = [{**queue, "members": members, "online": members}]
    world.loopback.on("GET /api/queues", [*answer, {"name": "old", "vhost": "/", "type": "classic"}])


def test_queues_are_given_their_members_one_by_one_if_rabbitmq_fails_to_do_it_for_all(world: World) -> None:
    world.cluster_runs(NODE, *PEERS)
    members = [f"rabbit@{node}" for node in (NODE, *PEERS)]
    queues = {"refused": members[:2], "complete": members, "n" * 255: members[:2]}
    listed = [{"name": name, "vhost": "/", "type": "quorum", "members": its} for name, its in queues.items()]
    world.loopback.on("GET /api/queues", listed)
    world.loopback.on(f"POST /api/queues/quorum/replicas/on/rabbit%40{PEERS[1]}/grow", status=500)
    adds = [f"POST /api/queues/quorum/%2F/{name}/replicas/add" for name in ("refused", "n" * 255)]
    world.loopback.on(adds[0], status=503)
    world.loopback.on(adds[1], status=204)

    assert "refused/replicas/add: HTTP 503" in str(ClusterHealth(world.boot().host).missing())
    assert [call for call in world.loopback.calls if call.endswith("/add")] == adds


def test_a_queue_that_lacks_a_member_is_given_one_every_half_minute(world: World) -> None:
    world.cluster_runs(NODE, *PEERS)
    queues_with(world, NODE, PEERS[0])
    grow = f"POST /api/queues/quorum/replicas/on/rabbit%40{PEERS[1]}/grow"
    world.loopback.on(grow, status=204)
    mine = ClusterHealth(world.boot().host)
    for _ in range(61):
        assert mine.missing() == "quorum queues without 3 online members: orders (2 of 3)"
        world.clock.sleep(1)
    assert world.loopback.calls.count(grow) == 3
    queues_with(world, NODE, *PEERS)
    log = {"Last Log Index": 7, "Commit Index": 7}
    leader = {"Node Name": f"rabbit@{NODE}", "Raft State": "leader", **log}
    status = [leader, *({"Node Name": f"rabbit@{peer}", "Raft State": "follower", **log} for peer in PEERS)]
    world.loopback.on("GET /api/queues/quorum/%2F/orders/status", status)
    status[2]["Last Log Index"] = 5
    assert mine.missing() == f"quorum queue orders: rabbit@{PEERS[1]} is 2 log entries behind"
    status[2]["Last Log Index"] = 7
    assert mine.missing() is None


def test_healthy_queues_in_an_incomplete_cluster_are_not_enough(world: World) -> None:
    world.cluster_runs(NODE, PEERS[0])
    queues_with(world, NODE, *PEERS)
    assert ClusterHealth(world.boot().host).missing() == f"2 of 3 nodes running, missing: rabbit@{PEERS[1]}"


def test_a_broker_that_does_not_answer_is_a_reason_not_an_error(world: World) -> None:
    mine = ClusterHealth(world.boot().host)
    assert "connection refused" in str(mine.missing_nodes())
    assert "connection refused" in str(mine.missing())


@pytest.mark.parametrize("answer", [("unauthorised", 401), ({"error": "x"}, 200), ([], 503)])
def test_an_answer_that_is_no_list_of_nodes_is_no_answer(answer: tuple[Any, int], world: World) -> None:
    world.loopback.on("GET /api/nodes", answer[0], status=answer[1])
    with pytest.raises(Unreachable, match="GET /api/nodes"):
        world.boot().host.broker().running_nodes()


def test_the_api_gets_the_stored_password(world: World) -> None:
    world.cluster_runs(NODE, *PEERS)
    world.boot().host.broker().running_nodes()
    assert world.loopback.logins == [("monitoring", "the-password-of-monitoring")]
