"""Runs the commands of docs/runbook.md as the page gives them, in the states that their alarms describe.

The tests run in order, and need the AWS CLI on the PATH.
"""

import re
import shlex
import shutil
import subprocess
import sys
from contextlib import ExitStack, contextmanager

import pika
import pytest

from messaging.errors import RejectedError
from messaging.pika_publisher import PikaPublisher
from rabbitmq_ec2.drills.faults.repairs import REPAIRS_OFF, REPAIRS_ON
from rabbitmq_ec2.drills.faults.service import BREAKAGES
from rabbitmq_ec2.drills.faults.zone_and_service_outages import HANG, MEMBER
from rabbitmq_ec2.lab.control import ask
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.operations.clients.aws import process_environment
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.nodes import read_nodes
from tests.lab.amqp_client import connected, consume, publish
from tests.lab.deployed import PROJECT, wait_until_ready
from tests.lab.monitoring.test_alarms import break_off_rotation, until
from tests.lab.support.checkouts import under_traffic
from tests.lab.test_messaging import Site, consuming
from tests.unit.docs.manual import code

pytestmark = [pytest.mark.lab, pytest.mark.drill, pytest.mark.usefixtures("redeployed_afterwards")]

ON_A_NODE, ELSEWHERE = ("sudo ", "consul "), ("rabbitmq-ec2 ", "aws ", "python -m messaging ")
COMMANDS = {
    line.partition("  #")[0].strip()
    for line in code(PROJECT / "docs/runbook.md")
    if line.startswith(ON_A_NODE + ELSEWHERE)
}
NOT_RUN = {"aws ssm start-session --target INSTANCE", "aws ec2 describe-volume-status --volume-ids VOLUME"}
"""The lab emulates neither Session Manager nor EC2's status checks of volumes."""

STOP_WORKER = """
Workers = gen_server:call(delayed_exchange_manager, all),
[sys:suspend(Pid) || {resource, _, _, <<"amq.delayed.later">>} := Pid <- Workers].
"""


class Operator:
    def __init__(self, lab):
        self.lab, self.has_run = lab, set()

    @property
    def hosts(self):
        return {node.name: self.lab.host(str(node.instance_id)) for node in read_nodes(self.lab.deployment)}

    def run(self, part, on=None, *, extra="", exits=(0,), **values):
        """Runs the one command that contains `part`, with `values` for its placeholders."""
        [command] = [command for command in COMMANDS if part in command]
        self.has_run.add(command)
        values = {"ENV": self.lab.environment.name, "CLUSTER": self.lab.environment.cluster_name, "VHOST": "/"} | values
        text = re.sub(r"\b[A-Z]{3,}\b", lambda word: values.get(word[0], word[0]), f"{command} {extra}")
        text = text.replace(" --url URL", "")  # as the page advises, because it has a password
        if command.startswith(ON_A_NODE):
            done = on.run(["bash", "-c", text.removeprefix("sudo ")], timeout=300, check=False)
        else:
            done = self.call(shlex.split(text.replace("rabbitmq-ec2 ", "python -m rabbitmq_ec2 ", 1)))
        print(f"$ {text}\n{done.stdout[-2000:]}{done.stderr[-2000:]}")
        assert done.returncode in exits
        return done.stdout + done.stderr

    def purge(self, part, **values):
        """Runs a dry run, and then adds the options that it prints."""
        options = re.search(r"--yes --limit \d+ --expect \w+", self.run(part, **values))[0]
        self.run(part, extra=options, **values)

    def call(self, words):
        variables = process_environment(self.lab.environment) | {"COLUMNS": "300"}
        variables["MESSAGING_AMQP_URL"] = self.lab.amqp_url()
        words = [sys.executable if word == "python" else word for word in words]
        return subprocess.run(words, cwd=PROJECT, env=variables, capture_output=True, text=True, timeout=900)

    def status(self):
        return self.run("rabbitmq-ec2 status", exits=(0, 1))

    def everywhere(self, expression):
        return {name: host.run(["rabbitmqctl", "eval", expression]).stdout for name, host in self.hosts.items()}

    @contextmanager
    def channel(self):
        with connected(self.lab.amqp_address()[0], self.lab.credentials()) as channel:
            yield channel


@pytest.fixture(scope="module")
def operator(lab):
    assert shutil.which("aws"), "the runbook's commands need the AWS CLI"
    return Operator(lab)


