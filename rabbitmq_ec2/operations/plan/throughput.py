"""The storage stack's throughput check, made before the deployment starts."""

from collections.abc import Mapping
from typing import Any

from rabbitmq_ec2.custom_resources.protocol import RejectedError
from rabbitmq_ec2.custom_resources.throughput_check import reject_lowering
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError


def refuse_lowering(deployment: Deployment, before: Mapping[str, Any], now: Mapping[str, Any]) -> None:
    """Raises OperationError if the template `now` of the storage stack would lower what `before` never had."""
    old, new = (template["Resources"].get("FileSystem", {}).get("Properties", {}) for template in (before, now))
    if old and new and old != new:
        try:
            reject_lowering(deployment.aws.efs, deployment.parameter("file-system-id"), old, new)
        except RejectedError as error:
            raise OperationError(error.what, error.remedy, ExitCode.REFUSED) from error
