"""The ordinary host image with one of RabbitMQ's generic Unix archives in place of Debian's build."""

import shutil
import tempfile
from pathlib import Path

from rabbitmq_ec2.cluster.artifacts.fetch import Fetched
from rabbitmq_ec2.cluster.artifacts.verify import has_detached_signature, sha256
from rabbitmq_ec2.cluster.commands import run
from rabbitmq_ec2.cluster.configuration import SigningKey
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.custom_resources.artifact_mirror import download
from rabbitmq_ec2.custom_resources.protocol import RejectedError
from rabbitmq_ec2.lab.images.debian import DEBIAN
from rabbitmq_ec2.lab.images.image import ImageBuild, Recipe
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.lab.system import LabError
from rabbitmq_ec2.settings.default_versions import AWS_VERSIONS
from rabbitmq_ec2.settings.lab_release import ARCHIVE, VARIABLE, LabRelease

REPLACE = """
set -eu
version=$1
cd /usr/lib/rabbitmq
rm -r lib/rabbitmq_server-*
mv "/tmp/unpacked/rabbitmq_server-$version" lib/
rm -r /tmp/unpacked
chmod -R go-w,a+rX lib
server=lib/rabbitmq_server-$version
# As in the packages, settings are in /etc and data in /var, not below the installation.
sed -i 's/^SYS_PREFIX=.*/SYS_PREFIX=/' "$server/sbin/rabbitmq-defaults"
find bin -type l -delete
for script in "$server"/sbin/*; do ln -s "../$script" bin/; done
# A node asks dpkg which version it has.
sed -i "/^Package: rabbitmq-server$/,/^$/s/^Version: .*/Version: $version/" /var/lib/dpkg/status
"""


def recipe_with(release: LabRelease) -> Recipe:
    """Debian's Erlang, service and wrappers around that release. Raises LabError if its archive cannot be had."""
    archive, version = archive_of(release), release.version

    def make(build: ImageBuild) -> None:
        build.step("a copy of Debian", ["cp", "-a", str(build.source), build.tree])
        unpacked = build.tree / "tmp/unpacked"
        unpacked.mkdir()
        build.step(f"unpacking {archive}", ["tar", "-xJf", archive, "--no-same-owner", "-C", unpacked])

        if not (unpacked / f"rabbitmq_server-{version}/sbin/rabbitmq-server").is_file():
            raise LabError(f"{archive} does not hold RabbitMQ {version}. Name a generic Unix archive as published.")
        build.inside(f"RabbitMQ {version}", "sh", "-c", REPLACE, "replace", version)

    return Recipe(f"rabbitmq_{version}", {"archive": sha256(archive), "script": REPLACE}, make, source=DEBIAN)


def archive_of(release: LabRelease) -> Path:
    """The file that was named, or else the one in the cache, which is downloaded once. Raises LabError."""
    if release.archive:
        if not release.archive.is_file():
            raise LabError(f"{VARIABLE}={release.archive}: there is no such file. Name an archive, or only a version.")
        return release.archive

    archive = cache_directory() / "archives" / ARCHIVE.format(version=release.version)
    if not archive.is_file():
        _download(release.version, archive)
    return archive


def _download(version: str, archive: Path) -> None:
    """From beside the default's RPM, and signed with the same key."""
    if shutil.which("gpg") is None:
        raise LabError(f"verifying {archive.name} needs gpg. Run `apt-get install gpg`, and try again.")

    folder = AWS_VERSIONS["rabbitmq"]["source"].format(version=version).rpartition("/")[0]
    setting = AWS_VERSIONS["signing_keys"]["rabbitmq"]
    key = SigningKey("rabbitmq", setting["fingerprint"], setting["source"])

    archive.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=archive.parent) as scratch:
        try:
            file = _fetch(f"{folder}/{archive.name}", Path(scratch, "archive"))
            signature = _fetch(f"{file.origin}.asc", Path(scratch, "signature"))
            is_signed = has_detached_signature(file, signature, key, _fetch(key.url, Path(scratch, "key")), run)
        except (RejectedError, Refusal) as error:
            remedy = f"Check the version and the network, or set {VARIABLE} to the path of a verified archive."
            raise LabError(f"RabbitMQ {version} could not be fetched: {error.what}. {remedy}") from error
        except NotYet as error:
            raise LabError(f"{key.url} is no signing key: {error}") from error

        if not is_signed:
            raise LabError(f"{file.origin} has no valid signature of {key.fingerprint}, so it was not kept.")
        file.path.rename(archive)


def _fetch(url: str, file: Path) -> Fetched:
    with file.open("w+b") as into:
        download(url, into)
    return Fetched(file, url)
