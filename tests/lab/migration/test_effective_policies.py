"""Real brokers agree with the oracle of the unit tests, before and after `migrate topology`."""

import json
import time
from random import Random

import pytest
import yaml
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.lab.images.debian import DEBIAN, OLD_DEBIAN
from tests.lab.migration_rehearsal import side_of
from tests.lab.support.brokers import broker_image, plain_brokers, quoted
from tests.unit.operations import policy_oracle as oracle
from tests.unit.operations.test_effective_policies import our_cluster

pytestmark = [pytest.mark.lab, pytest.mark.drill]

VHOSTS = tuple(f"team{number}" for number in range(12))


def run(*arguments):
    done = CliRunner().invoke(app, list(map(str, arguments)), catch_exceptions=False)
    assert done.exit_code == 0, done.output
    return done.stdout


def assert_the_oracle_is_right(broker):
    export = broker.api("GET", "definitions")
    export["queues"] = [queue for queue in export["queues"] if queue["vhost"] in VHOSTS]
    deadline = time.monotonic() + 60
    while True:  # the API reports a queue's policy with its statistics
        queues = {(one["vhost"], one["name"]): one for one in broker.api("GET", "queues/detailed")}
        exchanges = {(one["vhost"], one["name"]): one.get("policy") for one in broker.api("GET", "exchanges")}
        policies = {(one["vhost"], one["name"]): one["definition"] for one in export["policies"]}
        wrong = []
        for noun, vhost, name, kind, _ in oracle.resources(export):
            if noun == "queue":
                found = queues[vhost, name].get("effective_policy_definition") or {}
                expected = oracle.effective(export["policies"], oracle.operator_policies(export), vhost, kind, name)
            else:
                found = policies.get((vhost, exchanges[vhost, name]), {})
                expected = oracle.winners(export["policies"], vhost, kind, name, "4.3.5")
            if found not in expected:
                wrong.append((noun, vhost, name, found, expected))
        if not wrong:
            return queues
        assert time.monotonic() < deadline, wrong
        time.sleep(2)


def test_the_target_accepts_the_policies_and_applies_them_as_predicted(tmp_path):
    old, new = (broker_image(recipe) for recipe in (OLD_DEBIAN, DEBIAN))
    export = oracle.random_export(Random(1), "4.0.5", VHOSTS)
    with (
        plain_brokers(old, tmp_path / "old", 1, plugins=(), cluster=1) as source,
        plain_brokers(new, tmp_path / "new", 1, plugins=(), cluster=2) as target,
    ):
        source.api("POST", "definitions", export)
        target.api("POST", "definitions", our_cluster("/"))
        assert len(assert_the_oracle_is_right(source)) == len(export["queues"])
        sheet = tmp_path / "migration.yaml"
        sides = {"source": side_of(source, tmp_path), "target": side_of(target, tmp_path)}
        services = {"app": {"owner": "team", "consumes": ["pay"]}}
        sheet.write_text(yaml.safe_dump(sides | {"services": services, "accept_drops": list(oracle.NAMES)}))
        first = json.loads(run("migrate", "topology", "--sheet", sheet, "--yes", "--json"))
        target.api("POST", "definitions", our_cluster(*VHOSTS))  # in place of the agent
        assert len(assert_the_oracle_is_right(target)) == sum(not one["auto_delete"] for one in export["queues"])
        second = json.loads(run("migrate", "topology", "--sheet", sheet, "--json"))
        assert (second["missing"], second["policy_changes"]) == ([], first["policy_changes"])
        for broker in (source, target):
            (file := tmp_path / "one.json").write_text(
                json.dumps(broker.api("GET", f"definitions/{quoted(VHOSTS[0])}"))
            )
            draft = run("draft-teams", file, "--topology", "--vhost", "shop", "--force")
            drafted = yaml.safe_load(draft)["virtual_hosts"]
            assert len(drafted["shop"]["definitions"]["exchanges"]) == len(oracle.NAMES)
