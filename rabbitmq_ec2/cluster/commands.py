"""Running programs with a time limit that holds even when the program hangs in the kernel."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import tempfile
import textwrap
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Callable

from rabbitmq_ec2.cluster.errors import NotYet

NOT_FOUND = 127
"""The shell's exit code for a program that does not exist."""


@dataclass(frozen=True)
class Result:
    """Exit code and combined output of a program. `code` is None when it was abandoned at its limit."""

    code: int | None
    output: str
    errors: str = ""
    """The end of `output` that is from standard error."""

    @property
    def answer(self) -> str:
        """Standard output alone. A program that succeeds can still log something, as `rabbitmqctl` does."""
        return self.output.removesuffix(self.errors).strip()

    @property
    def ok(self) -> bool:
        return self.code == 0


Runner = Callable[..., Result]

SHOWN_CHARACTERS = 160
"""Of a failed command. An Erlang script would otherwise crowd the cause out of `status`."""


def run(arguments: Sequence[str], *, limit: float) -> Result:
    """Run a program, and kill it after `limit` seconds.

    A killed process is not waited for, because it may be blocked on a disk or a hung NFS mount. Output goes to a file,
    because a pipe would stay open in every daemon that the program leaves behind.
    """
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as log:
        try:
            process = subprocess.Popen(
                list(arguments),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=log,
                start_new_session=True,
            )
        except FileNotFoundError:
            return Result(NOT_FOUND, f"{arguments[0]}: no such program")
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(timeout=limit)
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        output.seek(0)
        log.seek(0)
        answer, errors = (file.read().decode(errors="replace").strip() for file in (output, log))

    said = f"{answer}\n{errors}".strip()
    if process.returncode is None:
        return Result(None, f"timed out after {limit:.0f} s" + (f": {said}" if said else ""), errors)
    return Result(process.returncode, said, errors)


def must(runner: Runner, arguments: Sequence[str], *, limit: float) -> str:
    """Run a program that is expected to succeed, and return its standard output. Raises NotYet otherwise."""
    result = runner(arguments, limit=limit)
    if not result.ok:
        outcome = "abandoned" if result.code is None else f"exit code {result.code}"
        command = textwrap.shorten(" ".join(arguments), SHOWN_CHARACTERS, placeholder=" ...")
        raise NotYet(f"`{command}`: {outcome}: {result.output[-400:]}")
    return result.answer
