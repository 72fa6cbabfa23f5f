"""AWS's list prices, in USD, without tax, free tier and discounts. One region: what differs in others is the level.

To bring them up to date, change figure, source and READ_ON. `confirmed=False`: no figure was found for this region and
date. The bill marks it.
"""

from dataclasses import dataclass

REGION = "eu-west-1"
READ_ON = "2026-12-17"

HOURS = 730
"""A month, as AWS reckons it."""


@dataclass(frozen=True)
class Price:
    """USD for one unit."""

    usd: float
    unit: str
    source: str
    confirmed: bool = True


_LIST = "AWS price list of 2026-10-16, as kept in https://github.com/badmintoncryer/cfn-idle-cost (prices.json)"
_EFS = "AWS price list of EFS, 2026-11-04, usage type EU-ETDataAccess-Bytes; https://aws.amazon.com/efs/pricing/"

EFS_STORED = Price(
    0.33,
    "GB-month",
    "2021's: https://github.com/infracost/infracost/pull/447, beside 6.60 for throughput, which has not changed",
    confirmed=False,
)
EFS_PROVISIONED = Price(6.60, "MiB/s-month above the baseline", _LIST)
EFS_ELASTIC = Price(0.07, "GB written (read: 0.03)", _EFS)
ROOT_VOLUME = Price(0.088, "GB-month, gp3", _LIST)
_GP3 = "AWS price list, usage types EU-EBS:VolumeP-IOPS.gp3 and EU-EBS:VolumeP-Throughput.gp3, read in 2026"
EBS_IOPS = Price(0.0055, "IOPS-month above the baseline", _GP3)
EBS_THROUGHPUT = Price(0.044, "MiB/s-month above the baseline", _GP3)
_DYNAMODB = (
    "AWS price list of DynamoDB, 2026-09-11, on demand, Standard table class; https://aws.amazon.com/dynamodb/pricing/"
)
DYNAMODB_WRITE = Price(0.705, "million write request units", _DYNAMODB)
DYNAMODB_READ = Price(0.1415, "million read request units", _DYNAMODB)
LOAD_BALANCER = Price(0.0252, "hour", "AWS price list, usage type EU-LoadBalancerUsage, read in 2026")
ENDPOINT = Price(0.011, "hour and zone", "AWS price list, usage type EU-VpcEndpoint-Hours, read in 2026")
NAT_GATEWAY = Price(0.048, "hour", _LIST)
BETWEEN_ZONES = Price(
    0.01, "GB, for each of both sides", "AWS price list, usage type EU-DataTransfer-Regional-Bytes, read in 2026"
)
S3_STORED = Price(0.023, "GB-month, S3 Standard", "https://aws.amazon.com/s3/pricing/", confirmed=False)
_BACKUP = "us-east-1's: https://cloudburn.io/blog/aws-backup-pricing; https://aws.amazon.com/backup/pricing/"
VAULT_STORED = Price(0.05, "GB-month, warm storage of S3 or EFS", _BACKUP, confirmed=False)
BETWEEN_REGIONS = Price(
    0.02,
    "GB",
    "us-east-1's: https://www.factualminds.com/blog/aws-backup-pricing-vaults-cross-region-restores/",
    confirmed=False,
)
MQ_STORED = Price(
    0.10,
    "GB-month",
    "us-east-1's: https://github.com/infracost/infracost (testdata/mq_broker_test)",
    confirmed=False,
)

_LARGE = {
    "m6g": 0.086, "m7g": 0.091, "m8g": 0.10004, "c6g": 0.073, "c7g": 0.0775, "c8g": 0.08528,
    "r6g": 0.1128, "r7g": 0.1199, "r8g": 0.13184,
    "m6i": 0.107, "m6a": 0.0963, "m7i": 0.11235, "m7a": 0.1292, "c6i": 0.0912, "c6a": 0.08208, "c7i": 0.09576,
    "c7a": 0.11012, "r6i": 0.141, "r6a": 0.1269, "r7i": 0.14805, "r7a": 0.17026,
}  # fmt: skip
"""An hour of a family's size `large`, Linux, on demand. Other sizes cost in proportion to their processors."""

_BURSTABLE_LARGE = {"t3": 0.0912, "t3a": 0.082, "t4g": 0.0736}
"""Likewise, with 8 GiB. Other sizes cost in proportion to their memory."""

_MQ_LARGE = 0.9146
"""An hour of three mq.m7g.large brokers with RabbitMQ. Other sizes likewise."""


def instance(family: str, vcpus: int) -> Price:
    """An instance of a family without burstable processors."""
    return Price(_LARGE[family] * vcpus / 2, "hour", _LIST)


def burstable_instance(family: str, memory_gib: int) -> Price:
    """An instance that stays within its CPU credits."""
    source = "third-party copies of https://aws.amazon.com/ec2/pricing/on-demand/, which differ by up to 2%"
    return Price(_BURSTABLE_LARGE[family] * memory_gib / 8, "hour", source, confirmed=False)


def mq_cluster(vcpus: int) -> Price:
    """Amazon MQ for RabbitMQ: a cluster of three brokers of the family m7g."""
    return Price(_MQ_LARGE * vcpus / 2, "hour, three brokers", _LIST)
