"""Any setting of a deployed environment may change, there and back. What AWS cannot do is said before it is asked.

Three environments differ in every setting. The templates of each are compared with those of each other one by the rule
that the lab refuses by, too (`stacks/updates.py`).
"""

import itertools
import json
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from rabbitmq_ec2.lab.emulator import efs
from rabbitmq_ec2.operations.plan.obstacles import obstacles
from rabbitmq_ec2.settings.environment import Environment
from tests.synth.emulated_cluster import bring_archives, without_hosts
from tests.synth.synthesis import Synthesis, Synthesiser, Template, load, synthesise
from tests.unit.lab.emulated_aws import EmulatedAws

CERTIFICATE = "arn:aws:acm:eu-west-1:123456789012:certificate/01234567-89ab-cdef-0123-456789abcdef"
POLICY = "arn:aws:iam::123456789012:policy/platform"
NETWORKS = ["10.77.0.0/16"]

SETTINGS: dict[str, dict[str, Any]] = {
    "local": {},
    "strict": {
        "tier": "staging",
        "availability_zones": ["eu-west-1c", "eu-west-1b", "eu-west-1a"],
        "vpc": {"create": {"cidr": "10.77.0.0/16", "nat_gateways": 3}, "endpoints": True},
        "instance": {"type": "m7i.xlarge", "root_volume_gib": 50, "user_data": "true"},
        "efs": {
            "throughput_mode": "provisioned",
            "provisioned_mibps": 32,
            "throughput_guard": {"ceiling_mibps": 64, "above_percent": 70, "minutes": 5},
            "backups": True,
        },
        "access": {
            "amqp": {"plain": False, "tls": True, "certificate_arn": CERTIFICATE, "allowed_cidrs": ["10.0.0.0/8"]},
            "management": {"certificate_arn": CERTIFICATE, "allowed_cidrs": ["10.0.0.0/8"]},
            "prometheus": {"allowed_cidrs": NETWORKS},
            "egress": [{"cidr": "10.1.0.0/16", "port": 5671}],
            "private_zone": {"zone_name": "internal.example.com"},
            "protocols": {"stream": True, "mqtt": True, "stomp": True},
        },
        "queues": {"max_length": 5000, "max_length_bytes": 1024**2, "delivery_limit": 5, "max_delayed_messages": 5000}
        | {"max_stream_bytes": 1024**2},
        "virtual_host_limits": {"max_queues": 50, "max_connections": 60, "max_bytes": 1024**3}
        | {"max_channels": 70, "max_consumers": 80, "max_retained_messages": 90, "max_retained_bytes": 1024**2},
        "alarms": {"recipients": ["on-call@example.com"], "max_queues": 1000},
        "broker": {
            "plugins": ["rabbitmq_shovel"],
            "plugin_parts": {"compatibility": False, "backup": False, "failover": False, "safeguards": False},
            "config": {"heartbeat": 30},
            "files": {"ssl_options.cacertfile": "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----"},
            "secret_arns": {"management.oauth_client_secret": "arn:aws:secretsmanager:eu-west-1:123456789012:secret:a"},
        },
        "virtual_hosts": {
            "billing": {
                "owner": "payments",
                "monitoring": {"queues": {"bills": {"max_depth": 9}}, "recipients": ["payments@example.com"]},
            }
        },
        "users": {"invoices": {"virtual_host": "billing"}},
        "backup": {
            "messages": False,
            "interval_minutes": 15,
            "retention_days": 30,
            "copy_vault_arn": "arn:aws:backup:eu-central-1:123456789012:backup-vault:copies",
        },
        "logs": {"retention_days": 30},
        "secrets": {},
        "messaging": {"roles": [], "longest_delay_days": 14, "replay_days": 14},
        "tags": {"cost centre": "a/b"},
        "protection": {"termination": True, "retain_data": True},
    },
    "mixed": {
        "vpc": {"create": {"cidr": "10.77.0.0/16", "nat_gateways": 1}, "endpoints": False},
        "efs": {"throughput_mode": "bursting", "backups": True},
        "access": {
            "amqp": {
                "plain": True,
                "tls": False,
                "allowed_cidrs": NETWORKS,
                "idle_timeout_seconds": 900,
                "deregistration_wait_seconds": 60,
                "preserve_client_ip": False,
                "allowed_security_groups": ["sg-0123456789abcdef0"],
            },
            "management": {"allowed_cidrs": NETWORKS, "allowed_security_groups": ["sg-0123456789abcdef0"]},
            "prometheus": {"allowed_security_groups": ["sg-0123456789abcdef0"]},
            "private_zone": {"zone_name": "other.example.com", "zone_id": "Z0123456789ABCDEFGHIJ"},
        },
        "messaging": {"roles": ["arn:aws:iam::123456789012:role/billing-*"]},
        "alarms": {"topic_arn": "arn:aws:sns:eu-west-1:123456789012:on-call"},
        "iam": {"managed_policy_arns": [POLICY], "permissions_boundary_arn": POLICY},
        "bootstrap_qualifier": "platform",
        "protection": {"termination": False, "retain_data": True},
    },
}

