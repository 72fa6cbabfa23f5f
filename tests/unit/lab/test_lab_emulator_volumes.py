"""EBS in the emulator: attachment states, modifications, CloudFormation and permissions."""

import json
import time
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from boto3 import Session
from botocore.exceptions import ClientError
from moto.core.utils import utcnow

from rabbitmq_ec2.lab.emulator.ec2 import volume_changes
from tests.unit.lab.emulated_aws import REGION, EmulatedAws
from tests.unit.lab.resources import NETWORK, volume
from tests.unit.lab.test_lab_emulator_instances import stack
from tests.unit.lab.test_lab_refusals import assert_rolled_back, refused


class Account:
    """Two running instances and a volume."""

    def __init__(self, aws: EmulatedAws) -> None:
        self.aws, resources = aws, stack()
        aws.deploy("hosts", {**NETWORK, **resources, "Other": stack(Tags=[])["Machine"]})
        self.instance, self.other = (aws.physical_ids("hosts")[name] for name in ("Machine", "Other"))
        aws.emulator.powered_on(self.instance)
        aws.emulator.powered_on(self.other)
        self.id = self.create("data")

    def create(self, name: str, **properties: Any) -> str:
        self.aws.deploy(name, {"Data": volume(**properties)})
        return self.aws.physical_ids(name)["Data"]

    def attach(self, **changes: str) -> None:
        self.aws.ec2.attach_volume(**{"VolumeId": self.id, "InstanceId": self.instance, "Device": "/dev/sdf"} | changes)

    def move(self, state: str) -> None:
        self.aws.emulator.move_attachment(self.aws.emulator.data_volumes()[0], state)

    def described(self) -> Any:
        return self.aws.ec2.describe_volumes(VolumeIds=[self.id])["Volumes"][0]

    def states(self) -> list[str]:
        found = self.described()
        return [found["State"], *(attachment["State"] for attachment in found["Attachments"])]

    def modify(self, **values: int) -> Any:
        return self.aws.ec2.modify_volume(VolumeId=self.id, **values)["VolumeModification"]


@pytest.fixture
def account(aws: EmulatedAws) -> Account:
    return Account(aws)


@pytest.fixture
def wait(aws: EmulatedAws, monkeypatch: pytest.MonkeyPatch) -> Any:
    def until(**ahead: float) -> None:
        with monkeypatch.context() as patch:
            patch.setattr(volume_changes, "utcnow", lambda: utcnow() + timedelta(**ahead))
            aws.emulator.advance()

    return until


def test_a_volume_is_exclusive_from_the_call_until_its_device_is_gone(account: Account) -> None:
    account.attach()
    for state in ("attaching", "attached", "detaching", "busy"):
        if state == "detaching":
            account.aws.ec2.detach_volume(VolumeId=account.id, InstanceId=account.instance)
        elif state != "attaching":
            account.move(state)
        assert account.states() == ["in-use", state]
        with refused("volume-in-use", volume=account.id):
            account.attach(InstanceId=account.other)
    account.move("detached")
    assert account.states() == ["available"]
    account.attach()


def test_a_device_that_comes_late_does_not_undo_a_detachment(account: Account) -> None:
    account.attach()
    (seen,) = account.aws.emulator.data_volumes()
    account.aws.ec2.detach_volume(VolumeId=account.id)
    account.aws.emulator.move_attachment(seen, "attached")
    assert account.states() == ["in-use", "detaching"]


def test_termination_detaches_a_volume_later_and_keeps_it(account: Account) -> None:
    account.attach()
    account.move("attached")
    account.aws.ec2.terminate_instances(InstanceIds=[account.instance])
    assert account.states() == ["in-use", "attached"]
    account.aws.emulator.powered_off(account.instance)
    assert account.states() == ["in-use", "detaching"]
    account.move("detached")
    with refused("instance-not-running", instance=account.instance):
        account.attach()
    account.attach(InstanceId=account.other)


def test_wrong_attachments_and_detachments_are_refused(account: Account) -> None:
    far = account.create("far", AvailabilityZone="eu-west-1a")
    with refused("volume-zone", volume=far, instance=account.instance):
        account.attach(VolumeId=far)
    with refused("volume-available", volume=account.id):
        account.aws.ec2.detach_volume(VolumeId=account.id)
    account.attach()
    with refused("device-name-taken", device="/dev/sdf"):
        account.attach(VolumeId=account.create("second"))
    with refused("attached-elsewhere", volume=account.id, instance=account.other):
        account.aws.ec2.detach_volume(VolumeId=account.id, InstanceId=account.other)


def test_a_modification_takes_effect_while_it_optimizes(account: Account, wait: Any) -> None:
    def latest() -> tuple[str, int, int]:
        (found,) = account.aws.ec2.describe_volumes_modifications(VolumeIds=[account.id])["VolumesModifications"]
        return found["ModificationState"], found["TargetSize"], account.described()["Size"]

    with refused("never-modified", volume=account.id):
        latest()
    assert account.modify(Size=20, Iops=4000)["OriginalSize"] == 10
    assert latest() == ("modifying", 20, 10)
    wait(seconds=3)
    assert latest() == ("optimizing", 20, 20)
    with refused("modification-under-way", volume=account.id, state="OPTIMIZING"):
        account.modify(Size=30)
    wait(seconds=60)
    account.modify(Throughput=1000)
    wait(seconds=60)
    assert latest() == ("completed", 20, 20)
    assert (account.described()["Iops"], account.described()["Throughput"]) == (4000, 1000)


