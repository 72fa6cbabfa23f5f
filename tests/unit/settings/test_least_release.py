"""A RabbitMQ release with known vulnerabilities is not deployed on AWS, but its cluster remains operable."""

import json
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.operations.clients import environment as lookup
from rabbitmq_ec2.operations.deploy import commands
from rabbitmq_ec2.settings.load import deployment_refusals
from rabbitmq_ec2.settings.published import to_document
from tests.unit.settings.environment_files import ARCHIVED, changed, load

RABBITMQ = "versions.rabbitmq.version"


@pytest.fixture
def project(tmp_path, monkeypatch):
    """A project whose file pins the default of release 0.13."""
    file = tmp_path / "environments/production.yaml"
    file.parent.mkdir()
    file.write_text(json.dumps(changed("production", {RABBITMQ: "4.3.8"}), indent=1))
    monkeypatch.chdir(tmp_path)
    for name in ("Aws", "deploy_environment"):
        monkeypatch.setattr(commands, name, lambda *_, **__: pytest.fail("it would call AWS"))
    return file


@pytest.mark.parametrize(
    ("version", "least"),
    [("4.3.0", "4.3.9"), ("4.3.8", "4.3.9"), ("4.4.1", "4.4.2"), ("4.3.9", None), ("4.3.10", None), ("4.4.2", None)],
)
def test_each_series_has_a_least_release(tmp_path, version, least):
    refusals = deployment_refusals(load(tmp_path, "production", {RABBITMQ: version}))
    assert [f"`version: {least}`" in refusal for refusal in refusals] == ([True] if least else [])


def test_4_2_and_the_lab_with_release_files_are_exempt(tmp_path):
    files = changed("production", {RABBITMQ: "4.3.6"})["versions"]
    assert deployment_refusals(load(tmp_path, "local", {"versions": files})) == []
    assert deployment_refusals(load(tmp_path, "production", ARCHIVED)) == []


@pytest.mark.parametrize("command", ["check", "preflight", "deploy"])
def test_a_command_that_leads_to_a_deployment_prints_the_line_to_change(project, command):
    line = next(number for number, text in enumerate(project.read_text().splitlines(), 1) if "4.3.8" in text)
    result = CliRunner().invoke(app, [command, "--env", "production"])

    assert result.exit_code == 2
    assert f"production.yaml:{line}  {RABBITMQ} = '4.3.8'" in result.stderr
    assert "`version: 4.3.9`" in result.stderr


def test_the_other_commands_find_the_cluster_by_its_file_and_by_its_stored_settings(project, monkeypatch):
    from_file = lookup.find_environment("production")
    assert lookup.locate_cluster("production") == from_file

    stored = {"Parameter": {"Value": json.dumps(to_document(from_file))}}
    session = SimpleNamespace(client=lambda *_, **__: SimpleNamespace(get_parameter=lambda **_: stored))
    monkeypatch.setattr(lookup, "_cluster_and_session", lambda _: ("shop", session))
    assert lookup.find_environment("cluster:shop").versions.rabbitmq.version == "4.3.8"


def test_destroy_reaches_the_cdk(project, monkeypatch):
    calls = []
    monkeypatch.setattr(commands, "run_cdk", lambda _, arguments: calls.append(arguments) or 0)
    assert CliRunner().invoke(app, ["destroy", "--env", "production"]).exit_code == 0
    assert calls == [["destroy", "--all"]]
