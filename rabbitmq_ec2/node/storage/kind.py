"""The one place where a node chooses between EFS and EBS. Everything else uses `Host.mount`."""

from __future__ import annotations

from rabbitmq_ec2.cluster.aws import Aws
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.commands import Runner, run
from rabbitmq_ec2.cluster.configuration import Instance
from rabbitmq_ec2.cluster.ownership import Fence
from rabbitmq_ec2.node.machine.mount import Mount
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.storage import volume


def mount_of(paths: Paths, instance: Instance, clock: Clock, run: Runner, aws: Aws, fence: Fence) -> Mount:
    if instance.volume:
        return volume.Volume(paths, instance, clock, run, aws, fence)
    return _efs_mount(paths, instance, clock, run)


def describe_mount(paths: Paths, instance: Instance) -> None:
    """`Mount.describe` for user data, which has no `Host`."""
    if instance.volume:
        volume.describe(paths, instance.volume)
    else:
        _efs_mount(paths, instance, Clock(), run).describe()


def _efs_mount(paths: Paths, instance: Instance, clock: Clock, run: Runner) -> Mount:
    address, zone = instance.mount_target_ip, instance.availability_zone
    return Mount(paths, instance.file_system_id, instance.access_point_id, clock, run, address, zone)
