"""As the emulated AWS judges: all calls of nodes and operators are permitted, and no permission is spare."""

import json
import logging
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from secrets import token_hex
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import pytest
from boto3 import Session
from botocore.exceptions import ClientError
from moto.iam.models import Role, iam_backends

from rabbitmq_ec2.cluster.aws import Aws
from rabbitmq_ec2.cluster.backup.state import RATE_TAG, REQUEST
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.configuration import LAUNCH, Artifact
from rabbitmq_ec2.cluster.lock import Lock, MaintenanceLock
from rabbitmq_ec2.cluster.migration_plugins import lend
from rabbitmq_ec2.cluster.node_table import ConditionFailed
from rabbitmq_ec2.constructs.bundle import describe
from rabbitmq_ec2.lab.emulator.emulator import Emulator
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT
from rabbitmq_ec2.loadtest.cloudwatch import _size
from rabbitmq_ec2.node.backup.take import setting
from rabbitmq_ec2.node.backup.upload import upload
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.drain.successor import Successor
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.lifecycle_hooks import Hook
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.tasks.publish_metrics import PublishMetrics
from rabbitmq_ec2.node.tasks.tag_volume import TagVolume
from rabbitmq_ec2.operations import artifacts
from rabbitmq_ec2.operations.backup.catalog import find_buckets
from rabbitmq_ec2.operations.backup.reader import open_catalog
from rabbitmq_ec2.operations.backup.vault import fetch_recovery_point
from rabbitmq_ec2.operations.capacity import cloudwatch
from rabbitmq_ec2.operations.clients import aws as operators_aws
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import Node, read_nodes
from rabbitmq_ec2.operations.clients.stacks import all_stacks
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.file_system import differences
from rabbitmq_ec2.operations.image import Images
from rabbitmq_ec2.operations.logs import Search, begin, read
from rabbitmq_ec2.operations.maintenance.repair import HeldLock, break_lock, order_rebuild
from rabbitmq_ec2.operations.maintenance.replace import end
from rabbitmq_ec2.operations.plan import run as planning
from rabbitmq_ec2.operations.preflight.run import SUBJECTS, preflight
from rabbitmq_ec2.operations.rotate.run import Rotations
from rabbitmq_ec2.operations.status.survey import read_alarms
from rabbitmq_ec2.replacement import observation
from rabbitmq_ec2.replacement.templates import Template, Templates
from rabbitmq_ec2.settings.efs import ExistingFileSystem
from rabbitmq_ec2.settings.environment import Environment
from tests.operator_roles import EVERY, OPERATIONS, assume_role, rows
from tests.releases import PROJECT
from tests.synth.emulated_cluster import deploy, granted, spare
from tests.synth.synthesis import Synthesiser, load
from tests.unit.lab.emulated_aws import REGION, EmulatedAws
from tests.unit.lab.vaults import add_point, take_name
from tests.unit.operations.plan.fake_broker import FakeBroker

Refusals = Callable[[Callable[[Any], object], Any], set[str]]


@pytest.fixture(scope="module")
def aws(synthesised: Synthesiser) -> EmulatedAws:
    """The whole deployment."""
    return deploy(synthesised("local"))


@pytest.fixture
def refusals(caplog: pytest.LogCaptureFixture) -> Refusals:
    """The actions that AWS refuses while something is done."""

    def refused(work: Callable[[Any], object], who: Any) -> set[str]:
        caplog.clear()
        with suppress(ClientError, ConditionFailed, OperationError, AssertionError):
            work(who)
        return set(re.findall(r"is not authorized to perform: (\S+)", caplog.text))

    caplog.set_level(logging.WARNING, "lab.emulator")
    return refused


# -- nodes -------------------------------------------------------------------------------------------------------------

SESSION_MANAGER = ("ssm:", "ssmmessages:")
"""Permissions of an agent that the lab's hosts do not have."""


class Impatient(Clock):
    """Every heartbeat is due."""

    passed = 0.0

    def monotonic(self) -> float:
        self.passed += 1000
        return self.passed


