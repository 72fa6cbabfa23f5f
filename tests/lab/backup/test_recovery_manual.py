"""The numbered steps of docs/recovery.md, taken from the page and run against environments/production.yaml.

Only the values that a first step assigns are replaced. The tests run in order, and need the AWS CLI on the PATH.
"""

import json
import shutil
import ssl
import sys
from contextlib import contextmanager
from datetime import UTC, datetime
from typing import get_args
from urllib.parse import urlsplit

import pika
import pytest
import yaml

from rabbitmq_ec2.cluster.backup.state import CLUSTER_TAG
from rabbitmq_ec2.operations.backup.stored import timestamp
from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.clients.trust import CA_BUNDLE
from rabbitmq_ec2.settings.environment import EMULATED_ACCOUNT, StackKind
from tests.example_environments import EXAMPLES
from tests.lab.amqp_client import consume, publish
from tests.lab.deployed import wait_until_ready
from tests.lab.support.checkouts import deployed
from tests.lab.support.manual_steps import follow

pytestmark = [pytest.mark.lab, pytest.mark.drill, pytest.mark.not_in_qualify]

NAME, PORT = "recovery", 4623
REGION = "us-west-2"
"""It has a spare zone."""
VHOST, MESSAGES = "shop", 20
ALL = list(range(MESSAGES))


class Site:
    """A production cluster, and its operator's shell."""

    def __init__(self, checkouts):
        self.checkouts, self.file = checkouts, checkouts.new / f"environments/{NAME}.yaml"

    @property
    def lab(self):
        return self.checkouts.lab()

    def follow(self, heading, only=None, **values):
        return follow(self.checkouts, "recovery.md", heading, only, **values)

    def run(self, *arguments):
        return self.checkouts.run(self.checkouts.new, sys.executable, "-m", "rabbitmq_ec2", *arguments, "--env", NAME)

    def change(self, method, path, body=None):
        broker_of(self.lab.deployment).change(method, path, body, timeout=60)

    @contextmanager
    def channel(self, vhost=VHOST):
        lab = self.lab
        endpoint, login = urlsplit(lab.deployment.parameter("amqps-endpoint")), lab.credentials()
        trust = pika.SSLOptions(ssl.create_default_context(cafile=lab.paths.state / "pki/ca.pem"), endpoint.hostname)
        credentials = pika.PlainCredentials(login.username, login.password)
        at = pika.ConnectionParameters(endpoint.hostname, endpoint.port, vhost, credentials, ssl_options=trust)
        at.connection_attempts = 10  # the load balancer takes 15 s to notice a lost node
        with pika.BlockingConnection(at) as connection:
            yield connection.channel()

    def take(self, queue="orders", vhost=VHOST):
        """All of its messages."""
        with self.channel(vhost) as channel:
            return consume(channel, queue, 10 * MESSAGES)

    def back_up(self):
        """A virtual host with a backlog in one bound queue. Returns the time just before the accident."""
        self.change("PUT", f"vhosts/{VHOST}", {})
        with self.channel() as channel:
            channel.queue_delete("orders")
            publish(channel, "orders", MESSAGES)
            channel.queue_bind("orders", "amq.direct", "orders")
        self.run("backup", "create")
        return timestamp(datetime.now(UTC))

    def is_bound(self):
        return broker_of(self.lab.deployment).is_bound(VHOST, "amq.direct", "orders")

    def lose_file_system(self):
        lab = self.lab
        self.run("lab", "fault", "power-cut", "--replace-after=1800", *(node.name for node in lab.environment.nodes))
        for directory in lab.paths.efs_directory(lab.deployment.parameter("file-system-id"), "/nodes").glob("*/*"):
            shutil.rmtree(directory) if directory.is_dir() else directory.unlink()

    def lose_buckets(self):
        """Those of earlier deployments too."""
        s3 = self.lab.deployment.aws.s3
        for name in [one["Name"] for one in s3.list_buckets()["Buckets"] if "-backups-" in one["Name"].lower()]:
            assert CLUSTER_TAG in str(s3.get_bucket_tagging(Bucket=name))
            listed = s3.list_object_versions(Bucket=name)
            for version in listed.get("Versions", []) + listed.get("DeleteMarkers", []):
                s3.delete_object(Bucket=name, Key=version["Key"], VersionId=version["VersionId"])
            s3.delete_bucket(Bucket=name)
        assert self.lab.deployment.parameter("backup-bucket") not in str(s3.list_buckets())

    def bucket_settings(self):
        """Those that the lab applies from a template."""
        s3, name = self.lab.deployment.aws.s3, self.lab.deployment.parameter("backup-bucket")
        return (
            s3.get_bucket_versioning(Bucket=name)["Status"],
            s3.get_bucket_tagging(Bucket=name)["TagSet"],
            json.loads(s3.get_bucket_policy(Bucket=name)["Policy"]),
        )

    def assert_protected(self):
        aws, cluster = self.lab.deployment.aws, self.lab.environment.cluster_name
        for kind in get_args(StackKind):
            [stack] = aws.cloudformation.describe_stacks(StackName=f"{cluster}-{kind}")["Stacks"]
            assert stack["EnableTerminationProtection"], kind
        first, second = aws.load_balancing.describe_load_balancers()["LoadBalancers"]
        for balancer in (first, second):
            found = aws.load_balancing.describe_load_balancer_attributes(LoadBalancerArn=balancer["LoadBalancerArn"])
            assert {"Key": "deletion_protection.enabled", "Value": "true"} in found["Attributes"]
        settings = yaml.safe_load(self.file.read_text())
        settings["efs"].pop("existing", None)
        assert settings == self.checkouts.settings


