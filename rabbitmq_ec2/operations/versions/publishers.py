"""Asks a publisher or mirror for release files, and verifies their signatures on this machine."""

import shutil
import tempfile
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPException
from pathlib import Path
from urllib.error import HTTPError

from rabbitmq_ec2.cluster.artifacts.fetch import Fetched
from rabbitmq_ec2.cluster.artifacts.verify import has_detached_signature, sha256, verify
from rabbitmq_ec2.cluster.commands import run
from rabbitmq_ec2.cluster.configuration import Artifact, SigningKey
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.custom_resources.artifact_mirror import TIMEOUT_SECONDS, download
from rabbitmq_ec2.custom_resources.protocol import RejectedError
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.settings.default_versions import HASHICORP_KEY
from rabbitmq_ec2.settings.versions import SigningKey as KeySetting
from rabbitmq_ec2.settings.versions import Versions, checksums_url

_CHECK_SOURCE = "Check the network and the `source` under `versions`, and run this again."
_DISTRUST = (
    "Do not install that file. If the publisher has announced a new key, set it under versions.signing_keys "
    "(docs/upgrades.md#newest-patches)."
)


def exists(url: str) -> bool:
    """Raises OperationError for any other answer than the file or a 404, so that a refusal cannot hide a release."""
    try:
        with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS):  # noqa: S310 - settings allow https only
            return True
    except (OSError, HTTPException) as error:
        if isinstance(error, HTTPError) and error.code in (404, 410):
            return False
        raise OperationError(f"cannot find out whether {url} exists: {error}", _CHECK_SOURCE) from error


def package_checksum(package: Artifact) -> str:
    """The SHA-256 of a signed RPM, once it has passed a node's verification. Raises OperationError."""
    assert package.url
    assert package.signing_key

    with _verifying("gpg", "rpmkeys") as scratch:
        key = _download(package.signing_key.url, scratch / "key")
        file = _download(package.url, scratch / package.url.rpartition("/")[2])
        verify(file, package, key, run)
        return sha256(file.path)


def listed_checksum(url: str, versions: Versions) -> str:
    """The SHA-256 of one of HashiCorp's files, from the signed list beside it. Raises OperationError."""
    setting = versions.signing_keys.get("hashicorp") or KeySetting(**HASHICORP_KEY)
    key = SigningKey("hashicorp", setting.fingerprint, setting.source)

    with _verifying("gpg") as scratch:
        checksums = _download(checksums_url(url), scratch / "checksums")
        signature = _download(f"{checksums.origin}.sig", scratch / "signature")
        _require_signed(checksums, signature, key, scratch)
        words = checksums.path.read_text(errors="replace").split()

    name = url.rpartition("/")[2]
    by_name = dict(zip(words[1::2], words[::2], strict=False))
    if name not in by_name:
        raise OperationError(f"{checksums.origin} does not list {name}", _DISTRUST)
    return by_name[name]


def _require_signed(file: Fetched, signature: Fetched, key: SigningKey, scratch: Path) -> None:
    if not has_detached_signature(file, signature, key, _download(key.url, scratch / "key"), run):
        raise OperationError(f"no valid signature of {key.name} ({key.fingerprint}) on {file.origin}", _DISTRUST)


@contextmanager
def _verifying(*programs: str) -> Iterator[Path]:
    """Yields a scratch directory, and turns the errors of the nodes' code into a command's."""
    if lacking := [name for name in programs if shutil.which(name) is None]:
        raise OperationError(
            f"signatures cannot be verified without {' and '.join(lacking)}",
            "Run `apt-get install gpg rpm` or `brew install gnupg rpm`, and run this again.",
            ExitCode.BAD_INPUT,
        )

    try:
        with tempfile.TemporaryDirectory() as scratch:
            yield Path(scratch)
    except RejectedError as error:
        raise OperationError(error.what, _CHECK_SOURCE) from error
    except (Refusal, NotYet) as error:
        raise OperationError(str(error), _DISTRUST) from error


def _download(url: str, file: Path) -> Fetched:
    with file.open("w+b") as into:
        download(url, into)
    return Fetched(file, url)
