"""The VPC layouts of docs/network.md: preflight refuses what will fail, and notes what it cannot see."""

import pytest

from rabbitmq_ec2.constructs.vpc_endpoints import INTERFACE_ENDPOINTS
from tests.unit.lab.company import OWNER, share
from tests.unit.lab.emulated_aws import REGION
from tests.unit.operations.test_preflight_network import ZONES, Vpc


@pytest.fixture
def vpc(world):
    return Vpc(world).gateways()


def findings(vpc, *, endpoints, subject="network", changes=None, **imported):
    imported |= {"id": vpc.id, "cidr": "10.5.0.0/16", "subnets": vpc.subnets}
    return vpc.world.report({"vpc": {"import": imported, "endpoints": endpoints}, **(changes or {})}, subject).findings


def assert_all(found, severity, text):
    assert {(one.severity, text in one.what) for one in found} == {(severity, True)}, found


def test_a_shared_vpc_works_only_with_the_owners_endpoints(vpc):
    share(vpc.interfaces(*INTERFACE_ENDPOINTS).ec2, vpc.id)

    assert_all(findings(vpc, endpoints=True), "fault", "only its owner can create endpoints")
    assert_all(findings(vpc, endpoints=False), "note", f"through the endpoints of account {OWNER}")


def test_a_shared_vpc_needs_an_existing_zone(vpc):
    zone = vpc.world.aws.route53.create_hosted_zone(
        Name="internal.example.com",
        CallerReference="x",
        HostedZoneConfig={"PrivateZone": True},
        VPC={"VPCRegion": REGION, "VPCId": vpc.id},
    )
    given = {"access.private_zone.zone_id": zone["HostedZone"]["Id"].removeprefix("/hostedzone/")}
    share(vpc.ec2, vpc.id)

    assert_all(findings(vpc, endpoints=False, subject="private zone"), "fault", "cannot create a private zone")
    assert findings(vpc, endpoints=False, subject="private zone", changes=given) == []


def test_a_transit_gateway_may_lead_to_central_endpoints(vpc):
    assert_all(findings(vpc, endpoints=False), "fault", "cannot reach")

    hub = vpc.ec2.create_transit_gateway()["TransitGateway"]["TransitGatewayId"]
    vpc.ec2.create_route(RouteTableId=vpc.table, DestinationCidrBlock="10.0.0.0/8", TransitGatewayId=hub)

    assert_all(findings(vpc, endpoints=False), "note", f"through {hub}")


def test_endpoints_without_private_dns_may_have_hosted_zones(vpc):
    for service in INTERFACE_ENDPOINTS:
        vpc.endpoint(service, VpcEndpointType="Interface", PrivateDnsEnabled=False)
    assert_all(findings(vpc, endpoints=False), "note", "without private DNS")


def test_our_endpoints_must_admit_a_secondary_cidr(vpc):
    vpc.ec2.associate_vpc_cidr_block(VpcId=vpc.id, CidrBlock="100.64.0.0/16")
    assert_all(findings(vpc, endpoints=True), "note", "refuse 100.64.0.0/16")

    subnet = vpc.ec2.create_subnet(VpcId=vpc.id, CidrBlock="100.64.1.0/24", AvailabilityZone=ZONES[0])["Subnet"]
    vpc.subnets[ZONES[0]] = subnet["SubnetId"]

    assert_all(findings(vpc, endpoints=True)[1:], "fault", "would refuse its node")
    assert findings(vpc, endpoints=True, secondary_cidrs=["100.64.0.0/16"]) == []
    assert findings(vpc.interfaces(*INTERFACE_ENDPOINTS), endpoints=False) == []


def test_only_custom_dns_servers_get_a_note(vpc):
    def with_servers(*servers):
        options = vpc.ec2.create_dhcp_options(DhcpConfigurations=[{"Key": "domain-name-servers", "Values": servers}])
        vpc.ec2.associate_dhcp_options(VpcId=vpc.id, DhcpOptionsId=options["DhcpOptions"]["DhcpOptionsId"])
        return findings(vpc, endpoints=True)

    assert with_servers("AmazonProvidedDNS", "10.5.0.2") == []
    assert_all(with_servers("10.1.0.53", "AmazonProvidedDNS"), "note", "10.1.0.53, resolve the AWS APIs")


def test_a_vpc_without_our_endpoints_needs_no_dns_hostnames(vpc):
    vpc.interfaces(*INTERFACE_ENDPOINTS).ec2.modify_vpc_attribute(VpcId=vpc.id, EnableDnsHostnames={"Value": False})

    assert_all(findings(vpc, endpoints=False), "note", "dns hostnames off")
    assert_all(findings(vpc, endpoints=False, changes={"efs": None, "ebs": {}}), "note", "dns hostnames off")
