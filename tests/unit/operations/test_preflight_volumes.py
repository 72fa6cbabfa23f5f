"""Preflight of a cluster on EBS. The storage stack makes the same checks of `ebs.existing`."""

import pytest

from tests.unit.lab.emulated_aws import REGION
from tests.unit.operations.preflight_world import IMAGE
from tests.unit.settings.environment_files import REMOVED

CLUSTER = "rabbitmq-production"
ZONES = [f"{REGION}{letter}" for letter in "abc"]


def volume(world, zone, cluster=CLUSTER, **changes):
    tags = [{"Key": "rabbitmq-cluster", "Value": cluster}, {"Key": "rabbitmq-node", "Value": f"{cluster}-{zone}"}]
    usual = {"AvailabilityZone": zone, "Size": 20, "VolumeType": "gp3", "Encrypted": True}
    tagged = [{"ResourceType": "volume", "Tags": tags}]
    return world.aws.ec2.create_volume(**usual | changes, TagSpecifications=tagged)["VolumeId"]


def found(world, subject="leftovers", **ebs):
    return [str(one) for one in world.report({"efs": REMOVED, "ebs": ebs}, subject).findings]


def test_retained_volumes_are_offered_until_they_are_adopted(world):
    volume(world, ZONES[0], "another")
    assert found(world) == []
    existing = {zone: volume(world, zone) for zone in ZONES}
    [note] = found(world)
    assert all(f"{zone}: {identifier}" in note for zone, identifier in existing.items())
    assert found(world, existing=existing) == []
    del existing[ZONES[0]]
    assert "all three zones or in none" in found(world, existing=existing)[0]


def test_volumes_of_two_deployments_are_dated_and_cannot_be_mixed(world):
    existing = {zone: volume(world, zone) for zone in ZONES}
    later = volume(world, ZONES[0], KmsKeyId=world.aws.kms.create_key()["KeyMetadata"]["Arn"])
    assert f"{later} in {ZONES[0]}, 20 GiB, created 20" in found(world)[0]
    assert "different KMS keys" in found(world, existing=existing | {ZONES[0]: later})[0]


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"AvailabilityZone": ZONES[1]}, "is in eu-west-1b, not eu-west-1a"),
        ({"cluster": "another"}, f"needs the tag rabbitmq-cluster={CLUSTER}, but has another"),
        ({"Encrypted": False}, "is not encrypted"),
        ({"VolumeType": "gp2"}, "is gp2, not gp3"),
    ],
)
def test_an_unsuitable_volume_is_refused(world, changes, reason):
    existing = {zone: volume(world, zone, **(changes if zone == ZONES[0] else {})) for zone in ZONES}
    [fault] = found(world, existing=existing)
    assert f"{existing[ZONES[0]]} {reason}" in fault


def test_a_missing_and_an_attached_volume_are_refused_together(world):
    existing = {zone: volume(world, zone) for zone in ZONES} | {ZONES[0]: "vol-0123456789abcdef0"}
    ec2, placement = world.aws.ec2, {"AvailabilityZone": ZONES[1]}
    started = ec2.run_instances(ImageId=IMAGE, InstanceType="m7i.large", MinCount=1, MaxCount=1, Placement=placement)
    instance = started["Instances"][0]["InstanceId"]
    ec2.attach_volume(VolumeId=existing[ZONES[1]], InstanceId=instance, Device="/dev/sdf")
    [fault] = found(world, existing=existing)
    assert "vol-0123456789abcdef0 does not exist" in fault
    assert f"is attached to {instance}" in fault


def test_the_quota_must_cover_the_ceiling(world):
    assert found(world, "quotas") == []
    [fault] = found(world, "quotas", max_size_gib=20 * 1024)
    assert "50 TiB of gp3 volumes are allowed" in fault


def test_the_entry_of_a_replaced_volume_is_completed_for_an_adoption(world):
    original = {zone: volume(world, zone) for zone in ZONES}
    replaced = {ZONES[1]: volume(world, ZONES[1])}

    said = " ".join(found(world, existing=replaced))

    assert all(f"{zone}: {identifier}" in said for zone, identifier in (original | replaced).items())
    assert original[ZONES[1]] not in said
