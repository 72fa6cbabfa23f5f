"""Confirmed 100-byte messages a second through the load balancer: streams and AMQP, here and with RabbitMQ's defaults.

    python -m benchmarks.streams --env local [--seconds 10] [--skip-stock]

Needs a deployed lab with `access.protocols.stream`, a C compiler and 11 GB of disk, and takes about six minutes.
Each case is a `loadtest`: three replicas, consumers that run meanwhile, and every message accounted for.
A stream's confirm means replicated; a quorum queue's means synced too.

For the stock cases the same brokers restart with RabbitMQ's defaults, without the agent and without TLS between nodes.
They keep their listeners, plugins and policies.
"""

import argparse
import sys
import time
from dataclasses import replace

from rich.console import Console
from rich.table import Table

from benchmarks.progress import say
from benchmarks.stock_brokers import OURS, SETTLED_SECONDS, Hosts, patiently
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.loadtest import streams
from rabbitmq_ec2.operations.loadtest.broker import require_healthy
from rabbitmq_ec2.operations.loadtest.load import load
from rabbitmq_ec2.operations.loadtest.plan import STREAM, Plan
from rabbitmq_ec2.operations.loadtest.run import run
from rabbitmq_ec2.settings.load import load_environment

SIZE, MOST_MESSAGES = 100, 30_000_000
"""Three replicas of these take 10 GB. Streams are deleted after each case."""

STREAMS = Plan(protocol=STREAM, messages=MOST_MESSAGES, size=SIZE, queues=3, connections=3, in_flight=20_000)
CASES = {
    "stream": STREAMS,
    "stream, sub-entries of 100": replace(STREAMS, sub_entry_size=100, batch_size=4000, in_flight=50_000),
    "AMQP, quorum queues": Plan(messages=1_000_000, size=SIZE, queues=3, connections=3, in_flight=2000),
}

COLUMNS = ("confirmed/s", "99 % ms", "broker µs", "client µs", "bytes", "lost", "twice")

LISTENERS = r"^(listeners|ssl_options|management\.(ssl|tcp)|stream\.(listeners|advertised|replication\.port))"
"""What the load balancers need in any configuration."""


def measure(deployment: Deployment, plan: Plan) -> tuple[list[str], list[str]]:
    """COLUMNS, and what went wrong. CPU and bytes are per message, of all three nodes or all clients."""
    plan.check()
    result = run(deployment, plan, say, load)
    found, count = result.account, max(result.account.confirmed, 1)
    figures = [
        f"{result.rate:,.0f}",
        f"{result.confirmed.percentile(99):,.0f}",
        f"{1e6 * result.usage.processor_seconds / count:.2f}",
        f"{1e6 * result.ledger.processor.sum() / count:.2f}",
        f"{result.usage.written / count:,.0f}",
        f"{found.lost:,}",
        f"{found.twice:,}",
    ]
    return figures, found.problems


def await_cluster(deployment: Deployment) -> None:
    """Until restarted brokers are one cluster, and the load balancers send traffic to all of them."""
    patiently(lambda: require_healthy(deployment, STREAMS))
    time.sleep(2 * SETTLED_SECONDS)  # two health checks


def main() -> None:
    """Measures and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--seconds", type=float, default=10, help="of publishing in each case")
    parser.add_argument("--skip-stock", action="store_true", help="restart no broker")
    arguments = parser.parse_args()
    deployment = Deployment(load_environment(arguments.env))
    if streams.endpoint(deployment, STREAMS) == streams.endpoint(deployment, replace(STREAMS, tls=True)):
        raise OperationError(f"{arguments.env} has no plain stream listener", "Use a lab that allows plaintext.")
    table = Table("brokers", "load", "TLS", *COLUMNS, title=f"messages of {SIZE} bytes; CPU and storage per message")
    problems: list[str] = []

    def cases(brokers: str) -> None:
        for name, plan in CASES.items():
            for tls in ("no", "yes"):
                figures, wrong = measure(deployment, replace(plan, duration=arguments.seconds, tls=tls == "yes"))
                say(f"{brokers}; {name}; TLS {tls}: {' | '.join(figures)}")
                table.add_row(brokers, name, tls, *figures)
                problems.extend(f"{brokers}, {name}: {problem}" for problem in wrong)

    try:
        cases(OURS)
        if not arguments.skip_stock:
            hosts = Hosts(deployment)
            try:
                hosts.restart_as_stock(keep=LISTENERS)
                await_cluster(deployment)
                cases("stock")
            finally:
                hosts.restore()
            await_cluster(deployment)
    finally:
        Console(highlight=False, width=140).print(table)
    if problems:
        sys.exit("\n".join(problems))


if __name__ == "__main__":
    try:
        main()
    except (OperationError, Unreachable) as error:
        sys.exit(str(error))
