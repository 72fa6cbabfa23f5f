"""The node's directory on an EBS volume. Only the node's owner attaches it, and an instance detaches only itself."""

from __future__ import annotations

import shutil
from typing import TYPE_CHECKING, Any, Callable

from rabbitmq_ec2.cluster.aws import Aws, AwsError, error_code, instance_state
from rabbitmq_ec2.cluster.clock import Clock, Steady
from rabbitmq_ec2.cluster.commands import Runner
from rabbitmq_ec2.cluster.configuration import FREE_LIMIT_BYTES, GIB, Instance
from rabbitmq_ec2.cluster.errors import NeedsReplacement, NotYet, Refusal
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.ownership import Fence
from rabbitmq_ec2.node.machine.files import write
from rabbitmq_ec2.node.machine.mount import Mount
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.storage.formatting import REPLACE, format_if_blank

if TYPE_CHECKING:
    from mypy_boto3_ec2.type_defs import VolumeTypeDef

TASK = "volume"
"""The name of the agent task that modifies it."""

ATTACH_LIMIT_SECONDS = 3600.0

STUCK_SECONDS = 300.0
"""Attaching and detaching normally take seconds. Terminating the instance ends one that hangs, without force."""

UNIT = """\
[Mount]
What={device}
Type=xfs
Options=noatime,nodev,nosuid
"""


def _device(volume_id: str) -> str:
    """NVMe devices are numbered in no fixed order, but their serial number is the volume ID."""
    return f"dev/disk/by-id/nvme-Amazon_Elastic_Block_Store_{volume_id.replace('-', '')}"


def describe(paths: Paths, volume_id: str) -> bool:
    """See `Mount.describe`."""
    return write(paths.mount_dropin, UNIT.format(device=f"/{_device(volume_id)}"))


class Volume(Mount):
    """One XFS file system on the whole device."""

    kind = "EBS"
    programs = (("mkfs.xfs", "xfsprogs"),)

    def __init__(self, paths: Paths, instance: Instance, clock: Clock, run: Runner, aws: Aws, fence: Fence) -> None:
        self.id, self.device = instance.volume, paths.root / _device(instance.volume)
        super().__init__(paths, self.id, self.device.name, clock, run)
        self._instance, self._aws, self._fence = instance, aws, fence
        self.pending = ""
        """Which modification has to wait, and why."""

    def __str__(self) -> str:
        return f"{self.id}, mounted at {self._paths.mount}"

    @property
    def is_held(self) -> bool:
        return self.is_there or self.device.exists()

    def describe(self, *, by_name: bool = False) -> bool:
        return describe(self._paths, self.id)

    def read(self) -> VolumeTypeDef:
        """The volume as EC2 describes it. Errors of AWS are raised."""
        return self._aws.ec2.describe_volumes(VolumeIds=[self.id])["Volumes"][0]

    def acquire(self, instance_id: str, wait_for: Callable[..., None]) -> None:
        if not self.is_there:
            stuck = Steady(self._clock, STUCK_SECONDS)
            wait_for(
                f"volume {self.id}", lambda: self._attach(instance_id, stuck), limit=ATTACH_LIMIT_SECONDS, interval=0.5
            )
            format_if_blank(self.device, self.read().get("SnapshotId", ""), self._instance, self._fence, self._run)
        self.mount()

    def _attach(self, me: str, stuck: Steady) -> str | None:
        """None once the device is here, else what it waits for."""
        try:
            if self._fence.read().owner != me:  # the wait can outlast a `node release`
                raise NotYet(f"this instance no longer owns {self._instance.node}")
            volume = self.read()
            if volume["State"] in ("error", "deleting", "deleted"):
                raise Refusal(f"the volume's state is {volume['State']}", self.id, REPLACE)
            holder, state = _attachment(volume)
            if holder == me and state == "attached" and self.device.exists():
                return None
            reason = f"{self.id} is {state} on this instance{', but has no device' if state == 'attached' else ''}"
            if stuck.note(holder == me):
                raise NeedsReplacement(f"{reason} after {STUCK_SECONDS:.0f} s")
            if holder == me:
                return reason
            if holder:
                return f"{self.id} is still {state} on instance {holder} ({instance_state(self._aws.ec2, holder)})"
            self._aws.ec2.attach_volume(VolumeId=self.id, InstanceId=me, Device="/dev/sdf")
        except AwsError as error:
            if error_code(error) == "InvalidVolume.NotFound":
                raise Refusal("the volume does not exist", self.id, REPLACE) from error
            return f"cannot attach {self.id}: {error}"
        return f"{self.id} is attaching on this instance"

    def release(self) -> bool:
        """The successor waits for the detachment. If the request fails, this instance's termination detaches."""
        if not self.unmount():
            return False
        try:
            holder, state = _attachment(self.read())
            if holder == self._fence.instance_id and state in ("attaching", "attached"):
                self._aws.ec2.detach_volume(VolumeId=self.id, InstanceId=holder)
        except AwsError as error:
            log.warning("cannot detach %s: %s", self.id, error)
        return True

    def usage(self) -> dict[str, Any]:
        if not self.is_there:
            return {}
        try:
            total, _, free = shutil.disk_usage(self._paths.mount)
        except OSError:  # the write probe reports a failed file system
            return {}
        space = {"size_gib": total / GIB, "free_gib": free / GIB}
        percent = 100 * (total - free) / max(total - FREE_LIMIT_BYTES, 1)
        return {"id": self.id, **space, "used_percent": percent, "pending": self.pending}


def _attachment(volume: VolumeTypeDef) -> tuple[str, str]:
    """Instance and state, or two empty strings. A gp3 volume has at most one attachment."""
    found = [(one["InstanceId"], one["State"]) for one in volume.get("Attachments", ()) if one["State"] != "detached"]
    return found[0] if found else ("", "")