def as_production(settings):
    text = (EXAMPLES / "production.yaml").read_text().replace("eu-west-1", REGION)
    production = yaml.safe_load(text.replace(yaml.safe_load(text)["account"], EMULATED_ACCOUNT))
    del production["access"]["private_zone"]  # this machine could not resolve its names
    own = {key: settings[key] for key in ("name", "cluster_name", "aws_endpoint", "versions")}
    settings.clear()
    settings |= production | own | {"messaging": {"roles": []}}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    assert shutil.which("aws"), "the manual's steps need the AWS CLI"
    with deployed(None, tmp_path_factory.mktemp(NAME), NAME, PORT, as_production) as checkouts:
        site = Site(checkouts)
        site.file.write_text(yaml.safe_dump(checkouts.settings))
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv(CA_BUNDLE, str(site.lab.paths.state / "pki/ca.pem"))
            site.assert_protected()
            yield site


@pytest.fixture(autouse=True)
def protected_afterward(site):
    yield
    site.assert_protected()


@pytest.mark.parametrize("accident", ["orders/contents", "orders"], ids=["purged", "deleted"])
def test_purged_or_deleted_queue(site, accident):
    at = site.back_up()
    site.change("DELETE", f"queues/{VHOST}/{accident}")
    site.run("backup", "create")
    for _ in range(2):
        assert "restore complete" in site.follow("Purged or deleted queue", VHOST=VHOST, QUEUE="orders", AT=at)
    assert (site.is_bound(), site.take()) == (True, ALL)


def test_deleted_virtual_host(site):
    at = site.back_up()
    site.change("DELETE", f"vhosts/{VHOST}")
    site.follow("Deleted virtual host", VHOST=VHOST, AT=at)
    assert (site.is_bound(), site.take()) == (True, ALL)


def test_deleted_binding_and_user(site):
    site.change("PUT", f"vhosts/{VHOST}", {})
    site.change("PUT", "users/manual", {"password": "manual", "tags": []})
    site.change("PUT", f"permissions/{VHOST}/manual", dict.fromkeys(("configure", "write", "read"), ".*"))
    at = site.back_up()
    site.change("DELETE", "users/manual")
    site.change("DELETE", f"bindings/{VHOST}/e/amq.direct/q/orders/orders")
    site.follow("Deleted exchange, binding, policy or user", VHOST=VHOST, AT=at)
    assert broker_of(site.lab.deployment).has(f"permissions/{VHOST}/manual")
    assert (site.is_bound(), site.take()) == (True, ALL)


def test_inspect_a_backup(site):
    at = site.back_up()
    for _ in range(2):
        site.follow("Inspect a backup", VHOST=VHOST, COPY="copy", AT=at)
    assert site.take(vhost="copy") == site.take() == ALL
    site.change("DELETE", "vhosts/copy")


def test_lost_file_system(site):
    site.back_up()
    outbox = site.lab.deployment.parameter("outbox-table")
    site.lose_file_system()
    assert "restore complete" in site.follow("Lost file system")
    assert (site.is_bound(), site.take()) == (True, ALL)
    assert site.lab.deployment.parameter("outbox-table") == outbox


def test_deleted_stacks(site):
    site.back_up()
    with site.channel() as channel:
        publish(channel, "after the backup", MESSAGES)
    site.follow("Lost file system", only=(1, 3, 4))
    site.follow("Deleted stacks")
    assert site.take() == site.take("after the backup") == ALL


def test_deleted_backup_bucket(site):
    site.back_up()
    site.run("lab", "vault-jobs")
    at = timestamp(datetime.now(UTC))
    settings = site.bucket_settings()
    site.lose_buckets()

    site.follow("Deleted backup bucket")
    assert site.bucket_settings() == settings

    assert site.take() == ALL
    site.run("restore", "--from-vault", "--vhost", VHOST, "--queue", "orders", "--at", at, "--yes")
    assert site.take() == ALL

    at = site.back_up()
    site.change("DELETE", f"queues/{VHOST}/orders")
    site.follow("Purged or deleted queue", VHOST=VHOST, QUEUE="orders", AT=at)
    assert site.take() == ALL


def test_lost_bucket(site):
    """The cluster has an adopted file system by now."""
    site.back_up()
    site.run("lab", "vault-jobs")
    site.lose_file_system()
    site.lose_buckets()
    site.follow("Lost file system", only=(1, 3, 4))
    assert "restore complete" in site.follow("Lost bucket or Region")
    assert (site.is_bound(), site.take()) == (True, ALL)


def test_lost_availability_zone(site):
    site.back_up()
    *kept, lost = site.lab.environment.availability_zones
    site.run("lab", "fault", "power-cut", "--replace-after=3600", lost)
    with site.channel() as channel:
        publish(channel, "after the loss", MESSAGES)

    site.follow("Lost Availability Zone", only=(1, 2))
    site.follow("Lost file system", only=(1, 3, 4))
    assert "restore complete" in site.follow("Lost Availability Zone", only=(1, 4, 5, 6))

    assert site.take() == site.take("after the loss") == ALL
    site.checkouts.settings["availability_zones"] = zones = [*kept, f"{REGION}d"]
    assert [node.availability_zone for node in wait_until_ready(site.lab, lambda _: True)] == zones
