"""The construct's settings on their own, without its resources: types, units, versions and placeholders."""

import inspect
import subprocess
import sys
from typing import get_args, get_origin, get_type_hints

import aws_cdk as cdk
import pytest
from aws_cdk import aws_cloudwatch as cloudwatch
from constructs import Construct

from docs import construct_types
from rabbitmq_ec2 import ClusterSettings
from rabbitmq_ec2.constructs.cluster_settings import CheckedSettings
from rabbitmq_ec2.constructs.metric_options import MathExpressionOptions, MetricOptions
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from rabbitmq_ec2.settings.load import warnings
from tests.synth.synthesis import PROJECT
from tests.synth.test_construct import new_stack

SUBNETS = {f"eu-west-1{zone}": f"subnet-0000000{zone}" for zone in "abc"}
NETWORK = {
    "availability_zones": list(SUBNETS),
    "vpc": {"import": {"id": "vpc-00000000", "cidr": "10.0.0.0/16", "subnets": SUBNETS}},
}
GRAVITON = {"type": "m7g.large"}
CONSUL_1_22 = "fe25cecd8dd3552a8e5b0941cde1d79bb6004eac384aa45679dd1398f947201d"
CONSUL = "https://releases.hashicorp.com/consul/{version}/consul_{version}_linux_{arch}.zip"


def checked(**settings):
    return CheckedSettings(Construct(new_stack(), "Broker"), NETWORK, settings).environment


def only_finding(**settings):
    with pytest.raises(EnvironmentErrors) as raised:
        checked(**settings)
    [finding] = raised.value.findings
    return finding


def test_the_types_are_generated_from_the_settings_model():
    assert construct_types.FILE.read_text() == construct_types.source(), "run `make docs`"


@pytest.mark.parametrize(
    ("options", "metric"), [(MetricOptions, cloudwatch.Metric), (MathExpressionOptions, cloudwatch.MathExpression)]
)
def test_metric_options_are_those_of_the_cdk(options, metric):
    assert {"self", *options.__annotations__} == set(inspect.signature(metric.with_).parameters)


@pytest.mark.drill  # reads aws-cdk-lib: a minute without mypy's cache
def test_mypy_flags_misspellings_and_accepts_plain_dictionaries(tmp_path):
    lines = [
        "import aws_cdk as cdk, aws_cdk.aws_ec2 as ec2, aws_cdk.aws_ecs_patterns as patterns",
        "from rabbitmq_ec2 import RabbitMqCluster as Cluster",
        "def build(s: cdk.Stack, v: ec2.IVpc, web: patterns.ApplicationLoadBalancedFargateService) -> None:",
        ' b = Cluster(s, "B", vpc=v, settings={"backup": {"retention_days": cdk.Duration.days(9)}})',
        ' b.add_virtual_host("v", owner="o", policies={"p": {"pattern": "", "definition": {}, "apply-to": "all"}})',
        ' b.add_user("u", virtual_host="v").grant_connect(web)',
        ' Cluster(s, "B", vpc=v, users={"o": {"virtualhost": "/"}})  # wrong',
        ' Cluster(s, "B", vpc=v, settings={"efz": {}})  # wrong',
        ' Cluster(s, "B", vpc=v, settings={"backup": {"retention_days": cdk.Size.bytes(9)}})  # wrong',
        ' b.add_user("u", virtual_host="v", tags=["admin"])  # wrong',
        " b.metric_messages_ready(perod=3)  # wrong",
    ]
    (file := tmp_path / "typed_app.py").write_text("\n".join(lines))
    command = [sys.executable, "-m", "mypy", str(file)]
    printed = subprocess.run(command, cwd=PROJECT, capture_output=True, text=True).stdout
    flagged = {int(line.split(":")[1]) for line in printed.splitlines() if ": error:" in line}
    assert flagged == {number for number, line in enumerate(lines, 1) if line.endswith("# wrong")}, printed


def test_durations_and_sizes_take_the_unit_of_their_setting():
    found = checked(
        backup={"interval_minutes": cdk.Duration.hours(2), "retention_days": cdk.Duration.hours(72)},
        access={"amqp": {"deregistration_wait_seconds": cdk.Duration.minutes(1)}},
        instance={"root_volume_gib": cdk.Size.mebibytes(51_200)},
        efs={"provisioned_mibps": cdk.Size.gibibytes(1)},
    )
    assert (found.backup.interval_minutes, found.backup.retention_days) == (120, 3)
    assert found.access.amqp.deregistration_wait_seconds == 60
    assert (found.instance.root_volume_gib, found.efs.provisioned_mibps) == (50, 1024)


