"""Who can read the backup buckets, and what happens when another account takes the name of one."""

import json
import socket
import subprocess
from datetime import timedelta
from pathlib import Path

import pytest
from boto3 import Session
from botocore.config import Config
from botocore.exceptions import ClientError
from moto.core.utils import utcnow
from moto.iam.aws_managed_policies import aws_managed_policies_data
from moto.sts.models import sts_backends
from typer.testing import CliRunner

from rabbitmq_ec2.lab.emulator import backup
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT, instance_credentials
from rabbitmq_ec2.operations.backup import commands
from rabbitmq_ec2.operations.backup.reader import open_catalog
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.backup import READER_TAG
from rabbitmq_ec2.settings.environment import Environment
from tests.releases import PROJECT
from tests.synth.synthesis import load, synthesise
from tests.synth.test_backup_storage import HOME, MIDNIGHT, STACK, Cluster
from tests.unit.lab.vaults import STRANGER, take_name

ARCHIVE = Path(PROJECT, "tests/unit/operations/backup/4caf491.zip").read_bytes()
UNRESTRICTED_RELEASE = "528d66da"
UNCHAINED_RELEASE = "6e23a86b"


@pytest.fixture(scope="module")
def retaining(tmp_path_factory):
    settings = json.loads(load("local").model_dump_json(by_alias=True))
    settings["efs"]["backups"] = settings["protection"]["retain_data"] = True
    return synthesise(Environment.model_validate(settings, strict=False), tmp_path_factory.mktemp("retaining"))


@pytest.fixture
def cluster(aws, retaining):
    return Cluster(aws, retaining)


def session(aws, name, statements, trust="{}", **options):
    arn = aws.iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust, **options)["Role"]["Arn"]
    document = json.dumps({"Version": "2012-10-17", "Statement": statements})
    aws.iam.put_role_policy(RoleName=name, PolicyName="all", PolicyDocument=document)
    keys = instance_credentials(HOME, arn, name)
    return Session(keys.access_key_id, keys.secret_access_key, keys.token, region_name=HOME)


def read_only(aws, **options):
    """What S3's part of the managed policy ReadOnlyAccess allows."""
    policy = json.loads(aws_managed_policies_data)["ReadOnlyAccess"]["Document"]["Statement"]
    actions = [action for statement in policy for action in statement["Action"] if action.startswith(("s3:", "sts:"))]
    return session(aws, "auditor", [{"Effect": "Allow", "Action": actions, "Resource": "*"}], **options)


def readable(aws, who, buckets):
    """For each version in the buckets and each current object, whether it can be downloaded."""
    s3, found = who.client("s3", endpoint_url=f"http://localhost:{aws.port}"), []
    for bucket in buckets:
        for version in s3.list_object_versions(Bucket=bucket)["Versions"]:
            for which in ({"VersionId": version["VersionId"]}, {})[: 1 + version["IsLatest"]]:
                try:
                    found.append(bool(s3.get_object(Bucket=bucket, Key=version["Key"], **which)["Body"].read()))
                except ClientError as error:
                    assert error.response["Error"]["Code"] == "AccessDenied"  # noqa: PT017
                    found.append(False)
    return found


def days_for(cluster, who, bucket):
    deployment = cluster.deployment
    deployment.aws._session = who
    return [one.time.day for one in open_catalog(deployment, [bucket]).newest_first()]


def released_storage(release):
    path = "tests/synth/snapshots/local/rabbitmq-local-storage.json"
    return json.loads(subprocess.check_output(["git", "show", f"{release}:{path}"], cwd=PROJECT))["Resources"]


def with_released_policies(synthesis):
    """The storage stack with the bucket policies of 0.12, which restrict no reader."""
    earlier = released_storage(UNRESTRICTED_RELEASE)
    released = {name: one for name, one in earlier.items() if "BucketPolicy" in one["Type"]}
    resources = synthesis.templates["storage"]["Resources"]
    assert released.keys() <= resources.keys()
    return resources | released


def test_an_upgrade_closes_all_three_buckets_to_read_only_access(aws, retaining):
    cluster = Cluster(aws, retaining, with_released_policies(retaining))
    cluster.save("messages/a", 1)
    cluster.save("messages/a", 2)
    assert aws.emulator.run_vault_jobs() == []
    assert cluster.fetch() == [2]
    auditor, buckets = read_only(aws), [cluster.bucket, cluster.staging, cluster.outputs["RestoreBucket"]]
    assert readable(aws, auditor, buckets) == [True] * 7

    cluster.deploy()
    assert readable(aws, auditor, buckets) == [False] * 7

    cluster.save("messages/a", 3)
    assert aws.emulator.run_vault_jobs() == []
    assert (cluster.days_in(cluster.bucket), cluster.fetch()) == ([3, 2, 1], [3])
    assert readable(aws, auditor, buckets) == [False] * 9


