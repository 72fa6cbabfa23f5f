"""Each node is given the mount target of its own zone, whatever the VPC's DNS servers answer."""

import base64
import re

import pytest

from tests.synth.test_custom_resources import KINDS, ZONES, Account, failing_after


@pytest.fixture
def account(aws, tmp_path_factory):
    return Account(aws, tmp_path_factory)


def mount_targets(account):
    return account.aws.efs.describe_mount_targets(FileSystemId=account.parameter("file-system-id"))["MountTargets"]


def addresses_in_user_data(aws):
    found = {}
    for group in aws.autoscaling.describe_auto_scaling_groups()["AutoScalingGroups"]:
        template = group["LaunchTemplate"]
        [version] = aws.ec2.describe_launch_template_versions(
            LaunchTemplateId=template["LaunchTemplateId"], Versions=[template["Version"]]
        )["LaunchTemplateVersions"]
        script = base64.b64decode(version["LaunchTemplateData"]["UserData"]).decode()
        found[group["AvailabilityZones"][0]] = re.search(r'"mount_target_ip": "(.*?)"', script)[1]
    return found


@pytest.mark.parametrize("is_adopted", [False, True])
def test_each_node_has_the_address_of_its_zone_also_after_a_rollback(account, is_adopted):
    if is_adopted:
        account.settings["efs"]["existing"] = {"file_system_id": account.aws.efs.create_file_system()["FileSystemId"]}
    assert account.deploy() == ""
    expected = {target["AvailabilityZoneName"]: target["IpAddress"] for target in mount_targets(account)}

    assert sorted(expected) == ZONES
    assert addresses_in_user_data(account.aws) == expected

    failure = failing_after("NodeEuWest1aGroupTemplate")
    assert "Broken" in account.deploy(failure, kinds=["cluster"], instance={"root_volume_gib": 31})
    assert addresses_in_user_data(account.aws) == expected


def test_a_deleted_mount_target_fails_the_deployment_before_a_node_launches(account):
    assert account.deploy(kinds=KINDS[:2]) == ""
    deleted = mount_targets(account)[1]
    account.aws.efs.delete_mount_target(MountTargetId=deleted["MountTargetId"])

    assert f"has no mount target in {deleted['SubnetId']}." in account.deploy()
    assert not any(name.startswith("NodeEu") for name, *_ in account.aws.events("rabbitmq-local-cluster"))


def test_no_export_of_a_mount_target_blocks_a_downgrade(synthesis):
    assert "MountTarget" not in str(synthesis.templates["storage"]["Outputs"])
