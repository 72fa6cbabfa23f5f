"""A broker whose process lives and which serves nobody is restarted, if it says itself that it never will."""

import pytest

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.lock import LOCK, REQUESTED
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.tasks import restart_dead_broker
from rabbitmq_ec2.node.tasks.broker_restart import LONGEST_SECONDS, REASON
from rabbitmq_ec2.node.tasks.restart_dead_broker import STEADY_SECONDS, RestartDeadBroker
from tests.unit.node.fakes import THROTTLED
from tests.unit.node.world import NODE, PEERS, World

RESTART = ("systemctl", "try-restart", "--no-block", RABBITMQ)


class DeadBroker:
    """systemd calls the unit active, nobody listens for clients, and RabbitMQ says that it does not run."""

    def __init__(self, world: World, monkeypatch: pytest.MonkeyPatch) -> None:
        self.world, self.listens, self.says = world, False, "{false,false,false}"
        world.systemd.states[RABBITMQ] = "active"
        world.programs.react("rabbitmqctl", "eval", reaction=lambda _: Result(0, f"{self.says}\n"))
        monkeypatch.setattr(restart_dead_broker, "listens", lambda port: self.listens)
        self.restart = RestartDeadBroker(world.boot().host)

    def pass_time(self, seconds: float) -> int:
        """Returns how often the broker was restarted in all."""
        for _ in range(int(seconds / 10)):
            self.restart()
            self.world.clock.sleep(10)
        return len(self.world.programs.ran(*RESTART))


@pytest.fixture
def dead(world: World, monkeypatch: pytest.MonkeyPatch) -> DeadBroker:
    return DeadBroker(world, monkeypatch)


def test_a_broker_that_does_not_run_in_a_living_process_is_restarted(dead: DeadBroker) -> None:
    assert dead.pass_time(STEADY_SECONDS) == 0
    assert dead.pass_time(10) == 1


def test_the_restart_happens_under_the_lock_which_is_given_back_when_the_broker_runs(dead: DeadBroker) -> None:
    dead.pass_time(STEADY_SECONDS + 10)
    assert dead.world.dynamodb.item(LOCK)["reason"] == REASON
    dead.listens = True
    dead.world.cluster_runs(NODE, *PEERS)
    dead.pass_time(10)
    assert dead.world.dynamodb.item(LOCK) == {}


def test_a_broker_that_does_not_come_back_does_not_hold_the_lock_for_ever(dead: DeadBroker) -> None:
    dead.pass_time(STEADY_SECONDS + 10)
    dead.world.systemd.states[RABBITMQ] = "activating"
    dead.pass_time(LONGEST_SECONDS)
    assert dead.world.dynamodb.item(LOCK)
    dead.pass_time(20)
    assert dead.world.dynamodb.item(LOCK) == {}


def test_another_agent_gives_back_the_lock_that_one_before_it_took(dead: DeadBroker) -> None:
    dead.pass_time(STEADY_SECONDS + 10)
    dead.listens = True
    dead.world.cluster_runs(NODE, *PEERS)
    RestartDeadBroker(dead.world.host())()
    assert dead.world.dynamodb.item(LOCK) == {}


@pytest.mark.parametrize("reason", ["the Auto Scaling group replaces the instance", REASON, REQUESTED])
def test_another_nodes_lock_neither_delays_the_restart_nor_is_touched(dead: DeadBroker, reason: str) -> None:
    held = {"holder_node": PEERS[0], "holder_instance": "i-peer", "acquired_at": dead.world.clock.stamp()}
    dead.world.dynamodb.put(LOCK, **held, reason=reason)
    before = dead.world.dynamodb.item(LOCK)
    assert dead.pass_time(STEADY_SECONDS + 10) == 1
    dead.listens = True
    dead.world.cluster_runs(NODE, *PEERS)
    dead.pass_time(LONGEST_SECONDS + 20)
    assert dead.world.dynamodb.item(LOCK) == before


def test_the_restart_does_not_need_the_node_table(dead: DeadBroker) -> None:
    def fail(_: str) -> None:
        raise THROTTLED

    dead.world.dynamodb.before = fail
    assert dead.pass_time(STEADY_SECONDS + 10) == 1


def test_a_lock_that_a_departure_takes_over_at_the_last_moment_is_kept(dead: DeadBroker) -> None:
    def depart(call: str) -> None:
        if call == "delete_item":
            dead.world.host().lock.acquire("leaves")

    dead.pass_time(STEADY_SECONDS + 10)
    dead.listens, dead.world.dynamodb.before = True, depart
    dead.world.cluster_runs(NODE, *PEERS)
    dead.pass_time(10)
    assert dead.world.dynamodb.item(LOCK)["reason"] == "leaves"


def test_a_lock_that_is_held_for_this_nodes_boot_is_left_to_it(dead: DeadBroker) -> None:
    held = {
        "holder_node": NODE,
        "holder_instance": "i-old",
        "acquired_at": dead.world.clock.stamp(),
        "reason": "leaves",
    }
    dead.world.dynamodb.put(LOCK, **held)
    assert dead.pass_time(STEADY_SECONDS + 10) == 1
    dead.listens = True
    dead.world.cluster_runs(NODE, *PEERS)
    dead.pass_time(30)
    assert dead.world.dynamodb.item(LOCK)["reason"] == "leaves"


@pytest.mark.parametrize(
    "says",
    ["{false,true,true}", "{true,false,false}", "{true,true,false}", "Error: unable to perform an operation", ""],
    ids=["it runs", "it pauses in a minority", "it starts", "it cannot be asked", "no answer"],
)
@pytest.mark.parametrize("listens", [False, True], ids=["closed", "open"])
def test_only_its_own_word_counts(listens: bool, says: str, dead: DeadBroker) -> None:
    dead.listens, dead.says = listens, says
    assert dead.pass_time(600) == 0


def test_a_broker_that_refuses_everybody_because_it_has_lost_its_log_is_restarted(dead: DeadBroker) -> None:
    dead.listens, dead.says = True, "{false,true,false}"
    dead.world.loopback.on("GET /api/nodes", {"error": "not_authorized"}, status=401)
    assert dead.pass_time(STEADY_SECONDS + 10) == 1


def test_while_efs_fails_no_restart_would_help(dead: DeadBroker) -> None:
    host = dead.world.host()
    host.dead_storage.note(True)
    dead.restart = RestartDeadBroker(host)
    assert dead.pass_time(120) == 0
    host.dead_storage.note(False)
    assert dead.pass_time(STEADY_SECONDS + 10) == 1


def test_a_broker_that_serves_is_not_even_asked(dead: DeadBroker) -> None:
    dead.listens = True
    dead.world.cluster_runs(NODE, *PEERS)
    dead.pass_time(600)
    assert dead.world.programs.ran("rabbitmqctl") == dead.world.programs.ran("systemctl") == []


def test_what_systemd_is_starting_or_has_stopped_is_systemds(dead: DeadBroker) -> None:
    for state in ("activating", "deactivating", "inactive", "failed"):
        dead.world.systemd.states[RABBITMQ] = state
        assert dead.pass_time(600) == 0
