"""One virtual host on two plain brokers, with its sheet and the `migrate` commands."""

import json
import os
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, contextmanager
from uuid import uuid4

import pika

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.migration_plugins import PLUGINS
from rabbitmq_ec2.migration.clusters.sides import open_sides
from rabbitmq_ec2.migration.definitions import topology
from rabbitmq_ec2.migration.federate.federation import Federation
from rabbitmq_ec2.migration.file.model import load_migration
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from tests.lab.deployed import PROJECT
from tests.lab.migration_rehearsal import side_of
from tests.lab.support.brokers import NAME, broker_image, plain_brokers, quoted

HASH = "rabbitmq_consistent_hash_exchange"
LIMIT_SECONDS = 240


@contextmanager
def target_broker(directory, cluster):
    with plain_brokers(broker_image(), directory, 1, plugins=(NAME, HASH, *PLUGINS), cluster=cluster) as target:
        target.api("PUT", "cluster-name", {"name": "new"})
        until(lambda: target.api("GET", "nodes")[0].get("enabled_plugins"))
        yield target


def until(condition, describe=str):
    deadline = time.monotonic() + LIMIT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, describe()
        time.sleep(0.3)


def declare(channel, queue, exchange, kind="topic", key="#", **arguments):
    channel.exchange_declare(exchange, kind, durable=True)
    arguments = {f"x-{name.replace('_', '-')}": value for name, value in arguments.items()}
    channel.queue_declare(queue, durable=True, arguments=arguments)
    channel.queue_bind(queue, exchange, key)
    return queue


def publish(channel, exchange, numbers, **properties):
    for number in numbers:
        channel.basic_publish(
            exchange, f"order.{number}", str(number), pika.BasicProperties(delivery_mode=2, **properties)
        )


class Migrating(ExitStack):
    """Each service logs in with its own name. Leaving the context removes everything from both brokers."""

    def __init__(self, source, target, directory, **services):
        super().__init__()
        self.source = source
        self.target = target
        self.vhost = f"shop{uuid4().hex[:6]}"
        self.said = []
        self._sheet = directory / "migration.yaml"

        source.api("PUT", f"vhosts/{self.vhost}", {"default_queue_type": "classic"})
        self.callback(self._remove)
        for name in services:
            source.api("PUT", f"users/{name}", {"password": name, "tags": ""})
            source.api("PUT", f"permissions/{self.vhost}/{name}", dict.fromkeys(("configure", "write", "read"), ".*"))

        common = {"owner": "team", "vhost": self.vhost, "idempotent": True}
        sheet = {
            "source": side_of(source, directory),
            "target": side_of(target, directory),
            "longest_delay_hours": 0,
            "settle_seconds": 1,
            "services": {name: common | service for name, service in services.items()},
        }
        self._sheet.write_text(json.dumps(sheet))
        self.migration = load_migration(self._sheet)
        self.sides = open_sides(self.migration)
        self.federation = Federation(self.migration, self.sides, self.said.append)

    def channel(self, side, user="guest"):
        return side.channel(vhost=self.vhost, user=user)

    def copy_topology(self, migration=None):
        self._set_policies()
        assert topology.apply(self.sides.target.broker, topology.compare(self.sides, migration).missing) == {}
        self._set_policies()

    def take(self, side, queue):
        """Consume what is ready, and return the messages' numbers."""
        with self.channel(side) as channel:
            return [int(body) for body in iter(lambda: channel.basic_get(queue, auto_ack=True)[2], None)]

    def start(self, *words, checkout=PROJECT):
        """Run a command in the background. Returns its process, and a function that reads its output."""
        output = self._sheet.with_name(f"{words[0]}-{uuid4().hex[:6]}.log")
        with output.open("w") as file:
            process = subprocess.Popen(
                [sys.executable, "-um", "rabbitmq_ec2", "migrate", *words, "--sheet", self._sheet],
                cwd=checkout,
                env=os.environ | {"COLUMNS": "400", "AWS_EC2_METADATA_DISABLED": "true"},
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
            )
        self.callback(process.wait)
        self.callback(process.kill)
        return process, output.read_text

    def call(self, *words, expect=0, checkout=PROJECT):
        process, output = self.start(*words, checkout=checkout)
        until(lambda: process.poll() is not None, output)
        print("$ migrate", *words, f"\n{output()}")
        assert process.returncode == expect
        return output()

    @contextmanager
    def consuming(self, side, service, setup, received, **options):
        """Add to `received` the number of each message in the queue that `setup(channel)` names. Answers requests."""

        def handle(channel, delivery, properties, body):
            received.append(int(body))
            if properties.reply_to:
                channel.basic_publish("", properties.reply_to, body)
            channel.basic_ack(delivery.delivery_tag)

        with self.channel(side, service) as channel:
            channel.basic_qos(prefetch_count=5)
            channel.basic_consume(setup(channel), handle, **options)
            thread = threading.Thread(target=channel.start_consuming, daemon=True)
            thread.start()
            try:
                yield
            finally:
                channel.connection.add_callback_threadsafe(channel.stop_consuming)
                thread.join(LIMIT_SECONDS)

    def _set_policies(self):
        run = Run(self.sides.target.broker, Declarations(Queues(10**6, 10**9, 20, 1000)))
        ReconcileLimits().hold(run)
        assert run.problems == []

    def _remove(self):
        # A shovel whose virtual host is deleted under it leaves a crash report.
        for item in self.target.api("GET", "parameters"):
            if (item["component"], item["vhost"]) == ("shovel", self.vhost):
                self.target.api("DELETE", f"parameters/shovel/{self.vhost}/{quoted(item['name'])}")

        for side in (self.target, self.source):
            side.api("DELETE", f"vhosts/{self.vhost}")
            for kind in ("users", "global-parameters"):
                for name in (item["name"] for item in side.api("GET", kind)):
                    if name in self.migration.services or name.startswith("migration"):
                        side.api("DELETE", f"{kind}/{quoted(name)}")
