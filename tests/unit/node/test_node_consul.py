"""Consul and names: one identity for every instance of a node, and names that need no leader."""

import itertools
import json
import uuid
from dataclasses import replace
from typing import Any

import pytest

from rabbitmq_ec2.cluster.consul import Consul, GossipMember, node_id
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.node.machine import hosts_file
from rabbitmq_ec2.node.machine.hosts_file import BEGIN, END, with_block
from rabbitmq_ec2.node.steps.consul import node_config
from rabbitmq_ec2.node.tasks import register_broker
from rabbitmq_ec2.node.tasks.correct_raft_addresses import CorrectRaftAddresses
from rabbitmq_ec2.node.tasks.forget_raft_server import ForgetRaftServer
from rabbitmq_ec2.node.tasks.keep_names import KeepNames
from rabbitmq_ec2.node.tasks.register_broker import RegisterBroker
from rabbitmq_ec2.node.tasks.rejoin_consul import EAGER_SECONDS, RejoinConsul, missing_agents
from rabbitmq_ec2.node.tasks.save_names import SaveNames
from tests.unit.node.fakes import THROTTLED
from tests.unit.node.world import ADDRESS, NODE, PEERS, PROJECT, SERVES, World, cluster_of, set_mounted, tell

A, B, C = NODE, *PEERS


def member(name: str, address: str, *, alive: bool = True) -> dict[str, Any]:
    return {"Name": name, "Addr": address, "Status": 1 if alive else 4}


def gossip(world: World, *members: dict[str, Any], leader: str = "10.77.1.5:8300") -> None:
    world.loopback.on("GET /v1/agent/members", list(members))
    world.loopback.on("GET /v1/status/leader", leader)


# -- identity ----------------------------------------------------------------------------------------------------------


def test_every_instance_of_a_node_has_the_same_consul_id_and_no_two_nodes_share_one() -> None:
    assert node_id(A) == node_id(A) == str(uuid.UUID(node_id(A)))
    assert len({node_id(node) for node in (A, B, C)}) == 3


def test_consuls_own_part_names_this_node_its_address_and_how_to_join(world: World) -> None:
    document = json.loads(node_config(world.host()))
    assert (document["node_name"], document["node_id"]) == (NODE, node_id(NODE))
    assert document["bind_addr"] == document["advertise_addr"] == ADDRESS
    assert document["datacenter"] == "rabbitmq-local"
    assert document["retry_join"] == [
        "provider=aws region=eu-west-1 tag_key=rabbitmq-cluster tag_value=rabbitmq-local addr_type=private_v4"
    ]


def test_what_differs_stands_in_no_static_file(world: World) -> None:
    static = json.loads((PROJECT / "consul/server.json").read_text())
    assert set(static) & set(json.loads(node_config(world.host()))) == set()


@pytest.mark.parametrize(
    ("version", "store"),
    [("1.8.7", None), ("1.14.11", None), *((one, {"backend": "boltdb"}) for one in ("1.15.0", "1.22.7", "2.0.4"))],
)
def test_raft_keeps_its_log_as_in_the_lab_wherever_consul_lets_one_choose(
    version: str, store: object, world: World
) -> None:
    cluster = cluster_of("local")
    consul = replace(cluster.programs["consul"], version=version)
    tell(world.paths, replace(cluster, programs={**cluster.programs, "consul": consul}))
    assert json.loads(node_config(world.host())).get("raft_logstore") == store


@pytest.mark.parametrize(
    ("version", "ports"), [("1.13.9", None), ("1.14.0", {"grpc_tls": -1}), ("2.1.0", {"grpc_tls": -1})]
)
def test_the_grpc_listener_is_off_wherever_consul_has_one(version: str, ports: object, world: World) -> None:
    cluster = cluster_of("local")
    consul = replace(cluster.programs["consul"], version=version)
    tell(world.paths, replace(cluster, programs={**cluster.programs, "consul": consul}))
    assert json.loads(node_config(world.host())).get("ports") == ports


