"""The agent and the boot together: a request rebuilds a broken node once, and never one that has recovered."""

import sys

import pytest

from rabbitmq_ec2.node.machine.services import BOOT, RABBITMQ
from rabbitmq_ec2.node.tasks.start_rebuild import StartRebuild
from tests.unit.node.boots import run
from tests.unit.node.world import NODE, PEERS


class Member:
    """A node that has served, and whose broker is now in a crash loop."""

    def __init__(self, world):
        self.world = world
        world.systemd.states |= {BOOT: "active", RABBITMQ: "activating"}
        self.start_agent()
        self.host.crash_loop = "bad header"
        self.look()

    def start_agent(self):
        self.host = self.world.host()
        self.task = StartRebuild(self.host)

    def request(self, **more):
        item = self.world.dynamodb.item(f"node/{NODE}") | {"rebuild": self.world.clock.stamp()} | more
        self.world.dynamodb.put(f"node/{NODE}", **item)

    def look(self, silent_peer=""):
        """How often the agent has restarted the boot so far."""
        for _ in range(3):
            self.world.peers_report(without=silent_peer)
            self.task()
            self.world.clock.sleep(10)
        return self.world.systemd.asked.count(("restart", BOOT))

    def boot(self):
        """How often the data has been set aside so far."""
        run(self.world.boot(), "storage")
        return len(list(self.world.paths.mount.glob("set-aside-*")))


@pytest.fixture
def member(world, context):
    run(context)
    return Member(world)


@pytest.mark.parametrize(
    ("boot", "broker", "crash_loop", "rebuilds"),
    [
        ("active", "activating", "bad header", 1),
        ("activating", "activating", "bad header", 1),
        ("failed", "inactive", "", 1),
        ("inactive", "inactive", "", 1),
        ("active", "activating", "", 0),
        ("active", "deactivating", "", 0),
        ("activating", "activating", "", 0),
        ("activating", "inactive", "", 0),
    ],
)
def test_a_new_request_rebuilds_a_broken_node_and_spares_a_slow_one(world, member, boot, broker, crash_loop, rebuilds):
    world.systemd.states |= {BOOT: boot, RABBITMQ: broker}
    member.host.crash_loop = crash_loop
    member.request()
    assert (member.look(), member.boot()) == (rebuilds, rebuilds)


def test_a_consul_server_that_may_have_rejoined_is_removed_again(world, member):
    member.request(left_raft=world.clock.stamp())
    assert (member.look(), member.boot()) == (1, 1)
    assert member.host.fence.read().left_raft is None


def test_a_replacement_tries_the_data_before_it_follows_an_earlier_request(member):
    member.request()
    member.start_agent()
    assert (member.look(), member.boot()) == (0, 0)

    member.host.crash_loop = "bad header"
    assert (member.look(), member.boot()) == (1, 1)


def test_an_earlier_request_waits_for_both_peers(world, member):
    member.request()
    world.clock.sleep(120)
    member.host.crash_loop = "no majority"
    assert member.look(silent_peer=PEERS[0]) == 0
    assert member.look() == 1


def test_an_old_request_discards_no_data_at_a_later_fault(world, member):
    member.request()
    world.clock.sleep(3600)
    member.host.crash_loop = "bad configuration"
    assert (member.look(), member.boot()) == (0, 0)


def test_an_accepted_request_expires_too(world, member):
    member.request()
    assert member.look() == 1
    world.clock.sleep(3600)
    assert member.boot() == 0


def test_a_recovery_closes_the_request(world, member):
    member.request()
    world.systemd.states[RABBITMQ] = "active"
    assert member.look() == 0
    assert member.host.fence.read().rebuild is None


def test_a_broker_that_recovers_just_before_the_boot_keeps_its_data(world, member):
    member.request()
    assert member.look() == 1
    world.systemd.states[RABBITMQ] = "active"
    assert member.boot() == 0


def test_a_running_broker_whose_api_fails_is_not_rebuilt(world, member):
    world.systemd.states[RABBITMQ] = "active"
    world.loopback.on("GET /api/nodes", status=503)
    world.programs.on("rabbitmqctl", output="{false,true,true}")
    member.request()
    assert (member.look(), member.boot()) == (0, 0)


def test_a_broker_that_runs_on_a_failed_volume_has_not_recovered(world, member):
    world.systemd.states[RABBITMQ] = "active"
    world.programs.on(sys.executable, code=1, output="Input/output error")
    member.request()
    member.look()
    assert member.host.fence.read().rebuild


@pytest.mark.parametrize("broker", ["inactive", "active"])
def test_a_restarted_agent_leaves_a_running_rebuild_alone(world, member, broker):
    member.request()
    assert (member.look(), member.boot()) == (1, 1)

    member.start_agent()
    member.host.crash_loop = "bad header"
    world.systemd.states[RABBITMQ] = broker
    assert (member.look(), member.boot()) == (1, 1)
    assert member.host.fence.read().is_rebuilding


def test_an_instance_that_does_not_own_the_node_accepts_no_request(member):
    member.request(owner="i-another")
    assert member.look() == 0