class Instance:
    """A node's own code, with what its instance is told by user-data and by the metadata service."""

    def __init__(self, emulator: Emulator, root: Path) -> None:
        metadata = emulator.metadata(emulator.machines()[0].id)
        assert metadata
        assert metadata.user_data
        assert metadata.role
        document = re.search(rb"<< 'END_OF_INSTANCE'\n(.*?)\nEND_OF_INSTANCE", metadata.user_data, re.DOTALL)
        assert document
        self.paths = Paths(root, root)
        self.paths.instance_file.parent.mkdir(parents=True)
        self.paths.instance_file.write_bytes(document[1])
        self.paths.cluster_file.write_text(json.dumps(asdict(describe(load("local")))))
        self.emulator, self.id = emulator, metadata.instance_id
        self.role: Role = iam_backends[ACCOUNT]["aws"].get_role(metadata.role)
        keys = metadata.credentials
        assert keys
        self.aws = Aws(REGION)
        self.aws._session = Session(keys.access_key_id, keys.secret_access_key, keys.token, region_name=REGION)

    @property
    def host(self) -> Host:
        """One that has not asked anything, nor completed a hook."""
        metadata: Any = SimpleNamespace(must=lambda name: self.id if name == "instance-id" else "10.0.0.1")
        return Host(self.paths, clock=Impatient(), metadata=metadata, aws=self.aws)

    def mount(self, **options: str) -> None:
        """What `mount -t efs` asks for, with the options of node/machine/mount.py."""
        told = self.host.instance
        how = {"file_system": told.file_system_id, "access_point": told.access_point_id}
        may, said = self.emulator.efs_rights(self.id, {**how, "tls": "yes", "iam": "yes", **options})
        assert may, said
        assert said == "ClientMount ClientWrite ClientRootAccess"


def abandon_upload(node):
    with suppress(EOFError), upload(node.aws.s3, node.host.instance.backup_bucket, "messages/x.zip", {}):
        raise EOFError


def tag_volume(node):
    node.paths.volume_tags.parent.mkdir(parents=True, exist_ok=True)
    node.paths.volume_tags.write_text('{"dropped": ""}')
    TagVolume(node.host)()


CALLS: Mapping[str, Callable[[Instance], object]] = {
    "autoscaling:CompleteLifecycleAction": lambda node: node.host.launch_hook.complete(),
    "autoscaling:DescribeAutoScalingGroups": lambda node: Successor(node.host).never_comes(),
    "autoscaling:RecordLifecycleActionHeartbeat": lambda node: node.host.launch_hook.heartbeat(),
    "autoscaling:SetInstanceHealth": lambda node: node.aws.autoscaling.set_instance_health(
        InstanceId=node.id, HealthStatus="Healthy"
    ),
    "cloudwatch:PutMetricData": lambda node: PublishMetrics(node.host)(),
    "cloudformation:SignalResource": lambda node: node.host.signals.success(),
    "dynamodb:DeleteItem": lambda node: node.host.table.delete("lock", condition="#holder = :me", values={"me": "me"}),
    "dynamodb:GetItem": lambda node: node.host.table.get("lock"),
    "dynamodb:PutItem": lambda node: node.host.table.put("lock", {"holder": "me"}),
    "dynamodb:UpdateItem": lambda node: node.host.table.update(
        "lock", put={"holder": "me"}, condition="attribute_exists(#holder)"
    ),
    "ec2:CreateTags": tag_volume,
    "ec2:DeleteTags": tag_volume,
    "ec2:DescribeInstances": lambda node: node.aws.ec2.describe_instances(),  # Consul's `retry_join` asks so, too
    "elasticloadbalancing:DescribeTargetHealth": lambda node: node.host.targets.missing(),
    "elasticloadbalancing:DeregisterTargets": lambda node: node.host.targets.deregister(),
    "elasticloadbalancing:RegisterTargets": lambda node: node.host.targets.register(),
    "logs:CreateLogStream": lambda node: node.aws.logs.create_log_stream(
        logGroupName=node.host.instance.log_group, logStreamName=token_hex(4)
    ),
    "logs:PutLogEvents": lambda node: node.aws.logs.put_log_events(
        logGroupName=node.host.instance.log_group, logStreamName="none", logEvents=[{"timestamp": 0, "message": "x"}]
    ),
    "s3:AbortMultipartUpload": abandon_upload,
    "s3:PutObject": abandon_upload,
    "s3:GetBucketTagging": lambda node: setting(node.host, RATE_TAG),
    "s3:GetObject": lambda node: node.aws.s3.get_object(
        Bucket=node.host.instance.bundle.bucket, Key=node.host.instance.bundle.key
    ),
    "s3:ListBucket": lambda node: node.aws.s3.get_object(Bucket=node.host.instance.artifact_bucket, Key="artifacts/x"),
    "secretsmanager:GetSecretValue": lambda node: logins.fetch(node.aws.secretsmanager, node.host.instance.secrets, {}),
    **{f"elasticfilesystem:Client{right}": Instance.mount for right in ("Mount", "Write", "RootAccess")},
}
"""Of each action a call that needs it."""