# -- the agent's API ---------------------------------------------------------------------------------------------------


def test_members_come_from_gossip_and_need_no_leader(world: World) -> None:
    gossip(world, member(A, "10.0.0.1"), member(B, "10.0.0.2", alive=False), leader="")
    consul = Consul()
    assert consul.members() == (GossipMember(A, "10.0.0.1", True), GossipMember(B, "10.0.0.2", False))
    assert consul.leader() is None


def test_an_answer_that_is_no_list_is_no_member_and_no_service(world: World) -> None:
    for request in ("GET /v1/agent/members", "GET /v1/health/service/rabbitmq", "GET /v1/status/leader"):
        world.loopback.on(request, "No cluster leader", status=500)
    assert (Consul().members(), Consul().passing("rabbitmq"), Consul().leader()) == ((), {}, None)


@pytest.mark.usefixtures("world")
def test_a_consul_that_is_not_there_is_unreachable() -> None:
    with pytest.raises(Unreachable):
        Consul().members()
    assert not Consul().answers()


# -- names -------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "hosts",
    [
        "",
        "127.0.0.1 localhost\n",
        "127.0.0.1 localhost",
        f"127.0.0.1 localhost\n{BEGIN}\n10.9.9.9 a\n{END}\n::1 ip6-localhost\n",
    ],
)
def test_only_the_block_of_the_hosts_file_is_ours(hosts: str) -> None:
    once = with_block(hosts, {"a": "10.0.0.1"})
    assert with_block(once, {"a": "10.0.0.1"}) == once
    assert once.count(BEGIN) == once.count(END) == once.count("10.0.0.1 a") == 1
    assert "10.9.9.9" not in once
    for line in ("127.0.0.1 localhost", "::1 ip6-localhost"):
        assert (line in once.splitlines()) is (line in hosts.splitlines())


def test_the_best_source_that_knows_a_node_wins(world: World) -> None:
    gossip(world, member(A, "old"), member(B, "10.77.2.5"), member(C, "old", alive=False))
    for node in (A, B, C):
        world.dynamodb.put(f"node/{node}", owner="i-1", address="recorded")
    assert KeepNames(world.host()).refresh({B: "saved", C: "saved"}) == {A: ADDRESS, B: "10.77.2.5", C: "recorded"}


def test_names_work_without_consul_from_recorded_and_saved_addresses(world: World) -> None:
    world.dynamodb.put(f"node/{B}", owner="i-b", address="10.77.2.5")
    found = KeepNames(world.host()).refresh({C: "10.77.3.5", B: "stale"})
    assert found == {A: ADDRESS, B: "10.77.2.5", C: "10.77.3.5"}
    assert hosts_file.addresses_in(world.paths.hosts) == found


def test_names_work_without_the_table_too(world: World) -> None:
    def fail(_: str) -> None:
        raise THROTTLED

    world.dynamodb.before = fail
    assert KeepNames(world.host()).refresh({B: "10.77.2.5"}) == {A: ADDRESS, B: "10.77.2.5"}


def test_a_new_address_in_gossip_reaches_the_hosts_file_at_once_and_then_efs(world: World) -> None:
    keep, save = KeepNames(world.host()), SaveNames(world.host())
    for address in ("10.77.2.5", "10.77.2.99"):
        gossip(world, member(B, address), member(C, "10.77.3.5"))
        keep()
        assert hosts_file.addresses_in(world.paths.hosts)[B] == address
    save()
    assert not world.paths.addresses.exists()  # EFS is not mounted
    set_mounted(world.paths)
    save()
    assert hosts_file.load(world.paths.addresses) == {A: ADDRESS, B: "10.77.2.99", C: "10.77.3.5"}


