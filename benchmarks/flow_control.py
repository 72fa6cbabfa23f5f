"""What looser flow control gains for busy queues.

    python -m benchmarks.flow_control --env local [--rounds 6]

Needs a deployed lab with EFS, whose nodes it leaves on the NFS model. A round takes about 2 minutes.
The settings change in the running brokers, which get the memory limit of a 4 GiB instance.
"""

import argparse
import statistics
import sys
from collections import defaultdict
from dataclasses import replace

from benchmarks.nfs_model import use_nfs_model
from benchmarks.progress import say
from benchmarks.ratios import paired_ratio
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.lab import Lab
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.loadtest.load import load
from rabbitmq_ec2.operations.loadtest.plan import Plan
from rabbitmq_ec2.operations.loadtest.run import run
from rabbitmq_ec2.settings.load import load_environment

DEFAULTS = "defaults"
VARIANTS = {DEFAULTS: (32, 400), "soft limit": (512, 400), "soft limit and credit": (512, 1600)}
"""`quorum_queue.commands_soft_limit`, and the initial credit of `credit_flow_default_credit`."""

SMALL_INSTANCE = f"{{absolute, {int(0.6 * 4 * 1024**3)}}}"
USUAL_WATERMARK = "0.6"

LOADS = {
    "load on one queue": Plan(size=1024, queues=1, connections=1, in_flight=2000),
    "load on three queues": Plan(size=100, queues=3, connections=3, in_flight=2000),
    "load on 30 queues": Plan(size=1024, queues=30, connections=6, in_flight=500),
}


def apply(deployment: Deployment, variant: str, watermark: str = SMALL_INSTANCE) -> None:
    """For new connections on all nodes. It also frees the memory of the run before."""
    soft_limit, credit = VARIANTS[variant]
    code = f"""[{{ok, ok}}, {{ok, ok}}, {{ok, ok}}] = erpc:multicall([node() | nodes()], fun() ->
        application:set_env(rabbit, quorum_commands_soft_limit, {soft_limit}),
        persistent_term:put(credit_flow_default_credit, {{{credit}, {credit // 2}}}),
        lists:foreach(fun erlang:garbage_collect/1, processes()),
        vm_memory_monitor:set_vm_memory_high_watermark({watermark}) end)."""
    Lab(deployment.environment).run_on(deployment.environment.nodes[0].name, "rabbitmqctl", "eval", code)


def compare_loads(deployment: Deployment, rounds: int) -> None:
    samples: dict[tuple[str, str, str], list[float]] = defaultdict(list)
    for number in range(rounds):
        for variant in list(VARIANTS)[:: -1 if number % 2 else 1]:
            apply(deployment, variant)
            for name, plan in LOADS.items():
                result = run(deployment, replace(plan, messages=1_000_000, duration=5), lambda _: None, load)
                if problems := result.account.problems:
                    raise OperationError(f"{variant}, {name}: {'; '.join(problems)}", "See the brokers' logs.")

                say(f"{variant}; {name}: {result.rate:,.0f} confirmed/s")
                samples[name, "confirmed/s", variant].append(result.rate)
                samples[name, "99% of confirms, ms", variant].append(result.confirmed.percentile(99))

    for (name, column, variant), values in sorted(samples.items()):
        ratio = paired_ratio(values, samples[name, column, DEFAULTS])
        print(f"{name}; {column}; {variant}: {statistics.median(values):,.0f}, ratio {ratio}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--rounds", type=int, default=6)
    arguments = parser.parse_args()

    deployment = Deployment(load_environment(arguments.env))
    use_nfs_model(deployment)

    try:
        compare_loads(deployment, arguments.rounds)
    finally:
        apply(deployment, DEFAULTS, USUAL_WATERMARK)


if __name__ == "__main__":
    try:
        main()
    except (OperationError, Unreachable) as error:
        sys.exit(str(error))
