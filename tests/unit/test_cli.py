"""The `rabbitmq-ec2` command itself: help, version, completion, missing extras and `init`."""

import json
import os
import re
import subprocess
import sys
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2 import installation
from rabbitmq_ec2.cli import COMMANDS, GROUPS, app


def invoke(*arguments):
    return CliRunner().invoke(app, [*map(str, arguments)], catch_exceptions=False)


def python(*arguments, **variables):
    command = [sys.executable, *arguments]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=True)


def test_help_groups_the_commands_and_imports_none():
    done = python("-X", "importtime", "-m", "rabbitmq_ec2", "--help")
    assert re.findall(r"^(\w+):$", done.stdout, re.MULTILINE) == ["Options", *GROUPS]
    assert not {"boto3", "pydantic", "rich", "importlib.metadata"} & set(done.stderr.split())


@pytest.mark.parametrize(
    "name", [pytest.param(one, marks=pytest.mark.linux if one == "lab" else ()) for one in COMMANDS]
)
def test_every_listed_command_loads(name):
    assert f"Usage: rabbitmq-ec2 {name} [OPTIONS]" in invoke(name, "--help").stdout


def test_version():
    assert re.fullmatch(r"rabbitmq-ec2 \d+\.\d+\.\d+(\.\d+)?(\+g\w+)?\n", invoke("--version").stdout)


@pytest.mark.parametrize(("typed", "offered"), [("dep", "deploy"), ("check --d", "--directory")])
def test_completion(typed, offered):
    shell = {"COMP_WORDS": f"rabbitmq-ec2 {typed}", "COMP_CWORD": str(len(typed.split()))}
    assert python("-m", "rabbitmq_ec2", _RABBITMQ_EC2_COMPLETE="complete_bash", **shell).stdout.split() == [offered]


def test_the_lab_says_that_it_needs_linux(monkeypatch):
    monkeypatch.setattr(sys, "platform", "darwin")
    done = invoke("lab", "status")
    assert done.exit_code == 2
    assert "needs Linux" in done.stderr


def test_init_writes_valid_environments_beside_other_files(tmp_path):
    (tmp_path / ".git").mkdir()
    assert invoke("init", tmp_path).exit_code == 0
    assert invoke("check", "--directory", tmp_path / "environments").stdout.count(": valid") == 4


@pytest.mark.parametrize("taken", ["app.py", ".gitignore", "environments"])
def test_init_leaves_a_directory_as_it_was_if_a_name_is_taken(tmp_path, taken):
    (tmp_path / taken).write_text("mine")
    done = invoke("init", tmp_path)
    assert done.exit_code == 2
    assert f"{taken}: File exists" in done.stderr
    assert {path.name: path.read_text() for path in tmp_path.iterdir()} == {taken: "mine"}


GIT = {"url": "file:///repo", "vcs_info": {"vcs": "git", "commit_id": "abc", "requested_revision": "main"}}


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        (None, "==1.2.3"),
        ({"url": "file:///a%20b/x.whl", "archive_info": {}}, " @ file:///a%20b/x.whl"),
        (GIT, " @ git+file://localhost/repo@abc"),
        (GIT | {"subdirectory": "infra"}, " @ git+file://localhost/repo@abc#subdirectory=infra"),
    ],
)
def test_the_requirement_names_the_installed_source(monkeypatch, source, expected):
    distribution = SimpleNamespace(version="1.2.3", read_text=lambda _: source and json.dumps(source))
    monkeypatch.setattr(installation, "IS_CHECKOUT", False)
    monkeypatch.setattr(installation.metadata, "distribution", lambda _: distribution)
    assert installation.requirement("lab") == f"rabbitmq-ec2[lab]{expected}"
