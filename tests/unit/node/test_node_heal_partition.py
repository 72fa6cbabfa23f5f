"""A broker that stands alone beside a running cluster is restarted, and no other is."""

import pytest

from rabbitmq_ec2.cluster.lock import LOCK
from rabbitmq_ec2.node.tasks.heal_partition import PAUSE_SECONDS, STEADY_SECONDS, HealPartition
from tests.unit.node.world import NODE, PEERS, World, cluster_of, tell, with_server

SELF, OTHERS = f"rabbit@{NODE}", [f"rabbit@{peer}" for peer in PEERS]
RESTART = ("systemctl", "try-restart", "--no-block", "rabbitmq-server.service")


class Alone:
    """A broker that sees nobody, and says that it is split from the others."""

    def __init__(self, world: World, release: str = "4.0.5") -> None:
        tell(world.paths, with_server(cluster_of("local"), release))
        self.world, self.running, self.partitions = world, {SELF: True} | dict.fromkeys(OTHERS, False), list(OTHERS)
        self.unwell = ""
        world.loopback.on(
            "GET /api/nodes",
            lambda: [
                {"name": name, "running": runs, "partitions": self.partitions if name == SELF else [SELF]}
                for name, runs in self.running.items()
            ],
        )
        self.heal = HealPartition(world.boot().host)

    def pass_time(self, seconds: float) -> int:
        """Returns how often the broker was restarted in all."""
        for _ in range(int(seconds / 5)):
            self.world.peers_report(without=self.unwell)
            self.heal()
            self.world.clock.sleep(5)
        return len(self.world.programs.ran(*RESTART))


@pytest.fixture
def alone(world: World) -> Alone:
    return Alone(world)


def test_a_split_that_does_not_heal_by_itself_is_ended_by_a_restart(alone: Alone) -> None:
    assert alone.pass_time(STEADY_SECONDS) == 0
    assert alone.pass_time(10) == 1


def test_the_restart_gets_time_before_it_is_repeated(alone: Alone) -> None:
    assert alone.pass_time(PAUSE_SECONDS) == 1
    assert alone.pass_time(60) == 2


def test_the_side_with_the_majority_is_left_alone(alone: Alone) -> None:
    alone.running[OTHERS[0]] = True
    assert alone.pass_time(600) == 0


def test_a_node_is_not_restarted_while_another_is_not_well(alone: Alone) -> None:
    alone.unwell = PEERS[0]
    assert alone.pass_time(600) == 0
    alone.unwell = ""
    assert alone.pass_time(STEADY_SECONDS) == 1


def test_a_node_whose_peers_are_merely_down_is_left_alone(alone: Alone) -> None:
    alone.partitions = []
    assert alone.pass_time(600) == 0


def test_a_broker_that_does_not_answer_is_left_alone_and_begins_anew(alone: Alone) -> None:
    alone.pass_time(STEADY_SECONDS)
    answer = alone.world.loopback.answers.pop("GET /api/nodes")
    alone.pass_time(600)
    alone.world.loopback.answers["GET /api/nodes"] = answer
    assert alone.pass_time(STEADY_SECONDS) == 0


def test_a_server_without_mnesia_is_not_even_asked(world: World) -> None:
    Alone(world, "4.3.6").pass_time(600)
    assert world.loopback.calls == []


@pytest.mark.parametrize(("unwell", "restarts"), [("", 1), (PEERS[0], 0)])
def test_a_lock_whose_holder_waits_for_this_node_delays_it_only_once(alone: Alone, unwell: str, restarts: int) -> None:
    alone.world.dynamodb.put(LOCK, holder_node=PEERS[0], holder_instance="i-old", acquired_at=alone.world.clock.stamp())
    held, alone.unwell = alone.world.dynamodb.item(LOCK), unwell
    assert alone.pass_time(PAUSE_SECONDS) == 0
    assert alone.pass_time(10) == restarts
    assert alone.world.dynamodb.item(LOCK) == held
