"""A volume's size, IOPS and throughput: gp3's limits, ModifyVolume, and CloudFormation's `AWS::EC2::Volume`.

https://docs.aws.amazon.com/ebs/latest/userguide/general-purpose.html
https://docs.aws.amazon.com/ebs/latest/userguide/monitoring-volume-modifications.html
"""

from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from moto.core.utils import utcnow
from moto.ec2.models import ec2_backends
from moto.ec2.models.elastic_block_store import EBSBackend, Volume
from moto.ec2.utils import generic_filter

from rabbitmq_ec2.lab.emulator.ec2.required_tags import refuse_creation
from rabbitmq_ec2.lab.emulator.overrides import adds, around, replaces
from rabbitmq_ec2.lab.emulator.refusals import Refused

MODIFYING, OPTIMIZING = timedelta(seconds=2), timedelta(seconds=10)
"""How long a modification is in each state. On AWS the first takes seconds, and the second minutes to hours."""

MOST_MODIFICATIONS, WINDOW = 4, timedelta(hours=24)

BASE_IOPS, BASE_THROUGHPUT = 3000, 125
GP3_RANGES = {"size": (1, 65_536), "iops": (BASE_IOPS, 80_000), "throughput": (BASE_THROUGHPUT, 2000)}
IOPS_PER_GIB, MIBPS_PER_IOPS = 500, 0.25

FIXED = ("AvailabilityZone", "Encrypted", "KmsKeyId", "SnapshotId")
"""Properties that CloudFormation can neither update nor replace a volume for."""


@dataclass
class Modification:
    """Has the attributes of the API's `VolumeModification`."""

    volume_id: str
    original_size: int
    original_iops: int | None
    original_throughput: int | None
    original_volume_type: str
    target_size: int
    target_iops: int | None
    target_throughput: int | None
    target_volume_type: str
    modification_state: str = "modifying"
    progress: int = 0
    start_time: datetime = field(default_factory=utcnow)
    end_time: datetime | None = None

    def get_filter_value(self, name: str) -> Any:
        """For moto."""
        return getattr(self, name.replace("-", "_"))


def advance(backend: Any) -> None:
    """Move modifications to their next state. The new values take effect with `optimizing`."""
    for volume in backend.volumes.values():
        for change in volume.modifications[-1:]:
            age = utcnow() - change.start_time
            if change.modification_state == "modifying" and age >= MODIFYING:
                change.modification_state = "optimizing"
                volume.size, volume.volume_type = change.target_size, change.target_volume_type
                volume.iops, volume.throughput = change.target_iops, change.target_throughput
            if change.modification_state == "optimizing" and age >= MODIFYING + OPTIMIZING:
                change.modification_state, change.progress, change.end_time = "completed", 100, utcnow()


def _refuse_beyond_gp3(**values: int) -> None:
    for name, (least, most) in GP3_RANGES.items():
        if not least <= values[name] <= most:
            raise Refused("gp3-range", name=name, value=values[name], least=least, most=most)
    if values["iops"] > max(BASE_IOPS, IOPS_PER_GIB * values["size"]):
        raise Refused("iops-ratio", ratio=values["iops"] / values["size"])
    if values["throughput"] > MIBPS_PER_IOPS * values["iops"]:
        raise Refused("throughput-ratio", ratio=values["throughput"] / values["iops"])


