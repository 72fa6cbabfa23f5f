"""The templates of a cluster on EBS, and what they refuse in an AWS without hosts."""

import json

import aws_cdk as cdk
import pytest

from rabbitmq_ec2 import RabbitMqCluster
from rabbitmq_ec2.settings.alarm_names import alarm_kind
from rabbitmq_ec2.settings.ebs import Ebs
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from tests.synth.synthesis import PROJECT, load, synthesise
from tests.synth.test_construct import imported_vpc, new_stack, of_type, template_of, waits_for
from tests.synth.test_custom_resources import KINDS, ZONES, Account, as_released
from tests.synth.test_guidelines import apply_pack, lint
from tests.unit.docs.manual import anchors

CLUSTER = "rabbitmq-local"
ON_EBS = {"efs": None, "ebs": {"size_gib": 20, "backups": False}}
POINTER = "`rabbitmq-ec2 migrate` or `rabbitmq-ec2 restore`"


def test_nothing_of_efs_is_left(synthesised):
    text = json.dumps(synthesised("ebs").templates)
    assert [word for word in ("EFS", "elasticfilesystem", "FileSystem", "-efs-", ": 2049") if word in text] == []


def test_alarms_have_runbook_sections_and_preflight_knows_them(synthesised):
    alarms = {one["AlarmName"]: one for one in synthesised("ebs").properties("AWS::CloudWatch::Alarm")}
    names = {name.removeprefix("rabbitmq-production-") for name in alarms if "-ebs-" in name}
    assert names == {"ebs-write-time", "ebs-filling", "ebs-full", "ebs-modification"}
    assert names <= anchors(PROJECT / "docs/runbook.md")
    assert all(alarm_kind("rabbitmq-production", name) for name in alarms if "-ebs-" in name)


def test_new_settings_and_tags_change_no_volume_and_replace_no_node(synthesised, tmp_path):
    changes = {"ebs": Ebs(size_gib=200, iops=4000, throughput_mibps=250), "tags": {"new": "tag"}}
    before, after = synthesised("ebs"), synthesise(load("ebs").model_copy(update=changes), tmp_path)
    volumes = after.resources("AWS::EC2::Volume")
    assert volumes == before.resources("AWS::EC2::Volume")
    assert [one["DeletionPolicy"] for one in volumes.values()] == ["RetainExceptOnCreate"] * 3
    launched = [
        [t["LaunchTemplateData"] for t in one.properties("AWS::EC2::LaunchTemplate")] for one in (before, after)
    ]
    assert launched[0] == launched[1]
    wanted = "size_gib=200 max_size_gib=2000 iops=4000 throughput_mibps=250"
    for group in after.properties("AWS::AutoScaling::AutoScalingGroup"):
        assert {"Key": "rabbitmq-volume", "Value": wanted, "PropagateAtLaunch": False} in group["Tags"]


def test_a_vault_that_is_deleted_can_be_emptied_of_snapshots(tmp_path):
    environment = load("ebs")
    disposable = environment.protection.model_copy(update={"retain_data": False})
    policies = json.dumps(synthesise(environment.model_copy(update={"protection": disposable}), tmp_path).templates)
    assert '"backup:DeleteRecoveryPoint"' in policies
    assert f"arn:*:ec2:{environment.region}::snapshot/*" in policies


def test_the_construct_has_volumes_behind_the_check_of_the_kind():
    stack = new_stack()
    apply_pack(stack.node.root)
    cluster = RabbitMqCluster(stack, "Mq", vpc=imported_vpc(stack), ebs={"size_gib": cdk.Size.tebibytes(1)})
    template = template_of(stack)
    volumes = of_type(template, "EC2::Volume")
    assert [stack.resolve(one)["Ref"] for one in cluster.volume_ids] == list(volumes)
    assert "size_gib=1024" in json.dumps(template)
    assert not of_type(template, "EFS::FileSystem")
    for name in (*volumes, *of_type(template, "EC2::LaunchTemplate")):
        assert any("PlacementCheckStorageKind" in other for other in waits_for(template, name))
    assert lint(json.dumps(template)) == []
    assert "explicitStackTags" in str([one.data for part in cluster.node.find_all() for one in part.node.metadata])
    assert cluster.metric("VolumeUsed").metric_name == "VolumeUsed"
    with pytest.raises(ValueError, match="on EBS"):
        cluster.metric_efs_throughput()


def test_the_construct_refuses_both_kinds():
    stack = new_stack()
    with pytest.raises(EnvironmentErrors, match="together with ebs"):
        RabbitMqCluster(stack, "Mq", vpc=imported_vpc(stack), ebs={}, settings={"efs": {"throughput_mode": "elastic"}})


