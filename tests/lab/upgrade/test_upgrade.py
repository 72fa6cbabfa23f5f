"""`make test-upgrade`: a released cluster with data moves to the working tree, through the plain CDK CLI."""

import os
import re
import sys
import time
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime, timedelta
from functools import partial

import pika
import pytest

from rabbitmq_ec2.cluster.rabbitmq_versions import series
from rabbitmq_ec2.lab.control import ask
from rabbitmq_ec2.operations import logs
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.deployment import Credentials
from rabbitmq_ec2.operations.errors import ExitCode
from rabbitmq_ec2.operations.status.survey import survey
from rabbitmq_ec2.settings import lab_release
from tests.lab.amqp_client import connected, consume, publish
from tests.lab.deployed import wait_until_ready
from tests.lab.support.checkouts import deployed, templates, under_traffic
from tests.lab.terminal import Terminal
from tests.lab.upgrade import release_defects, team_data
from tests.lab.upgrade.unfinished_migration import allow_source, migration_under_way
from tests.releases import FIRST, ROLLING

pytestmark = [pytest.mark.lab, pytest.mark.drill]

NAME = "upgrade"
RELEASES = os.environ.get("RELEASE", "").split() or ROLLING
SWITCHES_QUEUES = "6e23a86b"
"""Release 0.13, the only one whose queues drop their head because they have a limit and an exchange."""
CANNOT_ROTATE_ON_4_4 = "6e23a86b"
MESSAGES = 200
DELAYS_SECONDS = range(5, 305, 5)
"""Due before, during and after the rolling update."""
APPLICATION = Credentials("shop", "a password for this test")
POLICY = {"pattern": "^orders$", "apply-to": "queues", "priority": 7, "definition": {"max-length": 4321}}
STATEFUL = (
    "AWS::DynamoDB::Table",
    "AWS::EFS::",
    "AWS::ElasticLoadBalancingV2::LoadBalancer",
    "AWS::KMS::Key",
    "AWS::Logs::LogGroup",
    "AWS::S3::Bucket",
    "AWS::SecretsManager::Secret",
    "AWS::SNS::Topic",
)


def application(lab):
    return connected(lab.amqp_address()[0], APPLICATION)


def store(lab):
    """A user, a policy and queued messages, once the load balancers have healthy targets."""
    deadline = time.monotonic() + 120
    while not has_healthy_targets(lab):
        assert time.monotonic() < deadline, "the load balancers have no healthy targets"
        time.sleep(1)
    broker = broker_of(lab.deployment)
    broker.change("PUT", "users/shop", {"password": APPLICATION.password, "tags": ""})
    broker.change("PUT", "permissions/%2F/shop", dict.fromkeys(("configure", "write", "read"), ".*"))
    broker.change("PUT", "policies/%2F/orders", POLICY)
    with application(lab) as channel:
        publish(channel, "orders", MESSAGES)


def has_healthy_targets(lab):
    states = {target["state"] for one in ask(lab.paths, "status")["instances"] for target in one["targets"]}
    return states - {"unused"} == {"healthy"}


def assert_stored(lab):
    policy = lab.broker().get("policies/%2F/orders")
    assert {key: policy[key] for key in POLICY} == POLICY
    with application(lab) as channel:
        assert consume(channel, "orders", MESSAGES) == list(range(MESSAGES))


def store_delayed(lab):
    with application(lab) as channel:
        channel.confirm_delivery()
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_declare("due", durable=True)
        channel.queue_bind("due", "later")
        for seconds in (*DELAYS_SECONDS, 86400):
            properties = pika.BasicProperties(delivery_mode=2, headers={"x-delay": seconds * 1000})
            channel.basic_publish("later", "", str(seconds).encode(), properties)


def assert_delayed(lab, stored_at):
    """All that were due have arrived, and the one for tomorrow still waits."""
    deadline = max(stored_at + max(DELAYS_SECONDS), time.monotonic()) + 120
    arrived = set()
    with application(lab) as channel:
        while arrived != set(DELAYS_SECONDS) or lab.broker().get("queues/%2F/amq.delayed.later").get("messages") != 1:
            assert time.monotonic() < deadline, arrived ^ set(DELAYS_SECONDS)
            arrived.update(consume(channel, "due", 1))


def assert_probe_was_quiet(lab):
    deadline = time.monotonic() + 120
    while [one.probe["state"] for one in survey(lab.deployment).current_health().values()] != ["passing"] * 3:
        assert time.monotonic() < deadline, "not all probes pass"
        time.sleep(3)
    lines = logs.read(lab.deployment, logs.Search(service="agent"), datetime.now(UTC) - timedelta(hours=1))
    assert lines
    assert [line.message for _, line in lines if "the probe is failing" in line.message] == []