def test_a_retained_bucket_stays_closed_and_restorable_without_its_stack(aws, cluster):
    cluster.save("messages/a", 1)
    aws.cloudformation.delete_stack(StackName=STACK)
    aws.settle()
    assert STACK not in [stack.name for stack in aws.emulator.stacks()]

    assert readable(aws, read_only(aws), [cluster.bucket]) == [False, False]
    assert cluster.days_in(cluster.bucket) == [1]


def test_an_operator_with_the_earlier_permissions_is_told_each_step(aws, cluster):
    cluster.save("messages/a", 1)
    role = cluster.outputs["BackupReaderRoleArn"]
    statements = [{"Effect": "Allow", "Action": ["s3:ListBucketVersions", "s3:GetObjectVersion"], "Resource": "*"}]

    for action, resource, step in (
        ("s3:GetBucketPolicy", f"arn:aws:s3:::{cluster.bucket}", f"s3:GetBucketPolicy on {cluster.bucket}, and sts:"),
        ("sts:AssumeRole", role, f"sts:AssumeRole on {role}"),
    ):
        with pytest.raises(OperationError, match=step) as caught:
            days_for(cluster, session(aws, f"without-{action[:2]}", statements), cluster.bucket)
        assert caught.value.code == ExitCode.NOT_DEPLOYED
        statements.append({"Effect": "Allow", "Action": action, "Resource": resource})

    assert days_for(cluster, session(aws, "complete", statements), cluster.bucket) == [1]


CHAINED = {
    "sts:SetSourceIdentity": {"SourceIdentity": "alice"},
    "sts:TagSession": {"Tags": [{"Key": "pod", "Value": "restore"}], "TransitiveTagKeys": ["pod"]},
}


def federated(aws, name, actions, **attributes):
    """A session as an identity provider or EKS Pod Identity opens it."""
    trust = {"Statement": [{"Effect": "Allow", "Principal": {"AWS": ACCOUNT}, "Action": ["sts:AssumeRole", *CHAINED]}]}
    session(aws, name, [{"Effect": "Allow", "Action": actions, "Resource": "*"}], trust=json.dumps(trust))

    role = aws.iam.get_role(RoleName=name)["Role"]["Arn"]
    keys = aws.sts.assume_role(RoleArn=role, RoleSessionName=name, **attributes)["Credentials"]
    return Session(keys["AccessKeyId"], keys["SecretAccessKey"], keys["SessionToken"], region_name=HOME)


@pytest.mark.parametrize("action", CHAINED)
def test_an_upgrade_lets_an_administrator_with_a_source_identity_or_transitive_tags_read(aws, retaining, action):
    released = released_storage(UNCHAINED_RELEASE)["BackupReader"]
    cluster = Cluster(aws, retaining, retaining.templates["storage"]["Resources"] | {"BackupReader": released})
    cluster.save("messages/a", 1)
    administrator = federated(aws, "administrator", "*", **CHAINED[action])
    with pytest.raises(OperationError, match=f"no resource-based policy allows the {action} action"):
        days_for(cluster, administrator, cluster.bucket)

    cluster.deploy()
    assert days_for(cluster, administrator, cluster.bucket) == [1]


@pytest.mark.parametrize("action", CHAINED)
def test_the_command_shows_why_sts_refused_the_reader_role(aws, cluster, action):
    cluster.save("messages/a", 1)
    who = federated(aws, "operator", ["s3:*", "sts:AssumeRole"], **CHAINED[action])

    with pytest.raises(OperationError, match=f"is not authorized to perform: {action} on resource"):
        days_for(cluster, who, cluster.bucket)


@pytest.mark.parametrize(("value", "is_reader"), [("rabbitmq-local", True), ("rabbitmq-other", False)])
def test_the_tag_lets_a_role_read_one_clusters_backups(aws, cluster, value, is_reader):
    cluster.save("messages/a", 1)
    tagged = read_only(aws, Tags=[{"Key": READER_TAG, "Value": value}])

    assert readable(aws, tagged, [cluster.bucket]) == [is_reader] * 2
    if is_reader:
        aws.iam.delete_role(RoleName=cluster.outputs["BackupReaderRoleArn"].rpartition("/")[2])
        assert days_for(cluster, tagged, cluster.bucket) == [1]


