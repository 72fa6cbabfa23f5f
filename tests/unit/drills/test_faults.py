"""What the drills do to a cluster, against one that only takes notes; above all that every fault is undone."""

import time
from itertools import count
from types import SimpleNamespace
from typing import Any

import pika
import pytest

from rabbitmq_ec2.cluster.broker import QuorumQueue
from rabbitmq_ec2.cluster.report import BOOT_STEPS
from rabbitmq_ec2.drills.catalog import BY_NAME
from rabbitmq_ec2.drills.faults import Options, efs_throughput, node_loss, redeclaration
from rabbitmq_ec2.drills.faults.random_rounds import lose_during
from rabbitmq_ec2.drills.traffic import PREFIX
from rabbitmq_ec2.drills.watch_brokers import BrokerAnswer
from rabbitmq_ec2.operations.clients.lab import Lab
from rabbitmq_ec2.operations.errors import OperationError

ZONES = ["r-1a", "r-1b", "r-1c"]


class NotedLab(Lab):
    """Notes what it is told, instead of running it."""

    def __init__(self) -> None:
        self.told: list[str] = []

    def fault(self, name: str, *arguments: str) -> None:
        self.told.append(" ".join((name, *arguments)))

    def run_on(self, node, *command):
        self.fault("shell", node, *command)


class NotedCluster:
    """In place of `WatchedCluster`: replacements come at once."""

    def __init__(self) -> None:
        self.names = [f"q-{zone}" for zone in ZONES]
        self.environment = SimpleNamespace(availability_zones=ZONES, cluster_name="q", ebs=None)
        self.lab = NotedLab()
        self.marked: list[str] = []
        self.thaws = []
        self.samples, self.majority_losses = [], []
        self.replaced: list[str] = []
        scaling = SimpleNamespace(terminate_instance_in_auto_scaling_group=lambda **_: None)
        self.deployment = SimpleNamespace(aws=SimpleNamespace(autoscaling=scaling))

    def wait_until(self, *_):
        pass

    def instances(self) -> dict[str, str]:
        return {name: f"i-{name}" for name in self.names}

    def mark(self, what: str) -> None:
        self.marked.append(what)

    def wait_replaced(self, node: str, before: str, limit: float = 0) -> None:
        assert before == f"i-{node}"
        self.replaced.append(node)

    def wait_ready(self, node: str) -> None:
        pass


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.setattr(time, "sleep", lambda seconds: None)
    monkeypatch.setattr(redeclaration, "_step", lambda _cluster, _step, _node, queues: queues)
    return NotedCluster()


def test_nodes_lost_at_once_are_lost_in_one_command_and_all_replacements_are_waited_for(cluster: Any) -> None:
    BY_NAME["lose-two"].fault(cluster, Options(replace_after=45, seed=3))
    (told,) = cluster.lab.told
    assert told.startswith("power-cut --replace-after=45 q-")
    assert sorted(told.split()[2:]) == sorted(cluster.replaced)
    assert len(cluster.replaced) == 2


def test_the_seed_chooses_the_nodes(cluster: Any) -> None:
    chosen = set()
    for seed in range(20):
        cluster.lab.told.clear()
        BY_NAME["lose-one"].fault(cluster, Options(seed=seed))
        first = list(cluster.lab.told)
        cluster.lab.told.clear()
        BY_NAME["lose-one"].fault(cluster, Options(seed=seed))
        assert cluster.lab.told == first
        chosen.add(first[0])
    assert len(chosen) == 3


@pytest.mark.parametrize(
    ("name", "fault", "undo"),
    [
        ("partition-60", "cut r-1", "heal r-1"),
        ("freeze", "freeze q-r-1", "thaw q-r-1"),
        ("consul-stop-2", "systemctl q-r-1a q-r-1b -- stop", "systemctl q-r-1a q-r-1b -- start"),
        ("efs-stall-1", "efs q-r-1a stall", "efs q-r-1a normal"),
        ("efs-dead", "efs q-r-1a read-only", "efs q-r-1a direct"),
    ],
)
def test_a_fault_is_undone_even_if_the_drill_is_broken_off(
    cluster: Any, monkeypatch: pytest.MonkeyPatch, name: str, fault: str, undo: str
) -> None:
    def interrupted(*_: Any) -> None:
        raise KeyboardInterrupt

    monkeypatch.setattr(time, "sleep", interrupted)
    cluster.wait_replaced = interrupted
    with pytest.raises(KeyboardInterrupt):
        BY_NAME[name].fault(cluster, Options())
    assert cluster.lab.told[0].startswith(fault)
    assert cluster.lab.told[-1].startswith(undo)


