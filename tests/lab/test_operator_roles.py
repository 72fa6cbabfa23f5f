"""Runs each command under a role that has only its rows of docs/security.md, in a lab of its own and in this order.

Several commands go on after a refusal, so the emulator's log must have none either. This lab has nothing for
`artifacts mirror` and `restore --from-vault` to do, so tests/synth/test_permissions.py runs those under their roles.
"""

import json
import os
import re
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from functools import partial

import pika
import pytest
import yaml

from rabbitmq_ec2.cluster.lock import LOCK, Lock
from rabbitmq_ec2.lab.images.debian import OLD_DEBIAN
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.nodes import read_nodes
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import ExitCode
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.amqp_client import connected, consume, publish
from tests.lab.deployed import Lab, copy_project, wait_until_ready
from tests.lab.forwarding import forwarded
from tests.lab.migration.migrating import until
from tests.lab.support.brokers import AMQP, API, PORTS, broker_image, plain_brokers
from tests.lab.vpc_client import client_in_vpc
from tests.operator_roles import KEYS, assume_role

pytestmark = [pytest.mark.lab, pytest.mark.drill]

NAME = "roles"
SOURCE = 91
SOURCE_PORT = AMQP + PORTS * SOURCE + 1
ROUTER = "10.77.0.1"
COUNT = 100


class Operator:
    """Has a new role for each command."""

    def __init__(self, lab, project):
        self.lab, self.project = lab, project
        self.file = project / f"environments/{NAME}.yaml"

    @contextmanager
    def running(self, line, codes=(0,)):
        """Yields a function that reads the output, and then waits for the command's end."""
        role = f"operator-{time.time_ns()}"
        variables = {KEYS: " ".join(assume_role(self.lab.deployment, line, role)), "COLUMNS": "400"}
        place = [] if line.startswith("migrate") else ["--env", NAME]
        arguments = [sys.executable, "-um", "tests.operator_roles", *line.split(), *place]
        output, log = self.project.parent / f"{role}.log", self.lab.paths.logs / "daemon.log"
        before = len(log.read_text())

        print(f"\n{time.strftime('%T')} $ rabbitmq-ec2 {line}", flush=True)
        with output.open("w") as file:
            streams = {"stdin": subprocess.DEVNULL, "stdout": file, "stderr": file}
            process = subprocess.Popen(arguments, cwd=self.project, env=os.environ | variables, **streams)
        try:
            yield output.read_text
            process.wait(1200)
        finally:
            process.kill()
            process.wait()
            print(output.read_text(), flush=True)

        refusal = rf"{role}\S* is not authorized to perform: (\S+)|UnknownCallError: (.*)"
        assert {"".join(found) for found in re.findall(refusal, log.read_text()[before:])} == set()
        assert process.returncode in codes

    def run(self, line, codes=(0,)):
        with self.running(line, codes) as output:
            pass
        return output()

    def fault(self, *words):
        as_administrator(self.project, "lab", "fault", *words)

    def channel(self):
        return connected(self.lab.amqp_address()[0], self.lab.credentials())


def command(*words):
    return [sys.executable, "-m", "rabbitmq_ec2", *words, "--env", NAME]


def as_administrator(project, *words):
    subprocess.run(command(*words), cwd=project, check=True, timeout=900)


def write_environment(project):
    settings = yaml.safe_load((project / "environments/local.yaml").read_text())
    settings |= {"name": NAME, "cluster_name": f"rabbitmq-{NAME}", "aws_endpoint": "http://localhost:4691"}
    settings["access"]["egress"] = [{"cidr": f"{ROUTER}/32", "port": SOURCE_PORT}]
    (project / f"environments/{NAME}.yaml").write_text(yaml.safe_dump(settings))
    return load_environment(NAME, project / "environments")


@pytest.fixture(scope="module")
def operator(tmp_path_factory):
    project = copy_project(tmp_path_factory.mktemp(NAME) / "project")
    environment = write_environment(project)
    try:
        as_administrator(project, "deploy", "--yes")
        yield Operator(Lab(environment, LabPaths.of(environment), ""), project)
    finally:
        as_administrator(project, "destroy")


