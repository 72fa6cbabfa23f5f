"""What a reader and `capacity` get of a load test."""

import json
import os
import re
from dataclasses import replace
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest
from botocore.exceptions import ClientError
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.loadtest import run as running
from rabbitmq_ec2.loadtest.client_usage import ClientMachine, Reading
from rabbitmq_ec2.loadtest.load import Load
from rabbitmq_ec2.loadtest.nodes import Usage
from rabbitmq_ec2.loadtest.plan import Plan
from rabbitmq_ec2.loadtest.report import page, summary, write_report
from rabbitmq_ec2.loadtest.result import Result
from rabbitmq_ec2.operations.capacity.figures import CORE_SECONDS, check, read_load_test
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.settings.load import load_environment
from tests.unit.loadtest.test_load_accounts import done

IDLE = ClientMachine(cores=2, busy=0.5, used=0.2, busiest_process=0.1, can_publish=50_000, can_consume=90_000)


def result(**options: Any) -> Result:
    plan = Plan(messages=1000, size=1000, **options)
    usage = Usage(begin=1000, end=1012, written=5e6)
    for node in ("node-a", "node-b"):
        for second in range(1, 11):
            usage.memory[node].append((1000.0 + second, 0.2 + second / 100))
            usage.processors[node].append((1000.0 + second, 0.5))
            usage.storage[node].append((1000.0 + second, 2.0))
    return Result(load_environment("local"), plan, done(plan), usage, IDLE, 1000, 1012)


def test_capacity_reads_the_figures(tmp_path: Path) -> None:
    write_report(tmp_path, result())
    known = check(read_load_test(tmp_path / "report.json"), "the load test")
    assert known.messages == pytest.approx(100, rel=0.01)
    assert known.peak_messages == pytest.approx(100, rel=0.01)
    assert (known.message_bytes, known.efs_per_byte) == (1000, 5)
    assert (known.peak_cores, known.memory_gib) == (1, 0.3)


def test_a_rate_given_by_hand_makes_the_tests_processors_void(tmp_path: Path) -> None:
    write_report(tmp_path, result())

    def cores(*options: str) -> float:
        arguments = ["capacity", "--load-test", str(tmp_path / "report.json"), "--json", *options]
        return float(json.loads(CliRunner().invoke(app, arguments).stdout)["load"]["peak_cores"])

    assert cores() == 1
    assert cores("--messages", "10000") > 2


@pytest.mark.parametrize(
    ("options", "cores"),
    [
        ("--messages 100000", 1),
        ("--messages 900000", 9),
        ("--messages 50000 --peak-messages 200000", 2),
        ("--messages 100000 --message-bytes 400", 4),
        ("--messages 50000 --message-bytes 10", 1),
        ("--messages 1000", 1000 * CORE_SECONDS),
        ("--messages 100000 --batch-size 1", 100_000 * CORE_SECONDS),
    ],
)
def test_a_stream_test_sizes_the_instances_at_another_rate_too(tmp_path, options, cores):
    report = tmp_path / "report.json"
    report.write_text(
        json.dumps({"messages": 100_000, "peak_messages": 100_000, "message_bytes": 100, "peak_cores": 1})
    )

    done = CliRunner().invoke(app, ["capacity", "--load-test", str(report), "--json", *options.split()])
    assert json.loads(done.stdout)["load"]["peak_cores"] == pytest.approx(cores)


@pytest.mark.parametrize(("seconds", "cores"), [(15, 0.75), (60, 16_000 * CORE_SECONDS)])
def test_a_tests_waiting_does_not_make_messages_look_cheap(tmp_path, seconds, cores):
    report = tmp_path / "report.json"
    figures = {"messages": 8000, "peak_messages": 8000, "peak_cores": 0.3}
    report.write_text(json.dumps(figures | {"seconds": seconds, "account": {"confirmed": 96_000}}))

    done = CliRunner().invoke(app, ["capacity", "--load-test", str(report), "--json", "--messages", "16000"])
    assert json.loads(done.stdout)["load"]["peak_cores"] == pytest.approx(cores)


