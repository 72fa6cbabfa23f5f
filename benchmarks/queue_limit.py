"""Up to how many idle quorum queues a cluster recovers from a lost node, and where the brokers' CPU goes.

    python -m benchmarks.queue_limit --env local [--queues 1000 --queues 2500 --queues 5000]

It needs a deployed lab (`make deploy`), stops at the first count that does not recover, and leaves the queues behind.
"""

import argparse
import sys
import time
from contextlib import suppress

from benchmarks.idle_queues import IdleQueues
from benchmarks.progress import say
from rabbitmq_ec2.lab.hosts.host import Host
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.lab.system import LabError
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.lab import Lab
from rabbitmq_ec2.operations.clients.nodes import read_nodes
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.maintenance.replace import wait_until_replaced
from rabbitmq_ec2.settings.load import load_environment

LIMIT_SECONDS = 600
SETTLE_SECONDS = 15

# Processes that end within the sample, such as those of a leader's tick, show only in the total.
PROFILE = """
    Kind = fun(Pid) ->
        case {process_info(Pid, registered_name), proc_lib:translate_initial_call(Pid)} of
            {_, {ra_server_proc, _, _}} -> replicas;
            {{registered_name, Name}, _} -> Name;
            {_, {Module, _, _}} -> Module
        end
    end,
    Sample = fun() -> #{Pid => N || Pid <- processes(), {reductions, N} <- [process_info(Pid, reductions)]} end,
    Totals = fun() -> [element(1, statistics(Item)) || Item <- [reductions, runtime, wall_clock]] end,
    Before = Sample(), Start = Totals(),
    timer:sleep(10000),
    [Total, Cpu, Wall] = lists:zipwith(fun erlang:'-'/2, Totals(), Start),
    Add = fun(Pid, N, Sums) ->
        Used = N - maps:get(Pid, Before, 0),
        maps:update_with(Kind(Pid), fun(Sum) -> Sum + Used end, Used, Sums)
    end,
    Sums = maps:remove(erpc, maps:fold(Add, #{}, maps:remove(self(), Sample()))),
    Shares = [{short_lived, Total - lists:sum(maps:values(Sums))} | maps:to_list(Sums)],
    Top = lists:sublist(lists:reverse(lists:keysort(2, Shares)), 7),
    io:format("~b% of a core; ~b leaders, ~b in elections; % of reductions: ~0p~n", [100 * Cpu div Wall]
        ++ [length([x || {_, State, _} <- ets:tab2list(ra_state), lists:member(State, States)])
            || States <- [[leader], [pre_vote, candidate]]]
        ++ [[{Name, 100 * N div Total} || {Name, N} <- Top]]).
"""


def profile(deployment: Deployment, when: str) -> None:
    """Prints ten seconds of the last node's broker, which is never the one that is lost."""
    host = Host.load(str(read_nodes(deployment)[-1].instance_id), LabPaths.of(deployment.environment))
    with suppress(LabError):
        say(f"{when}: {host.run(['rabbitmqctl', 'eval', PROFILE], 120).stdout.splitlines()[0]}")


def main() -> None:
    """Measures and prints each count in turn."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--env", default="local")
    parser.add_argument("--queues", type=int, action="append")
    arguments = parser.parse_args()
    deployment = Deployment(load_environment(arguments.env))
    growth = IdleQueues(deployment)
    for count in sorted(arguments.queues or [1000, 2500, 5000]):
        growth.have_queues(count)
        time.sleep(SETTLE_SECONDS)
        profile(deployment, f"{count:,} queues, idle")
        lost, began = read_nodes(deployment)[0], time.monotonic()
        Lab(deployment.environment).fault("power-cut", "--replace-after=0", lost.name)
        profile(deployment, f"{count:,} queues, after the loss")
        wait_until_replaced(deployment, lost.name, str(lost.instance_id), say, LIMIT_SECONDS)
        say(f"{count:,} queues: the replacement is ready after {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    try:
        main()
    except (OperationError, LabError) as error:
        sys.exit(str(error))
