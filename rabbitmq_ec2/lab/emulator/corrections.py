"""Small things in which moto differs from AWS: KMS, SSM, EBS and Route 53."""

import random
import string
from bisect import bisect_left
from typing import Any

from moto.core.parse import QueryParser
from moto.core.responses import ActionResult
from moto.ec2.models import ec2_backends
from moto.ec2.responses.elastic_block_store import ElasticBlockStore
from moto.kms.models import Key, KmsBackend, kms_backends
from moto.route53 import models as route53
from moto.route53.models import FakeZone, Route53Backend, route53_backends
from moto.secretsmanager.models import FakeSecret, SecretsManagerBackend
from moto.ssm.models import SimpleSystemManagerBackend
from moto.utilities.utils import get_partition

from rabbitmq_ec2.lab.emulator.ec2.shared_vpcs import is_shared
from rabbitmq_ec2.lab.emulator.overrides import adds, around, before, replaces
from rabbitmq_ec2.lab.emulator.refusals import Refused


@around(KmsBackend, "create_key")
def _create_key_with_tags(original: Any, *positional: Any, **named: Any) -> Any:
    """CloudFormation says Key and Value, KMS's own API TagKey and TagValue."""
    if tags := named.get("tags"):
        named["tags"] = [{f"Tag{key.removeprefix('Tag')}": value for key, value in tag.items()} for tag in tags]
    return original(*positional, **named)


def update_key(key: Key, properties: dict[str, Any]) -> None:
    """Apply a changed template's key policy. Other changes of a key are not emulated."""
    key.policy = properties["KeyPolicy"]


@around(SimpleSystemManagerBackend, "put_parameter")
def _put_parameter_with_tags(
    original: Any, self: SimpleSystemManagerBackend, *positional: Any, **arguments: Any
) -> Any:
    """CloudFormation's tags of a parameter are a map, the API's a list."""
    tags = arguments.get("tags")
    if isinstance(tags, dict):
        arguments["tags"] = [{"Key": key, "Value": value} for key, value in tags.items()]
    return original(self, *positional, **arguments)


@around(SecretsManagerBackend, "update_secret_version_stage")
def _current_is_what_is_read(original: Any, self: SecretsManagerBackend, **request: str) -> Any:
    """moto moves AWSCURRENT, and still answers with the version before to who names none."""
    moved = original(self, **request)
    secret = self.secrets[request["secret_id"]]
    if request["version_stage"] == "AWSCURRENT" and request["move_to_version_id"] and isinstance(secret, FakeSecret):
        secret.default_version_id = request["move_to_version_id"]
    return moved


@replaces(route53, "create_route53_zone_id")
def _zone_id(*_: Any, **__: Any) -> str:
    """AWS's all begin with a Z."""
    return "Z" + "".join(random.choice(string.ascii_uppercase + string.digits) for _ in range(20))  # noqa: S311


@adds(ElasticBlockStore, "get_ebs_default_kms_key_id")
def _key_of_volumes(self: ElasticBlockStore) -> ActionResult:
    """AWS's own key, by its alias, until somebody chooses another."""
    alias, chosen = "alias/aws/ebs", self.ec2_backend.default_kms_key_id
    keys = kms_backends[self.current_account][self.region]
    is_aws = not chosen or (keys.alias_exists(alias) and keys.describe_key(alias).arn == chosen)
    return ActionResult({"KmsKeyId": alias if is_aws else chosen})


@before(Route53Backend, "create_hosted_zone")
def _refuse_a_zone_that_conflicts(
    self: Route53Backend, name: str, *_: Any, vpcid: str | None = None, vpcregion: str | None = None, **__: Any
) -> None:
    """moto lets a VPC have two private zones of one name, and accepts another account's VPC."""
    if vpcid and vpcregion and is_shared(ec2_backends[self.account_id][vpcregion], vpcid):
        raise Refused("zone-in-shared-vpc", vpc=vpcid, region=vpcregion)

    for zone in self.zones.values():
        same = zone.name.rstrip(".") == name.rstrip(".")
        if vpcid and same and vpcid in [vpc.get("vpc_id") for vpc in zone.vpcs]:
            raise Refused("zone-conflict", vpc=vpcid, region=vpcregion, zone=zone.name)


@replaces(FakeZone, "create_from_cloudformation_json")
def _zone_of_its_vpc(cls: Any, /, name: str, cloudformation: Any, account: str, region: str, **_: Any) -> FakeZone:
    """moto forgets the VPCs: every zone is public."""
    (vpc,) = cloudformation["Properties"].get("VPCs") or [{}]
    backend = route53_backends[account][get_partition(region)]
    return backend.create_hosted_zone(name, bool(vpc), vpcid=vpc.get("VPCId"), vpcregion=vpc.get("VPCRegion"))


@replaces(QueryParser, "_gonna_recurse")
def _no_parameter_has_prefix(self: Any, query_params: Any, prefix: str) -> bool:
    """moto scans all parameters for each structure, so a PutMetricData of 600 values blocks the API for seconds."""
    if getattr(self, "lab_parameters", None) is not query_params:
        self.lab_parameters, self.lab_keys = query_params, sorted(query_params)
    at = bisect_left(self.lab_keys, prefix)
    return bool(prefix) and not (at < len(self.lab_keys) and self.lab_keys[at].startswith(prefix))
