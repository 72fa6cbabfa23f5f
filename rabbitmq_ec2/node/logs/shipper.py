"""Sends the journal and the audit trail to CloudWatch Logs as it is written.

A program of its own, which starts before boot and agent and ends after them: what a boot says when it refuses, and the
last lines of a departure, get out like any other line. Each line within the budget arrives at least once: twice only if
this program was killed between a call and the note of how far it came.
"""

from __future__ import annotations

import contextlib
import math
import signal
import threading
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Callable, Protocol

from rabbitmq_ec2.cluster.audit import STREAM_PREFIX
from rabbitmq_ec2.cluster.aws import Aws, AwsError, error_code
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.commands import Runner, run
from rabbitmq_ec2.cluster.configuration import read_instance
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.logs.audit_files import AuditFiles
from rabbitmq_ec2.node.logs.batch import Batch
from rabbitmq_ec2.node.logs.budget import Budget
from rabbitmq_ec2.node.logs.journal_lines import Journal, Line
from rabbitmq_ec2.node.machine.metadata import Metadata
from rabbitmq_ec2.node.machine.paths import Paths

if TYPE_CHECKING:
    from mypy_boto3_logs.client import CloudWatchLogsClient

GATHER_SECONDS = 2.0
"""So long lines are gathered for one call, and so much is lost with an instance that loses its power."""

PAUSE_SECONDS = 5.0
"""After a call that failed, and after an end of journalctl that nobody asked for."""

REPEATED_ERROR_SECONDS = 300.0

REPORT_SECONDS = 60.0
"""Dropped lines are counted for this long, and then reported in one line."""


class Source(Protocol):
    """What reads the journal or the audit trail."""

    def read(self, seconds: float | None) -> list[Line] | None:
        """What comes next; None at the end."""

    def stop(self) -> None:
        """Come to the end."""


class Shipper:
    """Sends one host's logs to its log group.

    `stream` begins the names of its log streams, which end with the boot's id.
    """

    def __init__(
        self,
        client: CloudWatchLogsClient,
        group: str,
        stream: str,
        place: Path,
        *,
        clock: Clock,
        run: Runner = run,
        open_journal: Callable[..., Source] = Journal,
    ) -> None:
        self._client, self._group, self._prefix, self._place = client, group, stream, place
        self._clock, self._run, self._open = clock, run, open_journal
        self._source: Source | None = None
        self._is_ending = False
        self._stream = ""
        """The stream that is known to exist."""
        self._complained_at = float("-inf")
        self._budget, self._batch, self._send_at = Budget(), Batch(), math.inf

    def ship(self) -> None:
        """Send whatever is written, until `end`; then the rest of it."""
        while not self._is_ending:
            self._pass_on(follow=True)
            if not self._is_ending:
                self._clock.sleep(PAUSE_SECONDS)
        self._run(["journalctl", "--sync"], limit=5)
        self._pass_on(follow=False)

    def end(self) -> None:
        """Send what has been written so far, and come to an end. For a signal handler."""
        self._is_ending = True
        if self._source:
            self._source.stop()

    def _pass_on(self, *, follow: bool) -> None:
        self._source = source = self._open(self._cursor(), follow=follow)
        if follow and self._is_ending:  # the signal came just before
            source.stop()
        report_at = math.inf
        while (lines := source.read(self._seconds_until(min(self._send_at, report_at)))) is not None:
            self._gather(filter(None, map(self._budget.admit, lines)))
            now = self._clock.monotonic()
            if now >= report_at:
                self._gather(self._budget.report())
            report_at = min(report_at, now + REPORT_SECONDS) if self._budget.has_dropped else math.inf
            if now >= self._send_at:
                self._flush()
        self._gather(self._budget.report())
        self._flush()

    def _seconds_until(self, moment: float) -> float | None:
        return None if moment == math.inf else max(0.0, moment - self._clock.monotonic())

    def _gather(self, lines: Iterable[Line]) -> None:
        for line in lines:
            if not self._batch.add(line):
                self._flush()
                self._batch.add(line)
            self._send_at = min(self._send_at, self._clock.monotonic() + GATHER_SECONDS)

    def _flush(self) -> None:
        if self._batch:
            self._send(self._batch)
        self._batch, self._send_at = Batch(), math.inf

    def _send(self, batch: Batch) -> None:
        """Returns when CloudWatch Logs has it. Until then nothing more is read."""
        while True:
            try:
                self._put(batch)
                break
            except AwsError as error:
                self._stream = ""  # it may have been deleted
                if error_code(error) == "InvalidParameterException":  # it will never be taken
                    log.error("dropped %d log lines: %s", len(batch), error)
                    break
                if self._clock.monotonic() - self._complained_at > REPEATED_ERROR_SECONDS:
                    log.warning("cannot send to CloudWatch Logs; buffering in the journal: %s", error)
                    self._complained_at = self._clock.monotonic()
                self._clock.sleep(PAUSE_SECONDS)
        self._note(batch.cursor)

    def _put(self, batch: Batch) -> None:
        stream = f"{self._prefix}/{batch.boot}"
        if stream != self._stream:
            with contextlib.suppress(self._client.exceptions.ResourceAlreadyExistsException):
                self._client.create_log_stream(logGroupName=self._group, logStreamName=stream)
            self._stream = stream
        answer = self._client.put_log_events(logGroupName=self._group, logStreamName=stream, logEvents=batch.events)
        if rejected := answer.get("rejectedLogEventsInfo"):
            log.warning("CloudWatch Logs rejected lines with timestamps out of range: %s", rejected)

    def _cursor(self) -> str:
        try:
            return self._place.read_text()
        except FileNotFoundError:
            return ""

    def _note(self, cursor: str) -> None:
        unfinished = self._place.with_suffix(".new")
        self._place.parent.mkdir(parents=True, exist_ok=True)
        unfinished.write_text(cursor)
        unfinished.replace(self._place)


def audit_shipper(
    client: CloudWatchLogsClient, group: str, stream: str, paths: Paths, *, clock: Clock, run: Runner = run
) -> Shipper:
    """Has its own streams and cursor, so that no backlog in the journal delays the audit trail."""
    boot = paths.boot_id.read_text().strip().replace("-", "")  # as the journal writes it
    files = partial(AuditFiles, paths.audit_trail, boot, clock)
    return Shipper(client, group, STREAM_PREFIX + stream, paths.audit_cursor, clock=clock, run=run, open_journal=files)


def ship_both(journal: Shipper, audit: Shipper) -> None:
    """Run until `journal` is told to end. A failure of either ends both, and systemd then starts the program again."""

    def ship_audit() -> None:
        try:
            audit.ship()
        except Exception:
            log.exception("shipping the audit trail failed")
            journal.end()

    thread = threading.Thread(target=ship_audit, name="audit", daemon=True)
    thread.start()

    journal.ship()
    audit.end()
    thread.join()


def ship(paths: Paths = Paths()) -> int:  # noqa: B008 - immutable
    """Run the shipper until systemd ends it; returns the exit code. SIGTERM may be blocked until it can be answered."""
    try:
        instance = read_instance(paths.instance_file)
        me = Metadata().must("instance-id")
    except (Refusal, NotYet) as error:
        log.error("log shipping failed: %s", error)
        return 1
    client = Aws(instance.region).logs
    stream = f"{instance.node}/{me}"
    journal = Shipper(client, instance.log_group, stream, paths.log_cursor, clock=Clock())
    audit = audit_shipper(client, instance.log_group, stream, paths, clock=Clock())
    signal.signal(signal.SIGTERM, lambda *_: journal.end())
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})
    ship_both(journal, audit)
    return 0
