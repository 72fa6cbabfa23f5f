"""Where this machine gets Debian's packages from, and which keys it trusts for them."""

import os
import re
from pathlib import Path

from rabbitmq_ec2.lab.system import LabError, run

ARCHIVE_KEYRING = Path("/usr/share/keyrings/debian-archive-keyring.gpg")
DEBOOTSTRAP = "usr/sbin/debootstrap"
"""Its default mirror serves machines that do not run Debian, whose sources have other packages of the same names."""

_ADDRESS = re.compile(r"(https?://|file:/)[\w.~:/@%+=\[\]-]+")


def debian_mirror(root: Path = Path("/")) -> str:
    """`DEBIAN_MIRROR`, or the mirror that a Debian machine uses itself, or debootstrap's default. Raises `LabError`."""
    if named := os.environ.get("DEBIAN_MIRROR"):
        if not _ADDRESS.fullmatch(named):
            raise LabError("DEBIAN_MIRROR is not an http, https or file URL. Set it to the URL of a Debian mirror.")
        return named.rstrip("/")
    release = dict(re.findall(r'^(\w+)="?([^"\n]*)"?$', (root / "etc/os-release").read_text(), re.MULTILINE))
    if release.get("ID") != "debian":
        return _default_mirror(root / DEBOOTSTRAP)
    suites = {release.get("VERSION_CODENAME", ""), "stable", "testing", "unstable", "sid"}
    places = (f"--option=Dir::Etc={root / 'etc/apt'}", f"--option=Dir::State={root / 'var/lib/apt'}")

    def sources(*options: str) -> list[list[str]]:
        wanted = "--format=$(RELEASE) $(COMPONENT) $(REPO_URI) $(ORIGIN)"
        listed = run(["apt-get", "indextargets", *places, *options, wanted, "Created-By: Packages"]).stdout
        return [line.split(" ", 3) for line in listed.splitlines()]

    # Other vendors use Debian's suite names too. apt knows a source's origin only after `apt-get update`.
    foreign = {address for _, _, address, origin in sources() if origin != "Debian"}
    for suite, component, address, _ in sources("--no-release-info"):
        if suite in suites and component == "main" and address not in foreign and _ADDRESS.match(address):
            return address.rstrip("/")
    raise LabError(
        f"{root / 'etc/apt'} names no http, https or file source with component main of Debian "
        f"{release.get('VERSION_CODENAME', '(unknown release)')}. The hosts' image is built from a Debian mirror: "
        "set DEBIAN_MIRROR to its URL."
    )


def _default_mirror(script: Path) -> str:
    found = re.search(r'^DEF_MIRROR="(.+)"$', script.read_text() if script.is_file() else "", re.MULTILINE)
    if not found:
        raise LabError(f"{script} names no Debian mirror. Run `./setup.sh lab`, or set DEBIAN_MIRROR to one's URL.")
    return found[1]


def debian_keyring() -> Path:
    """`DEBIAN_KEYRING`, or the installed one. Raises `LabError`, because debootstrap would go on without checks."""
    keyring = Path(os.environ.get("DEBIAN_KEYRING") or ARCHIVE_KEYRING).absolute()
    if not keyring.is_file():
        raise LabError(
            f"Debian's packages cannot be verified, because {keyring} does not exist. Run `apt-get install "
            "debian-archive-keyring`, or set DEBIAN_KEYRING to a file with Debian's archive keys."
        )
    return keyring


def proxy_environment() -> dict[str, str]:
    """`http_proxy` and `https_proxy` as apt has them configured, for programs which know only the variables."""
    found: dict[str, str] = {}
    for scheme in ("http", "https"):
        words = run(["apt-config", "dump", "--format=%v%n", f"Acquire::{scheme}::Proxy"]).stdout.split()
        if words and words[0] != "DIRECT":
            found[f"{scheme}_proxy"] = words[0]
    return found
