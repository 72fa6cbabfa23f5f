"""A host image as near to Amazon Linux 2023 as Debian's packages allow. On it a node installs everything itself.

Debian 12 has the same systemd (252), cloud-init (22), dnf (4.14) and AWS CLI (2). Its C library and OpenSSL are new
enough for the real release files. Python 3.9 comes from Debian 11. Only rpm is newer (4.18 for 4.16). The folder
`amazon` has the rest: what makes the tree look like Amazon Linux, and the packages that its nodes install.
"""

import hashlib
import shutil
import sys
from pathlib import Path

from rabbitmq_ec2.lab.images.debian import DEBIAN
from rabbitmq_ec2.lab.images.image import ImageBuild, Recipe
from rabbitmq_ec2.lab.images.suites import TESTED

SUITE, PYTHON_SUITE = "bookworm", "bullseye"
PACKAGES = (
    "awscli",
    "ca-certificates",
    "cloud-init",
    "curl",
    "dbus",
    "dnf",
    "gpg",
    "iproute2",
    "openssl",
    "procps",
    "python3.9",
    "rpm",
    "systemd",
    "systemd-resolved",
    "systemd-sysv",
)
PACKERS = ("createrepo-c", "gpg-agent", "patchelf")
"""Programs that make the RPMs. They are removed from the image."""

BOTO3 = "1.33.6"
"""Older than the 1.40.31 that Amazon Linux 2023 has had since October 2025, so the nodes use no API that it lacks:
https://docs.aws.amazon.com/linux/al2023/release-notes/all-packages.html"""

FILES = Path(__file__).parent / "amazon"
REPOSITORY = Path("srv/repository")
"""Amazon Linux's packages, in the image. The hosts get them from S3."""
RELEASES = Path("srv/releases")
"""What RabbitMQ's and Consul's publishers offer, in the image."""
FORGED = Path("srv/forged")
"""RabbitMQ's release file with somebody else's signature."""


def _make(build: ImageBuild) -> None:
    build.base(SUITE, PYTHON_SUITE)
    build.install("cloud-init, dnf, Python 3.9", *PACKAGES, *PACKERS)
    shutil.copytree(FILES, build.tree / "build")
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-compile", "--only-binary=:all:"]
    wanted = ["--python-version=3.9", f"boto3=={BOTO3}", f"botocore=={BOTO3}"]
    build.step("boto3 for Python 3.9", [*pip, "--target", build.tree / "build/python3-boto3", *wanted])
    build.inside("Amazon Linux", "bash", "/build/host.sh")
    build.inside("RPMs", "env", f"BOTO3={BOTO3}", "bash", "/build/packages.sh")
    build.inside("packers away", "apt-get", "-qq", "purge", *PACKERS)
    shutil.rmtree(build.tree / "build")


AMAZON_LINUX = Recipe(
    name="amazon",
    ingredients={
        "suites": [SUITE, PYTHON_SUITE],
        "packages": [PACKAGES, PACKERS],
        "boto3": BOTO3,
        "files": {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in FILES.iterdir()},
    },
    make=_make,
    source=DEBIAN,
    contains=(
        f"{RELEASES}/rabbitmq-server-{TESTED[DEBIAN.name]['rabbitmq-server']}.*.rpm",
        f"{RELEASES}/erlang-{TESTED[DEBIAN.name]['erlang-base']}.*.rpm",
    ),
)
