"""What a power cut does to a host's NFS mount: unflushed writes are lost, and its locks outlive it."""

import fcntl
import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from rabbitmq_ec2.lab.efs import write_cache

LEASE_SECONDS = 90.0
"""An NFSv4 server keeps a silent client's locks for this long. Linux's default: the EFS User Guide gives no figure."""


def off_switch(mode_file: Path) -> Path:
    """While this file exists, the file system with that mode file has no power."""
    return mode_file.with_suffix(".off")


@contextmanager
def power_off(pids: Sequence[int], exports: str, *, lease: bool = True) -> Iterator[None]:
    """Kill a host's processes inside this block. Affects its mounts of `fuse.py`, except those below `exports`.

    `lease`: whether its locks outlive it.
    """
    on_host = _mounts(str(pids[0])) if pids else {}
    mode_files = {place: mode_file for place, mode_file in on_host.items() if not place.is_relative_to(exports)}
    locked = {path for pid in pids for path in _locked_files(pid)} if mode_files and lease else set()

    for mode_file in mode_files.values():
        off_switch(mode_file).touch()
    try:
        yield

        # The replacement binds the same mount, so it would find the lost host's cache.
        on_machine = {mode_file: place for place, mode_file in _mounts("self").items()}
        for place, mode_file in mode_files.items():
            if mode_file not in on_machine:
                continue
            write_cache.drop(on_machine[mode_file])

            for path in filter(lambda one: one.is_relative_to(place), locked):
                _hold_lock(on_machine[mode_file] / path.relative_to(place))
    finally:
        for mode_file in mode_files.values():
            off_switch(mode_file).unlink(missing_ok=True)


def _mounts(pid: str) -> dict[Path, Path]:
    """The mode file by mount point, as this process sees them. A mount's source is its mode file."""
    with suppress(OSError):
        table = map(str.split, Path(f"/proc/{pid}/mounts").read_text().splitlines())
        return {Path(place): Path(source) for source, place, kind, *_ in table if kind == write_cache.KIND}
    return {}


def _locked_files(pid: int) -> Iterator[Path]:
    with suppress(OSError):  # processes and their files come and go
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):
                if "FLOCK" in (link.parent.with_name("fdinfo") / link.name).read_text():
                    yield link.readlink()


def _hold_lock(path: Path) -> None:
    with suppress(OSError):  # it was deleted while it was open, or the file system's process has ended
        handle = os.open(path, os.O_RDONLY)
        with suppress(BlockingIOError):  # another host shares this lock
            fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)

        lease = threading.Timer(LEASE_SECONDS, os.close, [handle])
        lease.daemon = True
        lease.start()
