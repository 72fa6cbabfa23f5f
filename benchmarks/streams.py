"""Confirmed messages a second and broker CPU for each: streams and AMQP, here and on stock RabbitMQ.

    python -m benchmarks.streams --env local [--seconds 5] [--rounds 9] [--client-tls] [--skip-stock]
                                 [--skip-plaintext] [--only TEXT] [--previous ENV]

Needs a deployed lab, and for streams `access.protocols.stream`, a C compiler and 11 GB of disk.
A round takes about 5 minutes.
On EFS, it moves the nodes to the NFS model and leaves them there.
Each case is a `loadtest`: three replicas, consumers that run meanwhile, and every message accounted for.
A stream's confirm means replicated; a quorum queue's means synced too.

Each round runs the hosts' brokers in three ways, in a rotating order: as this project, and as stock RabbitMQ with and
without TLS between the nodes. Those two have neither the plugin, the agent nor the policies, and RabbitMQ's defaults.
With `--previous`, a second lab that another release has deployed on the same kind of storage takes its turn too.
A ratio is the geometric mean of the rounds' ratios, with its 95% confidence interval. The clients are the same in every
run, so dividing the brokers' CPU by theirs cancels most changes in the machine's speed.
"""

import argparse
import statistics
import sys
import time
from collections import defaultdict
from dataclasses import replace

from rich.console import Console
from rich.table import Table

from benchmarks.nfs_model import use_nfs_model
from benchmarks.progress import say
from benchmarks.ratios import paired_ratio
from benchmarks.stock_brokers import OURS, SETTLED_SECONDS, Hosts, patiently
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.loadtest import streams
from rabbitmq_ec2.loadtest.broker import require_healthy
from rabbitmq_ec2.loadtest.load import load
from rabbitmq_ec2.loadtest.plan import STREAM, Plan
from rabbitmq_ec2.loadtest.run import run
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.settings.load import load_environment

SIZE, MOST_MESSAGES = 100, 30_000_000
"""Three replicas of these take 10 GB. Streams are deleted after each case."""

STREAMS = Plan(protocol=STREAM, messages=MOST_MESSAGES, size=SIZE, queues=3, connections=3, in_flight=20_000)
CASES = {
    "stream": STREAMS,
    "stream, sub-entries of 100": replace(STREAMS, sub_entry_size=100, batch_size=4000, in_flight=50_000),
    "AMQP, quorum queues": Plan(messages=1_000_000, size=SIZE, queues=3, connections=3, in_flight=2000),
    "AMQP, one quorum queue, 1 KiB": Plan(messages=1_000_000, size=1024, queues=1, connections=1, in_flight=2000),
}

COLUMNS = ("confirmed/s", "99 % ms", "broker µs", "client µs", "bytes", "lost", "twice")

LISTENERS = r"^(listeners|ssl_options|management\.(ssl|tcp)|stream\.(listeners|advertised|replication\.port))"
"""What the load balancers need in any configuration."""

KEPT = rf"{LISTENERS}|^queue_leader_locator"
"""Stock brokers also spread their leaders, or they would do other work than ours."""

STOCK_WITH_TLS, STOCK, PREVIOUS = "stock with TLS", "stock", "previous release"

WARM_UP_SECONDS = 1
"""Of each case in every turn. With their setup, these outlast the loading of modules."""

Samples = dict[tuple[str, str, str], list[float]]
"""One value for each round, by case, column and brokers."""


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


def restart(deployment: Deployment, brokers: str) -> None:
    if brokers == OURS:
        Hosts(deployment).restore()
    else:
        Hosts(deployment).restart_as_stock(KEPT, tls=brokers == STOCK_WITH_TLS)
    await_cluster(deployment)
    if brokers == OURS:
        Hosts(deployment).start_agents()


def require_brokers(deployment: Deployment, brokers: str) -> None:
    """Only this project's brokers have its plugin and policies. A run that was killed can leave the others."""
    broker = broker_of(deployment)
    found = {"x-delayed-message" in broker.exchange_types(), bool(broker.get("operator-policies", list))}
    if found != {brokers in (OURS, PREVIOUS)}:
        raise OperationError(
            f"the brokers do not run as {brokers}", "Restore them: run with only --env and --rounds 0."
        )


