"""What `rabbitmq-ec2 cancel` does with each of the broker's errors."""

import itertools
from types import SimpleNamespace

import pytest
import typer
from typer.testing import CliRunner

from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.clients.login import Login
from rabbitmq_ec2.operations.errors import ExitCode
from rabbitmq_ec2.operations.messages import cancel

CANCELED = Answer(200, {"outcome": "canceled", "canceled": 1, "too_late": 0, "dry_run": False})


@pytest.fixture
def pauses(monkeypatch):
    slept = []
    monkeypatch.setattr(cancel, "time", SimpleNamespace(monotonic=lambda: sum(slept), sleep=slept.append))
    return slept


@pytest.fixture
def run(monkeypatch, pauses):
    def against(errors):
        """The broker answers with these errors, and then cancels the message."""
        answers = (Answer(503, {"error": error, "reason": f"it is {error}"}) for error in errors)
        login = Login(None, "orders", "shop", lambda *_, **__: next(answers, CANCELED))
        monkeypatch.setattr(cancel, "log_in", lambda *_: login)

        app = typer.Typer()
        app.command()(cancel.cancel)
        return CliRunner().invoke(app, ["--exchange", "later", "--id", "order-17", "--yes"])

    return against


def test_a_busy_broker_is_asked_again(run):
    result = run(["busy"] * 5)

    assert result.exit_code == 0
    assert result.output.count("waiting for the broker") == 1
    assert result.stdout.endswith("canceled: 1 message\n")


def test_it_gives_up_on_a_broker_that_stays_busy(run, pauses):
    result = run(itertools.repeat("busy"))

    assert (result.exit_code, "it is busy" in result.output) == (ExitCode.FAILED, True)
    assert sum(pauses[:-1]) < cancel.BUSY_SECONDS <= sum(pauses)


def test_a_long_wait_for_the_index_does_not_use_up_the_patience_with_a_busy_broker(run, pauses):
    assert run(["indexing"] * 100 + ["busy"] * 2).exit_code == 0
    assert sum(pauses) > cancel.BUSY_SECONDS


def test_an_unknown_result_is_not_hidden_by_another_request(run):
    """That would answer `not_found` for a message that the first one has canceled."""
    assert run(["busy", "unconfirmed"]).exit_code == ExitCode.UNKNOWN
