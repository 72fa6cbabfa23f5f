"""Rejects a deployment from an older version of this project than the one that the stack was last deployed with."""

import re
from collections.abc import Callable

from rabbitmq_ec2.custom_resources.protocol import Event, RejectedError

OVERRIDE = "rabbitmq-ec2:allow-downgrade-from"
"""A CDK context key. Its value is the deployed version, so one left in cdk.json allows no later downgrade."""

VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)(?:\.(\d+))?(?:\+(\w+))?")


def reject_older_code(event: Event, on_nodes: Callable[[], str] = str) -> None:
    """The resource's previous properties are the record, so a rollback restores it. Before 0.4 they have no version.

    A stack before the nodes' keeps its record when theirs rolls back. There, `on_nodes` returns their version, if any.
    """
    wanted, deployed = event["ResourceProperties"], event.get("OldResourceProperties", {}).get("ProjectVersion", "")
    version, allowed = wanted.get("ProjectVersion", ""), wanted.get("AllowDowngradeFrom", "")
    if not is_older(version, deployed) or not is_older(version, on_nodes() or deployed):
        return
    if VERSION.fullmatch(allowed) and _numbers(allowed) >= _numbers(deployed):  # two stacks may differ in version
        return
    raise RejectedError(
        f"This is rabbitmq-ec2 {version}, but the cluster was deployed with the newer {deployed}",
        "Update your checkout or virtual environment. To downgrade on purpose, add "
        f"`--allow-downgrade-from {deployed}` to `rabbitmq-ec2 deploy`, or `-c {OVERRIDE}={deployed}` to `cdk deploy`.",
    )


def is_older(version: str, other: str) -> bool:
    """Whether `version` is known to precede `other`. One without a commit, such as 0.4.0, has only its release."""
    ours, theirs = VERSION.fullmatch(version), VERSION.fullmatch(other)
    if not (ours and theirs):
        return False
    if not ours[5]:
        return _numbers(version)[:2] < _numbers(other)[:2]
    # A shallow clone can give the same commit lower numbers.
    return ours[5] != theirs[5] and _numbers(version) < _numbers(other)


def _numbers(version: str) -> list[int]:
    return [int(number) for number in version.partition("+")[0].split(".")]
