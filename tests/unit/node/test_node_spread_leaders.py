"""Leaders are spread again after trouble that no boot followed, and by one node only."""

from typing import Any

import pytest

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.lock import MaintenanceLock
from rabbitmq_ec2.node.leaders import SPREAD_LEADERS
from rabbitmq_ec2.node.tasks.spread_leaders import STEADY_SECONDS, SpreadLeaders
from tests.unit.node.world import NODE, PEERS, World

NODES = sorted((NODE, *PEERS))
NAMES = [f"rabbit@{node}" for node in NODES]


def queue(name: str, leader: str, online: int = 3) -> dict[str, Any]:
    return {"name": name, "vhost": "/", "type": "quorum", "members": NAMES, "online": NAMES[:online], "leader": leader}


class Cluster:
    """A cluster of three whose queues all are led by the first node, until a rebalance is asked for."""

    def __init__(self, world: World) -> None:
        self.world, self.asked = world, 0
        self.queues = [queue(f"q{number}", NAMES[0]) for number in range(6)]
        self.running = dict.fromkeys(NAMES, True)
        self.status = [
            {"Node Name": name, "Raft State": state, "Last Log Index": 9, "Commit Index": 9}
            for name, state in zip(NAMES, ("leader", "follower", "follower"), strict=True)
        ]
        self.host = world.boot().host
        loopback = world.loopback
        loopback.on("GET /api/queues", lambda: self.queues)
        loopback.on("GET /api/quorum-status", status=404)
        loopback.on("GET /api/nodes", lambda: [{"name": name, "running": up} for name, up in self.running.items()])
        for number in range(6):
            loopback.on(f"GET /api/queues/quorum/%2F/q{number}/status", lambda: self.status)
        world.programs.react("rabbitmqctl", "eval", SPREAD_LEADERS, reaction=self._rebalance)

    def _rebalance(self, _: Any) -> Result:
        self.asked += 1
        return Result(0, "")

    def spread(self) -> None:
        """As a rebalance leaves them."""
        self.queues = [queue(f"q{number}", NAMES[number % 3]) for number in range(6)]

    def pass_time(self, seconds: float, node: str = NODES[0], task: SpreadLeaders | None = None) -> None:
        self.host.node = node
        spread = task or SpreadLeaders(self.host)
        for _ in range(int(seconds / 5)):
            spread()
            self.world.clock.sleep(5)


@pytest.fixture
def cluster(world: World) -> Cluster:
    return Cluster(world)


def test_uneven_leaders_of_a_healthy_cluster_are_spread_by_the_first_node(cluster: Cluster) -> None:
    cluster.pass_time(STEADY_SECONDS)
    assert cluster.asked == 0
    cluster.pass_time(STEADY_SECONDS + 10)
    assert cluster.asked == 1


def test_a_leader_is_not_moved_to_a_member_that_still_catches_up(cluster: Cluster) -> None:
    cluster.status[2]["Last Log Index"] = 8
    cluster.pass_time(60)
    assert cluster.asked == 0
    cluster.status[2]["Last Log Index"] = 9
    cluster.pass_time(STEADY_SECONDS + 10)
    assert cluster.asked == 1


def test_it_is_not_asked_for_again_and_again(cluster: Cluster) -> None:
    cluster.pass_time(300)
    assert 2 <= cluster.asked <= 3


@pytest.mark.parametrize("node", NODES[1:])
def test_the_other_nodes_leave_it_to_the_first(cluster: Cluster, node: str) -> None:
    cluster.pass_time(300, node)
    assert cluster.asked == 0


def test_nothing_is_moved_while_a_node_is_away_a_queue_is_short_or_a_node_is_replaced(cluster: Cluster) -> None:
    cluster.running[NAMES[2]] = False
    cluster.pass_time(60)
    cluster.running[NAMES[2]] = True
    cluster.queues[3] = queue("q3", NAMES[0], online=2)
    cluster.pass_time(60)
    cluster.queues[3] = queue("q3", NAMES[0])
    assert MaintenanceLock(cluster.host.table, PEERS[0], "i-peer", cluster.world.clock).acquire("a roll")
    cluster.pass_time(60)
    assert cluster.asked == 0


def test_leaders_in_order_are_listed_once_a_minute(cluster: Cluster) -> None:
    cluster.spread()
    cluster.pass_time(600)
    assert cluster.world.loopback.calls.count("GET /api/queues") == 10


def test_leaders_that_moved_while_all_nodes_ran_are_spread_within_two_minutes(cluster: Cluster) -> None:
    uneven, task = cluster.queues, SpreadLeaders(cluster.host)
    cluster.spread()
    cluster.pass_time(10, task=task)
    cluster.queues = uneven
    cluster.pass_time(120, task=task)
    assert cluster.asked == 1


def test_after_a_node_was_away_leaders_are_looked_at_at_once(cluster: Cluster) -> None:
    uneven, task = cluster.queues, SpreadLeaders(cluster.host)
    cluster.spread()
    cluster.pass_time(10, task=task)
    cluster.running[NAMES[2]] = False
    cluster.pass_time(10, task=task)
    cluster.running[NAMES[2]], cluster.queues = True, uneven
    cluster.pass_time(STEADY_SECONDS + 5, task=task)
    assert cluster.asked == 1


def test_a_crashed_queue_stops_no_rebalancing(world: World) -> None:
    cluster = Cluster(world)
    statuses = [{"vhost": "/", "name": one["name"], "members": cluster.status} for one in cluster.queues]
    statuses.append({"vhost": "/", "name": "doomed", "members": [{"Node Name": NAMES[0], "Raft State": "noproc"}]})
    world.loopback.on("GET /api/quorum-status", statuses)
    cluster.queues.append(queue("doomed", ""))
    cluster.pass_time(4 * STEADY_SECONDS)
    assert cluster.asked == 1
