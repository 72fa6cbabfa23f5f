"""EFS: who may mount a file system, how its throughput may change, and access points in templates."""

import json
from datetime import timedelta
from typing import Any

from moto.core.utils import utcnow
from moto.efs.exceptions import FileSystemNotFound
from moto.efs.models import AccessPoint, EFSBackend, FileSystem, efs_backends
from moto.efs.responses import EFSResponse

from rabbitmq_ec2.lab.emulator.iam.actions import Resource
from rabbitmq_ec2.lab.emulator.iam.authorization import check
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT, ANONYMOUS, Caller
from rabbitmq_ec2.lab.emulator.overrides import adds, before, completes
from rabbitmq_ec2.lab.emulator.refusals import Refused
from rabbitmq_ec2.settings.network import custom_dns_servers

RIGHTS = ("ClientMount", "ClientWrite", "ClientRootAccess")

QUOTA_MIBPS = 3414
"""What can be provisioned in the largest regions, eu-west-1 among them; in others it is less, down to 1024.

https://docs.aws.amazon.com/efs/latest/ug/performance.html
"""

WAIT = timedelta(hours=24)
"""Throughput can always be raised. Any change, a raise included, blocks decreases and mode changes for this long.

https://docs.aws.amazon.com/efs/latest/ug/managing-throughput.html
"""


def rights(caller: Caller | None, region: str, file_system: str, access_point: str, *, tls: bool) -> list[str]:
    """Those of RIGHTS that a client has. Raises `Refused` if it may not even mount.

    `caller`: None for a client that mounts without the option `iam`. `access_point`: "" for one that names none.

    https://docs.aws.amazon.com/efs/latest/ug/iam-access-control-nfs-efs.html
    """
    backend = efs_backends[ACCOUNT][region]
    found = backend.file_systems_by_id[file_system]
    if not found.file_system_policy:
        return [*RIGHTS]  # everybody who reaches a mount target may do everything
    context = {"elasticfilesystem:accessedviamounttarget": "true", "aws:securetransport": str(tls).lower()}
    if access_point:
        context["elasticfilesystem:accesspointarn"] = backend.access_points[access_point].access_point_arn
    resource = Resource(found.file_system_arn, found.file_system_policy)
    allowed = []
    for right in RIGHTS:
        try:
            check(caller or ANONYMOUS, f"elasticfilesystem:{right}", resource, context)
            allowed.append(right)
        except Refused:
            if right == "ClientMount":
                raise
    return allowed


def mount_zone(vpc: Any, client_zone: str, file_system: str, address: str) -> str | None:
    """The zone whose mount target a client connects to, or None if `address`, its `mounttargetip`, is no target's.

    Without an address, DNS decides. Custom DNS servers are taken to forward to a resolver in the first zone, which
    answers every client with its own zone's target: https://github.com/aws/efs-utils/issues/10
    """
    targets = efs_backends[ACCOUNT][vpc.ec2_backend.region_name].mount_targets_by_id.values()
    zones = {one.ip_address: one.availability_zone_name for one in targets if one.file_system_id == file_system}
    if address:
        return zones.get(address)

    servers = vpc.dhcp_options._options["domain-name-servers"] if vpc.dhcp_options else None
    if custom_dns_servers(servers or (), vpc.cidr_block):
        return min(zones.values(), default=client_zone)
    return client_zone


# -- throughput --------------------------------------------------------------------------------------------------------


@adds(EFSResponse, "update_file_system")
def _update_file_system(self: EFSResponse) -> tuple[str, dict[str, str | int]]:
    """https://docs.aws.amazon.com/efs/latest/ug/API_UpdateFileSystem.html"""
    identifier = self._get_param("FileSystemId")
    found = self.efs_backend.file_systems_by_id.get(identifier)
    if found is None:
        raise FileSystemNotFound(identifier)
    if found.life_cycle_state != "available":
        raise Refused("file-system-state")
    mibps = self._get_param("ProvisionedThroughputInMibps") or found.provisioned_throughput_in_mibps
    _set_throughput(found, self._get_param("ThroughputMode") or found.throughput_mode, float(mibps or 0))
    found.life_cycle_state = "updating"
    return json.dumps(found.info_json()), {"status": 202, "Content-Type": "application/json"}


def finish_updates(region: str) -> None:
    """What was being updated is available again. How long it takes is AWS's affair; here it is up to a minute."""
    for found in efs_backends[ACCOUNT][region].file_systems_by_id.values():
        found.life_cycle_state = "available"


def _set_throughput(file_system: FileSystem, mode: str, mibps: float) -> None:
    if mode == "provisioned" and mibps > QUOTA_MIBPS:
        raise Refused("throughput-quota", limit=QUOTA_MIBPS)
    change = mibps - float(file_system.provisioned_throughput_in_mibps or 0) if mode == "provisioned" else 0
    switches = mode != file_system.throughput_mode
    until: str = getattr(file_system, "lab_throughput_until", "")  # text, because moto shows all that it finds
    if (switches or change < 0) and f"{utcnow():%Y-%m-%dT%H:%M:%SZ}" < until:
        raise Refused("throughput-again", until=until)
    if switches or change:
        file_system.lab_throughput_until = f"{utcnow() + WAIT:%Y-%m-%dT%H:%M:%SZ}"  # type: ignore[attr-defined]
    file_system.throughput_mode = mode
    file_system.provisioned_throughput_in_mibps = mibps  # type: ignore[assignment]


# -- CloudFormation ----------------------------------------------------------------------------------------------------


def update_file_system(file_system: FileSystem, properties: dict[str, Any]) -> None:
    """A changed file system in a changed stack. Whatever changed, it gets the template's throughput."""
    mibps = float(properties.get("ProvisionedThroughputInMibps") or 0)
    _set_throughput(file_system, properties.get("ThroughputMode", "bursting"), mibps)
    file_system._backup = properties.get("BackupPolicy", {}).get("Status") == "ENABLED"
    _set_policy(file_system, properties)


@completes(FileSystem)
def _set_policy(file_system: FileSystem, properties: dict[str, Any]) -> None:
    policy = properties.get("FileSystemPolicy")
    file_system.file_system_policy = json.dumps(policy) if policy else None


@adds(FileSystem, "get_cfn_attribute")
def _file_system_attribute(self: FileSystem, name: str) -> str:
    return {"FileSystemId": self.file_system_id, "Arn": self.file_system_arn}[name]


@before(EFSBackend, "create_access_point")
def _refuse_a_long_path(*_: Any, root_directory: dict[str, Any], **__: Any) -> None:
    path = (root_directory or {}).get("Path", "/")
    if len(path) > 100:
        raise Refused("access-point-path", path=path)


adds(AccessPoint, "physical_resource_id")(property(lambda point: point.access_point_id))  # what `Ref` returns


@adds(AccessPoint, "get_cfn_attribute")
def _access_point_attribute(self: AccessPoint, name: str) -> str:
    return {"AccessPointId": self.access_point_id, "Arn": self.access_point_arn}[name]