@pytest.fixture(scope="module")
def node(aws: EmulatedAws, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Instance]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AWS_ENDPOINT_URL", f"http://localhost:{aws.port}")
        node = Instance(aws.emulator, tmp_path_factory.mktemp("node"))
        bundle = node.host.instance.bundle
        aws.s3.put_object(Bucket=bundle.bucket, Key=bundle.key, Body=b"")
        yield node


def test_every_call_of_a_node_is_permitted_on_the_resource_that_it_names(node: Instance, refusals: Refusals) -> None:
    assert {action: refused for action, call in CALLS.items() if (refused := refusals(call, node))} == {}


def test_a_permission_taken_from_the_nodes_role_is_missed_by_a_call(node: Instance, refusals: Refusals) -> None:
    own = {action for action in granted(node.role) if not action.startswith(SESSION_MANAGER)}
    assert own == set(CALLS)
    assert spare(node.role, own, lambda action: refusals(CALLS[action], node)) == set()


def test_a_node_keeps_the_groups_tags_on_its_volume_and_can_tag_nothing_else(node, aws):
    root = [
        {"Name": f"attachment.{key}", "Values": [value]}
        for key, value in (("instance-id", node.id), ("device", "/dev/xvda"))
    ]
    [volume] = aws.ec2.describe_volumes(Filters=root)["Volumes"]
    aws.ec2.create_tags(Resources=[volume["VolumeId"]], Tags=[{"Key": "foreign", "Value": "kept"}])
    tag = {"ResourceId": node.host.node, "ResourceType": "auto-scaling-group", "Key": "cost", "PropagateAtLaunch": True}

    def tags():
        TagVolume(node.host)()
        [found] = aws.ec2.describe_volumes(VolumeIds=[volume["VolumeId"]])["Volumes"]
        return {one["Key"]: one["Value"] for one in found["Tags"]}

    before = tags()
    assert before.items() >= {**load("local").tags, "foreign": "kept", "rabbitmq-node": node.host.node}.items()
    for value in ("checkout", "payments"):
        aws.autoscaling.create_or_update_tags(Tags=[{**tag, "Value": value}])
        assert tags() == {**before, "cost": value}
    aws.autoscaling.delete_tags(Tags=[tag])
    assert tags() == before
    for other in (aws.ec2.create_volume(AvailabilityZone=f"{REGION}a", Size=1)["VolumeId"], node.id):
        with pytest.raises(ClientError, match="UnauthorizedOperation"):
            node.aws.ec2.create_tags(Resources=[other], Tags=[{"Key": "team", "Value": "x"}])


def test_a_node_can_neither_read_nor_delete_a_backup(node):
    where = {"Bucket": node.host.instance.backup_bucket, "Key": "messages/x.zip"}
    version = node.aws.s3.put_object(**where)["VersionId"]
    for call in (node.aws.s3.get_object, node.aws.s3.delete_object):
        for which in ({}, {"VersionId": version}):
            with pytest.raises(ClientError, match="AccessDenied"):
                call(**where, **which)


@pytest.mark.parametrize("option", [{"tls": "no"}, {"iam": "no"}, {"access_point": ""}])
def test_a_mount_without_tls_or_role_or_access_point_is_refused(node: Instance, option: dict[str, str]) -> None:
    with pytest.raises(AssertionError, match="not authorized to perform: elasticfilesystem:ClientMount"):
        node.mount(**option)


# -- operators ---------------------------------------------------------------------------------------------------------


