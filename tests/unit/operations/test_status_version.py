"""`status` shows the version that deployed the cluster beside the installed one."""

import json

import pytest

from rabbitmq_ec2 import installation
from tests.unit.operations.test_day_two import cluster, run, table  # noqa: F401 - fixtures
from tests.unit.operations.test_survey import NAMES, health

INSTALLED = "0.4.20270102000000+gbbbbbbb"


@pytest.mark.parametrize(
    ("deployed", "is_stale"), [(None, False), (INSTALLED, False), ("0.4.20270103000000+gccccccc", True)]
)
def test_status_shows_both_versions_and_warns_of_a_stale_installation(cluster, monkeypatch, deployed, is_stale):  # noqa: F811
    monkeypatch.setattr(installation, "version", lambda: INSTALLED)
    cluster.deployment.parameters().update({"version": deployed} if deployed else {})
    screen = run("status").stdout
    assert f"deployed with {deployed or '0.3 or earlier'}, installed {INSTALLED}" in screen
    assert ("update it before deploying" in screen) is is_stale
    assert json.loads(run("status", "--json").stdout)["version"] == {"deployed": deployed, "installed": INSTALLED}


@pytest.mark.parametrize(("running", "warns"), [("4.0.5", True), ("9.0.0", False), ("9.0.0+beta.1", False)])
def test_status_warns_if_the_running_series_is_out_of_support(cluster, running, warns):  # noqa: F811
    cluster.seen["health"] = {name: health(n, versions={"rabbitmq": running}) for n, name in enumerate(NAMES)}
    done = run("status")
    assert (done.exit_code, "warning: community support for RabbitMQ 4.0 ended" in done.stdout) == (0, warns)
    assert len([one for one in json.loads(run("status", "--json").stdout)["warnings"] if "support" in one]) == warns


@pytest.mark.parametrize(("running", "warns"), [("4.4.2", False), ("4.4.3", True)])
def test_status_names_a_version_that_has_not_run_once_and_stays_healthy(cluster, running, warns):  # noqa: F811
    cluster.seen["health"] = {name: health(n, versions={"rabbitmq": running}) for n, name in enumerate(NAMES)}
    done = run("status")
    assert (done.exit_code, done.stdout.count(f"RabbitMQ {running} has not run with this release")) == (0, warns)
