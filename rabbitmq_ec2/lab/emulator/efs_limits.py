"""How much an EFS file system may do, and how near it is to that: what EFS tells CloudWatch of itself.

The lab counts and tells. At the limit writes wait only where a drill's file system is in a node's way: lab/efs/fuse.py.
https://docs.aws.amazon.com/efs/latest/ug/performance.html
"""

from collections.abc import Mapping

from moto.efs.models import FileSystem

from rabbitmq_ec2.lab.efs.meter import Usage

MIB, GIB, TIB = 1024**2, 1024**3, 1024**4

MOST_CREDITS = 2.1 * TIB
"""Of a file system below 1 TiB, and of a new one."""

EARNED = 50 * MIB / TIB
"""Credits in a second for each byte that is stored: the baseline, at which a file system spends what it earns."""

LEAST_BASELINE = 1 * MIB
"""Bytes a second that every file system may move, with no credits left."""

BURST = 100 * MIB
"""Bytes a second with credits; above 1 TiB as much for each TiB."""

OPERATIONS = {"bursting": (35_000, 7_000), "provisioned": (55_000, 25_000), "elastic": (900_000, 500_000)}
"""Reads and writes a second, in the mode "general purpose" of a regional file system. Either, or a mixture of both."""


def credits_of(system: FileSystem) -> float:
    """Its burst credits in bytes."""
    return float(getattr(system, "_lab_credits", MOST_CREDITS))


def set_credits(system: FileSystem, credits: float) -> None:
    """Leave it so many, in bytes."""
    system._lab_credits = credits  # type: ignore[attr-defined]  # underscored: moto shows every other attribute


def permitted(system: FileSystem) -> float:
    """Bytes a second that it may move now."""
    if system.throughput_mode != "bursting":
        return float(system.provisioned_throughput_in_mibps or 1024) * MIB
    stored = float(getattr(system, "_lab_stored", 0))
    return BURST * max(1.0, stored / TIB) if credits_of(system) > 0 else max(LEAST_BASELINE, EARNED * stored)


def measure(system: FileSystem, used: Usage) -> Mapping[str, float]:
    """Its metrics by their names, after it did `used` in a minute."""
    mode = system.throughput_mode
    reads, writes = OPERATIONS[mode]
    found = {
        "MeteredIOBytes": used.metered,
        "PercentIOLimit": 100 * (used.reads / reads + used.writes / writes) / 60,
    }
    if mode == "bursting":
        system._lab_stored = used.stored  # type: ignore[attr-defined]  # underscored, like `_lab_credits`
        credits = credits_of(system) + EARNED * used.stored * 60 - used.metered
        set_credits(system, min(max(0.0, credits), MOST_CREDITS * max(1.0, used.stored / TIB)))
        found["BurstCreditBalance"] = credits_of(system)
    return {**found, "PermittedThroughput": permitted(system)}
