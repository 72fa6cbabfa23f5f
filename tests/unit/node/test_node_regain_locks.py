"""Which lost locks lead to a restart. tests/nfs loses real ones."""

import fcntl
import sys

import pytest

from rabbitmq_ec2.cluster.commands import run
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.lock import LOCK
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.node.machine.file_locks import CONFIRMED, LOCAL, UNLOCKED, lock_states
from rabbitmq_ec2.node.machine.services import CONSUL, RABBITMQ
from rabbitmq_ec2.node.tasks.broker_restart import REASON
from rabbitmq_ec2.node.tasks.regain_locks import RegainLocks
from tests.unit.node.test_node_departure import CHECK
from tests.unit.node.world import ME, NODE, PEERS, set_mounted


@pytest.fixture
def look(world):
    """One run of a new agent, given the states of Consul's and RabbitMQ's locks. Returns all restarts so far."""
    world.boot()
    set_mounted(world.paths)
    world.peers_report()
    world.cluster_runs(NODE, *PEERS)
    world.programs.on("rabbitmq-upgrade")
    world.dynamodb.put(f"node/{NODE}", owner=ME)

    def look(*states, code=0):
        world.programs.on(sys.executable, output="\n".join(states), code=code)
        RegainLocks(world.host())()
        return [unit for verb, unit in world.systemd.asked if verb == "try-restart"]

    return look


def test_each_lost_lock_causes_one_restart(look, world):
    assert look(CONFIRMED, CONFIRMED) == []
    assert look(LOCAL, LOCAL) == [CONSUL, RABBITMQ]
    assert world.dynamodb.item(LOCK)["reason"] == REASON
    assert look(LOCAL, LOCAL) == [CONSUL, RABBITMQ]
    look(CONFIRMED, CONFIRMED)
    assert world.dynamodb.item(LOCK) == {}
    assert look(LOCAL, CONFIRMED) == [CONSUL, RABBITMQ, CONSUL]


def test_nothing_else_does(look):
    assert look(LOCAL, LOCAL) == []  # a local disk
    look(CONFIRMED, CONFIRMED)
    assert look(UNLOCKED, UNLOCKED) == look("timed out", code=None) == []
    with pytest.raises(NotYet, match="Stale file handle"):
        look("OSError: Stale file handle", code=1)


def test_a_broker_that_the_cluster_needs_waits_and_consul_does_not(look, world):
    look(CONFIRMED, CONFIRMED)
    world.clock.sleep(600)
    world.peers_report(without=PEERS[0])
    with pytest.raises(NotYet, match="has not reported recently"):
        look(LOCAL, LOCAL)
    assert look(CONFIRMED, UNLOCKED) == [CONSUL]
    world.peers_report()
    assert look(CONFIRMED, LOCAL) == [CONSUL, RABBITMQ]


def test_the_restart_waits_for_a_quorum_without_this_node_and_checks_it_under_the_lock(look, world):
    holders = []

    def no_quorum(_):
        holders.append(world.dynamodb.item(LOCK).get("holder_node"))
        return Answer(503, {"queues": [{"name": "orders", "virtual_host": "/"}]})

    look(CONFIRMED, CONFIRMED)
    world.loopback.answers[CHECK] = no_quorum
    with pytest.raises(NotYet, match="would lose their majority: orders"):
        look(CONFIRMED, LOCAL)
    assert (holders, world.dynamodb.item(LOCK), world.systemd.asked) == ([NODE], {}, [])
    world.loopback.on(CHECK, {"status": "ok"})
    assert look(CONFIRMED, LOCAL) == [RABBITMQ]


@pytest.mark.parametrize("holder", [NODE, PEERS[0]])
def test_the_restart_leaves_a_replacement_its_maintenance_lock(look, world, holder):
    look(CONFIRMED, CONFIRMED)
    world.dynamodb.put(LOCK, holder_node=holder, holder_instance="i-1", acquired_at=world.clock.stamp(), reason="roll")
    with pytest.raises(NotYet, match="maintenance lock"):
        look(CONFIRMED, LOCAL)
    assert (world.dynamodb.item(LOCK)["reason"], world.systemd.asked) == ("roll", [])


def test_an_instance_that_has_lost_the_node_takes_no_lock_from_its_successor(look, world):
    look(CONFIRMED, CONFIRMED)
    world.dynamodb.put(f"node/{NODE}", owner="i-next")
    assert look(LOCAL, LOCAL) == []


@pytest.mark.linux
def test_a_local_file_system_confirms_no_lock(real_programs, tmp_path):
    files = [tmp_path / name for name in ("held", "free", "missing")]
    files[1].touch()
    with files[0].open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert lock_states(files, run) == [LOCAL, UNLOCKED, UNLOCKED]
