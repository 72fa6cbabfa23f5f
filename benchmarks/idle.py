"""CPU of idle nodes in two labs that run side by side, such as a release and the working tree.

`python -m benchmarks.idle BASELINE OTHER`, with the names of two environments whose labs have been up for some minutes.
"""

import time
from statistics import mean
from typing import Annotated

import typer

from rabbitmq_ec2.lab.hosts.host import Host
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.settings.load import load_environment

TICKS = "cat /proc/[0-9]*/stat | sed 's/.*) //' | cut -d' ' -f12-15"
"""User and system time of every process on a host and of its ended children, in hundredths of a second."""


def _ticks(host: Host) -> int:
    return sum(map(int, host.run(["sh", "-c", TICKS]).stdout.split()))


def main(baseline: str, other: str, seconds: Annotated[int, typer.Option(min=60)] = 360) -> None:
    """Print each node's CPU in percent of a core, and the ratio of the two labs' means."""
    labs = [Host.all(LabPaths.of(load_environment(name))) for name in (baseline, other)]
    before, begun = [[_ticks(host) for host in hosts] for hosts in labs], time.monotonic()
    time.sleep(seconds)
    lasted, means = time.monotonic() - begun, []
    for name, hosts, counts in zip((baseline, other), labs, before, strict=True):
        shares = [(_ticks(host) - count) / lasted for host, count in zip(hosts, counts, strict=True)]
        means.append(mean(shares))
        print(f"{name}: {', '.join(f'{share:.2f}' for share in shares)} % of a core")
    print(f"ratio: {means[1] / means[0]:.2f}")


if __name__ == "__main__":
    typer.run(main)
