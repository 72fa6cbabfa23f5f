"""Keys of the tests' own, which sign packages and lists of checksums as their publishers do."""

import os
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

SPEC = """
Name: release
Version: 1
Release: 1
Summary: An empty package
License: MIT
BuildArch: noarch
%description
%files
"""


class Signer:
    """A key whose subkey signs, like HashiCorp's, or else one that signs itself."""

    def __init__(self, home: Path, *, has_subkey: bool, is_expired: bool) -> None:
        self._home = home
        self._time = ["--faked-system-time=20200101T000000!"] if is_expired else []

        self._gpg("--quick-generate-key", "A publisher", "rsa2048", "sign", "1d" if is_expired else "never")
        listing = self._gpg("--with-colons", "--list-keys").decode()
        self.fingerprint = next(line for line in listing.splitlines() if line.startswith("fpr")).split(":")[9]
        if has_subkey:
            self._gpg("--quick-add-key", self.fingerprint, "rsa2048", "sign")
        self.public_key = self._gpg("--armor", "--export")

    def sign(self, file: Path) -> None:
        """Write `FILE.sig`."""
        self._gpg("--yes", "--output", f"{file}.sig", "--detach-sign", str(file))

    def package(self, *, is_signed: bool = True) -> bytes:
        (self._home / "release.spec").write_text(SPEC)
        self._run("rpmbuild", "-bb", "--define", f"_topdir {self._home}", str(self._home / "release.spec"))
        [file] = self._home.glob("RPMS/*/*.rpm")
        if is_signed:
            names = ("--define", f"_gpg_name {self.fingerprint}", "--define", "__gpg /usr/bin/gpg")
            self._run("rpmsign", "--addsign", *names, str(file))
        return file.read_bytes()

    def _gpg(self, *words: str) -> bytes:
        return self._run("gpg", "--batch", "--passphrase=", *self._time, *words)

    def _run(self, *words: str) -> bytes:
        variables = os.environ | {"HOME": str(self._home), "GNUPGHOME": str(self._home)}
        return subprocess.check_output(words, env=variables, stdin=subprocess.DEVNULL)


@contextmanager
def signer(*, has_subkey: bool = False, is_expired: bool = False) -> Iterator[Signer]:
    """Not in pytest's directory, whose path can be too long for the socket of gpg's agent."""
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as home:
        try:
            yield Signer(Path(home), has_subkey=has_subkey, is_expired=is_expired)
        finally:
            subprocess.run(["gpgconf", "--homedir", home, "--kill", "gpg-agent"], check=True)