def test_a_role_without_the_commands_rows_is_refused(operator, monkeypatch):
    monkeypatch.setattr("tests.operator_roles.Row.names", lambda *_: False)
    with pytest.raises(AssertionError, match="secretsmanager:GetSecretValue"):
        operator.run("password")


def test_deploy_turns_off_client_ip_preservation_and_a_client_loses_nothing(operator):
    instances = [node.instance_id for node in read_nodes(operator.lab.deployment)]
    settings = yaml.safe_load(operator.file.read_text())
    settings["access"]["amqp"]["preserve_client_ip"] = False
    operator.file.write_text(yaml.safe_dump(settings))

    with client_in_vpc(operator.lab) as client:
        with client.publishing("across") as across:
            assert client.seen_as() == {client.address}
            operator.run("deploy --yes")
            with client.publishing("afterward") as afterward:
                until(lambda: len(afterward) >= COUNT, lambda: afterward)
                assert client.seen_as() == {client.address, operator.lab.amqp_address()[0]}

        for queue, confirmed in {"across": across, "afterward": afterward}.items():
            assert client.consume(queue, len(confirmed) + 1) == confirmed
            print(f"{queue}: each of {len(confirmed)} confirmed messages arrived once, over one connection")
    assert [node.instance_id for node in read_nodes(operator.lab.deployment)] == instances


@pytest.mark.parametrize(
    "line",
    [
        *("status", "logs --since 1m", "password", "password --user orders", "authority", "lock show"),
        *("draft-teams", "capacity --since 1h", "preflight", "plan", "image", "cdk diff --method template"),
        *("rebalance --yes", "verify", "loadtest --duration 5 --rate 100"),
        *("rotate orders --yes --revoke", "rotate administrator --yes --leaked", "rotate consul-gossip-key --yes"),
    ],
)
def test_a_command_that_needs_no_preparation(operator, line):
    operator.run(line)


def test_file_system(operator):
    before = operator.file.read_text()
    settings = yaml.safe_load(before)
    settings["efs"]["existing"] = {"file_system_id": operator.lab.deployment.parameter("file-system-id")}
    del settings["efs"]["throughput_guard"]
    operator.file.write_text(yaml.safe_dump(settings))
    try:
        operator.run("file-system", (ExitCode.OK, ExitCode.NOT_READY))
    finally:
        operator.file.write_text(before)


def test_backup_and_restore(operator):
    with operator.channel() as channel:
        publish(channel, "saved", COUNT)
    operator.run("backup create")
    operator.run("backup list")
    before_accident = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    broker_of(operator.lab.deployment).change("DELETE", "queues/%2F/saved", None)

    operator.run(f"restore --vhost / --queue saved --messages --at {before_accident} --yes")
    with operator.channel() as channel:
        assert consume(channel, "saved", COUNT + 1) == list(range(COUNT))


def test_dead_letters(operator):
    with operator.channel() as channel:
        publish(channel, "rejected", COUNT)
        for _ in range(COUNT):
            channel.basic_reject(channel.basic_get("rejected")[0].delivery_tag, requeue=False)
        until(lambda: channel.queue_declare("dead-letter", passive=True).method.message_count >= COUNT, str)

    operator.run("dead-letters list")
    operator.run("dead-letters show / --limit 1")
    shown = operator.run("dead-letters purge / --queue rejected --limit 10")
    options = shown.partition("; add ")[2].partition(" to delete")[0]
    operator.run(f"dead-letters purge / --queue rejected {options}")
    operator.run("dead-letters replay / --queue rejected --yes")
    with operator.channel() as channel:
        assert len(set(consume(channel, "rejected", COUNT))) == COUNT - 10


@contextmanager
def consuming(address, port, received):
    """The migration's only service. Yields a function that takes what has arrived."""
    parameters = pika.ConnectionParameters(address, port, "store", pika.PlainCredentials("till", "till"), heartbeat=0)
    with pika.BlockingConnection(parameters) as connection:
        channel = connection.channel()
        channel.basic_consume("sales", lambda *delivery: received.append(int(delivery[-1])), auto_ack=True)
        yield lambda: connection.process_data_events(0.2)


