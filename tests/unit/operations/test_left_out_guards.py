"""A guard that the plugin left out is a warning of `status` and `verify`, and nothing more."""

import json
from dataclasses import replace
from types import SimpleNamespace

import pytest

from rabbitmq_ec2.operations.maintenance.replace import objections
from rabbitmq_ec2.operations.preflight.finding import Subject
from rabbitmq_ec2.operations.preflight.run import Answer, Report
from rabbitmq_ec2.operations.verify import command as verify
from tests.unit.operations.test_day_two import cluster, run, table  # noqa: F401 - fixtures
from tests.unit.operations.test_survey import MEMBERS, broker, survey

PASSED = Answer(Subject("plugin", "no part has failed", ()), [])
GUARD = {"name": "rabbit_mgmt_wm_queue_get:basic_get/5", "unprotected": "A [bold] read may fail."}
OLD = {"node": MEMBERS[2], "parts": {"safeguards": "on"}, "problem": ""}
PLUGIN = [OLD | {"node": MEMBERS[1], "left_out": [GUARD]}, OLD | {"node": MEMBERS[0], "left_out": [GUARD]}, OLD]
LINE = f"plugin guard left out: {GUARD['name']} on rabbit@mq-a, rabbit@mq-b: A [bold] read may fail."


@pytest.mark.parametrize("command", ["status", "verify"])
def test_it_is_named_once_and_changes_no_exit_code(cluster, monkeypatch, command):  # noqa: F811
    cluster.seen["broker"] = replace(broker(), plugin=PLUGIN)
    monkeypatch.setattr(verify, "broker_of", lambda _: SimpleNamespace(plugin_status=lambda: PLUGIN))
    monkeypatch.setattr(verify, "run", lambda box: Report(box.deployment.environment, [PASSED], 1))
    screen, as_json = run(command), run(command, "--json")
    assert (screen.exit_code, as_json.exit_code) == (0, 0)
    assert (f"warning: {LINE}\n" in screen.stdout, screen.stdout.count(GUARD["name"])) == (True, 1)
    assert json.loads(as_json.stdout)["warnings"].count(LINE) == 1


def test_it_holds_no_roll():
    assert objections(survey(broker=replace(broker(), plugin=PLUGIN))) == []