SAME = {
    "name",
    "cluster_name",
    "account",
    "region",
    "aws_endpoint",
    "vpc.create.cidr",
    "vpc.import",
    "efs.existing",
    "ebs",
    "kms_key_arn",
}
"""What says which cluster is meant, and where it lives."""

ELSEWHERE = {"versions"}
"""Changes nothing but the bundle and the launch templates."""


def environment(name: str) -> Environment:
    document = load("local").model_dump(mode="json", by_alias=True)
    return Environment.model_validate({**document, **SETTINGS[name]}, strict=False)


@pytest.fixture(scope="module")
def deployments(synthesised: Synthesiser, tmp_path_factory: pytest.TempPathFactory) -> dict[str, Synthesis]:
    made = {name: synthesise(environment(name), tmp_path_factory.mktemp(name)) for name in SETTINGS if name != "local"}
    return {"local": synthesised("local"), **made}


def stacks(synthesis: Synthesis) -> dict[str, Template]:
    return {synthesis.environment.stack_name(kind): template for kind, template in synthesis.templates.items()}


def leaves(value: Any, path: str = "") -> Iterator[tuple[str, str]]:
    if path in SAME | ELSEWHERE:
        return
    if isinstance(value, dict) and not path.startswith("broker.") and path not in ("tags", "virtual_hosts", "users"):
        for key, item in value.items():
            yield from leaves(item, f"{path}.{key}" if path else key)
    else:
        yield path, json.dumps(value)


def test_the_three_differ_in_every_setting() -> None:
    values: dict[str, set[str]] = {}
    for name in SETTINGS:
        for path, value in leaves(environment(name).model_dump(mode="json", by_alias=True)):
            values.setdefault(path, set()).add(value)
    sections = {path.rsplit(".", 1)[0] for path in values}
    assert [path for path, found in values.items() if len(found) == 1 and path not in sections] == []


@pytest.mark.parametrize(("before", "after"), list(itertools.permutations(SETTINGS, 2)))
def test_any_setting_may_change(deployments: dict[str, Synthesis], before: str, after: str) -> None:
    old, new = stacks(deployments[before]), stacks(deployments[after])
    if (before, after) == ("strict", "mixed"):  # to an existing topic: the stack that imports ours is deployed first
        assert "rabbitmq-local-messaging uses it" in obstacles(old, new, "eu-west-1")[0]
        old["rabbitmq-local-messaging"] = new["rabbitmq-local-messaging"]
    assert obstacles(old, new, "eu-west-1") == []


