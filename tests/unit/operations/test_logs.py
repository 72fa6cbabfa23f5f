"""`operations logs`, against the emulated CloudWatch Logs."""

import json
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.logs import Search, begin, follow, node_name, read
from rabbitmq_ec2.settings.load import load_environment
from tests.unit.lab.emulated_aws import EmulatedAws

A, B = "rabbitmq-local-eu-west-1a", "rabbitmq-local-eu-west-1b"


@pytest.fixture
def deployment(aws: EmulatedAws) -> Deployment:
    """A log group with a few lines, the newest of now."""
    aws.logs.create_log_group(logGroupName="journals")
    aws.ssm.put_parameter(Name="/rabbitmq/rabbitmq-local/log-group", Value="journals", Type="String")
    write(aws, f"{A}/i-old/b1", 50, "boot", "one")
    write(aws, f"{B}/i-b/b2", 40, "rabbitmq", "Two")
    write(aws, f"{A}/i-old/b1", 30, "agent", "three")
    write(aws, f"{A}/i-new/b3", 20, "boot", "four")
    environment = load_environment("local").model_copy(update={"aws_endpoint": f"http://localhost:{aws.port}"})
    return Deployment(environment)


def write(aws: EmulatedAws, stream: str, seconds_ago: float, service: str, message: str) -> None:
    client: Any = aws.logs
    if stream not in [
        found["logStreamName"] for found in client.describe_log_streams(logGroupName="journals")["logStreams"]
    ]:
        client.create_log_stream(logGroupName="journals", logStreamName=stream)
    moment = int((datetime.now(UTC).timestamp() - seconds_ago) * 1000)
    event = {"timestamp": moment, "message": json.dumps({"service": service, "message": message})}
    client.put_log_events(logGroupName="journals", logStreamName=stream, logEvents=[event])


@pytest.mark.parametrize(
    ("search", "found"),
    [
        (Search(), ["one", "Two", "three", "four"]),
        (Search(node=A), ["one", "three", "four"]),
        (Search(node=A, service="boot"), ["one", "four"]),
        (Search(boot="i-old"), ["one", "three"]),
        (Search(boot="b2"), ["Two"]),
        (Search(text="two"), ["Two"]),
        (Search(node="rabbitmq-local-eu-west-1c"), []),
    ],
)
def test_lines_are_found_by_node_boot_service_and_text_in_order_of_time(
    deployment: Deployment, search: Search, found: list[str]
) -> None:
    since = datetime.now(UTC) - timedelta(minutes=1)
    assert [line.message for _, line in read(deployment, search, since)] == found


@pytest.mark.parametrize(
    ("search", "found"),
    [
        (Search(service="audit"), ["purge", "delete"]),
        (Search(node=A, service="audit"), ["purge"]),
        (Search(node=B), ["Two", "delete"]),
        (Search(node=B, service="rabbitmq"), ["Two"]),
        (Search(text="purge"), ["purge"]),
    ],
)
def test_the_audit_trail_is_shown_alone_or_among_the_other_lines(
    aws: EmulatedAws, deployment: Deployment, search: Search, found: list[str]
) -> None:
    write(aws, f"audit.{A}/i-old/b1", 45, "audit", "purge")
    write(aws, f"audit.{B}/i-b/b2", 35, "audit", "delete")

    lines = [line for _, line in read(deployment, search, begin("1m"))]

    assert [line.message for line in lines] == found
    assert {line.node for line in lines} <= {A, B}


def test_a_search_for_the_audit_trail_reads_no_other_stream(aws: EmulatedAws, deployment: Deployment) -> None:
    write(aws, f"{A}/i-old/b1", 45, "audit", "in the journal's stream")
    assert read(deployment, Search(service="audit"), begin("1m")) == []


def test_only_lines_since_then(deployment: Deployment) -> None:
    [(_, line)] = read(deployment, Search(), begin("25s"))
    assert str(line).endswith(f"+00:00 {A} i-new boot: four")


def test_whoever_follows_sees_each_line_once(
    aws: EmulatedAws, deployment: Deployment, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("time.sleep", lambda seconds: write(aws, f"{B}/i-b/b2", 10, "consul", "late"))
    lines = follow(deployment, Search(), begin("1m"))
    assert [next(lines).message for _ in range(6)] == ["one", "Two", "three", "four", "late", "late"]


@pytest.mark.parametrize("text", ["10", "m", "yesterday", ""])
def test_what_is_no_time_is_refused(text: str) -> None:
    with pytest.raises(OperationError, match="is not a valid time") as raised:
        begin(text)
    assert raised.value.code == ExitCode.BAD_INPUT


def test_a_node_goes_by_its_name_or_its_zone() -> None:
    environment = load_environment("local")
    assert node_name(environment, A) == node_name(environment, "eu-west-1a") == A
    done = CliRunner().invoke(app, ["logs", "eu-west-1d"])
    assert (done.exit_code, "eu-west-1d is not a node of local" in done.stderr, A in done.stderr) == (2, True, True)


def test_a_time_too_far_back_is_bad_input():
    with pytest.raises(OperationError, match="not a valid time"):
        begin("99999999d")
