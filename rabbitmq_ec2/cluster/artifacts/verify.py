"""Verifies artifacts against the version profile. A mismatch always raises Refusal."""

from __future__ import annotations

import hashlib
import tempfile
from pathlib import Path

from rabbitmq_ec2.cluster.artifacts.fetch import Fetched, Fetcher
from rabbitmq_ec2.cluster.commands import Runner, must
from rabbitmq_ec2.cluster.configuration import Artifact, SigningKey
from rabbitmq_ec2.cluster.errors import Refusal

LIMIT_SECONDS = 60.0

REMEDY = (
    "do not install it; compare the file in the artifact bucket and the publisher's checksum with `versions` in "
    "environments/*.yaml, then run `rabbitmq-ec2 artifacts mirror --env ENV`"
)


def sha256(path: Path) -> str:
    """SHA-256 of a file, hexadecimal."""
    digest = hashlib.sha256()
    with path.open("rb") as stream:
        for block in iter(lambda: stream.read(1 << 20), b""):
            digest.update(block)
    return digest.hexdigest()


def fetch_verified(fetcher: Fetcher, wanted: Artifact, runner: Runner) -> Path:
    """Fetch a file and verify it with every checksum and signature that the version profile has for it.

    Raises Refusal on a mismatch or if nothing can verify this kind of file, and then deletes the download. Raises
    Missing if the file exists nowhere, and NotYet if it cannot be fetched now.
    """
    assert wanted.url, "the host image's own packages are not fetched"
    key = fetcher.fetch(wanted.signing_key.key, wanted.signing_key.url) if wanted.signing_key else None
    fetched = fetcher.fetch(wanted.key, wanted.url)
    try:
        verify(fetched, wanted, key, runner)
    except Refusal:
        for wrong in filter(None, (fetched, key)):
            fetcher.discard(wrong)
        raise
    return fetched.path


def verify(fetched: Fetched, wanted: Artifact, key: Fetched | None, runner: Runner) -> None:
    """As `fetch_verified`, for files that are on this host already. `key` is the file of the signing key."""
    checked = False
    if wanted.sha256:
        found = sha256(fetched.path)
        if found != wanted.sha256:
            raise Refusal(f"SHA-256 of {wanted.name} is {found}, expected {wanted.sha256}", fetched.origin, REMEDY)
        checked = True
    if wanted.signing_key and key and fetched.path.suffix == ".rpm":
        _check_signature(fetched, wanted.signing_key, key, runner)
        checked = True
    if not checked:
        raise Refusal(
            f"cannot verify that {fetched.path.name} is {wanted.name} {wanted.version}",
            fetched.origin,
            f"give versions.{wanted.name} a sha256 (or, for an RPM, a signing_key) in environments/*.yaml",
        )


def _check_signature(fetched: Fetched, key: SigningKey, key_file: Fetched, runner: Runner) -> None:
    """Check an RPM's signature against exactly one key, chosen by its full fingerprint, in a key ring of its own."""
    with tempfile.TemporaryDirectory() as scratch:
        pinned = Path(scratch) / "pinned.asc"
        database = f"--dbpath={scratch}/rpmdb"
        pinned.write_text(_export(key, key_file, Path(scratch), runner))
        must(runner, ["rpmkeys", database, "--import", str(pinned)], limit=LIMIT_SECONDS)
        # Without this level, an unsigned package with valid digests passes.
        check = ["rpmkeys", database, "--define", "_pkgverify_level all", "--checksig", "--verbose", str(fetched.path)]
        result = runner(check, limit=LIMIT_SECONDS)
    lines = [line for line in result.output.splitlines() if "signature" in line.lower()]
    if not result.ok or not lines or not all(line.strip().endswith(": OK") for line in lines):
        raise Refusal(
            f"no signature of {key.name} ({key.fingerprint}) on {fetched.path.name}: {result.output[-300:]}",
            fetched.origin,
            REMEDY,
        )


def has_detached_signature(
    file: Fetched, signature: Fetched, key: SigningKey, key_file: Fetched, runner: Runner
) -> bool:
    """Whether exactly that key, neither expired nor revoked, signed the file. Raises Refusal for a wrong key file."""
    with tempfile.TemporaryDirectory() as scratch:
        gpg = import_key(key, key_file, Path(scratch), runner)
        status = Path(scratch, "status")
        check = [*gpg, f"--status-file={status}", "--verify", str(signature.path), str(file.path)]
        if not runner(check, limit=LIMIT_SECONDS).ok:
            return False
        lines = [line.split()[1:] for line in status.read_text(errors="replace").splitlines()]

    # gpg also exits with 0 for an expired or revoked key, and for any other key in the key file.
    signers = [words[-1] for words in lines if words[0] == "VALIDSIG"]
    is_key_usable = any(words[0] == "GOODSIG" for words in lines)
    return signers == [key.fingerprint] and is_key_usable


def _export(key: SigningKey, key_file: Fetched, scratch: Path, runner: Runner) -> str:
    gpg = import_key(key, key_file, scratch, runner)
    return must(runner, [*gpg, "--armor", "--export", key.fingerprint], limit=LIMIT_SECONDS) + "\n"


def import_key(key: SigningKey, key_file: Fetched, scratch: Path, runner: Runner) -> list[str]:
    """The gpg command for a new key ring with every key of that file. Raises Refusal unless `key` is among them."""
    home = scratch / "gnupg"
    home.mkdir(mode=0o700)
    gpg = ["gpg", "--homedir", str(home), "--batch", "--no-autostart", "--quiet"]
    must(runner, [*gpg, "--import", str(key_file.path)], limit=LIMIT_SECONDS)
    listing = must(runner, [*gpg, "--with-colons", "--list-keys"], limit=LIMIT_SECONDS)
    if key.fingerprint not in primary_fingerprints(listing):
        raise Refusal(
            f"the key file of {key.name} does not hold the key {key.fingerprint}",
            key_file.origin,
            "find out whether the publisher changed its key; if so, change it under versions.signing_keys",
        )
    return gpg


def primary_fingerprints(listing: str) -> list[str]:
    """Fingerprints of the primary keys in `gpg --with-colons` output; those of subkeys are left out."""
    found, expected = [], False
    for line in listing.splitlines():
        fields = line.split(":")
        if fields[0] in ("pub", "sub"):
            expected = fields[0] == "pub"
        elif fields[0] == "fpr" and expected:
            found.append(fields[9])
            expected = False
    return found