def use_company_dns(lab):
    """From now on, the file system's name resolves to the first zone's mount target."""
    ec2 = lab.deployment.aws.ec2
    servers = {"Key": "domain-name-servers", "Values": ["10.77.250.53"]}
    options = ec2.create_dhcp_options(DhcpConfigurations=[servers])["DhcpOptions"]["DhcpOptionsId"]
    for vpc in ec2.describe_vpcs()["Vpcs"]:
        ec2.associate_dhcp_options(VpcId=vpc["VpcId"], DhcpOptionsId=options)


def latest_mounts(lab):
    """The zone of the mount target, by the zone of the node."""
    text = "".join(file.read_text(errors="replace") for file in lab.paths.logs.glob("*") if file.is_file())
    return dict(re.findall(r" in (\S+) reaches EFS through (\S+)", text))


def identities(lab):
    """What users and their stacks refer to: logical ids, stateful resources, exports and SSM parameters."""
    cloudformation = lab.deployment.aws.cloudformation

    def listed(operation, key, **arguments):
        return list(cloudformation.get_paginator(operation).paginate(**arguments).search(key))

    found = {("parameter", *item) for item in lab.deployment.parameters().items() if item[0] != "version"}
    found |= {("export", one["Name"], one["Value"]) for one in listed("list_exports", "Exports")}
    for stack in listed("describe_stacks", "Stacks[].StackName"):
        for one in listed("list_stack_resources", "StackResourceSummaries", StackName=stack):
            kind = one["ResourceType"]
            if kind == "AWS::EC2::LaunchTemplate":  # replaced on purpose: see RabbitNode
                continue
            is_stateful = kind.startswith(STATEFUL) and not kind.endswith("Policy")
            found.add((stack, one["LogicalResourceId"], one["PhysicalResourceId"] if is_stateful else kind))
    return found


def upgraded(identity, lab):
    """The management URL moves to HTTPS, unless the release's environment file asks for HTTP."""
    kind, name, value = identity
    if name == "management-url" and not lab.environment.access.management.plain:
        return kind, name, value.replace("http://", "https://")
    return identity


def logs_in(lab, credentials):
    login = pika.PlainCredentials(credentials.username, credentials.password)
    try:
        pika.BlockingConnection(pika.ConnectionParameters(*lab.amqp_address(), "shop", login)).close()
    except pika.exceptions.ProbableAuthenticationError:
        return False
    return True


@contextmanager
def open_rotation(checkouts):
    """The release rotates. Both logins work after the context, until the working tree revokes the old one.

    On RabbitMQ 4.4, release 0.13 cannot finish a rotation, so the working tree resumes it.
    """
    lab, rotate = checkouts.lab(), f"rotate orders --yes --env {checkouts.name}"
    version = checkouts.settings["versions"]["rabbitmq"]["version"]
    gets_stuck = checkouts.commit[:7] == CANNOT_ROTATE_ON_4_4[:7] and series(version) >= (4, 4)
    old = lab.credentials("orders")
    with Terminal(checkouts.old) as terminal:
        said = terminal.call(rotate, code=ExitCode.NOT_READY if gets_stuck else ExitCode.OK)
    assert ("password_hash" in said) == gets_stuck
    new = lab.credentials("orders")

    yield

    if gets_stuck:
        with Terminal(checkouts.new) as terminal:
            terminal.call(rotate)
        new = lab.credentials("orders")

    assert (logs_in(lab, old), logs_in(lab, new)) == (True, True)
    with Terminal(checkouts.new) as terminal:
        terminal.call(f"{rotate} --revoke")
    assert (logs_in(lab, old), logs_in(lab, new)) == (False, True)


@contextmanager
def deployed_and_used(release, directory):
    """The last two releases also have teams' data, and the last an open rotation and a migration under way.

    They are checked and finished after the context.
    """
    uses = []
    if release[:7] in [one[:7] for one in ROLLING[-2:]]:
        uses += [team_data.earlier_backup, team_data.own_dead_lettering, team_data.shared_outbox]
    if release[:7] == SWITCHES_QUEUES[:7]:
        uses += [team_data.switched_queue]
    if release[:7] == ROLLING[-1][:7]:
        uses += [open_rotation, partial(migration_under_way, directory=directory)]

    changes = [allow_source] if open_rotation in uses else []
    with deployed(release, directory, NAME, 4590, *changes) as checkouts, ExitStack() as stack:
        lab = checkouts.lab()
        wait_until_ready(lab, lambda _: has_healthy_targets(lab))
        for use in uses:
            stack.enter_context(use(checkouts))
        yield checkouts


