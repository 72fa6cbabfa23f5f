"""RabbitMQ 4.2 to 4.3 with the plain CDK CLI, on Amazon Linux hosts with Erlang 27. The tests run in order."""

import re
import sys

import pytest

from rabbitmq_ec2.operations.clients.nodes import read_nodes
from tests.lab.deployed import wait_until_ready
from tests.lab.support.checkouts import deployed, under_traffic
from tests.lab.upgrade.series_image import PATCHED, RABBITMQ
from tests.lab.upgrade.series_site import CRASH, Payments, broker_log, failing_on, published_versions, running_series

pytestmark = [pytest.mark.lab, pytest.mark.drill]

NAME, PORT = "series", 4597
MESSAGES = 200


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    """A cluster on 4.2. Its `settings` name 4.3, and are not saved yet."""
    directory = tmp_path_factory.mktemp(NAME)
    with published_versions(directory) as versions:
        plugin = {"version": "4.2.0", "source": "distribution", "required": False}
        older = versions(RABBITMQ) | {"delayed_plugin": plugin}
        with deployed(None, directory, NAME, PORT, lambda settings: settings.update(versions=older)) as checkouts:
            checkouts.settings["versions"] = versions(PATCHED)
            yield checkouts


def backup(site, *arguments):
    return site.run(site.new, sys.executable, "-m", "rabbitmq_ec2", "backup", *arguments, "--env", NAME)


def test_the_upgrade_waits_for_khepri(site):
    lab = site.lab()
    nodes = wait_until_ready(lab, lambda _: running_series(lab) == ["4.2"] * 3)
    lab.client("publish", nodes[0].address, "orders", MESSAGES)
    site.save(site.new)
    assert "feature flags are not enabled: khepri_db" in site.deploy(site.new, succeeds=False)
    assert [node.instance_id for node in read_nodes(lab.deployment)] == [node.instance_id for node in nodes]
    lab.host(nodes[0].instance_id).run(["rabbitmqctl", "enable_feature_flag", "all"], 300)


def test_a_failure_at_the_second_node_never_starts_the_older_series_on_its_data(site):
    lab = site.lab()
    second = lab.environment.nodes[1].name
    with under_traffic(lab, "traffic"), Payments(lab) as payments:
        with failing_on(site, second):
            assert "broken on purpose" in site.deploy(site.new, succeeds=False)
        assert site.stack_status() == "UPDATE_ROLLBACK_COMPLETE"
        refused = read_nodes(lab.deployment)[1]
        assert f"RabbitMQ {RABBITMQ} must not open data of 4.3" in refused.progress
        assert "versions.rabbitmq.version" in refused.boot.remedy
        assert running_series(lab) == ["4.3", "", "4.2"]
        backup(site, "create", "--definitions-only")

        site.deploy(site.new)
        nodes = wait_until_ready(lab, lambda _: running_series(lab) == ["4.3"] * 3)

    payments.assert_nothing_lost()
    assert {version[:3] for version in payments.used} == {"4.2", "4.3"}
    assert int(re.search(r'"messages": (\d+)', backup(site, "create", "--json"))[1]) >= MESSAGES
    assert lab.client("consume", nodes[1].address, "orders", MESSAGES) == list(range(MESSAGES))
    assert {"name": "rabbitmq_4.3.0", "state": "enabled"} in [
        {key: flag[key] for key in ("name", "state")} for flag in lab.broker().get("feature-flags")
    ]
    lines = broker_log(lab)
    started = [
        (line.node, found[1]) for line in lines if (found := re.search(r"Starting RabbitMQ (4\.\d)", line.message))
    ]
    assert [series for node, series in started if node == second] == ["4.2", "4.3", "4.3"]
    assert [str(line) for line in lines if CRASH.search(line.message)] == []
