"""The ordinary host images: what Amazon Linux 2023 and the node's installation bring on EC2, from Debian's packages.

A release of Debian has one release of RabbitMQ, so each of them is an image of its own. An image is built when a lab
first needs it.
"""

import shutil

from rabbitmq_ec2.lab.images.image import ImageBuild, Recipe
from rabbitmq_ec2.lab.images.suites import TESTED

PACKAGES = (
    "awscli",
    "ca-certificates",
    "cloud-init",
    "curl",
    "dbus",
    "iproute2",
    "jq",
    "libnss-resolve",
    "logrotate",
    "openssl",
    "procps",
    "python3-boto3",
    "rabbitmq-server",
    "systemd",
    "systemd-resolved",
    "systemd-sysv",
)
CONSUL_SUITE = "bullseye"
"""The last release of Debian that has Consul. Its binary needs nothing but libc."""
CONSUL = "consul=1.8.7*"

FINISH = """
set -eu
# What only the node's boot may start.
systemctl disable --quiet rabbitmq-server.service epmd.service epmd.socket consul.service
rm /consul.deb
ln -sf ../run/systemd/resolve/stub-resolv.conf /etc/resolv.conf
"""


def _debian(suite: str) -> Recipe:
    def make(build: ImageBuild) -> None:
        consul = build.download(CONSUL, CONSUL_SUITE)
        build.base(suite)
        shutil.move(consul, build.tree / "consul.deb")
        build.install("RabbitMQ, Consul, cloud-init", *PACKAGES, "/consul.deb")
        build.inside("settings", "sh", "-c", FINISH)

    ingredients = {"suite": suite, "packages": PACKAGES, "consul": [CONSUL_SUITE, CONSUL], "finish": FINISH}
    contains = (
        f"usr/lib/rabbitmq/lib/rabbitmq_server-{TESTED[suite]['rabbitmq-server']}.*",
        f"usr/lib/erlang/releases/{TESTED[suite]['erlang-base']}",
    )
    return Recipe(name=suite, ingredients=ingredients, make=make, contains=contains)


DEBIAN = _debian("forky")
"""RabbitMQ 4.3 on Erlang 29."""

OLD_DEBIAN = _debian("trixie")
"""RabbitMQ 4.0 on Erlang 27: an older cluster, to migrate from."""
