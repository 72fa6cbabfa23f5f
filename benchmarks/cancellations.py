"""What it costs to find and to cancel one delayed message among many, which are due in a random order.

    python -m benchmarks.cancellations [--messages 100000 --messages 1000000] [--repeat 20]

It starts one broker with the plugin, so it needs root but no deployed lab. Work is counted in the reductions of the
delay queue's Erlang process. A cancellation's work includes giving back the other messages, after its answer.
"""

# The tests' helpers have no annotations.
# mypy: allow-untyped-calls

import argparse
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from tests.lab.delayed_messages.cancellations import EXCHANGE, Exchange, declare
from tests.lab.monitoring.test_messages import Team
from tests.lab.support.brokers import Brokers, broker_image, plain_brokers

ATTEMPTS = 5
"""For each cancellation. The broker makes one wait up to 20 s for its turn."""

REDUCTIONS = """
{ok, Queue} = rabbit_amqqueue:lookup(Q),
element(2, process_info(whereis(element(1, amqqueue:get_pid(Queue))), reductions)).
"""


def measure(brokers: Brokers, count: int, repeat: int) -> None:
    """Prints a row for each step. Exits unless each one had the right result."""
    team = Team(brokers)
    later = Exchange(brokers, team.name)
    with brokers.channel(vhost=team.name) as channel:
        declare(channel)
    later.fill(count)
    names = [f"m{count * turn // repeat}" for turn in range(repeat)]

    def row(step: str, succeeds: Callable[[str], bool], wanted: list[str], left: int) -> None:
        before, seconds = int(later.evaluate(REDUCTIONS)), []
        for name in wanted:
            began = time.monotonic()
            if not succeeds(name):
                sys.exit(f"{step} failed for {name}")
            seconds.append(time.monotonic() - began)

        later.await_waiting(left, 600)
        work = (int(later.evaluate(REDUCTIONS)) - before) // len(wanted)
        print(f"| {count:,} | {step} | {statistics.median(seconds):.2f} | {max(seconds):.2f} | {work:,} |", flush=True)

    def is_found(name: str) -> bool:
        return bool(team.run("messages", "--exchange", EXCHANGE, "--id", name).exit_code == 0)

    def is_canceled(name: str) -> bool:
        """On RabbitMQ 4.3, the previous one may still be giving messages back."""
        for _ in range(ATTEMPTS):
            answer = later.cancel(name)
            if answer == "canceled":
                return True
            print(f"{name}: {answer}", file=sys.stderr)
        return False

    row("first search", is_found, names[:1], count)
    row("search", is_found, names, count)
    row("cancellation", is_canceled, names, count - repeat)
    brokers.api("DELETE", f"vhosts/{team.name}")


def main() -> None:
    """Prints a Markdown table."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--messages", type=int, action="append", help="the number of waiting messages")
    parser.add_argument("--repeat", type=int, default=20, help="the number of searches and of cancellations")
    options = parser.parse_args()

    counts = options.messages or [100_000, 1_000_000]
    if not 1 <= options.repeat <= min(counts):
        parser.error("--repeat must be from 1 to the smallest number of messages")

    print("| Waiting | Step | Median, s | Longest, s | Reductions |\n|---|---|---|---|---|")
    with tempfile.TemporaryDirectory() as directory, plain_brokers(broker_image(), Path(directory), 1) as brokers:
        for count in counts:
            measure(brokers, count, options.repeat)


if __name__ == "__main__":
    main()
