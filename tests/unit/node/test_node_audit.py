"""The way of the audit trail from the broker's files to CloudWatch Logs."""

import json
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.node.logs import audit_files, budget, shipper
from rabbitmq_ec2.node.logs.audit_files import AuditFiles
from rabbitmq_ec2.node.logs.shipper import Shipper, audit_shipper, ship_both
from rabbitmq_ec2.node.machine.paths import Paths
from tests.unit.node.fakes import ManualClock, Programs, client_error
from tests.unit.node.test_node_logs import Logs

STREAM = "audit.node/i-1/b00t"


class Node:
    """A broker's files, and what CloudWatch Logs has of them."""

    def __init__(self, root: Path, programs: Programs) -> None:
        self.paths, self.programs, self.logs = Paths(root), programs, Logs()
        self.paths.boot_id.parent.mkdir(parents=True)
        self.paths.boot_id.write_text("b0-0t\n")
        programs.on("journalctl", "--sync")

    def write(self, number: int, text: bytes) -> None:
        self.paths.audit_trail.mkdir(parents=True, exist_ok=True)
        with (self.paths.audit_trail / f"{number}.log").open("ab") as file:
            file.write(text)

    def shipper(self, clock: Clock) -> Shipper:
        client: Any = self.logs
        return audit_shipper(client, "group", "node/i-1", self.paths, clock=clock, run=self.programs)

    def ship(self) -> list[str]:
        """Runs a new shipper to the last line. Returns all that was ever sent."""
        one = self.shipper(ManualClock())
        one.end()
        one.ship()
        return [json.loads(text)["message"] for text in self.logs.streams.get(STREAM, [])]


@pytest.fixture
def node(tmp_path: Path, programs: Programs) -> Node:
    return Node(tmp_path, programs)


def test_each_line_is_sent_once_across_files_restarts_and_outages(node: Node) -> None:
    assert node.ship() == []
    node.write(9, b"1 one\n2 t")
    assert node.ship() == ["one"]

    node.write(9, b"wo\n")
    node.write(10, b"3 three\n")
    node.logs.trouble = [client_error("ServiceUnavailableException") for _ in range(10)]

    assert node.ship() == node.ship() == ["one", "two", "three"]
    assert json.loads(node.logs.streams[STREAM][0]) == {"service": "audit", "message": "one"}


def test_a_line_has_the_time_of_its_action(node: Node) -> None:
    node.write(1, b"1700000000123 one\n")
    [line] = AuditFiles(node.paths.audit_trail, "b", ManualClock(), "", follow=False).read(0) or []
    assert line.timestamp == 1700000000123


def test_damage_costs_only_the_damaged_lines(node: Node) -> None:
    node.write(1, b"1 one\n\0\0\0\n2 cut o")
    node.write(2, b"3 caf\xe9\n")
    (node.paths.audit_trail / "copy.log").write_text("4 no part of it\n")
    node.paths.audit_cursor.parent.mkdir(parents=True)
    node.paths.audit_cursor.write_text("\0")

    assert node.ship() == ["one", "caf\ufffd"]


def test_the_trail_says_when_files_were_removed_before_they_were_sent(node: Node) -> None:
    node.write(1, b"1 one\n")
    node.ship()
    node.write(3, f"{int(ManualClock().now().timestamp() * 1000)} three\n".encode())
    (node.paths.audit_trail / "1.log").unlink()

    node.ship()

    assert node.ship() == ["one", "log limit: files of the audit trail were removed before they were sent", "three"]


def test_the_limit_on_other_logs_drops_no_line(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(budget, "HOURLY_BYTES", 0)
    node.write(1, b"1 action=purge\n" * 100)
    assert node.ship() == ["action=purge"] * 100


def test_the_trail_is_sent_while_the_journal_is_busy_and_until_the_end(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shipper, "GATHER_SECONDS", 0)
    monkeypatch.setattr(audit_files, "POLL_SECONDS", 0.01)
    sent, put = threading.Event(), node.logs.put_log_events
    monkeypatch.setattr(node.logs, "put_log_events", lambda **call: (put(**call), sent.set())[0])

    def busy() -> None:
        node.write(1, b"1 early\n")
        assert sent.wait(60)
        node.write(1, b"2 last\n")

    journal: Any = SimpleNamespace(ship=busy, end=lambda: None)
    ship_both(journal, node.shipper(Clock()))

    assert [json.loads(text)["message"] for text in node.logs.streams[STREAM]] == ["early", "last"]


def test_a_failure_of_the_trail_ends_the_program_so_that_it_is_started_again(node: Node) -> None:
    node.paths.audit_cursor.mkdir(parents=True)
    ended = threading.Event()
    journal: Any = SimpleNamespace(ship=lambda: ended.wait(60), end=ended.set)

    ship_both(journal, node.shipper(ManualClock()))

    assert ended.is_set()
