"""What an instance type can do for a broker, and which one a load needs."""

from dataclasses import dataclass

from rabbitmq_ec2.operations.capacity.figures import GIB, Load
from rabbitmq_ec2.settings.instance_types import INSTANCE_TYPES, is_burstable, memory_gib

MEMORY_SHARE = 0.6
"""vm_memory_high_watermark (userdata/rabbitmq/rabbitmq.conf): above it publishers are blocked."""

WAITING_BYTES = 512
"""Of memory on each node, for a message that waits: docs/delayed-messages.md. Messages without
a delay take less."""

MIBPS_PER_VCPU = 0.39e9 / 8 / 1024**2
"""Network that lasts, in each direction: 0.78 Gbit/s of m7i.large. Others of these families have as much or more."""

EBS_MIBPS_PER_VCPU = 35
"""Baseline EBS bandwidth, by DescribeInstanceTypes: 2,375 MB/s for m6g.16xlarge, the least of these families."""


@dataclass(frozen=True)
class Machine:
    """An instance type. `carries` holds only for those that are not burstable."""

    type: str

    @property
    def family(self) -> str:
        """Such as m7i."""
        return self.type.partition(".")[0]

    @property
    def vcpus(self) -> int:
        """Of all these families, sizes up to `large` have 2, and `nxlarge` n times 4."""
        size = self.type.partition(".")[2]
        return 4 * int(size.removesuffix("xlarge") or 1) if size.endswith("xlarge") else 2

    @property
    def memory_gib(self) -> int:
        """By the family's first letter."""
        return memory_gib(self.type)

    def carries(self, load: Load, waiting: float, headroom: float, on_ebs: bool = False) -> bool:
        """Whether two of them carry the load, while the third is away and so many messages wait."""
        room = 1 + headroom
        growth = load.peak_messages / load.messages if load.messages else 1.0
        # Each of two leads half of the queues: it sends half of the payload to consumers, and half to the other node.
        written = load.peak_efs_mibps / 3
        sent = (0 if on_ebs else written) + load.payload_mibps * growth  # EBS has its own bandwidth
        in_memory = 0 if load.uses_streams else waiting
        return (
            load.peak_cores / 2 * room <= self.vcpus
            and load.memory_gib + in_memory * WAITING_BYTES / GIB <= self.memory_gib * MEMORY_SHARE
            and sent * room <= self.vcpus * MIBPS_PER_VCPU
            and (not on_ebs or written * room <= self.vcpus * EBS_MIBPS_PER_VCPU)
        )


def needed(wanted: str, load: Load, waiting: float, headroom: float, on_ebs: bool = False) -> Machine | None:
    """The smallest of `wanted`'s family that is enough. None: there is none.

    Burstable types are for trying things; where one is wanted, the answer is of m7g or m7i.
    """
    family = wanted.partition(".")[0]
    if is_burstable(wanted):
        family = "m7g" if INSTANCE_TYPES[wanted] == "arm64" else "m7i"
    machines = (Machine(name) for name in INSTANCE_TYPES if name.startswith(f"{family}."))
    return next((machine for machine in machines if machine.carries(load, waiting, headroom, on_ebs)), None)