def test_the_table_is_asked_every_two_seconds_for_a_node_that_stays_away(world: World) -> None:
    asked: list[float] = []
    gossip(world, member(B, "10.77.2.5"))
    keep = KeepNames(world.host())
    world.dynamodb.before = lambda call: asked.append(world.clock.passed)
    for _ in range(300):
        keep()
        world.clock.sleep(1)
    gaps = [later - earlier for earlier, later in itertools.pairwise(asked)]
    assert asked[0] == 0
    assert set(gaps) == {2}


def test_saved_addresses_that_cannot_be_read_are_none(world: World) -> None:
    assert hosts_file.load(world.paths.addresses) == {}
    world.paths.addresses.write_text("{broken")
    assert hosts_file.load(world.paths.addresses) == {}


# -- joining again -----------------------------------------------------------------------------------------------------

KNOWN = {A: "10.77.1.5", B: "10.77.2.5", C: "10.77.3.5"}


def test_without_a_leader_all_peers_are_joined_else_those_that_gossip_misses() -> None:
    alive = [GossipMember(B, "10.77.2.5", True), GossipMember(C, "10.77.3.5", False)]
    assert missing_agents((B, C), alive, "leader", KNOWN) == ["10.77.3.5"]
    assert missing_agents((B, C), alive, None, KNOWN) == ["10.77.2.5", "10.77.3.5"]
    assert missing_agents((B, C), [], None, {}) == []


