"""The node's directory on EFS: mounted and unmounted by systemd, and tried with a small write.

Whatever touches it may hang, as on any hard NFS mount. So that is left to child processes with a time limit.
"""

from __future__ import annotations

import sys
from typing import Any, Callable

from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.commands import Runner
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.machine import nfs_client
from rabbitmq_ec2.node.machine.files import write
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.machine.services import MOUNT, Services

MOUNT_LIMIT_SECONDS = 150.0
"""Above TimeoutSec in systemd/mnt-rabbitmq.mount, twice: systemd itself ends what does not end."""

MOUNT_ATTEMPTS = 5
ATTEMPT_BY_NAME = 4
"""This one asks DNS for the zone's mount target, which may have been recreated with another address. It is not the
last, whose error is reported, because a company's DNS servers need not know that name."""

UNMOUNT_LIMIT_SECONDS = 30.0
UNMOUNT_ATTEMPTS = 5

FILE_SYSTEM = """\
[Mount]
What={file_system}:/
Options=tls,iam,accesspoint={access_point},{target}noresvport,_netdev
"""

_PROBE = """
import os, sys, time
begun = time.monotonic()
descriptor = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT, 0o600)
os.write(descriptor, b"x" * 4096)
os.fsync(descriptor)
os.close(descriptor)
print(round((time.monotonic() - begun) * 1000, 1))
"""


class Mount:
    """The mount of one access point on this host. `storage.volume.Volume` overrides what differs on EBS."""

    kind = "EFS"
    programs: tuple[tuple[str, str], ...] = (("mount.efs", "amazon-efs-utils"),)
    """What the host needs for it: program and package."""

    def __init__(
        self,
        paths: Paths,
        file_system: str,
        access_point: str,
        clock: Clock,
        run: Runner,
        target_ip: str = "",
        zone: str = "",
    ) -> None:
        self._paths, self._file_system, self._access_point = paths, file_system, access_point
        self._clock, self._run, self._services = clock, run, Services(run)
        self._target_ip, self._zone = target_ip, zone

    def __str__(self) -> str:
        return f"{self._file_system}, {self._access_point}, mounted at {self._paths.mount}"

    @property
    def is_there(self) -> bool:
        """Whether something is mounted, by the kernel's list: the file system itself might not answer."""
        point = "/" + str(self._paths.mount.relative_to(self._paths.root))
        mounts = (line.split() for line in self._paths.mountinfo.read_text().splitlines())
        return any(len(fields) > 4 and fields[4] == point for fields in mounts)

    @property
    def is_held(self) -> bool:
        """Whether there is anything to `release`."""
        return self.is_there

    def acquire(self, instance_id: str, wait_for: Callable[..., None]) -> None:
        """Make the directory usable, behind the fence. `wait_for` is the boot's. Raises NotYet or Refusal."""
        if not self.is_there:
            nfs_client.identify(self._paths, instance_id, self._run)
        self.mount()

    def release(self) -> bool:
        """Undo `acquire`. Returns whether this host can no longer write to the directory."""
        return self.unmount()

    def usage(self) -> dict[str, Any]:
        """See `Health.volume`. Empty for storage that cannot fill up."""
        return {}

    def describe(self, *, by_name: bool = False) -> bool:
        """Write which file system the mount unit mounts. Returns whether systemd has to read it again."""
        # Through a company's DNS servers, the file system's name resolves to the mount target in the resolver's zone.
        # With an address, efs-utils asks neither DNS nor the EFS API, and still verifies the certificate by that name.
        target = f"mounttargetip={self._target_ip}," if self._target_ip else ""
        if by_name:
            target = f"az={self._zone},"
        what = FILE_SYSTEM.format(file_system=self._file_system, access_point=self._access_point, target=target)
        return write(self._paths.mount_dropin, what)

    def mount(self) -> None:
        """Have systemd mount it unless it is mounted. Raises NotYet after MOUNT_ATTEMPTS."""
        if self.is_there:
            return
        for attempt in range(1, MOUNT_ATTEMPTS + 1):
            if self.describe(by_name=attempt == ATTEMPT_BY_NAME):
                self._services.reload()
            result = self._run(["systemctl", "start", MOUNT], limit=MOUNT_LIMIT_SECONDS)
            if result.ok and self.is_there:
                return
            reason = self._services.last_words(MOUNT) or result.output[-300:]
            log.warning("mount of %s, attempt %d of %d: %s", self._file_system, attempt, MOUNT_ATTEMPTS, reason)
            if attempt < MOUNT_ATTEMPTS:
                self._clock.sleep(2.0 * attempt)
        raise NotYet(f"{self._file_system} ({self._access_point}) could not be mounted: {reason}")

    def unmount(self) -> bool:
        """Returns whether nothing is mounted any more. A lazy unmount would not do: its writes might still come."""
        for _ in range(UNMOUNT_ATTEMPTS):
            if not self.is_there:
                return True
            result = self._run(["systemctl", "stop", MOUNT], limit=UNMOUNT_LIMIT_SECONDS)
            if not result.ok:
                log.warning("unmount: %s", self._services.last_words(MOUNT) or result.output[-200:])
                self._clock.sleep(2)
        return not self.is_there

    def probe(self, limit: float) -> float:
        """Milliseconds that a synced write of 4 KiB takes. Raises NotYet if it fails, or takes more than `limit` s."""
        result = self._run([sys.executable, "-I", "-S", "-c", _PROBE, str(self._paths.probe)], limit=limit)
        if not result.ok:
            *_, reason = result.output.splitlines() or ["no answer"]  # the last line of a traceback
            raise NotYet(f"cannot write to {self._paths.mount}: {reason[-300:]}")
        return float(result.output)
