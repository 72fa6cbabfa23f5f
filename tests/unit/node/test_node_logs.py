"""The way of the journal to CloudWatch Logs: nothing is lost, whatever CloudWatch Logs does meanwhile."""

import json
import signal
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from rabbitmq_ec2.node.__main__ import main
from rabbitmq_ec2.node.logs import batch
from rabbitmq_ec2.node.logs.batch import Batch
from rabbitmq_ec2.node.logs.journal_lines import LONGEST, Line, parse
from rabbitmq_ec2.node.logs.shipper import Shipper
from rabbitmq_ec2.node.tasks.report_logins import ReportLogins, login
from tests.unit.node.fakes import ManualClock, Programs, client_error
from tests.unit.node.world import World

DAY = 24 * 3600 * 1000


def printed(**fields: Any) -> bytes:
    """A line as journalctl prints it."""
    fixed = {"__CURSOR": "s=1;i=2", "_BOOT_ID": "b1", "__REALTIME_TIMESTAMP": "1700000000123456"}
    return json.dumps({**fixed, **fields}).encode()


@pytest.mark.parametrize(
    ("fields", "service"),
    [
        ({"_SYSTEMD_UNIT": "rabbitmq-server.service"}, "rabbitmq"),
        ({"_SYSTEMD_UNIT": "init.scope", "UNIT": "consul.service"}, "consul"),
        ({"_SYSTEMD_UNIT": "rabbitmq-node-agent.service"}, "agent"),
        ({"_SYSTEMD_UNIT": "cloud-final.service"}, "boot"),
    ],
)
def test_a_line_says_of_which_service_it_is(fields: Mapping[str, str], service: str) -> None:
    line = parse(printed(MESSAGE="süß", **fields))
    assert json.loads(line.text) == {"service": service, "message": "süß"}
    assert (line.cursor, line.boot, line.timestamp) == ("s=1;i=2", "b1", 1700000000123)


def test_a_message_of_bytes_is_text_and_a_long_one_is_cut() -> None:
    assert json.loads(parse(printed(MESSAGE=[27, 91, 255, 97])).text)["message"] == "\x1b[�a"
    assert len(json.loads(parse(printed(MESSAGE="ä" * LONGEST)).text)["message"]) == LONGEST // 2
    assert json.loads(parse(printed(MESSAGE=None)).text)["message"] == ""


def line(number: int, *, boot: str = "b1", timestamp: int | None = None, text: str = "") -> Line:
    return Line(str(number), boot, 1000 + number if timestamp is None else timestamp, text or f"line {number}")


