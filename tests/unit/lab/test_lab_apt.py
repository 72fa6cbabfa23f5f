import hashlib
import shutil
from pathlib import Path

import pytest

from rabbitmq_ec2.lab.images.apt import DEBOOTSTRAP, debian_keyring, debian_mirror
from rabbitmq_ec2.lab.system import LabError, run

pytestmark = [pytest.mark.linux, pytest.mark.skipif(not shutil.which("apt-get"), reason="needs apt")]


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Its /etc/apt."""
    monkeypatch.delenv("DEBIAN_MIRROR", raising=False)
    (tmp_path / "etc/apt/sources.list.d").mkdir(parents=True)
    (tmp_path / "var/lib/apt/lists/partial").mkdir(parents=True)
    (tmp_path / "etc/os-release").write_text('NAME="Debian GNU/Linux"\nVERSION_CODENAME=bookworm\nID=debian\n')
    return tmp_path / "etc/apt"


def mirror(machine: Path) -> str:
    return debian_mirror(machine.parents[1])


def test_the_mirror_is_read_from_the_deb822_notation(machine: Path) -> None:
    (machine / "sources.list.d/debian.sources").write_text(
        "Types: deb deb-src\n# a snapshot\nURIs: http://mirror.test/debian/\nSuites: bookworm bookworm-updates\n"
        "Components: main\n contrib\n\n"
        "Types: deb\nURIs: http://security.test/debian-security\nSuites: bookworm-security\nComponents: main\n"
    )

    assert mirror(machine) == "http://mirror.test/debian"


def test_the_mirror_is_read_from_the_one_line_notation(machine: Path) -> None:
    (machine / "sources.list").write_text(
        "# deb http://commented.test/debian bookworm main\n"
        "deb-src http://sources.test/debian bookworm main\n"
        "deb [arch=amd64 signed-by=/usr/share/keyrings/x.gpg] https://mirror.test/debian bookworm main contrib # mine\n"
    )

    assert mirror(machine) == "https://mirror.test/debian"


def test_another_vendors_source_is_not_taken_for_debian(machine: Path) -> None:
    (machine / "sources.list.d/a.list").write_text("deb https://vendor.test/apt cloud-sdk-bookworm main\n")
    (machine / "sources.list.d/b.sources").write_text(
        "Types: deb\nURIs: https://off.test/debian\nSuites: bookworm\nComponents: main\nEnabled: no\n"
    )

    with pytest.raises(LabError, match="names no http, https or file source with component main of Debian bookworm"):
        mirror(machine)


def test_a_machine_that_follows_stable_has_a_mirror_too(machine: Path) -> None:
    (machine / "sources.list").write_text("deb http://mirror.test/debian stable main\n")

    assert mirror(machine) == "http://mirror.test/debian"


def test_a_vendor_that_uses_debians_suite_name_is_told_by_its_origin(machine):
    root = machine.parents[1]
    architecture = run(["dpkg", "--print-architecture"]).stdout.strip()
    for origin in ("Vendor", "Debian"):
        packages = root / origin / f"dists/bookworm/main/binary-{architecture}/Packages"
        packages.parent.mkdir(parents=True)
        packages.write_text("Package: one\n")
        listed = f" {hashlib.sha256(packages.read_bytes()).hexdigest()} 13 main/binary-{architecture}/Packages"
        (packages.parents[2] / "Release").write_text(f"Origin: {origin}\nCodename: bookworm\nSHA256:\n{listed}\n")
        with (machine / "sources.list").open("a") as sources:
            sources.write(f"deb [trusted=yes] file:{root / origin} bookworm main\n")
    (root / "apt.conf").write_text(f'Dir "{root}";\n')  # read first, so that none of this machine's hooks run
    run(["env", f"APT_CONFIG={root / 'apt.conf'}", "apt-get", "update"])

    assert mirror(machine) == f"file:{root}/Debian"


def test_ubuntus_archive_is_not_taken_for_debian(machine):
    (machine.parent / "os-release").write_text("ID=ubuntu\nID_LIKE=debian\nVERSION_CODENAME=noble\n")
    (machine / "sources.list").write_text("deb http://archive.test/ubuntu noble main\n")

    with pytest.raises(LabError, match="set DEBIAN_MIRROR"):
        mirror(machine)
    script = machine.parents[1] / DEBOOTSTRAP
    script.parent.mkdir(parents=True)
    script.write_text('#!/bin/sh\nDEF_MIRROR="http://default.test/debian"\n')
    assert mirror(machine) == "http://default.test/debian"


def test_a_named_mirror_comes_first_and_must_be_a_url(machine, monkeypatch):
    (machine / "sources.list").write_text("deb http://mirror.test/debian stable main\n")
    monkeypatch.setenv("DEBIAN_MIRROR", "https://mine.test:8443/debian/")
    assert mirror(machine) == "https://mine.test:8443/debian"
    for wrong in ("mine.test/debian", "http://mine.test/debian bookworm", "http://mine.test/'"):
        monkeypatch.setenv("DEBIAN_MIRROR", wrong)
        with pytest.raises(LabError, match="DEBIAN_MIRROR is not an http"):
            mirror(machine)


def test_nothing_is_built_without_a_keyring(tmp_path, monkeypatch):
    monkeypatch.setenv("DEBIAN_KEYRING", str(tmp_path / "keys.gpg"))
    with pytest.raises(LabError, match="apt-get install debian-archive-keyring"):
        debian_keyring()
    (tmp_path / "keys.gpg").touch()
    assert debian_keyring() == tmp_path / "keys.gpg"
