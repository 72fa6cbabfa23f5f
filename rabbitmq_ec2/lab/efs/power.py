"""What a power cut does to a host's NFS mount: unflushed writes are lost, and its locks outlive it."""

import fcntl
import os
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

LEASE_SECONDS = 90.0
"""An NFSv4 server keeps a silent client's locks for this long. Linux's default: the EFS User Guide gives no figure."""


def off_switch(mode_file: Path) -> Path:
    """While this file exists, the file system with that mode file has no power."""
    return mode_file.with_suffix(".off")


def no_lease_switch(mode_file: Path) -> Path:
    """While this file exists, locks on that file system end with their host."""
    return mode_file.with_suffix(".no-lease")


@contextmanager
def power_off(pids: Sequence[int], exports: str) -> Iterator[None]:
    """Kill a host's processes inside this block. Affects its mounts of `fuse.py`, except those below `exports`."""
    mounts = _mounts(pids, exports)
    leased = tuple(place for place, switch in mounts.items() if not no_lease_switch(switch).exists())
    locked = [handle for pid in pids for handle in _reopen_locked(pid, leased)] if leased else []
    for switch in mounts.values():
        switch.touch()
    try:
        yield
    finally:
        for switch in mounts.values():
            switch.unlink(missing_ok=True)
        for handle in locked:
            with suppress(BlockingIOError):  # several processes shared this lock
                fcntl.flock(handle, fcntl.LOCK_EX | fcntl.LOCK_NB)
            lease = threading.Timer(LEASE_SECONDS, os.close, [handle])
            lease.daemon = True
            lease.start()


def _mounts(pids: Sequence[int], exports: str) -> dict[str, Path]:
    """The off switch by mount point, as the first process sees them. A mount's source is its mode file."""
    with suppress(OSError, IndexError):
        table = map(str.split, Path(f"/proc/{pids[0]}/mounts").read_text().splitlines())
        return {
            f"{place}/": off_switch(Path(source))
            for source, place, kind, *_ in table
            if kind == "fuse.lab-efs" and not place.startswith(exports)
        }
    return {}


def _reopen_locked(pid: int, places: tuple[str, ...]) -> Iterator[int]:
    with suppress(OSError):  # processes and their files come and go
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(OSError):
                details = link.parent.with_name("fdinfo") / link.name
                if os.readlink(link).startswith(places) and "FLOCK" in details.read_text():
                    yield os.open(link, os.O_RDONLY)
