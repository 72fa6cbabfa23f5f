"""`plan` and `deploy` as docs/plan.md has them, on the running cluster. The tests build on each other."""

import copy
import json
import subprocess
import sys
import time

import pika
import pytest
from pika.exceptions import AMQPConnectionError

from rabbitmq_ec2.operations.clients.nodes import read_nodes
from rabbitmq_ec2.operations.errors import ExitCode
from tests.lab.amqp_client import publish
from tests.lab.deployed import copy_project
from tests.lab.test_rotation import until
from tests.lab.test_teams import Teams
from tests.operator_roles import KEYS, assume_role

pytestmark = [pytest.mark.lab, pytest.mark.drill]

PAYMENTS = {
    "owner": "payments",
    "definitions": {
        "exchanges": [{"name": "later", "type": "x-delayed-message", "arguments": {"x-delayed-type": "topic"}}],
        "queues": [{"name": "due"}, {"name": "paid"}],
        "bindings": [{"source": "later", "destination": "paid", "routing_key": "paid.*"}],
    },
}


def run(teams, settings, *words, code=0, module="rabbitmq_ec2", prefix=()):
    teams.file.write_text(json.dumps(settings))
    command = [*prefix, sys.executable, "-m", module, *words, "--env", teams.lab.environment.name]
    streams = {"stdin": subprocess.DEVNULL, "capture_output": True, "text": True}
    done = subprocess.run(command, cwd=teams.project, timeout=1800, **streams)
    print(f"$ rabbitmq-ec2 {' '.join(words)}\n{done.stdout}{done.stderr}")
    assert done.returncode == code
    return json.loads(done.stdout) if "--json" in words else done.stdout + done.stderr


def instances(lab):
    return {node.name: node.instance_id for node in read_nodes(lab.deployment)}


@pytest.fixture(scope="module")
def teams(lab, tmp_path_factory):
    found = Teams(lab, copy_project(tmp_path_factory.mktemp("plan") / "project"))
    original = copy.deepcopy(found.settings)
    found.settings["virtual_hosts"] |= {"payments": copy.deepcopy(PAYMENTS), "legacy": {"owner": "nobody"}}
    found.settings["users"] |= {"api": {"virtual_host": "payments"}, "gone": {"virtual_host": "legacy"}}
    yield found
    found.deploy(original)
    for path in ("vhosts/payments", "vhosts/legacy"):
        if found.broker.has(path):
            found.broker.change("DELETE", path, None)


def test_a_harmless_change_needs_no_new_flag_and_leaves_nothing_to_plan(teams):
    shown = run(teams, teams.settings, "deploy", "--yes")
    assert '+ binding later -> queue paid in payments: key "paid.*"' in shown
    assert "replaces no node\n" in shown

    plan = run(teams, teams.settings, "plan", "--json")
    assert plan["has_seen_broker"]
    assert [plan[key] for key in ("stacks", "changes", "effects", "refusals", "unseen")] == [[]] * 5

    began = time.monotonic()
    run(teams, teams.settings, "plan", "--assembly", f"cdk.out/plan-{teams.lab.environment.name}")
    print(f"a plan without synthesis took {time.monotonic() - began:.1f} s")


def test_a_loss_needs_its_own_flag_and_then_happens_as_planned(teams, lab):
    risky = copy.deepcopy(teams.settings)
    del risky["virtual_hosts"]["legacy"], risky["users"]["gone"]
    risky["users"]["api"]["permissions"] = {"payments": {"write": "^later$"}}
    payments = risky["virtual_hosts"]["payments"]
    payments["policies"] = {"ttl": {"pattern": "^due$", "definition": {"message-ttl": 60_000}}}
    payments["definitions"]["bindings"][0]["routing_key"] = "piad.*"

    connections = [teams.connect(teams.secret(user)) for user in ("api", "api", "gone")]
    channel = connections[0].channel()
    publish(channel, "due", 5)
    for _ in range(3):
        channel.basic_publish("later", "paid.card", b"", pika.BasicProperties(headers={"x-delay": 86_400_000}))
    until(lambda: teams.broker.get("queues/payments/due").get("messages") == 5, 60)

    # As a role that has only the manual's rows.
    role = ["env", f"{KEYS}={' '.join(assume_role(lab.deployment, 'plan', f'plan-{time.time_ns()}'))}"]
    plan = run(teams, risky, "plan", "--json", code=ExitCode.UNKNOWN, module="tests.operator_roles", prefix=role)
    assert (plan["unseen"], plan["replacement"]["nodes"]) == ([], [])
    assert {(one["kind"], one["name"], one["count"], one["loss"]) for one in plan["effects"]} == {
        ("connections", "api", 2, "none"),
        ("connections", "gone", 1, "none"),
        ("ttl", "due", 5, "expected"),
        ("route", "paid", None, "none"),
        ("delayed", "later", 3, "expected"),
    }

    assert "--allow-message-loss" in run(teams, risky, "deploy", "--yes", code=ExitCode.REFUSED)
    assert not teams.broker.has("policies/payments/ttl")
    assert all(connection.channel().is_open for connection in connections)

    run(teams, risky, "deploy", "--yes", "--allow-message-loss")
    teams.settings = risky
    for connection in connections:
        with pytest.raises(AMQPConnectionError):
            connection.channel()
    assert [one["routing_key"] for one in teams.broker.get("bindings/payments/e/later/q/paid")] == ["piad.*"]
    assert "no changes" in run(teams, risky, "plan")


def test_a_refusal_is_known_before_the_deployment(teams):
    wrong = copy.deepcopy(teams.settings)
    wrong["virtual_hosts"]["payments"]["definitions"]["queues"][0]["arguments"] = {"x-message-ttl": 5}

    assert "x-message-ttl none -> 5" in run(teams, wrong, "plan", code=ExitCode.NOT_READY)
    assert "inequivalent arg 'x-message-ttl'" in teams.deploy(wrong, code=1)


def test_the_nodes_are_replaced_for_the_setting_that_the_plan_names(teams, lab):
    """The module's last deployment replaces them again."""
    changed, before = copy.deepcopy(teams.settings), instances(lab)
    changed.setdefault("broker", {}).setdefault("config", {})["heartbeat"] = 31

    replacement = run(teams, changed, "plan", "--json")["replacement"]
    assert replacement == {"nodes": sorted(before), "reasons": ["a change of broker.config (heartbeat)"]}

    run(teams, changed, "deploy", "--yes")
    assert not set(before.values()) & set(instances(lab).values())