@pytest.fixture
def account(aws, tmp_path_factory):
    return Account(aws, tmp_path_factory)


def on_ebs(**ebs):
    return {"efs": None, "ebs": ON_EBS["ebs"] | ebs}


def volume(aws, zone, key, *, cluster=CLUSTER):
    tags = [{"Key": "rabbitmq-cluster", "Value": cluster}, {"Key": "rabbitmq-node", "Value": f"{cluster}-{zone}"}]
    return aws.ec2.create_volume(
        AvailabilityZone=zone,
        Size=20,
        VolumeType="gp3",
        TagSpecifications=[{"ResourceType": "volume", "Tags": tags}],
        **({"Encrypted": True, "KmsKeyId": key} if key else {}),
    )["VolumeId"]


def described(account):
    ids = account.parameter("volume-ids").split(",")
    return [account.aws.ec2.describe_volumes(VolumeIds=[one])["Volumes"][0] for one in ids]


@pytest.mark.parametrize(
    ("edit", "first", "then", "kinds"),
    [
        pytest.param((), {}, ON_EBS, KINDS[:2], id="efs without nodes"),
        pytest.param((), ON_EBS, {}, KINDS[:2], id="ebs without nodes"),
        pytest.param((), ON_EBS, {}, KINDS, id="ebs", marks=pytest.mark.drill),
        pytest.param((as_released,), {}, ON_EBS, KINDS, id="0.2", marks=pytest.mark.drill),
    ],
)
def test_the_kind_cannot_change(account, edit, first, then, kinds):
    assert account.deploy(*edit, kinds=kinds, **first) == ""
    events = account.aws.events(f"{CLUSTER}-storage")
    assert POINTER in account.deploy(**then)
    assert account.aws.events(f"{CLUSTER}-storage") == events
    assert account.deploy(*edit, kinds=kinds, tags={"new": "tag"}, **first) == ""


@pytest.mark.drill
def test_the_kind_can_change_while_there_is_no_storage(account):
    assert account.deploy(kinds=KINDS[:1], **ON_EBS) == ""
    assert account.deploy(kinds=KINDS[:2]) == ""


@pytest.mark.drill
def test_a_grown_volume_survives_updates_and_a_failed_one_is_replaced(account):
    assert account.deploy(**ON_EBS) == ""
    account.report("4.3.6")
    first, *others = described(account)
    assert (first["Size"], first["Iops"], first["Throughput"], first["Encrypted"]) == (20, 3000, 125, True)
    account.aws.ec2.modify_volume(VolumeId=first["VolumeId"], Size=40)
    assert account.deploy(**on_ebs(size_gib=30), tags={"new": "tag"}) == ""
    assert [one["Size"] for one in described(account)] == [40, 20, 20]

    other_key = account.aws.kms.create_key()["KeyMetadata"]["Arn"]
    wrong = {ZONES[0]: volume(account.aws, ZONES[0], other_key)}
    assert "not encrypted with the cluster's key" in account.deploy(**on_ebs(existing=wrong))
    new = {zone: volume(account.aws, zone, first["KmsKeyId"]) for zone in ZONES[:2]}
    assert "one volume per deployment" in account.deploy(**on_ebs(existing=new))
    assert "has 20 GiB, but must replicate" in account.deploy(**on_ebs(existing={ZONES[1]: new[ZONES[1]]}))
    assert account.deploy(**on_ebs(existing={ZONES[0]: new[ZONES[0]]})) == ""
    tagged = account.deploy(**on_ebs(existing={ZONES[0]: new[ZONES[0]]}), launch_tags={"CostCenter": "42"})
    assert "cannot safely retag a volume that ebs.existing has replaced" in tagged
    assert [one["VolumeId"] for one in described(account)] == [new[ZONES[0]], *(one["VolumeId"] for one in others)]


@pytest.mark.drill
def test_retained_volumes_are_adopted_with_their_key(account):
    assert account.deploy(**ON_EBS, protection={"retain_data": True}) == ""
    kept = described(account)
    account.destroy()
    account._deployed.clear()
    existing = {one["AvailabilityZone"]: one["VolumeId"] for one in kept}
    assert account.deploy(**on_ebs(existing=existing)) == ""
    assert account.parameter("volume-ids").split(",") == list(existing.values())
    [role] = [one["RoleName"] for one in account.aws.iam.list_roles()["Roles"] if "NodeRole" in one["RoleName"]]
    assert kept[0]["KmsKeyId"] in str(account.aws.iam.get_role_policy(RoleName=role, PolicyName="Volumes"))
    account.destroy()
    assert len(account.aws.ec2.describe_volumes(VolumeIds=list(existing.values()))["Volumes"]) == 3
