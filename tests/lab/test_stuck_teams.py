"""Stuck dead letters and a stopped virtual host call a person, and the runbook's remedies deliver every message."""

import time
from datetime import UTC, datetime

import pytest
import yaml

from rabbitmq_ec2.cluster.held_dead_letters import held_dead_letters
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.maintenance.replace import objections
from rabbitmq_ec2.operations.status.survey import survey
from tests.lab.deployed import make
from tests.lab.monitoring.test_alarms import Watch, until
from tests.lab.ordinary_applications import queue, retry_policy, to
from tests.lab.queues.test_queue_semantics import depth, drain, send
from tests.lab.test_runbook import Operator

pytestmark = [pytest.mark.lab, pytest.mark.drill, pytest.mark.usefixtures("redeployed_afterwards")]

STOP_SHOP = """
supervisor:terminate_child(rabbit_vhost_sup_sup, element(4, hd(ets:lookup(rabbit_vhost_sup_sup, <<"shop">>)))),
File = filename:join(rabbit_vhost:msg_store_dir_path(<<"shop">>), ".vhost"),
ok = file:delete(File), ok = file:make_dir(File), rabbit_vhost_sup_sup:init_vhost(<<"shop">>), File.
"""


def declare_loop(channel, name, **limit):
    holds = {"dead_letter_strategy": "at-least-once", **limit}
    queue(channel, name, **to(f"{name}.wait"), **holds)
    queue(channel, f"{name}.wait", **to(name), message_ttl=3000, **holds)


def jam(channel, name):
    """Fills both queues of a loop with dead letters for each other. Returns the number of confirmed messages."""
    working, waiting = send(channel, name, 20), send(channel, f"{name}.wait", 20)
    for _ in range(working):
        channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)
    return working + waiting


@pytest.mark.expects_crash(process="vhost", reason="eisdir", loops=True)
def test_each_cause_is_named_and_alarmed_and_its_remedy_delivers_the_messages(lab, changed_project):
    operator, watch, broker, env = Operator(lab), Watch(lab), broker_of(lab.deployment), lab.environment.name

    def deploy(limit, **policies):
        file = changed_project / f"environments/{env}.yaml"
        settings = yaml.safe_load(file.read_text())
        policies["small"] = {"pattern": "^by-policy", "definition": {"max-length": limit}}
        settings["virtual_hosts"]["/"] = {"owner": "team", "policies": policies}
        file.write_text(yaml.safe_dump(settings))
        return make("deploy", f"ENV={env}", project=changed_project)

    node, host = next(iter(operator.hosts.items()))
    damaged = host.run(["rabbitmqctl", "eval", STOP_SHOP]).stdout.strip().strip('"')
    stopped = f"virtual host shop is stopped on {node}"
    assert stopped in deploy(10)
    with operator.channel() as channel:
        channel.confirm_delivery()
        queue(channel, "target", max_length=50, overflow="reject-publish")
        send(channel, "target", 60)
        queue(channel, "source", **to("target"), message_ttl=0)
        declare_loop(channel, "by-policy")
        declare_loop(channel, "by-argument", max_length=10)
        confirmed = {"target": send(channel, "source", 40)}
        confirmed |= {name: jam(channel, name) for name in ("by-policy", "by-argument")}
    with pytest.raises(AssertionError, match=r"dead letters held in queue source \(40\)"):
        deploy(10, own=retry_policy("source", "elsewhere"))
    verified = operator.call(["python", "-m", "rabbitmq_ec2", "verify", "--env", env])
    assert (verified.returncode, stopped in verified.stdout) == (1, True)

    watch.until(set(), {"stuck-dead-letters", "stopped-virtual-host"})
    status = operator.run("rabbitmq-ec2 status", exits=(1,))
    assert f"degraded: {stopped}" in status
    named = {line.split()[2] for line in status.splitlines() if " in /: " in line and "letters are waiting" in line}
    assert named == {"source", "by-policy", "by-policy.wait", "by-argument", "by-argument.wait"}
    assert [text for text in objections(survey(lab.deployment)) if "stuck" in text or "stopped" in text] == []

    assert "eisdir" in operator.run('--grep "Unable to"')
    host.run(["rmdir", damaged])
    operator.run("restart_vhost", host, VHOST="shop")
    assert ("shop", node) not in broker.stopped_virtual_hosts()

    deploy(100)
    operator.run("backup create")
    time.sleep(1)
    at, again = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}", ("by-argument", "by-argument.wait")
    operator.run("restore --vhost", QUEUE="by-argument", TIME=at)
    with operator.channel() as channel:
        drain(channel, "target")
        for name in again:
            channel.queue_delete(name)
        declare_loop(channel, "by-argument")
    for name in again:
        operator.run("restore --vhost", extra="--yes", QUEUE=name, TIME=at)
    with operator.channel() as channel:
        until(lambda: all(depth(channel, name) >= count for name, count in confirmed.items()))
        assert {name: len(drain(channel, name)) for name in confirmed} == confirmed
    print(confirmed)
    until(lambda: held_dead_letters(broker, "/") == [])
