"""An environment file that names the organization's key, topic, security groups, policies and bootstrap stack."""

import json

import pytest

from rabbitmq_ec2.settings.fields import MAX_USER_DATA_BYTES
from rabbitmq_ec2.stacks.app import build
from tests.synth.synthesis import load, synthesise
from tests.synth.test_guidelines import apply_pack
from tests.unit.settings import environment_files
from tests.unit.settings.environment_files import REMOVED, assert_only, findings

KEY = "arn:aws:kms:eu-west-1:111122223333:key/11111111-2222-3333-4444-555555555555"
TOPIC = "arn:aws:sns:eu-west-1:111122223333:on-call"
POLICY, BOUNDARY = (f"arn:aws:iam::111122223333:policy/{name}" for name in ("agent", "boundary"))
GROUP = "sg-0123456789abcdef0"
CHANGES = {
    "kms_key_arn": KEY,
    "alarms": {"topic_arn": TOPIC},
    "access.amqp.allowed_cidrs": REMOVED,
    "access.amqp.allowed_security_groups": [GROUP],
    "iam": {"managed_policy_arns": [POLICY], "permissions_boundary_arn": BOUNDARY},
    "instance.user_data": "x" * MAX_USER_DATA_BYTES,
    "bootstrap_qualifier": "corp",
    "secrets": {"rotation_days": 30},
    "efs.throughput_guard": {"ceiling_mibps": 384},
    "messaging": {"roles": []},
}


@pytest.fixture(scope="module")
def customized(tmp_path_factory):
    """Production with every option, checked by cdk-nag, in one app with staging."""

    def prepare(app):
        apply_pack(app)
        build(app, load("staging"))

    directory = tmp_path_factory.mktemp("customized")
    return synthesise(environment_files.load(directory, "production", CHANGES), directory, prepare)


def test_another_environment_in_the_same_app_is_unaffected(customized, synthesised):
    alone = synthesised("staging")
    for kind, template in alone.templates.items():
        file = customized.directory / f"{alone.environment.stack_name(kind)}.template.json"
        assert json.loads(file.read_text()) == template
    for trace in (alone.environment.cluster_name, '"Value": "staging"'):
        assert trace not in json.dumps(customized.templates)


def test_the_key_encrypts_data_and_secrets_and_their_readers_may_use_it(customized):
    assert [kind for kind in customized.templates if customized.resources("AWS::KMS::Key", kind)] == ["messaging"]
    for kind in ("AWS::EFS::FileSystem", "AWS::SecretsManager::Secret"):
        assert {one["KmsKeyId"] for one in customized.properties(kind)} == {KEY}
    policies = customized.properties("AWS::IAM::Policy")
    roles = [
        json.dumps([role, [policy for policy in policies if {"Ref": name} in policy["Roles"]]])
        for name, role in customized.resources("AWS::IAM::Role").items()
    ]
    assert {KEY in role for role in roles if "GetSecretValue" in role} == {True}


def test_alarms_notify_the_topic_and_leave_its_policy_alone(customized):
    assert not customized.resources("AWS::SNS::Topic") | customized.resources("AWS::SNS::TopicPolicy")
    resources = [one.get("Properties", {}) for _, _, one in customized.all_resources()]
    assert {action for one in resources for action in one.get("AlarmActions", [])} == {TOPIC}


def test_only_the_security_group_reaches_amqp(customized):
    groups = customized.properties("AWS::EC2::SecurityGroup", "access")
    rules = [rule for group in groups for rule in group["SecurityGroupIngress"] if rule["ToPort"] == 5671]
    assert [rule.get("SourceSecurityGroupId") for rule in rules] == [GROUP]


def test_every_role_has_the_boundary_and_one_has_the_policy(customized):
    roles = customized.properties("AWS::IAM::Role")
    assert {role["PermissionsBoundary"] for role in roles} == {BOUNDARY}
    [holder] = [role for role in roles if POLICY in role.get("ManagedPolicyArns", [])]
    assert "ec2.amazonaws.com" in json.dumps(holder["AssumeRolePolicyDocument"])


def test_stacks_and_nodes_use_the_qualifier(customized):
    stacks = [one for name, one in customized.manifest["artifacts"].items() if "production" in name]
    for text in (json.dumps(stacks), json.dumps(customized.templates)):
        assert "cdk-corp-assets" in text
        assert "hnb659fds" not in text


def test_the_longest_user_data_fits_the_limit_of_ec2(customized):
    longest_arn = 150
    for template in customized.properties("AWS::EC2::LaunchTemplate"):
        _, parts = template["LaunchTemplateData"]["UserData"]["Fn::Base64"]["Fn::Join"]
        assert CHANGES["instance.user_data"] in parts[0]
        assert sum(len(part) if isinstance(part, str) else longest_arn for part in parts) < 16_384


@pytest.mark.parametrize(
    ("field", "value", "reason"),
    [
        ("kms_key_arn", KEY.replace("key/", "alias/"), "by alias"),
        ("kms_key_arn", KEY.replace("eu-west-1", "us-east-1"), "cluster's region"),
        ("alarms.topic_arn", TOPIC.replace("eu-west-1", "us-east-1"), "cluster's region"),
        ("alarms.topic_arn", f"{TOPIC}.fifo", "FIFO"),
        ("iam.permissions_boundary_arn", BOUNDARY.replace("1111", "9999"), "another account"),
        ("access.management.allowed_cidrs", [], "nobody could connect"),
        ("bootstrap_qualifier", "much-too-long", "1 to 10"),
        ("instance.user_data", "#cloud-config\npackages: [git]", "not read by cloud-init"),
        pytest.param("instance.user_data", "'" * 2000, "once quoted", id="long user-data"),
    ],
)
def test_a_wrong_value_is_refused(tmp_path, field, value, reason):
    assert_only(findings(tmp_path, "production", CHANGES | {field: value}), field, reason)