@pytest.fixture(autouse=True)
def ready_afterward(lab):
    yield
    wait_until_ready(lab, lambda _: True)


def test_the_commands_that_only_read(operator):
    name, host = next(iter(operator.hosts.items()))
    assert name in operator.status()
    assert "ready" in operator.run("logs NODE --since", NODE=name)
    assert "Server startup complete" in operator.run("logs NODE --service rabbitmq", NODE=name)
    assert "is ready" in operator.run("logs NODE --service boot", NODE=name)
    host.run(["sh", "-c", "mkdir /var/log/hog && fallocate --length 1G /var/log/hog/file"])
    assert "/var/log/hog" in operator.run("du -xh", host)
    host.run(["rm", "-r", "/var/log/hog"])
    with ExitStack() as leaked:
        for _ in range(20):
            leaked.enter_context(operator.channel())
        until(lambda: operator.run("list_connections user", host).count("administrator") >= 20)
    until(lambda: "no metrics" not in operator.run("capacity --since 1h", exits=(0, 4)))
    assert "MiB/s" in operator.run("capacity --since 1d")


def test_brokers_whose_health_checks_hang_are_seen_to_run(operator, lab):
    hosts = operator.hosts.values()
    operator.everywhere(HANG % 60)
    until(lambda: not any(node.is_ready for node in read_nodes(lab.deployment)))
    assert all("fully booted" in operator.run("check_running", host) for host in hosts)


def test_a_queue_without_a_leader_shows_its_members_and_returns_with_its_messages(operator):
    first, second, third = operator.hosts.values()
    with operator.channel() as channel:
        publish(channel, "orphan", 5)
    operator.everywhere(REPAIRS_OFF)
    for host in (first, second):
        host.run(["rabbitmqctl", "eval", f"ra:stop_server(quorum_queues, {MEMBER % 'orphan'})."])
    assert operator.run("quorum_status QUEUE", third, QUEUE="orphan").count("noproc") == 2
    operator.everywhere(REPAIRS_ON)
    until(lambda: "noproc" not in operator.run("quorum_status QUEUE", third, QUEUE="orphan"))
    assert "orphan" in operator.run("--grep QUEUE", QUEUE="orphan")
    assert "{ok,0}" in operator.run("retry_delayed", third, QUEUE="orphan")
    with operator.channel() as channel:
        assert consume(channel, "orphan", 5) == list(range(5))


def test_a_queue_whose_only_member_is_lost_is_deleted_and_declared_again(operator):
    with operator.channel() as channel:
        channel.queue_declare("single", durable=True, arguments={"x-quorum-initial-group-size": 1})
    operator.everywhere(f"ra:force_delete_server(quorum_queues, {MEMBER % 'single'}).")
    operator.run("delete_queue QUEUE", next(iter(operator.hosts.values())), QUEUE="single")
    with operator.channel() as channel:
        publish(channel, "single", 5)
        assert consume(channel, "single", 5) == list(range(5))


def test_a_missing_member_is_added(operator):
    (name, _), (_, other), _ = operator.hosts.items()
    with operator.channel() as channel:
        publish(channel, "short", 5)
    other.run(["rabbitmq-queues", "delete_member", "short", f"rabbit@{name}"])
    operator.run("queues grow", other, NODE=name)
    assert name in operator.run("quorum_status QUEUE", other, QUEUE="short")


def test_a_full_queue_accepts_messages_after_a_purge(operator):
    with operator.channel() as channel:
        channel.confirm_delivery()
        channel.queue_declare("full", durable=True, arguments={"x-max-length": 5, "x-overflow": "reject-publish"})
        with pytest.raises(pika.exceptions.NackError):
            [channel.basic_publish("", "full", b"x") for _ in range(20)]
    operator.run("purge_queue", next(iter(operator.hosts.values())), QUEUE="full")
    with operator.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish("", "full", b"x")
        assert channel.queue_declare("full", passive=True).method.message_count == 1


