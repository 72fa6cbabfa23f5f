"""Resources that AWS refuses to delete because they are protected, in use or not empty. moto deletes most of them."""

from typing import Any

from moto.autoscaling.responses import AutoScalingResponse
from moto.dynamodb.models import DynamoDBBackend
from moto.dynamodb.models.table import Table
from moto.ec2.models import EC2Backend
from moto.efs.models import EFSBackend
from moto.elbv2.models import ELBv2Backend
from moto.s3.models import S3Backend

from rabbitmq_ec2.lab.emulator.overrides import before
from rabbitmq_ec2.lab.emulator.refusals import Refused


@before(ELBv2Backend, "delete_load_balancer")
def _load_balancer(self: ELBv2Backend, arn: str) -> None:
    balancer = self.load_balancers.get(arn)
    if balancer and str(balancer.attrs.get("deletion_protection.enabled")).lower() == "true":
        raise Refused("load-balancer-protected", arn=arn)


@before(DynamoDBBackend, "delete_table")
def _table(self: DynamoDBBackend, name: str) -> None:
    if self.get_table(name).deletion_protection_enabled:
        raise Refused("table-protected")


def update_table(table: Table, properties: dict[str, Any]) -> None:
    """Apply a changed template's deletion protection and key. Other changes of a table are not emulated."""
    table.sse_specification = properties.get("SSESpecification")
    table.deletion_protection_enabled = str(properties.get("DeletionProtectionEnabled")).lower() == "true"


@before(S3Backend, "delete_bucket")
def _bucket(self: S3Backend, bucket_name: str) -> None:
    if self.get_bucket(bucket_name).keys:
        raise Refused("bucket-not-empty")


@before(EFSBackend, "delete_file_system")
def _file_system(self: EFSBackend, file_system_id: str) -> None:
    found = self.file_systems_by_id.get(file_system_id)
    if found and found.number_of_mount_targets:
        raise Refused("file-system-in-use", id=file_system_id)


@before(EC2Backend, "delete_security_group")
def _security_group(self: EC2Backend, name: str | None = None, group_id: str | None = None) -> None:
    if group_id and _has_dependents(self, group_id):
        raise Refused("security-group-in-use", id=group_id)


def _has_dependents(ec2: Any, group_id: str) -> bool:
    """Whether an interface is in the group, or a rule of another group names it."""
    if any(group.id == group_id for interface in ec2.enis.values() for group in interface.group_set):
        return True
    others = [group for groups in ec2.groups.values() for group in groups.values() if group.id != group_id]
    rules = [rule for group in others for rule in [*group.ingress_rules, *group.egress_rules]]
    return any((rule.source_group or {}).get("GroupId") == group_id for rule in rules)


@before(AutoScalingResponse, "delete_auto_scaling_group")
def _auto_scaling_group(self: AutoScalingResponse) -> None:
    group = self.autoscaling_backend.autoscaling_groups.get(self._get_param("AutoScalingGroupName"))
    if group and group.instance_states and not self._get_bool_param("ForceDelete"):
        raise Refused("group-not-empty")
