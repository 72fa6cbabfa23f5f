"""The version of both distributions: the release, and the commit's time and hash, as in 0.14.20270104093000+g1a2b3c4.

Tags and commit counts are missing from a shallow clone; a commit's time is not. This file is here so that the library
builds without the rest of the repository. A build from an sdist takes the version from its PKG-INFO.
"""

import subprocess
from datetime import UTC, datetime
from pathlib import Path

RELEASE = "0.14"

ARCHIVED = "$Format:%ct %H$"
"""`git archive` fills this in: see .gitattributes."""


def version() -> str:
    """RELEASE.0 for a copy that is neither tracked by git nor made by `git archive`."""
    history = _history() if ARCHIVED.startswith("$") else [ARCHIVED]
    if not history:
        return f"{RELEASE}.0"
    times = [int(line.split()[0]) for line in history]
    # A rebase makes several commits in one second, and a slow clock dates one before its parent: count those.
    latest, since = max((time, position) for position, time in enumerate(times))
    counter = f".{since}" if since else ""
    return f"{RELEASE}.{datetime.fromtimestamp(latest, UTC):%Y%m%d%H%M%S}{counter}+g{history[0].split()[1][:7]}"


def _history() -> list[str]:
    """Time and hash of each commit, children before their parents."""
    file = Path(__file__).resolve()
    git = ["git", "-C", str(file.parent), "-c", "safe.directory=*"]  # code from this directory is running already
    try:
        subprocess.run([*git, "ls-files", "--error-unmatch", file.name], capture_output=True, check=True)
        command = [*git, "rev-list", "--timestamp", "--date-order", "HEAD", "--"]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    except FileNotFoundError, subprocess.CalledProcessError:
        return []