def test_the_lab_makes_every_change_and_leaves_nothing_of_it_behind(
    deployments: dict[str, Synthesis], aws: EmulatedAws, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(efs, "WAIT", timedelta(0))  # a day has passed
    counts = []
    for name in ("local", "strict", "local"):
        bring_archives(aws, deployments[name])
        for stack, template in stacks(deployments[name]).items():
            body = json.loads(json.dumps(template))
            without_hosts(body["Resources"])
            aws.deploy(stack, body["Resources"], **{key: body[key] for key in body if key != "Resources"})
            status = aws.cloudformation.describe_stacks(StackName=stack)["Stacks"][0]["StackStatus"]
            assert status in ("CREATE_COMPLETE", "UPDATE_COMPLETE"), aws.events(stack)[:9]
        listeners = aws.elbv2.describe_load_balancers()["LoadBalancers"]
        found = [aws.elbv2.describe_listeners(LoadBalancerArn=b["LoadBalancerArn"])["Listeners"] for b in listeners]
        ports = sorted(listener["Port"] for some in found for listener in some)
        counts.append((ports, len(aws.ec2.describe_addresses()["Addresses"])))
    plain, strict = ([80, 5671, 5672], 0), ([443, 5548, 5549, 5550, 5551, 5671, 8883, 61614], 3)
    assert counts == [plain, strict, plain]


def rewritten(templates: dict[str, Template], **words: str) -> dict[str, Template]:
    text = json.dumps(templates)
    for old, new in words.items():
        text = text.replace(old, new)
    found: dict[str, Template] = json.loads(text)
    return found


@pytest.mark.parametrize(
    ("words", "told"),
    [
        ({"10.77.0.0/16": "10.99.0.0/16"}, "CidrBlock changes from '10.77.0.0/16' to '10.99.0.0/16'"),
        (
            {"eu-west-1c": "eu-west-1d", "EuWest1c": "EuWest1d"},
            "AvailabilityZone changes from 'eu-west-1c' to 'eu-west-1d'",
        ),
    ],
)
def test_another_network_and_other_zones_are_told_by_the_stack_that_has_them(
    synthesised: Synthesiser, words: dict[str, str], told: str
) -> None:
    deployed = stacks(synthesised("local"))
    found = obstacles(deployed, rewritten(deployed, **words), "eu-west-1")
    assert any(told in line and line.endswith("uses it") for line in found)
    assert {line.split(":")[0] for line in found} == {"rabbitmq-local-network"}


def test_a_created_network_is_not_exchanged_for_an_imported_one(synthesised: Synthesiser, tmp_path: Path) -> None:
    subnets = {f"eu-west-1{zone}": f"subnet-0000000{number}" for number, zone in enumerate("abc")}
    vpc = {"import": {"id": "vpc-00000000", "cidr": "10.0.0.0/16", "subnets": subnets}}
    document = {**load("local").model_dump(mode="json", by_alias=True), "vpc": vpc}
    created = stacks(synthesised("local"))
    imported = stacks(synthesise(Environment.model_validate(document, strict=False), tmp_path))
    there, back = obstacles(created, imported, "eu-west-1"), obstacles(imported, created, "eu-west-1")
    assert any("would be deleted" in line for line in there)
    assert any("VpcId changes" in line for line in back)


def test_a_zone_is_not_created_beside_one_of_its_name(deployments: dict[str, Synthesis]) -> None:
    """`zone_id` taken out of the file."""
    created, existing = stacks(deployments["strict"]), stacks(deployments["mixed"])
    (told,) = obstacles(rewritten(existing, **{"other.example.com": "internal.example.com"}), created, "eu-west-1")
    assert told.endswith("the VPC has a zone internal.example.com., Z0123456789ABCDEFGHIJ")


def test_what_has_a_fixed_name_is_not_replaced(synthesised: Synthesiser) -> None:
    # Copies: other tests read these templates too.
    deployed, changed = (rewritten(stacks(synthesised("local"))) for _ in range(2))
    for template in (deployed, changed):
        properties = next(
            resource["Properties"]
            for resource in template["rabbitmq-local-cluster"]["Resources"].values()
            if resource["Type"] == "AWS::ElasticLoadBalancingV2::TargetGroup"
            and resource["Properties"]["Port"] == 15671
        )
        properties["Name"] = "management"
    properties["Protocol"] = "HTTP"
    (told, *_) = obstacles(deployed, changed, "eu-west-1")
    assert "Protocol changes from 'HTTPS' to 'HTTP'" in told
    assert "fixed name, 'management'" in told
