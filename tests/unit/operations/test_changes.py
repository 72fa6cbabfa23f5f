"""A deployment that AWS would refuse is refused here, with all reasons, and nothing is done."""

import json
import re
from collections import OrderedDict
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.plan import obstacles
from rabbitmq_ec2.operations.plan.obstacles import refuse_impossible
from tests.unit.operations.test_nodes import one_page

ENVIRONMENT: Any = SimpleNamespace(
    region="eu-west-1", signature="(environment test)", stack_name=lambda kind: f"mq-{kind}"
)


def network(cidr: str) -> dict[str, Any]:
    vpc = {"Type": "AWS::EC2::VPC", "Properties": {"CidrBlock": cidr}}
    return {"Resources": {"Vpc": vpc}, "Outputs": {"Vpc": {"Value": {"Ref": "Vpc"}, "Export": {"Name": "vpc"}}}}


CLUSTER = {
    "Resources": {"Nodes": {"Type": "AWS::EC2::SecurityGroup", "Properties": {"VpcId": {"Fn::ImportValue": "vpc"}}}}
}


def aws(templates: dict[str, Any], status: str = "CREATE_COMPLETE", description: str = "") -> Any:
    """An account with these stacks."""
    same = {"StackId": "", "CreationTime": None, "StackStatus": status, "Description": description}
    stacks = [{"StackName": name, **same} for name in templates]
    return SimpleNamespace(
        cloudformation=SimpleNamespace(
            get_paginator=one_page({"Stacks": stacks}),
            get_template=lambda StackName: {"TemplateBody": templates[StackName]},  # noqa: N803 - AWS's name
        )
    )


@pytest.fixture
def assembly(tmp_path: Path) -> Path:
    """Synthesised templates of a cluster with the network 10.1.0.0/16, beside one that an earlier synthesis left."""
    templates = {"mq-network": network("10.1.0.0/16"), "mq-cluster": CLUSTER, "mq-messaging": network("10.2.0.0/16")}
    for name, template in templates.items():
        (tmp_path / f"{name}.template.json").write_text(json.dumps(template))
    artifacts = {
        name: {"type": "aws:cloudformation:stack", "properties": {"templateFile": f"{name}.template.json"}}
        for name in ("mq-network", "mq-cluster")
    }
    assets = {"mq-network.assets": {"type": "cdk:asset-manifest", "properties": {}}}
    (tmp_path / "manifest.json").write_text(json.dumps({"artifacts": artifacts | assets}))
    return tmp_path


def test_what_aws_can_do_is_let_through(assembly: Path) -> None:
    refuse_impossible(ENVIRONMENT, aws({}), assembly)
    refuse_impossible(ENVIRONMENT, aws({"mq-network": network("10.1.0.0/16"), "mq-cluster": CLUSTER}), assembly)


def test_a_stack_that_is_wanted_no_more_is_in_nobodys_way(assembly: Path) -> None:
    refuse_impossible(ENVIRONMENT, aws({"mq-messaging": network("10.9.0.0/16"), "mq-cluster": CLUSTER}), assembly)


def test_another_network_is_refused_with_its_users(assembly: Path) -> None:
    deployed = {"mq-network": network("10.9.0.0/16"), "mq-cluster": CLUSTER, "other": CLUSTER}
    with pytest.raises(OperationError) as caught:
        refuse_impossible(ENVIRONMENT, aws(deployed), assembly)
    assert caught.value.code == ExitCode.REFUSED
    assert "mq-network: Vpc would be replaced (CidrBlock changes from '10.9.0.0/16' to '10.1.0.0/16')" in str(
        caught.value
    )
    assert "mq-cluster uses it" in str(caught.value)


@pytest.mark.parametrize("status", ["ROLLBACK_IN_PROGRESS", "ROLLBACK_COMPLETE"])
def test_stacks_that_never_came_into_being_are_in_nobodys_way(assembly: Path, status: str) -> None:
    deployed = {"mq-network": network("10.9.0.0/16"), "mq-cluster": CLUSTER}
    refuse_impossible(ENVIRONMENT, aws(deployed, status, "RabbitMQ: network (environment test)"), assembly)


def test_throughput_beyond_the_template_is_thought_of(assembly: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    before, seen = network("10.9.0.0/16"), []
    monkeypatch.setattr(obstacles, "refuse_lowering", lambda _, *templates: seen.append(templates))
    monkeypatch.setattr(obstacles, "obstacles", lambda *_: [])
    storage: Any = SimpleNamespace(region="eu-west-1", signature="", stack_name=lambda _: "mq-network")
    refuse_impossible(storage, aws({"mq-network": before}), assembly)
    assert seen == [(before, network("10.1.0.0/16"))]


def test_a_cluster_is_not_renamed(assembly: Path) -> None:
    there = {"former-network": network("10.9.0.0/16"), "mq-2-cluster": CLUSTER}  # not mq's, though it begins like it
    deployed = aws(there, description="RabbitMQ: network (environment test)")
    with pytest.raises(OperationError, match="former-network: deployed from this file"):
        refuse_impossible(ENVIRONMENT, deployed, assembly)


@pytest.mark.parametrize(
    ("parameter", "same", "other"), [("file-system-id", "efs", "ebs"), ("volume-ids", "ebs", "efs")]
)
def test_the_kind_of_storage_does_not_change(assembly: Path, parameter: str, same: str, other: str) -> None:
    def on(kind: str) -> Any:
        return SimpleNamespace(**vars(ENVIRONMENT), cluster_name="mq", storage_kind=kind)

    published = {"Type": "AWS::SSM::Parameter", "Properties": {"Name": f"/rabbitmq/mq/{parameter}"}}
    deployed = aws({"mq-storage": {"Resources": {"Parameter": published}}})
    refuse_impossible(on(same), deployed, assembly)
    with pytest.raises(OperationError, match=f"cannot change to {other.upper()}") as caught:
        refuse_impossible(on(other), deployed, assembly)
    assert caught.value.code == ExitCode.REFUSED
    assert "`rabbitmq-ec2 migrate` or `rabbitmq-ec2 restore`" in caught.value.remedy


@pytest.mark.parametrize(
    ("root", "reason"),
    [
        ({"Path": "/typo"}, "RootDirectory.Path changes from '/data' to '/typo'"),
        (
            {"Path": "/data", "CreationInfo": {"OwnerUid": "0"}},
            "RootDirectory.CreationInfo changes from null to {'OwnerUid': '0'}",
        ),
    ],
)
@pytest.mark.parametrize("is_reversed", [False, True])
def test_a_nested_change_is_named_once_with_its_values(assembly, root, reason, is_reversed):
    def storage(directory):
        access_point = {"Type": "AWS::EFS::AccessPoint", "Properties": {"RootDirectory": directory}}
        return json.dumps(network("") | {"Resources": {"Vpc": access_point}})

    old, new = storage({"Path": "/data"}), storage(root)
    if is_reversed:
        old, new, reason = new, old, re.sub("from (.+) to (.+)", r"from \2 to \1", reason)
    (assembly / "mq-network.template.json").write_text(new)
    deployed = {"mq-network": json.loads(old, object_pairs_hook=OrderedDict), "mq-cluster": CLUSTER}  # as boto3 does

    with pytest.raises(OperationError) as caught:
        refuse_impossible(ENVIRONMENT, aws(deployed), assembly)
    assert f"would be replaced ({reason})" in str(caught.value)
