"""What reaches storage for each byte of payload.

    python -m benchmarks.storage --env local

It needs a deployed lab with EFS (`make deploy`), takes about three minutes, and counts bytes and syncs by size and
messages in flight. `capacity` uses these results.

Every message is published to one quorum queue, consumed and acknowledged. Nothing else should run on the machine.
"""

import argparse
import json
import subprocess
import sys
from collections import Counter

from rich.console import Console
from rich.table import Table

from rabbitmq_ec2.loadtest.load import load
from rabbitmq_ec2.loadtest.plan import Plan
from rabbitmq_ec2.loadtest.run import run
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.lab import Lab
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.settings.load import load_environment

SIZES, IN_FLIGHT = (100, 1024, 16384), (1, 30, 300, 3000)
SECONDS = 8.0

COUNTERS = "maps:with([ra_log_wal, ra_log_segment_writer], ra_counters:overview())."
"""What quorum queues' log has written since the broker's start. Each batch ends with a sync (`ra_log_wal.erl`)."""


def written(deployment: Deployment) -> Counter[str]:
    """The sum of all nodes' counters: `batches`, `log` and `segments`, the latter in bytes."""
    found: Counter[str] = Counter()
    for node in deployment.environment.nodes:
        command = ["rabbitmqctl", "--formatter=json", "eval", COUNTERS]
        asked = Lab(deployment.environment).command("shell", node.name, "--", *command)
        answer = subprocess.run(asked, capture_output=True, text=True, check=True, timeout=60).stdout
        counters = json.loads(answer)["value"]
        log, segments = counters["ra_log_wal"], counters["ra_log_segment_writer"]
        found.update(batches=log["batches"], log=log["bytes_written"], segments=segments["bytes_written"])
    return found


def count_bytes(deployment: Deployment) -> Table:
    """By size and messages in flight."""
    columns = ("payload", "in flight", "messages/s", "all", "log", "segments", "fsyncs per message and node")
    table = Table(*columns, title="bytes written by all nodes for each byte of payload")
    for size in SIZES:
        for in_flight in IN_FLIGHT:
            before = written(deployment)
            plan = Plan(messages=1_000_000, duration=SECONDS, size=size, queues=1, connections=1, in_flight=in_flight)
            result = run(deployment, plan, lambda _: None, load)
            spent, count = written(deployment) - before, result.account.published
            payload = count * size
            bytes_of = [result.efs_per_byte or 0, spent["log"] / payload, spent["segments"] / payload]
            syncs = spent["batches"] / count / len(deployment.environment.nodes)
            figures = [f"{result.rate:,.0f}", *(f"{value:.1f}" for value in bytes_of), f"{syncs:.3f}"]
            print(f"  {size} B, {in_flight}:", *figures, file=sys.stderr, flush=True)
            table.add_row(f"{size:,} B", f"{in_flight:,}", *figures)
    return table


def main() -> None:
    """Measures and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    table = count_bytes(Deployment(load_environment(parser.parse_args().env)))
    Console(highlight=False).print(table)


if __name__ == "__main__":
    try:
        main()
    except OperationError as error:
        sys.exit(str(error))
