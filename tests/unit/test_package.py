"""The wheel without extras, in a project outside the checkout."""

import re
from urllib.parse import unquote

import pytest

from rabbitmq_ec2.aliases import MOVED
from rabbitmq_ec2.cli import COMMANDS
from tests.installed import Installed
from tests.releases import PROJECT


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


def test_moved_modules_are_found_by_their_released_names(installed, project):
    names = [f"rabbitmq_ec2.{name}" for name in MOVED if not name.startswith(("lab.", "operations.drill."))]  # extras
    program = (
        "from importlib.util import find_spec; from rabbitmq_ec2.node.cluster import broker, whole;"
        "from rabbitmq_ec2.node.chores.end_split import EndSplit;"
        f"print(broker.__name__, whole.__name__, EndSplit.__name__, [n for n in {names} if not find_spec(n)])"
    )
    printed = installed.run("python", "-c", program, cwd=project).split()
    assert printed == ["rabbitmq_ec2.cluster.broker", "rabbitmq_ec2.cluster.health", "HealPartition", "[]"]


@pytest.mark.parametrize(
    ("command", "extra"), [pytest.param("lab", "lab", marks=pytest.mark.linux), ("loadtest", "drills")]
)
def test_a_missing_extra_is_named_with_its_source(installed, project, command, extra):
    printed = installed.run("rabbitmq-ec2", command, "--help", cwd=project, code=2)
    assert f"pip install 'rabbitmq-ec2[{extra}] @ {unquote(installed.wheel.as_uri())}'" in unquote(printed)


def test_a_new_project_synthesizes_the_templates_of_the_checkout(installed, project):
    assert unquote(f"rabbitmq-ec2 @ {installed.wheel.as_uri()}\n") in unquote(
        (project / "requirements.txt").read_text()
    )
    with (project / "environments/production.yaml").open("a") as file:
        file.write("messaging: {}\n")
    installed.run("python", "-m", "pytest", "-k", "production", cwd=project)

    recorded = {file.name: file.read_text() for file in project.glob("tests/snapshots/production/*")}
    assert "AWS::DynamoDB::" in recorded["rabbitmq-production-messaging.json"]
    cluster = "rabbitmq-production-cluster.json"
    assert recorded[cluster] == (PROJECT / "tests/synth/snapshots/production" / cluster).read_text()
    assert not (installed.packages / "cdk.out").exists()


def test_a_new_projects_app_runs_without_the_cdk_cli_or_a_system_node(installed, project, tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(installed.bin))
    monkeypatch.setenv("CDK_OUTDIR", str(tmp_path))
    monkeypatch.delenv("JSII_NODE", raising=False)
    installed.run("python", "app.py", cwd=project)
    assert (tmp_path / "rabbitmq-local-cluster.template.json").exists()


def test_the_requirements_of_a_clone_include_the_test_runner():
    pinned = re.findall(r"^([\w-]+)==", (PROJECT / "requirements.txt").read_text(), re.MULTILINE)
    assert {"pytest", "pytest-xdist"} <= set(pinned)
