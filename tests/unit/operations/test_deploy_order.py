"""What comes before what in a deployment: nothing is changed until all that could stop it has been asked."""

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console

from rabbitmq_ec2.operations.deploy import run as deploy
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.load import load_environment

ASKED = ["preflight", "demand", "refuse_blocked", "refuse_impossible", "review", "require_approval"]
"""What only reads, or asks a person."""


@pytest.fixture
def done(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> list[str]:
    """The steps of a deployment of nothing yet, in their order. The CDK's run ends it."""
    done: list[str] = []

    def step(name: str) -> Callable[..., Any]:
        return lambda *_, **__: done.append(name)

    @contextlib.contextmanager
    def synthesis(_: Environment) -> Iterator[Callable[[], Path]]:
        yield lambda: tmp_path

    def run(_: Environment, arguments: list[str]) -> None:
        done.append(f"cdk {arguments[0]}")
        raise OperationError("the end of this test", "")

    for name in (*ASKED, "clear_failed_creations", "_bootstrap"):
        monkeypatch.setattr(deploy, name, step(name))
    monkeypatch.setattr(deploy, "PROJECT", tmp_path)
    monkeypatch.setattr(deploy, "read_stacks", lambda *_: {})
    monkeypatch.setattr(deploy, "synthesis", synthesis)
    monkeypatch.setattr(deploy, "CdkRun", run)
    return done


def begin(name: str, *, approve: bool = False) -> None:
    with pytest.raises(OperationError):
        deploy.deploy(load_environment(name), Console(quiet=True), approve=approve)


def test_everything_is_asked_before_the_stacks_are_deployed(done: list[str]) -> None:
    begin("production")
    assert done == ["_bootstrap", *ASKED, "clear_failed_creations", "cdk deploy"]


def test_an_approved_deployment_asks_no_question(done: list[str]) -> None:
    begin("local", approve=True)
    assert done == ["_bootstrap", *ASKED[:-1], "clear_failed_creations", "cdk deploy"]


@pytest.mark.parametrize("objector", ASKED)
def test_one_objection_and_nothing_is_changed(objector: str, done: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    def object(*_: Any, **__: Any) -> None:
        raise OperationError("no", "", ExitCode.REFUSED)

    monkeypatch.setattr(deploy, objector, object)
    begin("production")
    assert done == ["_bootstrap", *ASKED[: ASKED.index(objector)]]
