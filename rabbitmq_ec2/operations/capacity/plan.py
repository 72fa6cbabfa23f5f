"""From a load to what an environment needs, next to what its file says."""

import math
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from typing import Any

from rabbitmq_ec2.operations.capacity import prices
from rabbitmq_ec2.operations.capacity.bill import LEFT_OUT, Item, as_configured, bill, totals
from rabbitmq_ec2.operations.capacity.ebs import BASELINE, Volume, needed_ceiling_gib, needed_volume
from rabbitmq_ec2.operations.capacity.efs import (
    BURST_MIBPS,
    MOST_PROVISIONED_MIBPS,
    Bursting,
    bursting,
    provisioned_mibps,
    upper_bound,
)
from rabbitmq_ec2.operations.capacity.figures import Assumption, Load
from rabbitmq_ec2.operations.capacity.instances import Machine, needed
from rabbitmq_ec2.settings.ebs import Ebs
from rabbitmq_ec2.settings.efs import Efs
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.instance_types import is_burstable


@dataclass(frozen=True)
class Wishes:
    """What the operator decides."""

    headroom: float = 0.5
    """On top of the busiest minutes, as a share."""
    queues: int = 1
    """That share the messages evenly."""
    outage_minutes: int = 60
    """So long consumers may be away before a queue is full."""


@dataclass(frozen=True)
class Need:
    """One setting: what the load needs, and what the environment has."""

    setting: str
    needed: str
    has: str
    is_enough: bool | None
    """None: it cannot be said."""


@dataclass(frozen=True)
class Plan:
    """The answer."""

    load: Load
    assumed: list[Assumption]
    wishes: Wishes
    needs: list[Need]
    bursting: Bursting
    bill: list[Item]
    """Empty where no instance type is enough."""
    configured_usd: float | None = None
    """A month, with the environment's own settings instead of the recommended ones."""

    @property
    def is_enough(self) -> bool:
        """Whether nothing of the environment is known to be too small."""
        return all(need.is_enough is not False for need in self.needs)

    @property
    def upper_bound(self) -> dict[str, Any]:
        """Throughput, recommendation and the day on which burst credits run out, at 32 KiB per write."""
        load = upper_bound(self.load)
        return {
            "efs_mibps": load.efs_mibps,
            "peak_efs_mibps": load.peak_efs_mibps,
            "provisioned_mibps": provisioned_mibps(load, self.wishes.headroom),
            "bursting_day": bursting(load, datetime.now(UTC)).day,
        }

    def as_dict(self) -> dict[str, Any]:
        """For programs."""
        lasts = self.bursting.lasts
        return {
            "load": asdict(self.load),
            "upper_bound": self.upper_bound,
            "assumed": [asdict(one) for one in self.assumed],
            "wanted": asdict(self.wishes),
            "needs": [asdict(need) for need in self.needs],
            "is_enough": self.is_enough,
            "bursting": asdict(self.bursting)
            | {
                "lasts": lasts and lasts.total_seconds(),
                "day": self.bursting.day,
                "is_enough": self.bursting.is_enough,
            },
            "usd_a_month": {
                "items": [asdict(item) for item in self.bill],
                "totals": totals(self.bill),
                "as_configured": self.configured_usd,
            },
            "prices": {"region": prices.REGION, "read_on": prices.READ_ON, "left_out": LEFT_OUT},
        }


def plan(environment: Environment, load: Load, assumed: list[Assumption], wishes: Wishes, now: datetime) -> Plan:
    """What the load needs, until when bursting would carry it, and what it costs."""
    burst = bursting(load, now)
    mibps = provisioned_mibps(load, wishes.headroom)
    waiting = load.messages * wishes.outage_minutes * 60
    machine = needed(environment.instance.type, load, waiting, wishes.headroom, bool(environment.ebs))
    volume = needed_volume(load, wishes.headroom, (environment.ebs or BASELINE).size_gib)
    storage, ceiling = environment.storage, needed_ceiling_gib(load, waiting, wishes.headroom)
    length = max(1, math.ceil(round(waiting / wishes.queues * (1 + wishes.headroom), 6)))
    needs = [
        *(_volume(storage, volume, ceiling) if isinstance(storage, Ebs) else [_throughput(storage, mibps, burst)]),
        _instance(environment, load, waiting, wishes.headroom, machine),
        *_limits(environment, load, length),
    ]
    items = bill(environment, load, machine, mibps, volume) if machine else []
    return Plan(load, assumed, wishes, needs, burst, items, as_configured(environment, load))


def _limits(environment: Environment, load: Load, length: int) -> list[Need]:
    """A full stream holds at least half of its limit, which only counts bytes."""
    limits, size = environment.queues, math.ceil(length * load.message_bytes)
    if not load.uses_streams:
        return [
            _cap("queues.max_length", length, limits.max_length),
            _cap("queues.max_length_bytes", size, limits.max_length_bytes),
        ]

    has = {"queues.max_length_bytes": limits.max_length_bytes, "queues.max_stream_bytes": limits.max_stream_bytes}
    return [_cap(setting, 2 * size, limit) for setting, limit in has.items() if limit]


def _volume(ebs: Ebs, volume: Volume, ceiling_gib: int) -> list[Need]:
    return [
        _cap("ebs.throughput_mibps", volume.throughput_mibps, ebs.throughput_mibps),
        _cap("ebs.iops", volume.iops, ebs.iops),
        _cap("ebs.max_size_gib", ceiling_gib, ebs.ceiling_gib),
    ]


def _throughput(efs: Efs, mibps: int, burst: Bursting) -> Need:
    wanted = f"{mibps} MiB/s" if mibps <= MOST_PROVISIONED_MIBPS else f"{mibps} MiB/s, more than EFS provisions"
    if efs.throughput_mode == "provisioned":
        has = efs.provisioned_mibps or 0
        return Need("efs.provisioned_mibps", wanted, f"{has} MiB/s", has >= mibps)
    if efs.throughput_mode == "elastic":
        return Need("efs.throughput_mode", wanted, "elastic", mibps <= MOST_PROVISIONED_MIBPS)
    return Need("efs.throughput_mode", wanted, f"bursting, up to {BURST_MIBPS:.0f} MiB/s", burst.is_enough)


def _instance(environment: Environment, load: Load, waiting: float, headroom: float, machine: Machine | None) -> Need:
    has = environment.instance.type
    wanted = machine.type if machine else f"more than any size in the family of {has}: use two clusters"
    if is_burstable(has):
        return Need("instance.type", wanted, f"{has}, burstable", None)
    return Need("instance.type", wanted, has, Machine(has).carries(load, waiting, headroom, bool(environment.ebs)))


def _cap(setting: str, wanted: int, has: int) -> Need:
    return Need(setting, f"{wanted:,}", f"{has:,}", has >= wanted)