def require_plain_streams(deployment: Deployment) -> None:
    if streams.endpoint(deployment, STREAMS) == streams.endpoint(deployment, replace(STREAMS, tls=True)):
        name = deployment.environment.name
        raise OperationError(f"{name} has no plain stream listener", "Use a lab that allows plaintext.")


def warm_up(deployment: Deployment, plans: dict[str, Plan]) -> None:
    for plan in plans.values():
        measure(deployment, replace(plan, duration=WARM_UP_SECONDS))


def measure_cases(deployment: Deployment, brokers: str, plans: dict[str, Plan], samples: Samples) -> None:
    require_brokers(deployment, brokers)

    for name, plan in plans.items():
        figures, wrong = measure(deployment, plan)
        row = dict(zip(COLUMNS, figures, strict=True))
        say(f"{brokers}; {name}: {' | '.join(f'{value} {column}' for column, value in row.items())}")
        if wrong:
            raise OperationError(f"{brokers}, {name}: {'; '.join(wrong)}", "See the brokers' logs.")

        rate, broker, client = (float(row[one].replace(",", "")) for one in ("confirmed/s", "broker µs", "client µs"))
        samples[name, "confirmed/s", brokers].append(rate)
        samples[name, "broker µs", brokers].append(broker)
        samples[name, "broker/client CPU", brokers].append(broker / client)


def measure_turn(deployment: Deployment, brokers: str, plans: dict[str, Plan], samples: Samples) -> None:
    warm_up(deployment, plans)
    measure_cases(deployment, brokers, plans, samples)


def summary(samples: Samples, baselines: list[str]) -> Table:
    table = Table("load", "median", OURS, *baselines, *(f"ratio to {name}" for name in baselines))

    for name, column in dict.fromkeys(key[:2] for key in samples):
        ours = samples[name, column, OURS]
        others = [samples[name, column, brokers] for brokers in baselines]
        medians = [f"{statistics.median(values):,.2f}" if values else "" for values in (ours, *others)]
        table.add_row(name, column, *medians, *(paired_ratio(ours, other) for other in others))
    return table


def main() -> None:
    """Measures and prints the table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--seconds", type=float, default=5, help="of publishing in each case")
    parser.add_argument("--rounds", type=int, default=9, help="four times as many halve a ratio's interval")
    parser.add_argument("--client-tls", action="store_true", help="connect the clients with TLS")
    parser.add_argument("--skip-stock", action="store_true", help="restart no broker")
    parser.add_argument("--skip-plaintext", action="store_true", help="run stock RabbitMQ only with TLS between nodes")
    parser.add_argument("--only", default="", metavar="TEXT", help="the cases that have it in their name, such as AMQP")
    parser.add_argument("--previous", metavar="ENV", help="a second lab, which the previous release has deployed")
    arguments = parser.parse_args()

    cases = {name: plan for name, plan in CASES.items() if arguments.only in name}
    if not cases:
        parser.error(f"--only matches none of: {'; '.join(CASES)}")
    plans = {name: replace(plan, duration=arguments.seconds, tls=arguments.client_tls) for name, plan in cases.items()}

    deployment = Deployment(load_environment(arguments.env))
    previous = Deployment(load_environment(arguments.previous)) if arguments.previous else None
    for lab in filter(None, (deployment, previous)):
        if any(plan.is_stream for plan in plans.values()):
            require_plain_streams(lab)
        use_nfs_model(lab)

    stock = [] if arguments.skip_stock else [STOCK_WITH_TLS] if arguments.skip_plaintext else [STOCK_WITH_TLS, STOCK]
    baselines = [PREVIOUS, *stock] if previous else stock
    order, running = [OURS, *baselines], ""
    samples: Samples = defaultdict(list)

    try:
        for _ in range(arguments.rounds):
            for brokers in order:
                if previous and brokers == PREVIOUS:
                    measure_turn(previous, brokers, plans, samples)
                    continue

                if stock and brokers != running:
                    restart(deployment, brokers)
                    running = brokers
                measure_turn(deployment, brokers, plans, samples)
            order.insert(0, order.pop())  # the last goes first, which saves a restart
    finally:
        try:
            if samples:
                Console(highlight=False, width=160).print(summary(samples, baselines))
        finally:  # Ctrl-C also closes a pipe
            if stock:
                restart(deployment, OURS)
                Hosts(deployment).remove_stock_data()


if __name__ == "__main__":
    try:
        main()
    except (OperationError, Unreachable) as error:
        sys.exit(str(error))