@replaces(Volume, "modify")
def _modify(
    self: Any,
    target_size: int | None = None,
    target_volume_type: str | None = None,
    target_iops: int | None = None,
    target_throughput: int | None = None,
    **_: Any,
) -> None:
    size, kind = int(target_size or self.size), target_volume_type or self.volume_type
    iops, throughput = target_iops or self.iops, target_throughput or self.throughput
    if self.modifications and (state := self.modifications[-1].modification_state) != "completed":
        raise Refused("modification-under-way", volume=self.id, state=state.upper())
    if size < self.size:
        raise Refused("volume-shrinks")
    if kind == "gp3":
        iops, throughput = int(iops or BASE_IOPS), int(throughput or BASE_THROUGHPUT)
        _refuse_beyond_gp3(size=size, iops=iops, throughput=throughput)
    if sum(utcnow() - change.start_time < WINDOW for change in self.modifications) >= MOST_MODIFICATIONS:
        raise Refused("modification-rate")
    original = (self.size, self.iops, self.throughput, self.volume_type)
    self.modifications.append(Modification(self.id, *original, size, iops, throughput, kind))


@around(EBSBackend, "create_volume")
def _create_with_defaults(original: Any, self: Any, *arguments: Any, **keywords: Any) -> Any:
    """Every gp3 volume has the baseline throughput. moto sets only the baseline IOPS."""
    volume = original(self, *arguments, **keywords)
    if volume.volume_type == "gp3":
        volume.throughput = volume.throughput or BASE_THROUGHPUT
    return volume


@replaces(EBSBackend, "describe_volumes_modifications")
def _latest_modifications(self: Any, volume_ids: list[str] | None = None, filters: Any = None) -> list[Any]:
    volumes = self.describe_volumes(volume_ids)
    if volume_ids and (unmodified := [volume.id for volume in volumes if not volume.modifications]):
        raise Refused("never-modified", volume=unmodified[0])
    found = [change for volume in volumes for change in volume.modifications[-1:]]
    return generic_filter(filters, found) if filters else found


# -- CloudFormation ----------------------------------------------------------------------------------------------------


def _performance(properties: dict[str, Any]) -> dict[str, int]:
    defaults = {"Iops": BASE_IOPS, "Throughput": BASE_THROUGHPUT} if properties.get("VolumeType") == "gp3" else {}
    given = defaults | properties
    return {name.lower(): int(given[name]) for name in ("Size", "Iops", "Throughput") if name in given}


def _tags(properties: dict[str, Any]) -> dict[str, str]:
    return {tag["Key"]: tag["Value"] for tag in properties.get("Tags", [])}


@replaces(Volume, "create_from_cloudformation_json")
def _create(cls: Any, /, name: str, json: Any, account: str, region: str, **_: Any) -> Any:
    """moto reads only the size and the zone."""
    properties, backend = json["Properties"], ec2_backends[account][region]
    performance: dict[str, Any] = {"size": None, **_performance(properties)}
    if properties.get("VolumeType") == "gp3" and performance["size"] is not None:
        _refuse_beyond_gp3(**performance)
    refuse_creation("ec2:CreateVolume", region, "volume", _tags(properties))
    volume: Any = backend.create_volume(
        zone_name=properties["AvailabilityZone"],
        snapshot_id=properties.get("SnapshotId"),
        encrypted=str(properties.get("Encrypted")).lower() == "true",
        kms_key_id=properties.get("KmsKeyId"),
        volume_type=properties.get("VolumeType"),
        **performance,
    )
    volume.add_tags(_tags(properties))
    volume.lab_properties = properties
    return volume


def update_volume(volume: Any, properties: dict[str, Any]) -> None:
    """Assumes the worst: any update, even of a tag, sends the template's values if the volume has others."""
    previous = volume.lab_properties
    if any(previous.get(name) != properties.get(name) for name in FIXED):
        raise Refused("volume-property-fixed")
    wanted = _performance(properties)
    if any(getattr(volume, name) != value for name, value in wanted.items()):
        volume.modify(**{f"target_{name}": value for name, value in wanted.items()})
    volume.ec2_backend.delete_tags([volume.id], dict.fromkeys(_tags(previous).keys() - _tags(properties).keys()))
    volume.add_tags(_tags(properties))
    volume.lab_properties = properties


@adds(Volume, "delete")
def _delete(self: Any, account: str, region: str) -> None:
    self.ec2_backend.delete_volume(self.id)