def test_a_batch_keeps_within_the_limits_of_a_call(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(batch, "MOST_LINES", 3)
    full = Batch()
    assert [full.add(line(number)) for number in range(4)] == [True, True, True, False]
    monkeypatch.setattr(batch, "MOST_BYTES", 2 * (6 + 26))
    full = Batch()
    assert [full.add(line(number)) for number in range(3)] == [True, True, False]
    started = Batch()
    assert started.add(line(1))
    assert not started.add(line(2, boot="b2"))
    assert not started.add(line(2, timestamp=1001 + DAY))


def test_lines_go_by_time_although_the_clock_was_set_back() -> None:
    lines = Batch()
    for number, timestamp in enumerate((50, 40, 60)):
        lines.add(line(number, timestamp=timestamp))
    assert [event["timestamp"] for event in lines.events] == [40, 50, 60]
    assert lines.cursor == "2"


class Logs:
    """CloudWatch Logs. `trouble` is raised by the next calls."""

    exceptions = SimpleNamespace(ResourceAlreadyExistsException=FileExistsError)

    def __init__(self) -> None:
        self.streams: dict[str, list[str]] = {}
        self.trouble: list[Exception] = []

    def create_log_stream(self, *, logGroupName: str, logStreamName: str) -> None:  # noqa: N803
        if logStreamName in self.streams:
            raise FileExistsError
        self.streams[logStreamName] = []

    def put_log_events(self, *, logGroupName: str, logStreamName: str, logEvents: Any) -> dict[str, Any]:  # noqa: N803
        if self.trouble:
            raise self.trouble.pop(0)
        self.streams[logStreamName] += [event["message"] for event in logEvents]
        return {}


class Written:
    """A journal. Whoever follows it gets each part after the one before, and then `then` happens."""

    def __init__(self, parts: list[list[Line]], then: Callable[[], object]) -> None:
        self.parts, self.then, self.opened = parts, then, list[tuple[str, bool]]()

    def __call__(self, cursor: str, *, follow: bool) -> Any:
        self.opened.append((cursor, follow))
        if not follow:
            lines = [one for part in self.parts for one in part if int(one.cursor) > int(cursor or -1)]
            return SimpleNamespace(read=_reader([lines]), stop=lambda: None)
        return SimpleNamespace(read=_reader(self.parts[:-1], self.then), stop=lambda: None)


def _reader(parts: list[list[Line]], then: Callable[[], object] = lambda: None) -> Callable[[float | None], Any]:
    waiting = list(parts)

    def read(seconds: float | None) -> list[Line] | None:
        if waiting:
            return waiting.pop(0)
        then()
        return None

    return read


@pytest.fixture
def logs() -> Logs:
    return Logs()


@pytest.fixture
def ship(logs: Logs, clock: ManualClock, programs: Programs, tmp_path: Path) -> Callable[..., Written]:
    programs.on("journalctl", "--sync")

    def ship(*parts: list[Line]) -> Written:
        """Everything but the last part is there while the shipper runs; the last is written as it is told to end."""
        journal = Written(list(parts), lambda: shipper.end())
        client: Any = logs
        shipper = Shipper(
            client, "group", "node/i-1", tmp_path / "a/cursor", clock=clock, run=programs, open_journal=journal
        )
        shipper.ship()
        return journal

    return ship


def test_what_is_written_before_the_end_is_sent_and_nothing_twice(ship: Callable[..., Written], logs: Logs) -> None:
    journal = ship([line(0), line(1)], [line(2)], [line(3), line(4, boot="b2")])
    assert logs.streams == {"node/i-1/b1": ["line 0", "line 1", "line 2", "line 3"], "node/i-1/b2": ["line 4"]}
    assert journal.opened == [("", True), ("2", False)]


def test_a_shipper_that_starts_again_goes_on_where_it_was(ship: Callable[..., Written], logs: Logs) -> None:
    ship([line(0)], [])
    assert ship([], [line(0), line(1)]).opened == [("0", True), ("0", False)]
    assert logs.streams == {"node/i-1/b1": ["line 0", "line 1"]}


def test_while_cloudwatch_does_not_answer_the_journal_keeps_the_lines(
    ship: Callable[..., Written], logs: Logs, clock: ManualClock, caplog: pytest.LogCaptureFixture
) -> None:
    logs.trouble = [client_error("ServiceUnavailableException") for _ in range(100)]
    ship([line(0), line(1)], [line(2)], [line(3)])
    assert logs.streams["node/i-1/b1"] == [f"line {number}" for number in range(4)]
    assert clock.passed >= 100 * 5  # it does not hurry
    assert len(caplog.messages) <= 3


def test_lines_that_will_never_be_taken_do_not_hold_up_the_others(ship: Callable[..., Written], logs: Logs) -> None:
    logs.trouble = [client_error("InvalidParameterException")]
    ship([line(0)], [line(1)])
    assert logs.streams["node/i-1/b1"] == ["line 1"]


# -- who logged in -----------------------------------------------------------------------------------------------------

REQUEST = '10.0.0.9 - {} [17/Dec/2026:11:00:00 +0000] "GET {} HTTP/1.1" {} 20 "-" "Mozilla/5.0 (X11)"\n'


@pytest.mark.parametrize(
    ("user", "path", "status", "outcome"),
    [
        ("ann", "/api/whoami", 200, "accepted"),
        ("ann", "/api/whoami", 401, "refused"),
        ("a b", "/api/queues", 401, "refused"),
        ("-", "/api/whoami", 401, None),
        ("ann", "/api/queues", 200, None),
        ("-", "/", 200, None),
    ],
)
def test_a_login_is_told_from_other_requests(user: str, path: str, status: int, outcome: str | None) -> None:
    said = login(REQUEST.format(user, path, status))
    assert said == (outcome and f"management login of {user} from 10.0.0.9 {outcome}, 17/Dec/2026:11:00:00 +0000")


def test_each_login_is_told_once_and_old_files_go(world: World, caplog: pytest.LogCaptureFixture) -> None:
    directory = world.paths.management_log
    directory.mkdir(parents=True)
    old, new = directory / "access.log.2026_12_17_10", directory / "access.log.2026_12_17_11"
    report = ReportLogins(world.host())
    old.write_text(REQUEST.format("ann", "/api/whoami", 200))
    report()
    with old.open("a") as stream:
        stream.write(REQUEST.format("bob", "/api/whoami", 200))
    half = REQUEST.format("eve", "/api/whoami", 401)
    new.write_text(half[:40])
    report()
    assert not old.exists()
    new.write_text(half)
    report()
    report()
    assert [message.split()[3] for message in caplog.messages] == ["ann", "bob", "eve"]


@pytest.fixture
def signals() -> Iterator[list[str]]:
    """What became of each SIGTERM."""
    seen: list[str] = []
    before = signal.signal(signal.SIGTERM, lambda *_: seen.append("died"))
    yield seen
    signal.signal(signal.SIGTERM, before)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def test_a_program_that_is_ended_while_it_starts_sends_what_there_is(
    signals: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    def instance(_: Path) -> Any:
        signal.raise_signal(signal.SIGTERM)
        return SimpleNamespace(region="eu-west-1", log_group="nodes", node="a")

    program = SimpleNamespace(end=lambda: signals.append("asked to end"), ship=lambda: signals.append("sent"))
    monkeypatch.setattr("rabbitmq_ec2.node.logs.shipper.read_instance", instance)
    monkeypatch.setattr("rabbitmq_ec2.node.logs.shipper.Metadata", lambda: SimpleNamespace(must=lambda _: "i-1"))
    monkeypatch.setattr("rabbitmq_ec2.node.logs.shipper.Aws", lambda _: SimpleNamespace(logs=None))
    monkeypatch.setattr("rabbitmq_ec2.node.logs.shipper.Shipper", lambda *_, **__: program)
    audit = SimpleNamespace(end=lambda: signals.append("audit trail asked to end"), ship=lambda: None)
    monkeypatch.setattr("rabbitmq_ec2.node.logs.shipper.audit_shipper", lambda *_, **__: audit)
    assert main(["logs"]) == 0
    assert signals == ["asked to end", "sent", "audit trail asked to end"]
