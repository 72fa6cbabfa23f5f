"""What looser flow control gains for busy queues, and what it costs when publishers flood the cluster.

    python -m benchmarks.flow_control --env local [--rounds 6] [--only TEXT] [--variant NAME]

Needs a deployed lab with EFS, whose nodes it leaves on the NFS model, and 16 GiB of memory. The settings change in the
running brokers, which get the memory limit of a 4 GiB instance. Each load runs in every round, and each flood once.
"""

import argparse
import statistics
import sys
from collections import defaultdict
from contextlib import AbstractContextManager
from dataclasses import replace

from benchmarks import floods
from benchmarks.floods import Flood
from benchmarks.nfs_model import use_nfs_model
from benchmarks.progress import say
from benchmarks.ratios import paired_ratio
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.loadtest.load import load
from rabbitmq_ec2.loadtest.plan import Plan
from rabbitmq_ec2.loadtest.run import run
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.lab import Lab
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.settings.load import load_environment

DEFAULTS, SOFT_LIMIT = "defaults", "soft limit"
VARIANTS = {DEFAULTS: (32, 400), SOFT_LIMIT: (512, 400), "soft limit and credit": (512, 1600)}
"""`quorum_queue.commands_soft_limit`, and the initial credit of `credit_flow_default_credit`."""

SMALL_INSTANCE = f"{{absolute, {int(0.6 * 4 * 1024**3)}}}"
USUAL_WATERMARK = "0.6"

LOADS = {
    "load on one queue": Plan(size=1024, queues=1, connections=1, in_flight=2000),
    "load on three queues": Plan(size=100, queues=3, connections=3, in_flight=2000),
    "load on 30 queues": Plan(size=1024, queues=30, connections=6, in_flight=500),
}


def stalled_storage(deployment: Deployment, _leader: str) -> AbstractContextManager[None]:
    nodes = [node.name for node in deployment.environment.nodes]
    return Lab(deployment.environment).temporary_fault("efs", *nodes, "stall", undo=("efs", *nodes, "normal"))


def frozen_leader(deployment: Deployment, leader: str) -> AbstractContextManager[None]:
    return Lab(deployment.environment).temporary_fault("freeze", leader, undo=("thaw", leader))


FLOODS = {
    "flood of a queue limited to 1,000 messages": Flood(
        arguments={"x-max-length": 1000, "x-overflow": "reject-publish"}
    ),
    "flood of a budget of 16,384 messages": Flood(budget=16 * 1024**2),
    "flood of 1 KiB messages": Flood(),
    "flood on stalled storage": Flood(fault=stalled_storage),
    "flood with a lost leader": Flood(fault=frozen_leader),
    "flood of 1 MiB messages": Flood(size=1024**2),
}


def _on_all_nodes(deployment: Deployment, erlang: str) -> None:
    code = f"[{{ok, ok}}, {{ok, ok}}, {{ok, ok}}] = erpc:multicall([node() | nodes()], fun() -> {erlang} end)."
    Lab(deployment.environment).run_on(deployment.environment.nodes[0].name, "rabbitmqctl", "eval", code)


def apply(deployment: Deployment, variant: str) -> None:
    """For new connections."""
    soft_limit, credit = VARIANTS[variant]
    _on_all_nodes(
        deployment,
        f"""application:set_env(rabbit, quorum_commands_soft_limit, {soft_limit}),
        persistent_term:put(credit_flow_default_credit, {{{credit}, {credit // 2}}})""",
    )


def limit_memory(deployment: Deployment, watermark: str) -> None:
    """It also frees the memory of the run before."""
    _on_all_nodes(
        deployment,
        f"""lists:foreach(fun erlang:garbage_collect/1, processes()),
        vm_memory_monitor:set_vm_memory_high_watermark({watermark})""",
    )


def compare_loads(deployment: Deployment, names: list[str], variants: list[str], rounds: int) -> None:
    samples: dict[tuple[str, str, str], list[float]] = defaultdict(list)
    for number in range(rounds if names else 0):
        for variant in variants[:: -1 if number % 2 else 1]:
            apply(deployment, variant)
            limit_memory(deployment, SMALL_INSTANCE)
            for name in names:
                result = run(deployment, replace(LOADS[name], messages=1_000_000, duration=5), lambda _: None, load)
                if problems := result.account.problems:
                    raise OperationError(f"{variant}, {name}: {'; '.join(problems)}", "See the brokers' logs.")

                say(f"{variant}; {name}: {result.rate:,.0f} confirmed/s")
                samples[name, "confirmed/s", variant].append(result.rate)
                samples[name, "99% of confirms, ms", variant].append(result.confirmed.percentile(99))

    for (name, column, variant), values in sorted(samples.items()):
        ratio = paired_ratio(values, samples[name, column, DEFAULTS])
        print(f"{name}; {column}; {variant}: {statistics.median(values):,.0f}, ratio {ratio}")


def compare_floods(deployment: Deployment, names: list[str], variants: list[str]) -> None:
    for name in names:
        for variant in variants:
            apply(deployment, variant)
            limit_memory(deployment, SMALL_INSTANCE)
            figures = floods.measure(deployment, FLOODS[name])
            shown = (f"{'none' if value is None else round(value, 1)} {unit}" for unit, value in figures.items())
            print(f"{name}; {variant}: {' | '.join(shown)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--rounds", type=int, default=6)
    parser.add_argument("--only", default="", metavar="TEXT", help="the loads and floods that have it in their name")
    parser.add_argument("--variant", choices=list(VARIANTS), help="compare only this one with the defaults")
    arguments = parser.parse_args()

    loads, flooded = ([name for name in names if arguments.only in name] for names in (LOADS, FLOODS))
    if not loads and not flooded:
        parser.error(f"--only matches none of: {'; '.join((*LOADS, *FLOODS))}")

    deployment = Deployment(load_environment(arguments.env))
    use_nfs_model(deployment)

    variants = list(dict.fromkeys([DEFAULTS, arguments.variant] if arguments.variant else VARIANTS))
    try:
        compare_loads(deployment, loads, variants, arguments.rounds)
        compare_floods(deployment, flooded, variants)
    finally:
        apply(deployment, DEFAULTS)
        limit_memory(deployment, USUAL_WATERMARK)


if __name__ == "__main__":
    try:
        main()
    except (OperationError, Unreachable) as error:
        sys.exit(str(error))