def test_without_a_route_to_sts_a_tagged_role_reads_and_another_is_told_why_not(aws, cluster):
    """As on a host in a VPC without a NAT gateway, whose endpoints do not include STS."""
    cluster.save("messages/a", 1)
    statements = [{"Effect": "Allow", "Action": ["s3:*", "sts:AssumeRole"], "Resource": "*"}]
    tagged = session(aws, "tagged", statements, Tags=[{"Key": READER_TAG, "Value": "rabbitmq-local"}])

    def days_without_sts(who):
        deployment = cluster.deployment
        deployment.aws._session = who
        deployment.aws.identity = who.client("sts", endpoint_url=nowhere, config=Config(retries={"max_attempts": 0}))
        return [one.time.day for one in open_catalog(deployment, [cluster.bucket]).newest_first()]

    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        nowhere = f"http://127.0.0.1:{closed.getsockname()[1]}"

        assert days_without_sts(tagged) == [1]
        with pytest.raises(OperationError, match=f"cannot reach AWS STS.*{READER_TAG}=rabbitmq-local"):
            days_without_sts(session(aws, "untagged", statements))


def test_a_restore_outlasts_the_reader_roles_session(aws, cluster):
    aws.s3.put_object(Bucket=cluster.bucket, Key="messages/a.zip", Body=ARCHIVE)
    [saved] = open_catalog(cluster.deployment, [cluster.bucket]).newest_first()

    expired = utcnow() - timedelta(seconds=1)
    sts_backends[ACCOUNT]["aws"].assumed_roles[-1].expiration = expired
    credentials = saved._s3._request_signer._credentials
    credentials._expiry_time -= timedelta(hours=1)

    assert sum(count for _, count, _ in saved.batches()) == sum(saved.manifest.counts.values()) > 0


def test_no_role_uses_a_bucket_of_another_account(synthesis):
    documents = [policy for role in synthesis.properties("AWS::IAM::Role") for policy in role.get("Policies", [])]
    documents += synthesis.properties("AWS::IAM::Policy")
    statements = [one for document in documents for one in document["PolicyDocument"]["Statement"]]
    grants = [one for one in statements if one["Effect"] == "Allow" and '"s3:' in json.dumps(one["Action"])]

    own = {"StringEquals": {"s3:ResourceAccount": {"Ref": "AWS::AccountId"}}}
    assert grants
    assert [one for one in grants if one.get("Condition") != own] == []


def test_a_strangers_objects_reach_neither_the_staging_bucket_nor_the_vault(aws, cluster):
    take_name(aws, cluster.bucket, {"messages/a.zip": ARCHIVE})
    assert "AccessDenied" in cluster.call(MIDNIGHT)
    assert cluster.days_in(cluster.staging) == []

    take_name(aws, cluster.staging, {"messages/a.zip": ARCHIVE})
    assert [job["State"] for job in backup.run_plans(HOME, MIDNIGHT, at_once=True)] == ["FAILED"]


def test_a_recovery_point_is_not_restored_into_a_strangers_bucket(aws, cluster):
    cluster.save("messages/a", 1)
    assert aws.emulator.run_vault_jobs() == []
    take_name(aws, cluster.outputs["RestoreBucket"], {"messages/a.zip": ARCHIVE})

    with pytest.raises(OperationError, match=f"does not belong to the account {ACCOUNT}"):
        cluster.fetch()
    assert backup.store(HOME, "RestoreJobs") == {}


def test_commands_use_another_accounts_bucket_only_if_its_owner_is_named(aws, cluster, monkeypatch):
    take_name(aws, cluster.bucket, {"messages/a.zip": ARCHIVE})
    monkeypatch.setattr(commands, "find_environment", lambda _: cluster.deployment.environment)

    def listing(*arguments):
        return CliRunner().invoke(commands.backup_commands, ["list", "--json", *arguments], catch_exceptions=False)

    source = ("--from", cluster.bucket)
    for arguments in ((), source, (*source, "--bucket-owner", "999999999999")):
        refused = listing(*arguments)
        assert (refused.exit_code, "does not belong" in refused.stderr) == (ExitCode.NOT_DEPLOYED, True)
    for arguments in (("--bucket-owner", STRANGER), (*source, "--bucket-owner", ""), (*source, "--bucket-owner", "1")):
        assert listing(*arguments).exit_code == ExitCode.BAD_INPUT

    [row] = json.loads(listing(*source, "--bucket-owner", STRANGER).stdout)["backups"]
    assert row["messages"] > 0

    with pytest.raises(ClientError, match="AccessDenied"):  # as in `artifacts mirror` and `loadtest`
        Deployment(cluster.deployment.environment).aws.s3.put_object(Bucket=cluster.bucket, Key="file")


def test_a_stack_whose_bucket_was_taken_can_be_deleted(aws, cluster):
    take_name(aws, cluster.bucket)
    aws.cloudformation.delete_stack(StackName=STACK)
    aws.settle()
    assert STACK not in [stack.name for stack in aws.emulator.stacks()]