def test_a_volume_takes_four_modifications_a_day(account: Account, wait: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    for size in (11, 12, 13, 14):
        account.modify(Size=size)
        wait(seconds=60)
    with refused("modification-rate"):
        account.modify(Size=15)
    monkeypatch.setattr(volume_changes, "utcnow", lambda: utcnow() + timedelta(hours=24))
    account.modify(Size=15)


def test_gp3s_limits_hold(account: Account) -> None:
    with refused("volume-shrinks"):
        account.modify(Size=9)
    with refused("iops-ratio", ratio=600):
        account.modify(Iops=6000)
    with refused("throughput-ratio", ratio=0.3):
        account.modify(Throughput=900)
    with refused("gp3-range", name="iops", value=2999, least=3000, most=80_000):
        account.modify(Iops=2999)
    account.aws.deploy("fast", {"Data": volume(Iops=6000)})
    assert_rolled_back(account.aws, "fast", "iops-ratio", ratio=600)


def test_a_template_cannot_move_a_volume_or_retag_a_grown_one(account: Account, wait: Any) -> None:
    aws, tags = account.aws, [{"Key": "team", "Value": "a"}]
    aws.deploy("data", {"Data": volume(Tags=tags)})
    assert tags[0] in account.described()["Tags"]
    assert (account.described()["Encrypted"], account.described()["Iops"]) == (True, 3000)
    aws.deploy("data", {"Data": volume(Tags=tags, AvailabilityZone="eu-west-1a")})
    assert_rolled_back(aws, "data", "volume-property-fixed")
    account.modify(Size=20)
    wait(seconds=60)
    aws.deploy("data", {"Data": volume()})
    assert_rolled_back(aws, "data", "volume-shrinks")


def test_a_stack_deletes_a_volume_unless_it_is_attached_or_retained(account: Account) -> None:
    aws = account.aws
    aws.deploy("kept", {"Data": volume() | {"DeletionPolicy": "Retain"}})
    kept, deleted = aws.physical_ids("kept")["Data"], account.create("deleted")
    account.attach()
    for name in ("data", "kept", "deleted"):
        aws.cloudformation.delete_stack(StackName=name)
    assert {s.name: s.status for s in aws.emulator.stacks() if s.name != "hosts"} == {"data": "DELETE_FAILED"}
    left = {found["VolumeId"] for found in aws.ec2.describe_volumes()["Volumes"]}
    assert left & {account.id, kept, deleted} == {account.id, kept}


def test_attaching_needs_permission_for_the_volume_the_instance_and_the_key(account: Account) -> None:
    aws, tags = account.aws, [{"Key": "Name", "Value": "client"}]
    keys = aws.emulator.credentials(account.instance)
    assert keys
    session = Session(keys.access_key_id, keys.secret_access_key, keys.token, region_name=REGION)
    ec2 = session.client("ec2", endpoint_url=f"http://localhost:{aws.port}")
    key = aws.kms.create_key()["KeyMetadata"]["Arn"]
    own = account.create("own", Tags=tags, KmsKeyId=key)

    def allow(action: str, condition: dict[str, Any]) -> None:
        statement = {"Effect": "Allow", "Action": action, "Resource": "*", "Condition": condition}
        policy = json.dumps({"Version": "2012-10-17", "Statement": [statement]})
        aws.iam.put_role_policy(RoleName="node", PolicyName=action[:3], PolicyDocument=policy)

    allow("ec2:AttachVolume", {"StringEquals": {"aws:ResourceTag/Name": "client"}})
    for volume_id, instance, denied in (
        (account.id, account.instance, f"volume/{account.id}"),
        (own, account.other, f"instance/{account.other}"),
        (own, account.instance, "kms:CreateGrant"),
    ):
        with pytest.raises(ClientError, match=f"UnauthorizedOperation.*{denied}"):
            ec2.attach_volume(VolumeId=volume_id, InstanceId=instance, Device="/dev/sdf")
    allow("kms:CreateGrant", {"Bool": {"kms:GrantIsForAWSResource": "true"}})
    assert ec2.attach_volume(VolumeId=own, InstanceId=account.instance, Device="/dev/sdf")["State"] == "attaching"


def test_written_bytes_reach_cloudwatch(aws: EmulatedAws) -> None:
    aws.emulator.watch(int(time.time() // 60) - 1, {}, {"vol-1": 4096})
    found = aws.cloudwatch.get_metric_statistics(
        Namespace="AWS/EBS", MetricName="VolumeWriteBytes", Dimensions=[{"Name": "VolumeId", "Value": "vol-1"}],
        StartTime=datetime.now(UTC) - timedelta(minutes=5), EndTime=datetime.now(UTC), Period=60, Statistics=["Sum"],
    )  # fmt: skip
    assert [point["Sum"] for point in found["Datapoints"]] == [4096]


def test_a_gp3_volume_from_the_api_has_the_baseline_performance(aws):
    made = aws.ec2.create_volume(AvailabilityZone=f"{REGION}a", Size=10, VolumeType="gp3")
    [found] = aws.ec2.describe_volumes(VolumeIds=[made["VolumeId"]])["Volumes"]
    assert (found["Iops"], found["Throughput"]) == (3000, 125)
