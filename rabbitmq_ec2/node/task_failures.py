"""Which agent tasks keep failing, and for how long: whether they raise an error, carry on after one, or hang."""

from __future__ import annotations

import contextlib
import json
import threading
from dataclasses import asdict, dataclass
from pathlib import Path

from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.node.machine import files

FAILING_SECONDS = 120.0
"""A task that keeps failing for this long is reported to `status`. It outlasts a broker restart."""

PATIENT_SECONDS = 900.0
"""The same for a tolerated error, and for a call that does not return. It outlasts a boot."""

FORGOTTEN_SECONDS = 1800.0
"""A failure that has not been repeated for this long is over, even if its task has had nothing to do since."""

ERROR_LENGTH = 500


@dataclass(frozen=True)
class Failure:
    """A series of failed calls. Times are monotonic, which all processes share until the host restarts."""

    first_at: float
    last_at: float
    error: str
    grace: float
    """Seconds for which it is not reported."""


@dataclass
class _Call:
    task: str
    begun_at: float
    longest: float
    tolerated: str = ""


class TaskFailures:
    """Shared by the threads of all tasks. `file` carries failures over a restart of the agent."""

    def __init__(self, file: Path, clock: Clock) -> None:
        self._file, self._clock, self._mutex = file, clock, threading.Lock()
        self._calls: dict[int, _Call] = {}
        self._failures: dict[str, Failure] = {}
        with contextlib.suppress(OSError, ValueError, TypeError, AttributeError):
            self._failures = {task: Failure(**one) for task, one in json.loads(file.read_text()).items()}

    def begin(self, task: str, longest: float = PATIENT_SECONDS) -> None:
        """This thread calls `task`, which counts as hanging after `longest` seconds."""
        with self._mutex:
            self._calls[threading.get_ident()] = _Call(task, self._clock.monotonic(), longest)

    def tolerate(self, error: object) -> None:
        """Count this thread's call as failed although it goes on. Does nothing outside an agent task."""
        if call := self._calls.get(threading.get_ident()):
            call.tolerated = str(error) or repr(error)

    def end(self, error: str = "", *, was_due: bool = True) -> None:
        """This thread's call has ended. One that had nothing due does not end a series of failures."""
        with self._mutex:
            call, now = self._calls.pop(threading.get_ident()), self._clock.monotonic()
            before = self._failures.pop(call.task, None)
            if text := error or call.tolerated:
                grace = FAILING_SECONDS if error else PATIENT_SECONDS
                self._failures[call.task] = Failure(before.first_at if before else now, now, text[:ERROR_LENGTH], grace)
            elif before and not was_due and now - before.last_at < FORGOTTEN_SECONDS:
                self._failures[call.task] = before
            if self._failures.get(call.task) != before:
                with contextlib.suppress(OSError):  # a full disk must not end the task's thread
                    stored = {task: asdict(one) for task, one in self._failures.items()}
                    files.write(self._file, json.dumps(stored), mode=0o600)

    def lasting(self) -> dict[str, Failure]:
        """The failures that have outlasted their grace period, by task."""
        with self._mutex:
            found, now = self._failures.copy(), self._clock.monotonic()
            for call in self._calls.values():
                if now - call.begun_at >= call.longest:
                    first_at = found[call.task].first_at if call.task in found else call.begun_at
                    error = f"it has not returned for more than {call.longest / 60:.0f} min"
                    found[call.task] = Failure(first_at, now, error, 0.0)
        return {task: one for task, one in found.items() if one.last_at - one.first_at >= one.grace}

    def longest_seconds(self) -> float:
        """For how long the worst task has been failing; 0 if none has."""
        return max((one.last_at - one.first_at for one in self.lasting().values()), default=0.0)
