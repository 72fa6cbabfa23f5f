"""The warnings about a RabbitMQ version that has not run, and before a series' support ends."""

import re
from datetime import date

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster.rabbitmq_versions import SUPPORT_ENDS, required_patch
from rabbitmq_ec2.settings.default_versions import AWS_VERSIONS, LAB_VERSIONS
from rabbitmq_ec2.settings.load import warnings
from rabbitmq_ec2.settings.support import NOTICE, support_warnings, untested_warnings
from tests.example_environments import PROJECT
from tests.unit.settings.environment_files import ENVIRONMENTS, load


@pytest.mark.parametrize(
    ("versions", "today", "expected"),
    [
        (["4.3.8"], "2026-12-01", []),
        (["4.3.8", "4.3.7"], "2026-12-02", ["4.3 ends on 2027-01-31"]),
        (["4.3.8"], "2027-01-31", ["4.3 ends on 2027-01-31"]),
        (["4.4.0", "4.3.8"], "2027-02-01", ["4.3 ended on 2027-01-31"]),
        (["4.1.8"], "2026-12-01", ["4.1 has ended"]),
        (["4.10.0"], "2030-01-01", []),
    ],
)
def test_a_series_is_named_from_60_days_before_its_end(versions, today, expected):
    found = support_warnings(versions, date.fromisoformat(today))
    assert [re.search(r"RabbitMQ (.*?)\. ", line)[1] for line in found] == expected


def test_only_a_series_that_has_run_is_recommended():
    older, newest = support_warnings(["4.3.9", "4.4.2"], date(2027, 8, 1))

    assert "upgrade path to 4.4" in older
    assert "upgrade path" not in newest
    assert "versions --env ENV" in newest


@pytest.mark.parametrize("warns", [True, False])
def test_check_warns_and_still_succeeds(monkeypatch, warns):
    monkeypatch.setitem(SUPPORT_ENDS, (4, 4), date.today() + NOTICE * (0.5 if warns else 2))
    result = CliRunner().invoke(app, ["check", "production", "--directory", str(ENVIRONMENTS)])
    assert result.exit_code == 0
    assert ("warning: production: versions.rabbitmq.version: community support" in result.stderr) is warns


def test_the_docs_have_the_same_dates():
    text = (PROJECT / "docs/upgrades.md").read_text()
    rows = re.findall(r"^\| \**(\d+)\.(\d+)\** \|.*\| (\d{4}-\d\d-\d\d) \|$", text, re.MULTILINE)
    assert {(int(major), int(minor)): date.fromisoformat(end) for major, minor, end in rows} == SUPPORT_ENDS


@pytest.mark.parametrize(("version", "warns"), [("4.3.9", False), ("4.3.10", True), ("4.4.2", False), ("4.4.3", True)])
def test_check_names_a_version_that_has_not_run_and_synthesis_does_not(tmp_path, version, warns):
    environment = load(tmp_path, "production", {"versions.rabbitmq.version": version})
    result = CliRunner().invoke(app, ["check", "production", "--directory", str(tmp_path)])

    assert result.exit_code == 0
    assert (f"RabbitMQ {version} has not run with this release" in result.stderr) is warns
    assert warnings(environment) == {}


def test_the_defaults_have_run_and_may_be_deployed():
    assert untested_warnings([AWS_VERSIONS["rabbitmq"]["version"], LAB_VERSIONS["rabbitmq"]["version"]]) == []
    assert required_patch(AWS_VERSIONS["rabbitmq"]["version"]) is None
