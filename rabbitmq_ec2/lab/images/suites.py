"""Chooses the archive for a suite of Debian: the mirror while it has the tested series, and after that a snapshot."""

import os
import re
import subprocess
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import unquote, urlsplit

from rabbitmq_ec2.lab.images.apt import debian_keyring
from rabbitmq_ec2.lab.system import LabError, run

SNAPSHOT = "http://snapshot.debian.org/archive/debian/20261030T120000Z"
"""A time at which Debian had all of `TESTED`. HTTP, because a base system has no CA certificates yet."""

TESTED = {
    "forky": {"rabbitmq-server": "4.3", "erlang-base": "29"},
    "trixie": {"rabbitmq-server": "4.0", "erlang-base": "27"},
    "bookworm": {"systemd": "252"},
    "bullseye": {"consul": "1.8.7", "python3.9": "3.9"},
}
"""The packages that each suite is used for, and their series."""

TESTING = "forky"
"""Its files change daily, so a missing one means that the mirror is syncing, not that the suite is retired."""

APT_OPTIONS = (
    "Acquire::Check-Valid-Until=false",  # an index of testing is valid for a week, and a snapshot keeps the original
    "Acquire::Languages=none",
    "Acquire::Retries=3",
    "Dpkg::Use-Pty=0",
)

FETCH_LIMIT = 1200
"""Seconds for an index or a package."""


class AbsentError(LabError):
    """An archive answers, but does not have what is needed."""


@dataclass(frozen=True)
class Suite:
    """A suite in one archive, read by an apt of its own: sources and lists of this machine stay as they are."""

    name: str
    url: str
    directory: Path

    def check(self) -> None:
        """Fetch and verify the index. Raises `AbsentError` without the tested series, `LabError` if that is unknown."""
        if (path := local_path(self.url)) and not (path / "dists").is_dir():
            raise LabError(f"{path} holds no Debian mirror. Mount it, or set DEBIAN_MIRROR to another mirror's URL.")
        for partial in ("lists/partial", "archives/partial"):
            (self.directory / partial).mkdir(parents=True, exist_ok=True)
        architecture = run(["dpkg", "--print-architecture"]).stdout.strip()
        options = f"arch={architecture} target=Packages signed-by={debian_keyring()}"
        (self.directory / "sources.list").write_text(f"deb [{options}] {self.url} {self.name} main\n")
        self._fetch(f"Debian {self.name}", "update", "--error-on=any")
        for package, series in TESTED.get(self.name, {}).items():
            policy = self._apt("apt-cache", "policy", f"^{package}$").stdout
            found = re.search(r"Candidate: (?:\d+:)?(\d\S*)", policy)
            if not found or not re.match(rf"{re.escape(series)}(?!\d)", found[1]):
                instead = f", only {found[1]}" if found else ""
                raise AbsentError(f"{self._address} has no {package} {series} in Debian {self.name}{instead}")

    def download(self, package: str) -> Path:
        """The verified file of `NAME` or `NAME=VERSION`, after `check`. Raises `LabError`."""
        name = package.partition("=")[0]
        self._fetch(f"file for {name} of Debian {self.name}", "download", package)
        return next(self.directory.glob(f"{name}_*.deb"))

    @property
    def _address(self) -> str:
        return re.sub(r"//[^/]*@", "//", self.url)  # without a password

    def _fetch(self, what: str, *arguments: str) -> None:
        done = self._apt("apt-get", "-q", *arguments, check=False)
        if done.returncode == 0:
            return
        # apt has one exit code for all failures. The reason for each file is on the line after its `Err:`.
        reasons = re.findall(r"^Err:.*\n +(.*)", done.stdout, re.MULTILINE)
        if reasons and all(reason.startswith(("404 ", "410 ", "File not found")) for reason in reasons):
            raise AbsentError(f"{self._address} has no {what}")
        words = "\n".join(reasons) or done.stderr.strip()
        raise LabError(
            f"the host image could not be built: reading Debian {self.name} from {self._address} failed:\n{words}\n"
            "Check the network and try again, or set DEBIAN_MIRROR to another mirror's URL. If a key is missing, "
            "upgrade debian-archive-keyring or set DEBIAN_KEYRING."
        )

    def _apt(self, *argv: str, check: bool = True) -> subprocess.CompletedProcess[str]:
        options = (
            *APT_OPTIONS,
            f"Dir::State={self.directory}",
            f"Dir::Cache={self.directory}",
            "Dir::Cache::pkgcache=pkgcache.bin",  # container images turn it off, and each call would parse the index
            f"Dir::Etc::SourceList={self.directory}/sources.list",
            *(f"Dir::Etc::{name}=/dev/null" for name in ("SourceParts", "Preferences", "PreferencesParts")),
            "Dir::State::status=/dev/null",
            "APT::Default-Release=",
            "APT::Sandbox::User=root",
        )
        bound = ("setpriv", "--pdeathsig", "KILL", "env", f"--chdir={self.directory}")
        return run([*bound, *argv, *(f"--option={option}" for option in options)], check=check, timeout=FETCH_LIMIT)


def local_path(url: str) -> Path | None:
    """The directory that a `file:` URL names."""
    return Path(unquote(urlsplit(url).path)) if url.startswith("file:") else None


def find_suite(name: str, mirror: str, directory: Path, report: Callable[[str], None]) -> Suite:
    """The suite in `mirror`, or in the snapshot if the mirror answers that it lacks the tested series.

    Raises `LabError` instead of using the snapshot if the mirror fails, cannot be verified, or is `DEBIAN_MIRROR`.
    """
    try:
        suite = Suite(name, mirror, directory / "mirror")
        suite.check()
        if name != TESTING:
            for package in TESTED.get(name, {}):  # Debian may delete a retired suite's files before its index
                suite.download(package)
    except AbsentError as absent:
        if os.environ.get("DEBIAN_MIRROR"):
            raise LabError(
                f"the host image could not be built: {absent}. Set DEBIAN_MIRROR to a mirror that has it, or unset it "
                "to allow Debian's snapshot archive. A running lab keeps its value until `rabbitmq-ec2 lab down`."
            ) from None
        reason = str(absent)
        report(f"host image: {absent}; taking {name} from the snapshot archive, {SNAPSHOT}")
    else:
        return suite
    try:
        suite = Suite(name, SNAPSHOT, directory / "snapshot")
        suite.check()
    except AbsentError as absent:
        raise LabError(
            f"the host image could not be built: {absent}. Set DEBIAN_MIRROR to a mirror or snapshot that has it."
        ) from None
    except LabError as error:
        raise LabError(f"{error} The snapshot archive is needed because {reason}.") from None
    return suite