@pytest.mark.parametrize(
    ("key", "value", "reason"),
    [
        ("interval_minutes", cdk.Duration.seconds(330), "not a whole number of minutes"),
        ("interval_minutes", cdk.Size.bytes(5), "takes no Size"),
        ("messages", cdk.Duration.days(1), "takes no Duration"),
        ("retention_days", cdk.Duration.days(cdk.Token.as_number(cdk.Aws.NO_VALUE)), "must be known at synthesis"),
        ("retention_days", cdk.Duration.days(1), "below the minimum"),
    ],
)
def test_a_duration_or_size_that_does_not_fit_is_refused(key, value, reason):
    finding = only_finding(backup={key: value})
    assert (finding.field, reason in finding.what) == (f"backup.{key}", True)


def test_graviton_needs_one_value_and_the_error_shows_how_to_pass_it():
    remedy = only_finding(instance=GRAVITON).remedy
    assert "erlang-27.3.4.21-1.el9.aarch64.rpm" in remedy
    settings = eval(remedy.partition("settings=")[2].partition("}}}")[0].replace("...", "a" * 64) + "}}}")
    found = checked(instance=GRAVITON, **settings)
    erlang, consul = found.programs["erlang"], found.programs["consul"]
    assert (erlang.sha256, erlang.signing_key, warnings(found)) == ("a" * 64, None, {})
    assert consul.url.endswith("/consul_2.1.0_linux_arm64.zip")
    assert consul.sha256.startswith("eb34b815")


@pytest.mark.parametrize(
    ("instance", "source", "file"),
    [
        ({}, CONSUL, "consul_1.22.6_linux_amd64.zip"),
        (GRAVITON, CONSUL, "consul_1.22.6_linux_arm64.zip"),
        (GRAVITON, "https://example.com/{version}/{arch}.zip", "aarch64.zip"),
    ],
)
def test_arch_is_spelled_as_the_publisher_spells_it(instance, source, file):
    consul = {"version": "1.22.6", "source": source, "sha256": "b" * 64}
    assert checked(instance=instance, versions={"consul": consul}).programs["consul"].url.endswith(f"/{file}")


@pytest.mark.parametrize(
    "consul", [{"version": "1.22.7"}, {"source": "https://example.com/{version}.zip", "sha256": CONSUL_1_22}]
)
def test_a_construct_that_names_the_earlier_default_consul_or_its_checksum_keeps_it(consul):
    program = checked(versions={"consul": consul}).programs["consul"]
    assert (program.version, program.sha256) == ("1.22.7", CONSUL_1_22)


def test_another_version_or_source_inherits_no_checksum():
    finding = only_finding(versions={"consul": {"version": "1.22.6"}})
    assert (finding.field, "consul_1.22.6_SHA256SUMS" in finding.remedy) == ("versions.consul.sha256", True)
    for name in ("consul", "erlang"):
        assert "cannot be verified" in only_finding(versions={name: {"source": "https://example.com/{version}"}}).what
    assert checked(versions={"rabbitmq": {"version": "4.3.9"}}).programs["rabbitmq"].signing_key.name == "rabbitmq"


def with_placeholder(hint):
    """Every value of the type `hint` that has a placeholder in one place: a leaf, a list's item or a name."""
    origin, arguments = getattr(get_origin(hint), "__name__", ""), get_args(hint)
    if hasattr(hint, "__required_keys__"):
        hints = get_type_hints(hint)
        required = {key: next(with_placeholder(hints[key])) for key in hint.__required_keys__}
        for key, inner in hints.items():
            yield from ({**required, key: value} for value in with_placeholder(inner))
    elif origin == "Mapping":
        yield {"dummy-value-for-/name": "x"}
        yield from ({"name": value} for value in with_placeholder(arguments[1]))
    elif origin == "Sequence":
        yield from ([value] for value in with_placeholder(arguments[0]))
    elif origin in ("Union", "UnionType"):
        yield from with_placeholder(arguments[0])
    else:
        yield "dummy-value-for-/value"


def test_a_placeholder_in_any_setting_survives_and_blocks_the_deployment():
    cases = list(with_placeholder(ClusterSettings))
    assert len(cases) > 100
    stack = new_stack()
    for number, settings in enumerate(cases):
        scope = Construct(stack, f"Broker{number}")
        CheckedSettings(scope, NETWORK, settings)
        assert scope.node.try_find_child("PendingLookup"), settings


def test_a_placeholder_with_a_stand_in_hides_no_other_error_and_free_text_is_no_placeholder():
    assert only_finding(instance={"ami": "ami-1234"}, queus={}).field == "queus"
    scope = Construct(new_stack(), "Broker")
    CheckedSettings(scope, NETWORK, {"tags": {"project": "p-12345"}})
    assert scope.node.children == []