def mirror_another(deployment: Deployment) -> None:
    """Put a file into the artifact bucket that it lacks."""
    another = Artifact("erlang", token_hex(4), "https://example.com/erlang.rpm")
    bucket = deployment.parameter("artifact-bucket")
    artifacts.mirror_file(deployment.aws.s3, bucket, another.key, another.url, None, lambda *_: None)


def rotate(deployment: Deployment) -> None:
    """All that the operator's side of a rotation does; no node has to answer."""
    rotations = Rotations(deployment, lambda _: None)
    rotation = rotations._rotation("monitoring")
    version = str(uuid4())  # a new one, whatever was refused before
    rotation.create(version)
    rotation.order(version)
    rotation.finish(version)
    order = rotations._orders.read()["monitoring"]
    rotations._orders.now_retired("monitoring", order)


def adopted(deployment: Deployment) -> Environment:
    """The environment as if it had found its file system."""
    existing = ExistingFileSystem(file_system_id=deployment.parameter("file-system-id"))
    environment = deployment.environment
    return environment.model_copy(update={"efs": environment.efs.model_copy(update={"existing": existing})})


def read_metric(deployment: Deployment) -> None:
    """One of those that both commands read."""
    wanted = {"efs": cloudwatch.metric("AWS/EFS", "MeteredIOBytes", "Sum", FileSystemId="fs-1")}
    cloudwatch.read_series(deployment, wanted, begin("1h"), datetime.now(UTC))


def request_and_abandon(deployment):
    node = read_nodes(deployment)[0]
    lock = MaintenanceLock(NodeTable(deployment), node.name, "i-1", Clock())
    lock.request_drain()
    lock.withdraw_request()
    Hook(deployment.aws, LAUNCH, node.name, "i-1", Clock()).complete()


def restore_from_vault(deployment):
    """Two recovery points, so that the second has to empty the bucket."""
    for year in (2001, 2002):
        fetch_recovery_point(deployment, datetime(year, 6, 1, tzinfo=UTC), None, lambda _: None)


def compare_and_explain(deployment):
    [group, *_] = deployment.aws.autoscaling.describe_auto_scaling_groups()["AutoScalingGroups"]
    template = Template.of(group)
    Templates(deployment.aws.ec2).differ(template, template._replace(version="$Latest"))
    observation._launch_failure(deployment.aws, group["AutoScalingGroupName"])


def find_backups(deployment):
    """The search reads tags only where an earlier deployment has left a bucket."""
    buckets = find_buckets(deployment, lambda _: None)
    deployment.aws.s3.get_bucket_tagging(Bucket=buckets[0])
    open_catalog(deployment, buckets).first_seen()


def read_password(user):
    return lambda deployment: deployment.credentials(user)


COMMANDS: Mapping[str, Sequence[Callable[[Deployment], object]]] = {
    EVERY: [read_nodes],
    "logs": [lambda deployment: read(deployment, Search(), begin("1m"))],
    "status": [read_alarms, read_password("administrator"), compare_and_explain],
    "password --user": [read_password("monitoring")],
    "roll": [lambda deployment: end(deployment, read_nodes(deployment)[0]), request_and_abandon],
    "rotate": [rotate],
    "loadtest": [_size],
    "capacity": [read_metric, lambda it: cloudwatch._stored(it, it.parameter("file-system-id"))],
    "node rebuild": [lambda deployment: order_rebuild(deployment, Node("node", "a", "i-1"))],
    "file-system": [lambda deployment: differences(adopted(deployment), deployment.aws.efs)],
    "backup create": [lambda deployment: NodeTable(deployment).put(REQUEST, {})],
    "migrate plugins": [read_password("administrator"), lambda deployment: lend(NodeTable(deployment), ())],
    "backup list": [find_backups],
    "restore --from-vault": [restore_from_vault],
    "lock break": [lambda deployment: break_lock(deployment, HeldLock(Lock("node", "i-1", ""), 0, ""))],
    "artifacts mirror": [mirror_another],
}
"""The AWS calls for which the first table in docs/security.md has rows. tests/lab runs the commands themselves."""


