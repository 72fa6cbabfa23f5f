"""The emulator under a policy that requires tags, in a shared VPC, and with custom DNS servers."""

import pytest
from moto.ec2.models import ec2_backends

from rabbitmq_ec2.lab.emulator.efs import mount_zone
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from tests.unit.lab.company import OWNER, require_tag, share
from tests.unit.lab.emulated_aws import REGION
from tests.unit.lab.resources import NETWORK, TARGETS, node
from tests.unit.lab.test_lab_emulator_instances import stack
from tests.unit.lab.test_lab_refusals import assert_rolled_back, refused

VOLUME = {"Type": "AWS::EC2::Volume", "Properties": {"AvailabilityZone": f"{REGION}a", "Size": 10}}


def test_a_groups_own_tags_do_not_satisfy_the_policy(aws):
    require_tag(aws.organizations, "CostCenter", ["instance"])
    resources = {**NETWORK, **TARGETS, **node()}
    resources["Group"]["Properties"]["Tags"] = [{"Key": "CostCenter", "Value": "42", "PropagateAtLaunch": True}]

    aws.deploy("s", resources)

    assert_rolled_back(aws, "s", "launch-template-denied", template="lt-")


@pytest.mark.parametrize("resources", [{"Volume": VOLUME}, stack(Tags=[{"Key": "CostCenter", "Value": "42"}])])
def test_an_untagged_data_or_root_volume_is_denied(aws, resources):
    require_tag(aws.organizations, "CostCenter")
    aws.deploy("s", resources)
    assert "volume/* with an explicit deny in a service control policy" in str(aws.events("s"))


def test_a_participant_neither_sees_nor_creates_endpoints(aws):
    vpc = aws.ec2.create_vpc(CidrBlock="10.5.0.0/16")["Vpc"]["VpcId"]
    aws.ec2.create_vpc_endpoint(VpcId=vpc, ServiceName=f"com.amazonaws.{REGION}.s3")
    share(aws.ec2, vpc)

    assert aws.ec2.describe_vpcs(VpcIds=[vpc])["Vpcs"][0]["OwnerId"] == OWNER
    assert aws.ec2.describe_vpc_endpoints()["VpcEndpoints"] == []
    with refused("endpoint-in-shared-vpc"):
        aws.ec2.create_vpc_endpoint(VpcId=vpc, ServiceName=f"com.amazonaws.{REGION}.dynamodb")


def test_a_participant_creates_no_private_zone(aws):
    vpc = aws.ec2.create_vpc(CidrBlock="10.5.0.0/16")["Vpc"]["VpcId"]
    share(aws.ec2, vpc)
    properties = {"Name": "internal.example.com", "VPCs": [{"VPCId": vpc, "VPCRegion": REGION}]}

    aws.deploy("s", {"Zone": {"Type": "AWS::Route53::HostedZone", "Properties": properties}})

    assert_rolled_back(aws, "s", "zone-in-shared-vpc", vpc=vpc, region=REGION)


def test_custom_dns_sends_every_zone_to_one_mount_target_unless_it_names_an_address(aws):
    vpc = aws.ec2.create_vpc(CidrBlock="10.5.0.0/16")["Vpc"]["VpcId"]
    file_system = aws.efs.create_file_system()["FileSystemId"]
    zones = [f"{REGION}{letter}" for letter in "abc"]
    for number, zone in enumerate(zones):
        subnet = aws.ec2.create_subnet(VpcId=vpc, CidrBlock=f"10.5.{number}.0/24", AvailabilityZone=zone)["Subnet"]
        aws.efs.create_mount_target(FileSystemId=file_system, SubnetId=subnet["SubnetId"], IpAddress=f"10.5.{number}.9")

    def reached(zone, address=""):
        return mount_zone(ec2_backends[ACCOUNT][REGION].get_vpc(vpc), zone, file_system, address)

    assert [reached(zone) for zone in zones] == zones

    options = aws.ec2.create_dhcp_options(DhcpConfigurations=[{"Key": "domain-name-servers", "Values": ["10.1.0.53"]}])
    aws.ec2.associate_dhcp_options(VpcId=vpc, DhcpOptionsId=options["DhcpOptions"]["DhcpOptionsId"])

    assert {reached(zone) for zone in zones} == {zones[0]}
    assert [reached(zone, f"10.5.{number}.9") for number, zone in enumerate(zones)] == zones
    assert reached(zones[0], "10.5.0.10") is None
