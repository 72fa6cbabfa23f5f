"""What delayed messages cost, how late they are, and whether any is lost when nodes fail.

    python -m benchmarks.delayed --env local [--quick]

It needs a deployed lab (`make deploy`), and no other lab beside it: brokers, clients and everything else share this
machine's CPU. It takes about two hours; `--quick` takes a twentieth of the messages.
"""

import argparse
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from rich.console import Console
from rich.table import Table

from benchmarks.delayed_backlog import CASES, Backlog
from benchmarks.nfs_model import use_nfs_model
from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.drills.cluster import WatchedCluster
from rabbitmq_ec2.drills.delayed_load import Load, Result, address_of, run
from rabbitmq_ec2.drills.faults import Options
from rabbitmq_ec2.drills.faults.node_loss import power_cut
from rabbitmq_ec2.drills.faults.replacement import roll
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.settings.load import load_environment

HEALTHY_SECONDS = 300.0
"""How long a cluster may take to become healthy after a power cut."""

MEASUREMENTS = ("publishing", "lateness", "on_time", "losses", "many")

COUNTERS = "cat /proc/$(pgrep -o beam.smp)/io"


class Benchmark:
    """The measurements, each a row or more of the table."""

    def __init__(self, cluster: WatchedCluster, part: float, cases: Sequence[str]) -> None:
        self._cluster, self._part = cluster, part
        self._addresses, self._cases = [address_of(cluster.deployment)], cases
        self._broker = broker_of(cluster.deployment)
        self.table = Table("what", "measured", "goal", title="delayed messages")

    def _row(self, what: str, measured: str, goal: str = "") -> None:
        self.table.add_row(what, measured, goal)
        print(f"  {time.strftime('%H:%M:%S')} {what}: {measured}", file=sys.stderr, flush=True)

    def _run(self, load: Load, meanwhile: Callable[[], None] | None = None) -> Result:
        return run(self._addresses, load, meanwhile=meanwhile)

    def _count(self, count: int) -> int:
        return int(count * self._part)

    def publishing(self) -> None:
        """The rate with a delay and without, and what a message costs the log and the disk."""
        count = self._count(40_000)
        rates, written = [], []
        for name, delays in (("plain", (0.0, 0.0)), ("delayed", (20.0, 40.0))):
            commands, before = self._commands(name), self._bytes()
            result = self._run(Load(f"benchmark-{name}", count, delays))
            rates.append(result.rate)
            written.append((self._bytes() - before) / count)
            if delays[1]:
                self._row("raft commands of a delayed message", f"{(self._commands(name) - commands) / count:.2f}")
        self._row("published a second, without and with a delay", f"{rates[0]:.0f}, {rates[1]:.0f}", "half")
        self._row("bytes written on three nodes, without and with", f"{written[0]:.0f}, {written[1]:.0f}")

    def _commands(self, name: str) -> int:
        """Entries of the log beside those of the queues behind: every command is one."""
        members = self._broker.quorum_status("/", f"{DELAYED}benchmark-{name}")
        return max((int(member["Last Log Index"] or 0) for member in members), default=0)

    def _bytes(self) -> int:
        total = 0
        for node in self._cluster.names:
            command = self._cluster.lab.command("shell", node, "--", "sh", "-c", COUNTERS)
            text = subprocess.run(command, capture_output=True, text=True, check=True, timeout=60).stdout
            total += int(text.partition("write_bytes: ")[2].split()[0])
        return total

    def lateness(self) -> None:
        """Measures lateness at a steady rate, and when many messages are due at once."""
        for name, seconds, delays, goal in (("without a delay", 15, 0.0, ""), ("with one", 60, 30.0, "20 / 250 ms")):
            load = Load(f"benchmark-steady-{seconds}", self._count(1000 * seconds), (0.0, delays), rate=1000)
            steady = self._run(load)
            late = " / ".join(f"{steady.late_ms(part):.0f}" for part in (0.5, 0.99, 1))
            self._row(f"late at 1,000 a second {name}: p50, p99, max", f"{late} ms", goal)
        count, at = self._count(20_000), time.time() + 30
        burst = self._run(Load("benchmark-burst", count, (0.0, 0.0), due=(at, at + 1)))
        self._row(f"{count:,} due within one second arrive within", f"{burst.arrived_seconds:.1f} s", "2 s")

    def on_time(self) -> None:
        """Raises the rate until the publisher falls behind, or a hundredth of the messages is a second late."""
        for rate in range(1000, 20_001, 1000):
            steady = self._run(Load("benchmark-on-time", self._count(45 * rate), (5.0, 15.0), rate=rate))
            late = " / ".join(f"{steady.late_ms(part):.0f}" for part in (0.5, 0.99, 1))
            self._row(f"late at {steady.rate:,.0f} a second: p50, p99, max", f"{late} ms, {steady.lost} lost")

            if steady.rate < 0.95 * rate or steady.late_ms(0.99) > 1000:
                return

    def losses(self) -> None:
        """Power cuts of one and of two nodes, then a roll."""
        count = self._count(100_000)

        def break_it() -> None:
            for lost in (1, 2, 1):
                time.sleep(random.uniform(5, 15))  # noqa: S311
                power_cut(self._cluster, random.sample(self._cluster.names, lost))
                self._cluster.wait_healthy(HEALTHY_SECONDS, ignored=["leaders"])
            roll(self._cluster, Options())

        load = Load("benchmark-losses", count, (0.0, 120.0), rate=500, patience=600)
        result = self._run(load, break_it)
        late = f"late {result.late_ms(0.99) / 1000:.0f} s (99 %)"
        self._row(
            f"{count:,} with power cuts and a roll", f"{result.lost} lost, {len(result.twice)} twice, {late}", "0 lost"
        )

    def many(self) -> None:
        """A backlog of a million."""
        Backlog(self._cluster, self._count(1_000_000), self._row).measure(self._cases)


def main() -> None:
    """Measures and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--quick", action="store_true")
    parser.add_argument("--only", choices=MEASUREMENTS, action="append")
    parser.add_argument("--case", choices=CASES, action="append", help="of `many`, after its baseline")
    parser.add_argument("--part", type=float, default=1, help="share of the messages")
    arguments = parser.parse_args()
    deployment = Deployment(load_environment(arguments.env))
    use_nfs_model(deployment)

    with tempfile.TemporaryDirectory() as logs, WatchedCluster(deployment, Path(logs)) as cluster:
        benchmark = Benchmark(cluster, 0.05 if arguments.quick else arguments.part, arguments.case or CASES)
        for name in arguments.only or MEASUREMENTS:
            getattr(benchmark, name)()
        Console(highlight=False).print(benchmark.table)


if __name__ == "__main__":
    try:
        main()
    except OperationError as error:
        sys.exit(str(error))
