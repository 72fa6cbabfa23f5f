"""The wheel without extras, in a project outside the checkout."""

import re
import shutil
import subprocess
from pathlib import Path
from urllib.parse import unquote

import pytest

from rabbitmq_ec2.cli import COMMANDS
from tests.installed import Installed
from tests.releases import PROJECT
from tests.unit.docs.manual import messages
from tests.unit.docs.test_links import NAMED_PAGE, links, resolves


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    return Installed(tmp_path_factory.mktemp("venv"))


@pytest.fixture(scope="module")
def project(installed, tmp_path_factory):
    return installed.init(tmp_path_factory.mktemp("user") / "my project")


def test_it_installs_one_name_and_one_command(installed):
    tops = {file.parts[0] for file in installed.distribution.files if not file.parts[0].endswith(".dist-info")}
    assert tops == {"rabbitmq_ec2", ".."}
    assert installed.distribution.entry_points.names == {"rabbitmq-ec2"}
    assert not {"moto", "mypy", "psycopg", "numpy"} & {path.name for path in installed.packages.iterdir()}


def test_no_module_imports_a_top_level_name_of_the_checkout(installed):
    statement = re.compile(r"^ *(from|import) (messaging|stacks|settings|operations|node|lab)\b", re.MULTILINE)
    assert [p for p in (installed.packages / "rabbitmq_ec2").rglob("*.py") if statement.search(p.read_text())] == []


def test_commands_load_without_extras_and_without_the_slow_cdk_or_cfn_lint(installed, project):
    names = [name for name, command in COMMANDS.items() if not command.extra]
    program = f"import sys; from rabbitmq_ec2.cli import load; [*map(load, {names})]; print(*sys.modules)"
    assert not {"aws_cdk", "cfnlint"} & set(installed.run("python", "-c", program, cwd=project).split())


@pytest.mark.parametrize(
    ("command", "extra"), [pytest.param("lab", "lab", marks=pytest.mark.linux), ("loadtest", "drills")]
)
def test_a_missing_extra_is_named_with_its_source(installed, project, command, extra):
    printed = installed.run("rabbitmq-ec2", command, cwd=project, code=2)
    assert f"pip install 'rabbitmq-ec2[{extra}] @ {unquote(installed.wheel.as_uri())}'" in unquote(printed)


@pytest.mark.parametrize("command", [pytest.param("lab", marks=pytest.mark.linux), "drill", "loadtest"])
def test_help_needs_no_extra(installed, project, command):
    assert f"Usage: rabbitmq-ec2 {command} [OPTIONS]" in installed.run("rabbitmq-ec2", command, "--help", cwd=project)


def test_a_new_project_synthesizes_the_templates_of_the_checkout(installed, project):
    assert unquote(f"rabbitmq-ec2 @ {installed.wheel.as_uri()}\n") in unquote(
        (project / "requirements.txt").read_text()
    )
    with (project / "environments/production.yaml").open("a") as file:
        file.write("messaging: {roles: []}\n")
    installed.run("python", "-m", "pytest", "-k", "production", cwd=project)

    recorded = {file.name: file.read_text() for file in project.glob("tests/snapshots/production/*")}
    assert "AWS::DynamoDB::" in recorded["rabbitmq-production-messaging.json"]
    cluster = "rabbitmq-production-cluster.json"
    assert recorded[cluster] == (PROJECT / "tests/synth/snapshots/production" / cluster).read_text()
    assert not (installed.packages / "cdk.out").exists()


def test_a_new_projects_app_needs_no_cdk_cli(installed, project, tmp_path, monkeypatch):
    (tmp_path / "node").symlink_to(shutil.which("node"))
    monkeypatch.setenv("PATH", f"{installed.bin}:{tmp_path}")
    monkeypatch.setenv("CDK_OUTDIR", str(tmp_path))
    installed.run("python", "app.py", cwd=project)
    assert (tmp_path / "rabbitmq-local-cluster.template.json").exists()


def test_a_new_projects_app_says_that_it_needs_node(installed, project):
    command = [installed.bin / "python", "app.py"]
    done = subprocess.run(command, cwd=project, env={"PATH": ""}, capture_output=True, text=True, check=False)

    assert done.returncode == 1
    assert done.stderr == "The CDK needs Node.js, and `node` is not on PATH. Install Node.js 26 or later.\n"


@pytest.fixture(scope="module")
def manual(installed, project):
    """The directory that `--help` names."""
    return Path(installed.run("rabbitmq-ec2", "--help", cwd=project).splitlines()[-1].strip())


def test_help_and_a_new_project_say_where_the_manual_is(installed, project, manual):
    assert manual.samefile(installed.packages / "rabbitmq_ec2/docs")
    assert "site-packages/rabbitmq_ec2/docs" in (project / "README.md").read_text()


def test_every_page_that_a_message_or_an_alarm_names_is_installed(project, manual):
    texts = [text for _, text in messages()]
    texts += [file.read_text() for file in PROJECT.glob("tests/synth/snapshots/*/*.json")]
    texts.append((project / "README.md").read_text())
    named = {link for text in texts for link in re.findall(NAMED_PAGE, text)}

    assert {"docs/runbook.md#outage", "docs/upgrades.md#rabbitmq", "CHANGELOG.md"} <= named
    assert [link for link in named if not resolves(manual.parent / "CHANGELOG.md", link)] == []


def test_the_installed_manual_has_every_file_that_it_links_to(manual):
    found = [(page, link) for page in manual.parent.rglob("*.md") for link in links(page)]

    assert (manual / "README.md", "limits.md") in found
    assert (manual / "clients.md", "../tests/lab/clients/celery_app.py") in found
    assert [(page.name, link) for page, link in found if not resolves(page, link)] == []


def test_the_requirements_of_a_clone_include_the_test_runner():
    pinned = re.findall(r"^([\w-]+)==", (PROJECT / "requirements.txt").read_text(), re.MULTILINE)
    assert {"pytest", "pytest-xdist"} <= set(pinned)