def test_only_the_successor_of_a_node_with_a_dead_file_system_gets_a_working_one(cluster: Any) -> None:
    BY_NAME["efs-dead"].fault(cluster, Options())
    assert cluster.lab.told == [f"efs q-r-1a {word}" for word in ("read-only", "bypassed", "direct")]
    assert cluster.replaced == ["q-r-1a"]


class Clock:
    """Seconds."""

    now = 0.0


class FakeConnection:
    """Takes messages, and lets time pass."""

    def __init__(self, clock: Clock) -> None:
        self.clock, self.sent, self.deleted = clock, 0, False
        self.connection = self

    def __enter__(self) -> FakeConnection:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def channel(self) -> FakeConnection:
        return self

    def basic_publish(self, *_: Any) -> None:
        self.sent += 1

    def queue_delete(self, _: str) -> None:
        self.deleted = True

    def queue_declare(self, *_: Any, **__: Any) -> None:
        pass

    def basic_consume(self, *_: Any, **__: Any) -> str:
        return "consumer"

    def basic_cancel(self, consumer: str) -> None:
        assert consumer == "consumer"
        assert not self.deleted

    def process_data_events(self, seconds: float) -> None:
        self.clock.now += seconds


@pytest.fixture
def growing(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> FakeConnection:
    """A cluster whose usual clients write 4 MiB/s."""
    clock = Clock()
    connection = FakeConnection(clock)
    cluster.environment.efs = SimpleNamespace(provisioned_mibps=64)
    cluster.deployment = None
    monkeypatch.setattr(efs_throughput, "time", SimpleNamespace(monotonic=lambda: clock.now))
    monkeypatch.setattr(efs_throughput, "_usual", lambda _: 4.0)
    monkeypatch.setattr(efs_throughput, "amqp_parameters", lambda *_: None)
    monkeypatch.setattr(pika, "BlockingConnection", lambda _: connection)
    return connection


def test_writes_grow_until_they_are_beyond_what_was_provisioned_at_first(
    cluster: Any, growing: FakeConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    def written(*_: Any) -> list[float]:
        sent = efs_throughput.COPIES * len(efs_throughput.BODY) * growing.sent / 1024**2
        return [4 + sent / max(1, growing.clock.now / 2)]

    monkeypatch.setattr(efs_throughput, "_metered", written)
    monkeypatch.setattr(efs_throughput, "_provisioned", lambda _: 9.0 if written()[0] > 5 else 6.0)
    BY_NAME["efs-outgrown"].fault(cluster, Options())
    assert cluster.lab.told == ["efs-throughput 6", "efs-throughput 64"]
    assert cluster.marked[1:] == [
        "9 MiB/s are provisioned, not 6",
        "7.2 MiB/s are written, 6 were provisioned at first",
    ]
    assert growing.deleted
    assert 400 <= growing.clock.now < 410, "8 % of 6 MiB/s more each minute"


def test_writes_that_cannot_grow_are_a_failure_and_the_throughput_comes_back(
    cluster: Any, growing: FakeConnection, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(efs_throughput, "_metered", lambda *_: [6.0])
    monkeypatch.setattr(efs_throughput, "_provisioned", lambda _: 6.0)
    with pytest.raises(OperationError, match=r"did not outgrow 6 MiB/s: 6 are provisioned, and 6\.0 were"):
        BY_NAME["efs-outgrown"].fault(cluster, Options())
    assert cluster.lab.told[-1] == "efs-throughput 64"


def test_the_queue_leader_that_is_lost_leads_queues_which_clients_use(cluster: Any) -> None:
    a, b, _ = cluster.names
    idle = [QuorumQueue(f"idle-{number}", "/", f"rabbit@{a}", (), ()) for number in range(5)]
    used = [QuorumQueue(f"{PREFIX}address-{number}", "/", f"rabbit@{b}", (), ()) for number in (1, 2)]
    answers = {a: BrokerAnswer(a, "", queues=idle + used), b: BrokerAnswer(b, "", error="no answer")}
    cluster.now = lambda: SimpleNamespace(brokers=answers)
    BY_NAME["lose-queue-leader"].fault(cluster, Options())
    assert cluster.replaced == [b]


def test_a_random_run_is_the_same_for_the_same_seed_and_another_for_another(
    cluster: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster.wait_healthy = lambda limit, ignored: SimpleNamespace(missing={})
    cluster.now = lambda: SimpleNamespace(brokers={}, hosts={}, nodes={})

    def rounds(seed: int) -> list[str]:
        cluster.marked.clear()
        BY_NAME["random"].fault(cluster, Options(seed=seed, rounds=8))
        return [mark for mark in cluster.marked if mark.startswith("round")]

    assert rounds(5) == rounds(5)
    assert len(rounds(5)) == 8
    assert rounds(5) != rounds(6)


def test_a_random_run_stops_at_a_round_from_which_the_cluster_does_not_recover(cluster: Any) -> None:
    cluster.wait_healthy = lambda limit, ignored: SimpleNamespace(missing={"queues": "/x has no leader"})
    cluster.now = lambda: SimpleNamespace(brokers={}, hosts={}, nodes={})
    with pytest.raises(OperationError, match=r"round 1 \(.*has no leader"):
        BY_NAME["random"].fault(cluster, Options(rounds=8))


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("order", [list, reversed])
def test_an_overlapping_power_cut_hits_another_zone_during_the_outage(cluster, seed, order):
    cluster.environment.availability_zones = list(order(ZONES))
    lose_during("cut", "heal")(cluster, Options(seed=seed))
    cut, power_cut, heal = map(str.split, cluster.lab.told)
    assert (cut[0], power_cut[0], heal) == ("cut", "power-cut", ["heal", cut[1]])
    assert power_cut[-1] != f"q-{cut[1]}"


@pytest.mark.parametrize("name", ["ebs-slow-detach", "ebs-stuck-detach", "ebs-stuck-attach", "ebs-no-device"])
def test_a_volume_fault_is_undone_when_its_drill_fails(cluster: Any, name: str) -> None:
    def never(*_: Any) -> None:
        raise OperationError("no replacement", "")

    cluster.wait_replaced = never
    with pytest.raises(OperationError):
        BY_NAME[name].fault(cluster, Options())
    fault, cut, undo = (told.split() for told in cluster.lab.told)
    assert (fault[:3], undo) == (["ebs", cut[-1], name.removeprefix("ebs-")], ["ebs", cut[-1], "normal"])


@pytest.mark.parametrize("ebs", [False, True])
def test_random_rounds_include_volume_faults_only_on_ebs(cluster: Any, ebs: bool) -> None:
    cluster.environment.ebs = ebs
    cluster.wait_until = lambda *_: None
    cluster.wait_healthy = lambda *_, **__: SimpleNamespace(missing={})
    cluster.now = lambda: SimpleNamespace(brokers={})
    BY_NAME["random"].fault(cluster, Options(rounds=100))
    faults = {told.split()[2] for told in cluster.lab.told if told.startswith("ebs ")}
    assert faults == ({"slow-detach", "stuck-detach", "stuck-attach", "no-device", "normal"} if ebs else set())


@pytest.mark.parametrize("name", ["lose-three", "lose-overlapping"])
def test_a_power_cut_is_marked_when_it_has_happened_and_recovery_counts_from_the_launch(cluster, name):
    """On a busy machine, the lab's command takes many seconds to start."""
    cluster.marked = cluster.lab.told
    BY_NAME[name].fault(cluster, Options())
    words = [line.split()[0] for line in cluster.marked]
    assert words == ["power-cut", "power"] * (3 if name == "lose-overlapping" else 1) + ["launched:"]


def test_a_stall_begins_and_ends_with_one_command_each_so_that_it_lasts_as_long_on_every_node(monkeypatch):
    monkeypatch.setattr(time, "sleep", lambda _: None)
    cluster = NotedCluster()
    BY_NAME["efs-stall-3"].fault(cluster, Options())
    assert cluster.lab.told == ["efs q-r-1a q-r-1b q-r-1c stall", "efs q-r-1a q-r-1b q-r-1c normal"]


def boot_slowly(cluster, monkeypatch, steps):
    """Each replacement takes 20 s for a step, and stays in the last of `steps`."""
    clock = count(0, 5)
    monkeypatch.setattr(time, "monotonic", lambda: next(clock))
    launched = []
    cluster.wait_replaced = lambda *_: launched.append(time.monotonic())

    def get(_):
        step = steps[min((time.monotonic() - launched[-1]) // 20, len(steps) - 1)]
        return {"instance_id": "i-q-r-1a", "step": step}

    monkeypatch.setattr(node_loss, "NodeTable", lambda _: SimpleNamespace(get=get))


def test_a_slow_replacement_still_dies_at_each_step(cluster, monkeypatch):
    boot_slowly(cluster, monkeypatch, BOOT_STEPS)
    BY_NAME["die-at-every-step"].fault(cluster, Options())
    assert cluster.marked[:-1] == [f"replacement dies at {step} (wanted: {step})" for step in BOOT_STEPS]


def test_a_replacement_that_never_reaches_a_step_fails_the_drill(cluster, monkeypatch):
    boot_slowly(cluster, monkeypatch, BOOT_STEPS[: BOOT_STEPS.index("serving")])
    with pytest.raises(OperationError, match="waited 300 s for q-r-1a to reach the boot step serving"):
        BY_NAME["die-at-every-step"].fault(cluster, Options())