@pytest.mark.parametrize(
    ("protocol", "expected"),
    [
        ("stream", {"instance.type": "m7i.large", "queues.max_stream_bytes": "72,000,000,000"}),
        ("amqp", {"instance.type": "m7i.24xlarge", "queues.max_length": "360,000,000"}),
    ],
)
def test_messages_that_wait_in_a_stream_need_bytes_but_no_memory(tmp_path, protocol, expected):
    report = tmp_path / "report.json"
    figures = {"messages": 100_000, "message_bytes": 100, "efs_per_byte": 4, "peak_cores": 1}
    report.write_text(json.dumps(figures | {"options": {"protocol": protocol}}))

    arguments = ["capacity", "--env", "production", "--load-test", str(report), "--headroom", "0", "--json"]
    needs = {need["setting"]: need["needed"] for need in json.loads(CliRunner().invoke(app, arguments).stdout)["needs"]}
    assert expected.items() <= needs.items()
    assert ("queues.max_length" in needs) == (protocol == "amqp")


def test_what_nobody_measured_is_left_out() -> None:
    found = result()
    found.usage = Usage()
    assert {"efs_per_byte", "peak_cores", "memory_gib"}.isdisjoint(found.as_dict())


@pytest.mark.parametrize(
    "error", [ClientError({"Error": {"Code": "AccessDenied"}}, "GetMetricData"), KeyboardInterrupt()]
)
def test_figures_of_the_nodes_that_cannot_be_had_cost_no_result(
    monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    def refuse(*_: Any) -> None:
        raise error

    monkeypatch.setattr(running, "read_usage", refuse)
    plan, said = Plan(messages=100), list[str]()
    finished = Load(done(plan), IDLE, 1000, 1012, interrupted=False)
    found = running.run(Deployment(load_environment("production")), plan, said.append, lambda *_: finished)
    assert found.account.delivered == 100
    assert found.usage == Usage()
    assert repr(error) in said[0]


def test_what_is_left_behind_in_aws_shows_in_the_exit_code(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def run(*arguments: Any) -> Result:
        arguments[-1].left.append("a-stack")
        return result()

    monkeypatch.setattr(running, "run", run)
    told = CliRunner().invoke(app, ["loadtest", "--from-vpc", "--report", str(tmp_path)])
    assert (told.exit_code, "left behind, see above: a-stack" in told.output) == (4, True)


def test_the_page_stands_alone_and_has_all_pictures() -> None:
    text = page(result(delayed=10))
    assert not re.search(r'(src|href)="(?!#)', text.replace("xlink:href", "href"))
    picture = text[text.index("<svg") : text.index("</svg>") + 6]
    words = " ".join(ElementTree.fromstring(picture).itertext())
    for part in ("confirmed", "publish to confirm, ms", "99 %", "memory", "cores", "MiB/s", "node-a", "node-b"):
        assert part in words


def test_a_loss_is_the_first_thing_said() -> None:
    found = result()
    found.ledger.times_delivered[3] = 0
    assert summary(found) == "1 confirmed messages lost"
    assert 'class="failed">1 confirmed messages lost' in page(found)


@pytest.mark.parametrize(
    ("machine", "rate", "limit"),
    [
        (IDLE, 0, "the cluster, with up to 2,000"),
        (IDLE, 100, "--rate"),
        (replace(IDLE, busiest_process=0.9), 100, "--rate"),
        (replace(IDLE, busiest_process=0.9), 200, "the client: a process was busy for 90%"),
        (replace(IDLE, busy=0.99), 0, "this machine's 2 cores: clients took 0.20"),
    ],
)
def test_what_was_the_limit(machine: ClientMachine, rate: float, limit: str) -> None:
    found = result(rate=rate)
    found.machine = machine
    assert found.limit.startswith(limit)


def test_a_client_on_a_machine_of_its_own_is_the_limit_when_that_is_full() -> None:
    assert replace(IDLE, busy=0.99).limit(shared=False).startswith("the client: its machine's 2 cores")


def test_what_the_client_could_do_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 2)
    first, last = Reading(0, (1, 1), 0, 0), Reading(10, (2, 3), 500, 2000)
    found = ClientMachine.between(first, last, published=10_000, delivered=20_000)
    assert (found.can_publish, found.can_consume) == (5000, 20_000)
    assert (found.used, found.busiest_process, found.busy) == (0.3, 0.2, 0.75)


def test_production_needs_more_than_a_command() -> None:
    done = CliRunner().invoke(app, ["loadtest", "--env", "production"])
    assert done.exit_code == 2
    assert "--i-mean-it" in done.output