@pytest.mark.expects_crash(process="rabbit_shovel_dyn_worker_sup", reason="shutdown, ?restart")
@pytest.mark.parametrize("release", RELEASES)
def test_a_release_rolls_to_the_working_tree_under_traffic_also_after_a_rollback(release, tmp_path):
    """The migration's shovel restarts when a drain closes its connection."""
    with deployed_and_used(release, tmp_path) as checkouts:
        lab = checkouts.lab()
        old_instances = {node.instance_id for node in wait_until_ready(lab, lambda _: True)}
        store(lab)
        store_delayed(lab)
        stored_at, before, administrator = time.monotonic(), identities(lab), lab.credentials()
        assert lab.deployment.parameter("file-system-id") in {value for kind, _, value in before if kind != "parameter"}

        use_company_dns(lab)
        old_templates, third = templates(lab), lab.environment.nodes[2].name
        with under_traffic(lab, "rolled-back"), checkouts.refusing(third):
            output = checkouts.deploy(checkouts.new, succeeds=False)
        assert f"{third}: identity: broken on purpose" in output
        assert checkouts.stack_status() == "UPDATE_ROLLBACK_COMPLETE"
        assert templates(lab) == old_templates
        assert "Rolling update initiated" not in output

        with under_traffic(lab, "traffic") as publisher:
            checkouts.deploy(checkouts.new)

        lab = checkouts.lab()
        assert not old_instances & {node.instance_id for node in wait_until_ready(lab, lambda _: True)}
        assert len(publisher.account.confirmed) > 500
        assert lab.credentials() == administrator
        assert latest_mounts(lab) == {zone: zone for zone in lab.environment.availability_zones}
        checkouts.run(checkouts.new, sys.executable, "-m", "rabbitmq_ec2", "backup", "create", "--env", NAME)
        assert_stored(lab)
        assert_delayed(lab, stored_at)
        assert {upgraded(one, lab) for one in before} - identities(lab) == set()
        assert_probe_was_quiet(lab)
        print(f"{len(publisher.account.confirmed)} confirmed, longest gap {publisher.account.longest_gap:.1f} s")


@pytest.mark.expects_crash(process="ra_server_sup", reason="shutdown_error reason: killed")
@pytest.mark.expects_crash(process="rabbit_channel|request process|cowboy_stream_h", reason="quorum_compat_overflow")
def test_a_hung_queue_and_a_virtual_host_that_an_import_broke_work_after_the_upgrade(tmp_path, monkeypatch):
    """Always on Debian's RabbitMQ 4.3, because 4.4 drops the delayed messages that make the queue hang."""
    monkeypatch.delenv(lab_release.VARIABLE, raising=False)
    with deployed(release_defects.RELEASE, tmp_path, NAME, 4590) as checkouts:
        lab = checkouts.lab()
        old = wait_until_ready(lab, lambda _: True)
        store(lab)
        release_defects.add_virtual_hosts(lab)
        release_defects.break_by_import(lab)
        release_defects.hang_queue(lab, old)

        with under_traffic(lab, "bystander"):
            checkouts.deploy(checkouts.new)

        lab = checkouts.lab()
        new = wait_until_ready(lab, lambda _: True)
        assert not {node.instance_id for node in old} & {node.instance_id for node in new}
        assert_stored(lab)
        release_defects.assert_hung_works(lab, new)
        release_defects.assert_imported_works(lab)


def test_the_first_release_is_stopped_and_its_data_adopted(tmp_path):
    """Its nodes have no TLS between them, so they cannot form a cluster with newer ones."""
    with deployed(FIRST, tmp_path, NAME, 4590) as checkouts:
        lab = checkouts.lab()
        store(lab)
        checkouts.settings["efs"]["existing"] = {"file_system_id": lab.deployment.parameter("file-system-id")}

        for node in lab.environment.nodes:  # else each waits for a replacement of the one before it
            hook = {"AutoScalingGroupName": node.name, "LifecycleHookName": "terminate"}
            lab.deployment.aws.autoscaling.delete_lifecycle_hook(**hook)
        checkouts.cdk(checkouts.old, "destroy", "--all", "--force")
        checkouts.save(checkouts.new)
        checkouts.deploy(checkouts.new)

        lab = checkouts.lab()
        wait_until_ready(lab, lambda _: has_healthy_targets(lab))
        assert_stored(lab)