def test_held_messages_are_listed_replayed_and_purged(operator):
    with operator.channel() as channel:
        publish(channel, "rejecting", 3)
        for _ in range(3):
            channel.basic_reject(channel.basic_get("rejecting")[0].delivery_tag, requeue=False)
    until(lambda: "3 waiting" in operator.run("dead-letters list", exits=(0, 1)))
    assert "rejected" in operator.run("dead-letters show")
    operator.run("dead-letters replay")
    operator.purge("dead-letters purge")
    with operator.channel() as channel:
        depths = [channel.queue_declare(q, passive=True).method.message_count for q in ("rejecting", "dead-letter")]
    assert depths == [1, 0]


def test_a_restart_of_the_leader_replaces_a_stuck_worker(operator, lab):
    with operator.channel() as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        publish(channel, "due", 0)
        channel.queue_bind("due", "later")
    until(lambda: "[ok]\n" in operator.everywhere(STOP_WORKER).values())
    with operator.channel() as channel:
        channel.confirm_delivery()
        channel.basic_publish("later", "", b"7", pika.BasicProperties(headers={"x-delay": 100}))
    operator.run("--grep delayed_exchange")
    members = operator.run("quorum_status amq.delayed", next(iter(operator.hosts.values())), EXCHANGE="later")
    [leader] = re.findall(r"rabbit@(\S+) .* leader ", members)
    with under_traffic(lab, "beside-a-restart"):
        operator.run("restart rabbitmq-server", operator.hosts[leader])
    with operator.channel() as channel:
        assert consume(channel, "due", 1) == [7]


def test_a_drained_node_is_revived(operator, lab):
    host = next(iter(operator.hosts.values()))
    host.run(["rabbitmq-upgrade", "drain"], timeout=120)
    until(lambda: not all(node.is_ready for node in read_nodes(lab.deployment)))
    operator.run("revive", host)
    assert all(node.is_ready for node in wait_until_ready(lab, lambda _: True, 120))


def test_a_stopped_agent_and_a_consul_without_a_leader_are_started(operator, lab):
    (name, first), (_, second), (_, third) = operator.hosts.items()
    with under_traffic(lab, "beside-consul"):
        first.run(["systemctl", "stop", "rabbitmq-node-agent"])
        assert "Stopped" in operator.run("journalctl", first)
        operator.run("restart rabbitmq-node-agent", first)
        assert name in operator.run("logs NODE --service agent", NODE=name)
        for host in (first, second):
            host.run(["systemctl", "stop", "consul"])
        assert name in operator.run("consul members", third)
        operator.run("list-peers", third)
        for host in (first, second):
            operator.run("restart consul", host)
        until(lambda: "leader" in operator.run("list-peers", third, exits=(0, 1)))


def test_an_interrupted_rotation_is_resumed_and_a_backup_taken(operator, lab):
    break_off_rotation(lab, "monitoring")
    group = operator.run("get-function-configuration").strip().strip('"')
    assert lab.deployment.aws.logs.describe_log_groups(logGroupNamePrefix=group)["logGroups"]
    operator.run("rotate SECRET", SECRET="monitoring")
    operator.run("new secrets", exits=(0, 1))  # as grep does without a match
    operator.run("management certificate", exits=(0, 1))
    assert "interrupted" not in operator.status()
    assert "messages" in operator.run("backup create")


def test_the_administrators_narrowed_permissions_are_restored(operator, lab):
    host, username = next(iter(operator.hosts.values())), lab.credentials().username
    host.run(["rabbitmqctl", "set_permissions", username, "^$", "^$", "^$"])
    operator.run("set_permissions", host, USERNAME=username)
    with operator.channel() as channel:
        publish(channel, "permitted", 1)
        assert consume(channel, "permitted", 1) == [0]


def test_a_failing_probe_is_ended_by_a_restart_or_a_replacement_and_a_deployment_changes_nothing(operator, lab):
    name, old = next(iter(operator.hosts.items()))

    def break_dead_lettering():
        for expression in (REPAIRS_OFF, BREAKAGES["dead-lettering"].begin):
            old.run(["rabbitmqctl", "eval", expression])
        until(lambda: "dead-lettering" in operator.status())

    with under_traffic(lab, "beside-a-replacement"):
        break_dead_lettering()
        operator.run("restart rabbitmq-server", old)
        until(lambda: "dead-lettering" not in operator.status())
        wait_until_ready(lab, lambda _: True)
        break_dead_lettering()
        operator.run("node terminate", NODE=name)
        wait_until_ready(lab, lambda nodes: nodes[0].instance_id != old.spec.instance_id)
        until(lambda: "dead-lettering" not in operator.status())
        hosts = [host.spec.instance_id for host in operator.hosts.values()]
        operator.run("rabbitmq-ec2 deploy")
    assert [host.spec.instance_id for host in operator.hosts.values()] == hosts


