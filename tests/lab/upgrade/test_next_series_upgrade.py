"""Release 0.13 moves to this tree on RabbitMQ 4.3, and then to 4.4, on Amazon Linux hosts with Erlang 27."""

import json
import time
from contextlib import ExitStack

import pika
import pytest

from rabbitmq_ec2.operations.clients.nodes import read_nodes
from tests.lab.deployed import wait_until_ready
from tests.lab.support.checkouts import deployed, under_traffic
from tests.lab.terminal import Terminal
from tests.lab.upgrade import team_data
from tests.lab.upgrade import test_upgrade as release
from tests.lab.upgrade.series_image import NEXT, PATCHED, RELEASED
from tests.lab.upgrade.series_site import Payments, failing_on, published_versions, running_series

pytestmark = [pytest.mark.lab, pytest.mark.drill]

NAME, PORT, RELEASE_0_13 = "next", 4598, "6e23a86b"


def call(site, line):
    with Terminal(site.new) as terminal:
        return terminal.call(f"{line} --env {NAME}")


def change_version(site, versions):
    site.settings["versions"] = versions
    site.save(site.new)


def first_waiting(site, *where):
    found = json.loads(call(site, f"messages / {' '.join(where)} --limit 1 --json"))
    return [message["state"] for message in found["messages"]]


def may_declare(lab, queue):
    login = lab.credentials("orders")
    credentials = pika.PlainCredentials(login.username, login.password)
    with pika.BlockingConnection(pika.ConnectionParameters(*lab.amqp_address(), "shop", credentials)) as connection:
        try:
            connection.channel().queue_declare(queue, durable=True)
        except pika.exceptions.ChannelClosedByBroker as refusal:
            return refusal.reply_code != 403
    return True


def upgrade_this_project(site, versions):
    change_version(site, versions)
    lab = site.lab()
    with under_traffic(lab, "patch"), Payments(lab) as payments:
        site.deploy(site.new)

    payments.assert_nothing_lost()
    assert payments.used == {RELEASED, PATCHED}


def upgrade_the_series_with_a_failure(site, versions):
    """As docs/upgrades.md says: fix the cause, and deploy the new series again."""
    change_version(site, versions)
    lab = site.lab()
    with under_traffic(lab, "series"), Payments(lab) as payments:
        with failing_on(site, lab.environment.nodes[1].name):
            assert "broken on purpose" in site.deploy(site.new, succeeds=False)
        assert site.stack_status() == "UPDATE_ROLLBACK_COMPLETE"
        assert f"RabbitMQ {PATCHED} must not open data of 4.4" in read_nodes(lab.deployment)[1].progress
        assert running_series(lab) == ["4.4", "", "4.3"]

        for _ in range(4):  # the load balancer alternates between the two series
            assert first_waiting(site, "--queue", "orders") == ["ready"]
            assert first_waiting(site, "--exchange", "later") == ["delayed"]
        call(site, "backup create")

        site.deploy(site.new)
        wait_until_ready(lab, lambda _: running_series(lab) == ["4.4"] * 3)

    payments.assert_nothing_lost()
    assert payments.used == {PATCHED, NEXT}


def test_nothing_is_lost_although_the_series_upgrade_fails_on_its_second_node(tmp_path):
    with ExitStack() as stack:
        versions = stack.enter_context(published_versions(tmp_path))
        site = stack.enter_context(
            deployed(RELEASE_0_13, tmp_path, NAME, PORT, lambda settings: settings.update(versions=versions(RELEASED)))
        )
        lab = site.lab()
        wait_until_ready(lab, lambda _: release.has_healthy_targets(lab))
        for use in (team_data.earlier_backup, team_data.own_dead_lettering, release.open_rotation):
            stack.enter_context(use(site))
        release.store(lab)
        release.store_delayed(lab)
        stored_at = time.monotonic()

        upgrade_this_project(site, versions(PATCHED))
        upgrade_the_series_with_a_failure(site, versions(NEXT))

        lab = site.lab()
        flags = {flag["name"]: flag["state"] for flag in lab.broker().get("feature-flags")}
        assert flags["rabbitmq_4.4.0"] == "enabled"
        assert first_waiting(site, "--queue", "orders") == ["ready"]
        release.assert_stored(lab)
        release.assert_delayed(lab, stored_at)

        site.settings["users"]["orders"]["permissions"] = {"shop": {"configure": "^orders$"}}
        site.save(site.new)
        site.deploy(site.new)
        assert (may_declare(lab, "orders"), may_declare(lab, "other")) == (True, False)
        call(site, "verify")