@pytest.fixture(scope="module")
def operator(aws: EmulatedAws, synthesised: Synthesiser) -> Callable[[str], Deployment]:
    """The way to AWS for somebody who has one command's rows and no more."""
    environment = synthesised("local").environment.model_copy(update={"aws_endpoint": f"http://localhost:{aws.port}"})
    known = Deployment(environment)
    aws.s3.put_object(Bucket=known.parameter("backup-bucket"), Key="messages/x.zip")
    for year in (2001, 2002):
        add_point(aws, datetime(year, 1, 1, tzinfo=UTC), ["messages/x.zip"], known.parameter("backup-vault"))

    clients = {}
    for command in (*COMMANDS, "preflight", "image", "plan", "deploy"):
        clients[command] = operators_aws.Aws(environment)
        clients[command]._session = Session(*assume_role(known, command, role_name(command)), region_name=REGION)
    return lambda command: Deployment(environment, clients[command])


def role_name(command):
    return command.replace(" ", "_")


def refused_in(command, operator, refusals):
    return {action for work in COMMANDS[command] for action in refusals(work, operator(command))}


def test_each_command_may_do_its_work_with_its_own_rows(operator, refusals):
    assert {name: refused for name in COMMANDS if (refused := refused_in(name, operator, refusals))} == {}


def test_preflight_can_make_every_check_with_its_rows(operator):
    deployment = operator("preflight")
    report = preflight(deployment.environment, deployment.aws, [one for one in SUBJECTS if one.needs_account])
    assert [finding.what for finding in report.findings if finding.severity == "unknown"] == []


def test_the_rows_of_preflight_have_every_call_in_its_source():
    """Many checks run only with certain settings."""
    source = "".join(path.read_text() for path in (PROJECT / "rabbitmq_ec2/operations/preflight").glob("*.py"))
    calls = {name.replace("_", "") for name in re.findall(r'[."]((?:describe|get|list)_\w+)[(",]', source)}
    granted = [row for row in rows() if row.commands == [EVERY] or row.names("preflight")]
    actions = {action.partition(":")[2].lower() for row in granted for action in row.actions}
    assert calls - actions == {"getcalleridentity", "getpaginator"}


def test_image_can_find_the_newest_with_its_rows(operator, refusals):
    assert refusals(lambda images: images.newest("arm64"), Images(operator("image").aws)) == set()


def test_a_plan_reads_all_that_it_needs_with_its_rows(operator, synthesised, refusals, monkeypatch):
    def requests_to(deployment):
        deployment.credentials("administrator")
        return FakeBroker().request

    monkeypatch.setattr(planning, "requests_to", requests_to)
    monkeypatch.setattr(planning, "ROUTE_SECONDS", 60)
    plans, assembly = [], synthesised("local").directory

    assert refusals(lambda it: plans.append(planning.Planner(it).plan(assembly)), operator("plan")) == set()
    assert [(plan.has_seen_broker, plan.stacks, plan.unseen) for plan in plans] == [(True, [], [])]


def test_deploy_needs_list_stacks_to_describe_all_stacks(operator, refusals):
    def refused(_):
        return refusals(all_stacks, operator("deploy").aws)

    assert refused(None) == set()
    assert spare(iam_backends[ACCOUNT]["aws"].get_role("deploy"), {"cloudformation:ListStacks"}, refused) == set()


def test_the_table_of_permissions_names_none_that_its_commands_do_not_need(operator, refusals):
    unneeded = {}
    for row in rows(OPERATIONS):
        if row.actions:
            command = next(name for name in row.commands if name in COMMANDS)
            role = iam_backends[ACCOUNT]["aws"].get_role(role_name(command))
            work = partial(refused_in, command, operator, refusals)
            unneeded |= dict.fromkeys(spare(role, set(row.actions), lambda _, work=work: work()), command)
    assert unneeded == {}


def test_a_node_uses_no_bucket_that_another_account_has_taken(node, aws):
    """This test is last, because it gives the buckets away."""
    instance = node.host.instance
    take_name(aws, instance.backup_bucket)
    take_name(aws, instance.artifact_bucket, {"artifacts/x": b"x"})

    for action in ("s3:PutObject", "s3:GetBucketTagging", "s3:ListBucket"):
        with pytest.raises(ClientError, match="AccessDenied"):
            CALLS[action](node)