def test_a_group_launches_again_and_a_failed_boot_is_repeated(operator, lab):
    name, old = next(iter(operator.hosts.items()))
    marker = str(Paths().marker)
    old.run(["sh", "-c", f"cp {marker} {marker}.good; echo broken > {marker}; sync"])
    lab.deployment.aws.autoscaling.suspend_processes(AutoScalingGroupName=name, ScalingProcesses=["Launch"])
    ask(lab.paths, "kill", instance_id=old.spec.instance_id, replace_after=0)
    assert "Activities" in operator.run("describe-scaling-activities", NODE=name)
    operator.run("resume-processes", NODE=name)
    until(lambda: "marker file is invalid" in operator.status())
    new = operator.hosts[name]
    new.run(["mv", f"{marker}.good", marker])
    operator.run("restart rabbitmq-node-boot", new)
    wait_until_ready(lab, lambda nodes: nodes[0].instance_id == new.spec.instance_id)


def test_an_applications_events_and_dead_letters_are_repaired(operator, lab):
    def reject(message, transaction):
        raise RejectedError("unknown customer")

    site, publisher = Site(lab), PikaPublisher([lab.amqp_url()])
    names = {"OUTBOX": f"{site.place.prefix}outbox", "QUEUE": site.place.dead}

    def depth(queue):
        with site.channel() as channel:
            return channel.queue_declare(queue, passive=True).method.message_count

    site.order("paid")
    with consuming(site, publisher):
        until(lambda: site.balances() == {"a": 1})
    assert re.search(r"outbox +1 ", operator.run("messaging status", exits=(0, 1), **names))
    operator.call(["python", "-m", "messaging", "park", "--table", names["OUTBOX"], "--key", "a", "--yes"])
    assert "by hand" in operator.run("messaging parked", exits=(0, 1), **names)
    operator.run("messaging release", **names)
    assert "by hand" not in operator.run("messaging parked", **names)

    site.order("first", "second")
    with consuming(site, publisher, handler=reject):
        until(lambda: depth(site.place.dead) == 2)
    publisher.close()
    assert "unknown customer" in operator.run("messaging dead", exits=(0, 1), **names)
    assert "has no consumer" in operator.run("messaging replay", exits=(1,), **names)
    operator.run("messaging replay", extra="--force", **names)
    operator.purge("messaging purge", **names)
    assert (depth(site.place.queue), depth(site.place.dead)) == (1, 0)


def test_a_disk_alarm_is_named_at_once_and_ends_with_the_usual_limit(operator):
    name, host = next(iter(operator.hosts.items()))
    host.run(["rabbitmqctl", "eval", "rabbit_disk_monitor:set_disk_free_limit(1 bsl 64)."])
    assert f"blocked by a disk alarm on {name}" in operator.status()
    operator.run("set_disk_free_limit", host)
    assert "disk alarm" not in operator.status()


def test_a_virtual_host_that_is_not_declared_is_inspected_and_deleted(operator, lab):
    host = next(iter(operator.hosts.values()))
    broker = broker_of(lab.deployment)
    broker.change("PUT", "vhosts/leavers", {})
    broker.declare_queue("leavers", "left")

    assert re.search(r"left\s+0\s+0", operator.run("name messages consumers", host, VHOST="leavers"))
    assert "leavers" not in operator.run("list_connections vhost", host)
    operator.run("delete_vhost", host, VHOST="leavers")
    assert not broker.has("vhosts/leavers")


def test_no_command_was_left_out(operator):
    """test_stuck_teams.py and monitoring/test_stopped_queues.py cover two sections each.

    upgrade/test_diverged_replicas.py and plugin/test_safeguard_leftovers.py cover one each.
    """
    sections = (PROJECT / "docs/runbook.md").read_text().split("\n## ")
    others = (
        "Stuck dead letters",
        "Stopped virtual host",
        "Hung queues",
        "Consumers get no messages",
        "Diverged replicas",
        "Leftover replicas",
    )
    own = "".join(section for section in sections if not section.startswith(others))
    assert {command for command in COMMANDS - operator.has_run if command in own} == NOT_RUN
