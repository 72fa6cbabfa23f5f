"""A deployment does not take away what the throughput guard has provisioned, unless somebody means it."""

from types import SimpleNamespace
from typing import Any

import pytest

from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan.throughput import refuse_lowering


def template(mibps: int | None, **more: Any) -> dict[str, Any]:
    figure = {"ThroughputMode": "elastic"} if mibps is None else {"ProvisionedThroughputInMibps": mibps}
    return {"Resources": {"FileSystem": {"Type": "AWS::EFS::FileSystem", "Properties": {**figure, **more}}}}


def deployment(mibps: float) -> Any:
    """One whose file system has so much now."""
    found = {"ThroughputMode": "provisioned", "ProvisionedThroughputInMibps": mibps}
    efs = SimpleNamespace(describe_file_systems=lambda FileSystemId: {"FileSystems": [found]})  # noqa: N803 - AWS's name
    return SimpleNamespace(parameter=lambda _: "fs-1", aws=SimpleNamespace(efs=efs))


@pytest.mark.parametrize("now", [template(128, tags="new"), template(160)], ids=["a tag", "less than the guard gave"])
def test_a_change_that_could_lower_what_the_guard_raised_is_refused(now: dict[str, Any]) -> None:
    with pytest.raises(OperationError, match=r"EFS has 192 MiB/s") as caught:
        refuse_lowering(deployment(192.0), template(128), now)
    assert caught.value.code == ExitCode.REFUSED
    assert "efs.provisioned_mibps: 192" in caught.value.remedy


@pytest.mark.parametrize(
    ("has", "before", "now"),
    [
        pytest.param(192, template(128), template(128), id="nothing about the file system changes"),
        pytest.param(192, template(128), template(192), id="the file has caught up"),
        pytest.param(192, template(128), template(256), id="it gets more"),
        pytest.param(128, template(128), template(96), id="lowered on purpose, with no guard in between"),
        pytest.param(96, template(128), template(96), id="lowered by hand before"),
        pytest.param(192, template(128), template(None), id="another mode"),
        pytest.param(192, {"Resources": {}}, template(128), id="there was no file system"),
        pytest.param(192, template(128), {"Resources": {}}, id="an existing one from now on"),
    ],
)
def test_every_other_change_is_let_through(has: float, before: dict[str, Any], now: dict[str, Any]) -> None:
    refuse_lowering(deployment(has), before, now)
