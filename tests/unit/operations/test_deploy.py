"""What `deploy` sees to before it asks AWS anything."""

import os
import signal
import time
from pathlib import Path
from unittest.mock import Mock

import pytest
from rich.console import Console
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.cluster.report import Report
from rabbitmq_ec2.operations.clients import cdk
from rabbitmq_ec2.operations.deploy import commands
from rabbitmq_ec2.operations.deploy import run as deploy
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.load import load_environment
from tests.unit.operations.test_survey import node


def test_a_second_deployment_from_the_same_folder_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(deploy, "PROJECT", tmp_path)
    monkeypatch.setattr(deploy, "_deploy", lambda *_, **__: ([], False))
    environment = load_environment("local")
    with (
        deploy._alone(environment),
        pytest.raises(OperationError, match="another `rabbitmq-ec2 deploy --env local`") as raised,
    ):
        deploy.deploy(environment, Console(), approve=True)
    assert raised.value.code == ExitCode.REFUSED
    assert deploy.deploy(environment, Console(), approve=True) == ([], False)


@pytest.mark.parametrize("verb", ["synth", "deploy"])
def test_sigterm_stops_the_cdk_cli(verb, tmp_path, monkeypatch):
    started = []

    def command(_, arguments):
        started.append(arguments[0])
        return ["sh", "-c", "echo $$ >new; mv new pid; exec sleep 20"] if arguments[0] == verb else ["true"]

    def read_stacks(*_):
        if verb in started:
            while not (tmp_path / "pid").exists():
                time.sleep(0.01)
            assert signal.getsignal(signal.SIGTERM) != before, "SIGTERM would end the process without any cleanup"
            signal.raise_signal(signal.SIGTERM)
        return {}

    for module in (cdk, deploy):
        monkeypatch.setattr(module, "PROJECT", tmp_path)
    for step in ("_bootstrap", "preflight", "demand", "refuse_impossible", "review", "clear_failed_creations"):
        monkeypatch.setattr(deploy, step, lambda *_, **__: None)
    monkeypatch.setattr(commands, "_listens", lambda _: True)
    monkeypatch.setattr(cdk, "_command", command)
    monkeypatch.setattr(deploy, "read_stacks", read_stacks)
    signal.signal(signal.SIGTERM, before := signal.SIG_DFL)

    done = CliRunner().invoke(app, ["deploy", "--yes"], catch_exceptions=False)

    assert (done.exit_code, signal.getsignal(signal.SIGTERM)) == (130, before)
    with pytest.raises(ProcessLookupError):
        os.kill(int((tmp_path / "pid").read_text()), 0)


def test_a_rollback_is_blamed_on_the_instance_that_the_deployment_launched(monkeypatch):
    failures = {"i-before": "old volume", "i-deployed": "new volume", "i-rolled-back": "old volume"}
    looks = iter(
        [node(0, instance_id=one, boot=Report(one, "failed", "storage", why))] for one, why in failures.items()
    )
    monkeypatch.setattr(deploy, "_nodes_so_far", lambda *_: next(looks))
    monkeypatch.setattr(deploy, "read_stacks", lambda *_: {})
    monkeypatch.setattr(deploy, "_POLL_SECONDS", 0)

    with pytest.raises(OperationError, match=r"i-deployed\) stopped at storage: new volume"):
        deploy._watch(Mock(poll=Mock(side_effect=[None, None, None, 1])), Mock(), Mock(), Console(), Mock())