@pytest.mark.expects_crash(process="rabbit_shovel", reason="shutdown, ?restart|noproc", loops=True)
def test_migrate(operator, tmp_path):
    sheet, password, received = operator.project / "migration.yaml", tmp_path / "password", []
    password.touch(0o600)
    password.write_text("guest")

    with ExitStack() as stack:
        source = stack.enter_context(plain_brokers(broker_image(OLD_DEBIAN), tmp_path, 1, plugins=(), cluster=SOURCE))
        stack.enter_context(forwarded(SOURCE_PORT, out_of=operator.lab.paths.vpc_namespace))
        source.api("PUT", "vhosts/store", {})
        source.api("PUT", "users/till", {"password": "till", "tags": ""})
        source.api("PUT", "permissions/store/till", dict.fromkeys(("configure", "write", "read"), ".*"))
        with source.channel(vhost="store") as channel:
            channel.queue_declare("sales", durable=True)

        with consuming("127.0.0.1", SOURCE_PORT, received):
            operator.run(
                f"migrate init --management http://127.0.0.1:{source.port(API)} --amqp amqp://{ROUTER}:{SOURCE_PORT} "
                f"--user guest --password-file {password} --target-env {NAME} --minutes 0.2"
            )
            draft = yaml.safe_load(sheet.read_text()) | {"longest_delay_hours": 0, "settle_seconds": 1}
            draft["services"]["till"] |= {"owner": "store", "idempotent": True}
            sheet.write_text(json.dumps(draft))
            for line in ("plugins on", "topology --yes", "plan", "federate on", "federate off", "abort"):
                operator.run(f"migrate {line}")
            operator.run("migrate preflight", (ExitCode.OK, ExitCode.UNKNOWN))

        with source.channel(vhost="store") as channel:
            publish(channel, "sales", COUNT)
        with ExitStack() as service:
            with operator.running("migrate run --yes") as output:
                until(lambda: "till (" in output(), output)
                take = service.enter_context(consuming(*operator.lab.amqp_address(), received))
                until(lambda: take() or len(received) >= COUNT, output)
            for line in ("status", "shovel on", "plugins off", "verify"):
                operator.run(f"migrate {line}")
            take()

    assert sorted(received) == list(range(COUNT))


def test_lock_break(operator):
    node = read_nodes(operator.lab.deployment)[0]
    table = NodeTable(operator.lab.deployment)
    table.put(LOCK, asdict(Lock(node.name, "i-00000000000000000", datetime.now(UTC).isoformat(), "test")))
    assert "the maintenance lock is free\n" in operator.run("lock break --force --yes")
    assert table.get(LOCK) is None


def test_node_release_and_rebuild(operator):
    lost = wait_until_ready(operator.lab, lambda _: True)[0]
    operator.fault("power-cut", "--replace-after=30", lost.name)
    operator.fault("empty", lost.name)
    operator.run(f"node release {lost.name} --i-know-instance-is-dead {lost.instance_id}")

    until(lambda: read_nodes(operator.lab.deployment)[0].has_failed, lambda: read_nodes(operator.lab.deployment))
    assert "is a member again" in operator.run(f"node rebuild {lost.name} --yes")


def test_node_terminate_and_roll(operator):
    status = partial(subprocess.run, command("status"), cwd=operator.project, capture_output=True, check=False)
    until(lambda: status().returncode == ExitCode.OK, status)

    _, second, third = read_nodes(operator.lab.deployment)
    operator.run(f"node terminate {second.name} --yes")
    since = (third.launched_at + timedelta(seconds=1)).isoformat()
    assert f"replaced: {third.name};" in operator.run(f"roll --yes --since {since}")


@pytest.mark.parametrize(
    "line", ["loadtest --from-vpc --duration 5 --rate 100", "drill roll", "cdk destroy --all --force"]
)
def test_a_command_that_takes_minutes(operator, line):
    operator.run(line)