def joins(world: World, seconds: int) -> list[float]:
    """When one of the peers was joined."""
    joined: list[float] = []
    for address in KNOWN.values():
        world.loopback.on(f"PUT /v1/agent/join/{address}", lambda: joined.append(world.clock.passed))
    hosts_file.update(world.paths.hosts, KNOWN)
    rejoin = RejoinConsul(world.host())
    for _ in range(seconds // 3):
        rejoin()
        world.clock.sleep(3)
    return joined


def test_a_missing_peer_is_joined_eagerly_first_and_patiently_later(world: World) -> None:
    gossip(world, member(B, "10.77.2.5"))
    joined = joins(world, 600)
    eager = [at for at in joined if at <= EAGER_SECONDS]
    assert len(eager) == 61
    assert 18 <= len(joined) - len(eager) <= 21


def test_a_healthy_consul_is_left_alone_and_a_silent_one_too(world: World) -> None:
    assert joins(world, 60) == []
    gossip(world, member(B, "10.77.2.5"), member(C, "10.77.3.5"))
    assert joins(world, 60) == []


# -- raft's list -------------------------------------------------------------------------------------------------------

ALL_ALIVE = (member(A, ADDRESS), member(B, "10.77.2.5"), member(C, "10.77.3.5"))


def raft(world: World, listed: dict[str, str], *, leader: str = ADDRESS, voters: bool = True) -> list[float]:
    """Raft's list; returns when the leader takes itself out."""
    servers = [{"ID": node_id(name), "Address": f"{at}:8300", "Voter": voters} for name, at in listed.items()]
    removed: list[float] = []
    gossip(world, *ALL_ALIVE, leader=f"{leader}:8300")
    world.loopback.on("GET /v1/operator/raft/configuration", {"Servers": servers})

    def remove(_: Any) -> Answer:
        removed.append(world.clock.passed)
        return Answer(200, "")

    world.loopback.answers["DELETE /v1/operator/raft/peer"] = remove
    return removed


def look(world: World) -> None:
    correct = CorrectRaftAddresses(world.host())
    for _ in range(4):
        correct()
        world.clock.sleep(1)


def test_a_leader_with_a_stale_entry_that_stays_gives_up_the_lead_once(world: World) -> None:
    removed = raft(world, {**KNOWN, A: "10.77.1.99"})
    look(world)
    assert removed == [2]


@pytest.mark.parametrize(
    ("listed", "change"),
    [
        pytest.param(KNOWN, {}, id="nothing is stale"),
        pytest.param({**KNOWN, A: "10.77.1.99"}, {"leader": "10.77.2.5"}, id="another leads"),
        pytest.param({**KNOWN, A: "10.77.1.99"}, {"voters": False}, id="not all vote yet"),
        pytest.param({A: "10.77.1.99", B: "10.77.2.5"}, {}, id="one is not in the list"),
    ],
)
def test_raft_is_left_alone_otherwise(world: World, listed: dict[str, str], change: dict[str, Any]) -> None:
    removed = raft(world, listed, **change)
    look(world)
    assert removed == []


def test_a_leader_keeps_the_lead_while_a_member_is_away(world: World) -> None:
    removed = raft(world, {**KNOWN, A: "10.77.1.99"})
    gossip(world, *ALL_ALIVE[:2], member(C, "10.77.3.5", alive=False), leader=f"{ADDRESS}:8300")
    look(world)
    assert removed == []


ORDER = "2026-02-28T09:00:00+00:00"


@pytest.mark.parametrize(
    ("record", "change", "forgotten"),
    [
        pytest.param({"rebuild": ORDER}, {}, True, id="ordered"),
        pytest.param({"rebuild": ORDER, "left_raft": "2026-01-01T09:00:00+00:00"}, {}, True, id="ordered again"),
        pytest.param({"rebuild": ORDER, "left_raft": ORDER}, {}, False, id="done"),
        pytest.param({}, {}, False, id="dead, and nobody ordered it"),
        pytest.param({"rebuild": ORDER}, {"leader": "10.77.2.5:8300"}, False, id="another leads"),
        pytest.param({"rebuild": ORDER}, {"alive": True}, False, id="the server lives"),
    ],
)
def test_the_leader_has_raft_forget_a_dead_server_that_is_to_be_rebuilt(
    record: dict[str, str], change: dict[str, Any], forgotten: bool, world: World
) -> None:
    removed = raft(world, KNOWN)
    lost = member(C, "10.77.3.5", alive=change.get("alive", False))
    gossip(world, *ALL_ALIVE[:2], lost, leader=change.get("leader", f"{ADDRESS}:8300"))
    world.dynamodb.put(f"node/{C}", owner="i-c", **record)
    forget = ForgetRaftServer(world.host())
    forget()
    forget()
    assert len(removed) == forgotten
    assert world.dynamodb.item(f"node/{C}").get("left_raft") == (ORDER if forgotten else record.get("left_raft"))


# -- registration ------------------------------------------------------------------------------------------------------


def conf(key: str) -> str:
    lines = (PROJECT / "userdata/rabbitmq/rabbitmq.conf").read_text().splitlines()
    [value] = [line.split(" = ")[1] for line in lines if line.startswith(f"cluster_formation.consul.{key} ")]
    return value


def test_the_registration_is_the_one_that_rabbitmq_makes(world: World) -> None:
    wanted = register_broker.service(NODE)
    assert wanted["Name"] == conf("svc")
    assert wanted["Check"]["TTL"] == f"{conf('svc_ttl')}s"
    assert wanted["Check"]["DeregisterCriticalServiceAfter"] == f"{conf('deregister_after')}s"
    assert wanted["Meta"] == {"erlang-node-name": f"rabbit@{NODE}"}


LOST, PUT = f"GET /v1/agent/service/rabbitmq%3A{NODE}", "PUT /v1/agent/service/register"


@pytest.mark.parametrize(("registered", "serves"), [(False, True), (False, False), (True, True)])
def test_a_lost_registration_is_put_back_while_the_broker_serves(registered: bool, serves: bool, world: World) -> None:
    world.loopback.on(LOST, {"ID": f"rabbitmq:{NODE}"}, status=200 if registered else 404)
    world.loopback.on(PUT)
    if serves:
        world.loopback.on(SERVES)
    RegisterBroker(world.boot().host)()
    assert (PUT in world.loopback.calls) is (serves and not registered)
