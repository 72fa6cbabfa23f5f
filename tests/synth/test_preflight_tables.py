"""What the preflight knows of the templates by heart, compared with them."""

from rabbitmq_ec2.operations.preflight.bootstrap import OLDEST_VERSION
from rabbitmq_ec2.operations.preflight.leftovers import NAMED
from rabbitmq_ec2.operations.preflight.machine import ROOT_DEVICE
from rabbitmq_ec2.settings.alarm_names import alarm_kind
from tests.synth.synthesis import Synthesis

COMPOSITE = "AWS::CloudWatch::CompositeAlarm"

ELSEWHERE = {"AWS::Route53::HostedZone", "AWS::Route53::RecordSet", "AWS::IAM::Policy", "AWS::Backup::BackupVault"}
"""Zone and records are looked for in preflight/zone.py; an inline policy's name is its role's affair; a vault's
name contains its stack's UUID, so no leftover has it."""


def _name_of(kind: str) -> str:
    """The property that names a resource: a composite alarm has an AlarmName like any other."""
    return f"{kind.rpartition('::')[2].removeprefix('Composite')}Name"


def test_preflight_looks_for_every_name_that_a_leftover_could_take(synthesis: Synthesis) -> None:
    named = {
        resource["Type"]
        for _, name, resource in synthesis.all_resources()
        if not name.startswith("BackupStagingFunction")  # it has the vault's name
        and resource.get("Properties", {}).keys() & {"Name", _name_of(resource["Type"])}
    }
    rotates = synthesis.environment.secrets.rotation_days is not None
    has_function = rotates or synthesis.environment.access.management.uses_cluster_ca
    assert named - ELSEWHERE == NAMED.keys() - (set() if has_function else {"AWS::Lambda::Function"})


def test_preflight_knows_this_clusters_alarms_from_anothers(synthesis: Synthesis) -> None:
    for alarm in (*synthesis.properties("AWS::CloudWatch::Alarm"), *synthesis.properties(COMPOSITE)):
        assert alarm_kind(synthesis.environment.cluster_name, alarm["AlarmName"])


def test_preflight_demands_the_bootstrap_version_that_the_stacks_demand(synthesis: Synthesis) -> None:
    properties = [artifact.get("properties", {}) for artifact in synthesis.manifest["artifacts"].values()]
    demanded = {
        found["requiresBootstrapStackVersion"] for found in properties if "requiresBootstrapStackVersion" in found
    }
    assert demanded == {OLDEST_VERSION}


def test_preflight_looks_for_the_root_device_that_the_launch_templates_describe(synthesis: Synthesis) -> None:
    for template in synthesis.properties("AWS::EC2::LaunchTemplate"):
        (volume,) = template["LaunchTemplateData"]["BlockDeviceMappings"]
        assert volume["DeviceName"] == ROOT_DEVICE
