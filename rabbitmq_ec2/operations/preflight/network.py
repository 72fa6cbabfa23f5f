"""An imported VPC: whether nodes in its subnets reach what boot needs. One of the cluster's own has it by design."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from rabbitmq_ec2.constructs.vpc_endpoints import GATEWAY_ENDPOINTS, INTERFACE_ENDPOINTS
from rabbitmq_ec2.operations.clients.aws import listed, none_if
from rabbitmq_ec2.operations.preflight.finding import Finding, fault
from rabbitmq_ec2.operations.preflight.target import Target

if TYPE_CHECKING:
    from mypy_boto3_ec2.type_defs import RouteTableTypeDef, VpcEndpointTypeDef

BALANCER_ADDRESSES = 8
"""Free addresses that an application load balancer wants in each subnet.
https://docs.aws.amazon.com/elasticloadbalancing/latest/application/application-load-balancers.html"""
OTHER_ADDRESSES = 4
"""The node and its successor, a mount target, the network load balancer."""


def vpc(target: Target) -> Iterator[Finding]:
    """It exists, has the network that the file says, and its DNS resolves AWS's private names."""
    wanted = target.environment.vpc.import_
    if wanted is None:
        return
    where = target.field("vpc.import")
    ec2: Any = target.aws.ec2
    if not (found := none_if("InvalidVpcID.NotFound", ec2.describe_vpcs, VpcIds=[wanted.id])):
        yield fault(f"there is no VPC {wanted.id}", where, "Copy its id from `aws ec2 describe-vpcs`.")
        return
    cidrs = [str(association["CidrBlock"]) for association in found["Vpcs"][0]["CidrBlockAssociationSet"]]
    if wanted.cidr not in cidrs:
        yield fault(f"{wanted.id} is {', '.join(cidrs)}, not {wanted.cidr}", f"{where}.cidr", "Correct the file.")
    for name in ("Support", "Hostnames"):
        if not ec2.describe_vpc_attribute(VpcId=wanted.id, Attribute=f"enableDns{name}")[f"EnableDns{name}"]["Value"]:
            yield fault(
                f"{wanted.id} has dns {name.lower()} off: nodes cannot resolve EFS or VPC endpoints",
                where,
                f"aws ec2 modify-vpc-attribute --vpc-id {wanted.id} --enable-dns-{name.lower()}",
            )


def subnets(target: Target) -> Iterator[Finding]:
    """Each is in its zone and in the VPC, and has addresses left."""
    wanted = target.environment.vpc.import_
    if wanted is None:
        return
    ours = [{"Name": "subnet-id", "Values": list(wanted.subnets.values())}]
    found = {one["SubnetId"]: one for one in listed(target.aws.ec2, "describe_subnets", "Subnets", Filters=ours)}
    endpoints = len(INTERFACE_ENDPOINTS) if target.environment.vpc.endpoints else 0
    needed = 0 if target.stacks else BALANCER_ADDRESSES + OTHER_ADDRESSES + endpoints
    for zone, subnet_id in wanted.subnets.items():
        where = target.field(f"vpc.import.subnets.{zone}")
        subnet = found.get(subnet_id)
        if subnet is None or subnet["VpcId"] != wanted.id:
            yield fault(
                f"there is no {subnet_id} in {wanted.id}",
                where,
                f"See `aws ec2 describe-subnets --filters Name=vpc-id,Values={wanted.id}`.",
            )
            continue
        if subnet["AvailabilityZone"] != zone:
            yield fault(f"{subnet_id} is in {subnet['AvailabilityZone']}, not in {zone}", where, "Correct the file.")
        if subnet["AvailableIpAddressCount"] < needed:
            yield fault(
                f"{subnet_id} has {subnet['AvailableIpAddressCount']} free addresses, and {needed} are needed",
                where,
                "Use a /26 or larger subnet.",
            )


def ways(target: Target) -> Iterator[Finding]:
    """From each subnet there is a way to every AWS API that nodes call, and no endpoint is there twice."""
    wanted = target.environment.vpc.import_
    if wanted is None:
        return
    in_vpc = [{"Name": "vpc-id", "Values": [wanted.id]}]
    tables = listed(target.aws.ec2, "describe_route_tables", "RouteTables", Filters=in_vpc)
    found = listed(target.aws.ec2, "describe_vpc_endpoints", "VpcEndpoints", Filters=in_vpc)
    endpoints = [endpoint for endpoint in found if endpoint["State"].lower() == "available"]
    own = target.own("AWS::EC2::VPCEndpoint")
    theirs = {
        _service(endpoint) for endpoint in endpoints if _is_private(endpoint) and endpoint["VpcEndpointId"] not in own
    }
    twice = sorted(theirs.intersection(INTERFACE_ENDPOINTS))
    if target.environment.vpc.endpoints and twice:
        yield fault(
            f"{wanted.id} has endpoints for {', '.join(twice)} already, and AWS refuses a second with the same names",
            target.field("vpc.endpoints"),
            "Set vpc.endpoints: false, and add any missing endpoints to the VPC: "
            f"{', '.join(sorted(set(INTERFACE_ENDPOINTS) - theirs)) or 'nothing'}.",
        )
    reached = theirs | (set(INTERFACE_ENDPOINTS) if target.environment.vpc.endpoints else set())
    for zone, subnet_id in wanted.subnets.items():
        table = _table_of(subnet_id, tables)
        if table is None or _leads_out(table):
            continue
        gateways = {_service(e) for e in endpoints if table["RouteTableId"] in e.get("RouteTableIds", [])}
        missing = [name for name in (*GATEWAY_ENDPOINTS, *INTERFACE_ENDPOINTS) if name not in reached | gateways]
        if missing:
            yield fault(
                f"nodes in {subnet_id} cannot reach {', '.join(missing)}: no endpoint, and no route out of the VPC",
                f"{target.field(f'vpc.import.subnets.{zone}')}, {table['RouteTableId']}",
                "Add gateway endpoints for s3 and dynamodb to that route table; for the others set vpc.endpoints: "
                "true. Or give the subnet a NAT gateway.",
            )


def _service(endpoint: "VpcEndpointTypeDef") -> str:
    return endpoint["ServiceName"].rpartition(".")[2]


def _is_private(endpoint: "VpcEndpointTypeDef") -> bool:
    """Whether AWS's usual names lead to it."""
    return endpoint["VpcEndpointType"] == "Interface" and endpoint.get("PrivateDnsEnabled", False)


def _table_of(subnet_id: str, tables: "list[RouteTableTypeDef]") -> "RouteTableTypeDef | None":
    """The subnet's own route table, or else the VPC's main one."""
    for table in tables:
        if any(association.get("SubnetId") == subnet_id for association in table["Associations"]):
            return table
    return next((table for table in tables if any(a.get("Main") for a in table["Associations"])), None)


def _leads_out(table: "RouteTableTypeDef") -> bool:
    """A default route that works for an instance without a public address: anything but an internet gateway."""
    return any(
        route.get("DestinationCidrBlock") == "0.0.0.0/0"
        and route.get("State", "active") == "active"
        and not str(route.get("GatewayId") or "").startswith("igw-")
        for route in table["Routes"]
    )
