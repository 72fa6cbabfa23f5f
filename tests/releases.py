"""The released commits, whose stored data must stay readable."""

import subprocess
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[1]

RELEASES = (
    "1d76e09",
    "a2d473c",
    "763b4b4",
    "b0769b4",
    "9ba9afa",
    "4caf491",
    "ad50375",
    "111420d1",
    "61ab2d42",
    "d5982bcf",
    "d1ea2119",
    "528d66da",
    "6e23a86b",
)
"""Releases 0.1 to 0.13."""

DOCUMENTED = "6e23a86b"
"""The release whose user docs are promised: a program that follows them keeps working."""

FIRST = RELEASES[0]

PACKAGED = RELEASES[2:]
"""Releases that have the package `rabbitmq_ec2`, and whole templates as snapshots."""

ROLLING = RELEASES[1:]
"""Releases whose nodes can be replaced one at a time."""


def check_out(commit, directory):
    """The files of a commit in a new directory. Needs the repository's history."""
    archive = subprocess.run(["git", "archive", commit], cwd=PROJECT, capture_output=True, check=False)
    assert archive.returncode == 0, f"{archive.stderr.decode()}In a shallow clone, run `git fetch --unshallow`."
    directory.mkdir()
    subprocess.run(["tar", "-xf", "-", "-C", directory], input=archive.stdout, check=True)
    return directory
