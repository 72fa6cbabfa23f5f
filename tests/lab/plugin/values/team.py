"""A team on a broker that has every protocol and the cluster's policies."""

import base64
import io
import itertools
import json
import time
from contextlib import contextmanager, suppress
from unittest import mock

from rabbitmq_ec2.cluster import protocols
from rabbitmq_ec2.cluster.backup import archive
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.deployed import PROJECT
from tests.lab.plugin.values.amqp import Amqp091, Amqp10
from tests.lab.plugin.values.outcomes import BrokenError, RefusedError
from tests.lab.plugin.values.protocols import Definitions, Http, Mqtt5, Stomp12, Streams
from tests.lab.queues.test_queue_semantics import management
from tests.lab.support import brokers as plain
from tests.lab.support.brokers import broker_image
from tests.lab.teams.test_team_limits import deploy

MQTT, STOMP = 15650, 15660
PATIENCE = 6
"""Seconds until a message counts as lost."""


@contextmanager
def broker_with_all_protocols(directory, cluster):
    offset = plain.PORTS * cluster + 1
    listeners = (
        f"mqtt.listeners.tcp.1 = 127.0.0.1:{MQTT + offset}\nstomp.listeners.tcp.1 = 127.0.0.1:{STOMP + offset}\n"
    )
    configuration = plain.CONFIGURATION + listeners + (PROJECT / "userdata/rabbitmq/mqtt.conf").read_text()
    image, plugins = broker_image(), [NAME, *(one.plugin for one in protocols.OPTIONAL)]
    with (
        mock.patch.object(plain, "CONFIGURATION", configuration),
        plain.plain_brokers(image, directory, 1, plugins=plugins, cluster=cluster) as broker,
    ):
        yield broker


class Team:
    """Its applications use a user without tags, its HTTP requests a policymaker, and the operator is `guest`."""

    def __init__(self, broker, name):
        self.broker, self.name, self.numbers = broker, name, itertools.count()
        deploy(broker, name)
        for user, tags in {name: "", f"{name}-policies": "policymaker"}.items():
            broker.api("PUT", f"users/{user}", {"password": user, "tags": tags})
            broker.api("PUT", f"permissions/{name}/{user}", dict.fromkeys(("configure", "write", "read"), ".*"))
        self.operator = Definitions(broker.port(plain.API), name, "guest")

    def new_name(self):
        """No name contains another."""
        return f"n{next(self.numbers)}n"

    @contextmanager
    def client(self, protocol, **options):
        port = self.broker.port
        connect = {
            "amqp091": lambda: Amqp091(port(plain.AMQP), self.name),
            "amqp10": lambda: Amqp10(port(plain.AMQP), self.name),
            "mqtt": lambda: Mqtt5(port(MQTT), self.name, **options),
            "stomp": lambda: Stomp12(port(STOMP), self.name),
            "stream": lambda: Streams(port(plain.STREAM), self.name),
            "http": lambda: Http(port(plain.API), self.name, f"{self.name}-policies"),
            "definitions": lambda: self.operator,
        }
        with connect[protocol]() as client:
            yield client
            client.close()

    def delete(self, kind, name):
        with suppress(RefusedError):  # it does not exist
            self.operator.request("DELETE", f"{kind}/{self.name}/{name}")

    def list_as_agent(self, kind):
        try:
            management(self.broker).get(kind, list)
        except Unreachable as error:
            raise BrokenError(f"the agent cannot list the {kind}: {error}") from error

    def backed_up(self, body):
        """Take a backup. Returns this message in it, by the queues that hold it."""
        content = self.operator.request("GET", f"message-backup?rate={10**9}&format=2")
        frames = list(archive.read_frames(io.BytesIO(content)))
        if problems := [payload for kind, payload in frames if kind in (archive.FINDING, archive.FAILED)]:
            raise BrokenError(f"the backup is incomplete: {problems}")
        found = {}
        for (_, queue), _, data in archive.batches(one for one in frames if one[0] in (archive.QUEUE, archive.BATCH)):
            while data:
                end = 4 + int.from_bytes(data[:4])
                found |= {queue: data[:end]} if body in data[:end] else {}
                data = data[end:]
        return found

    def restore(self, queue, message):
        request = {
            "backup": self.new_name(),
            "first": 0,
            "messages": base64.b64encode(message).decode(),
            "running": True,
        }
        self.operator.request("PUT", f"message-restore?vhost={self.name}&queue={queue}", request)

    def restore_definitions(self, name, may_be_reported):
        """Back up, delete and restore the queue and the exchange of this name, unless the backup reports a gap."""
        saved = json.loads(self.operator.request("GET", "message-backup-definitions"))
        if may_be_reported and any(name in finding["name"] for finding in saved["findings"]):
            return
        for section in ("exchanges", "queues"):
            self.delete(section, name)
        for section in ("exchanges", "queues", "bindings"):
            items = [item for item in saved[section] if name in (item.get("name"), item.get("source"))]
            self.operator.request("POST", "message-backup-definitions", {section: items})


def arrives(client, body, seconds=PATIENCE):
    """Whether this message is delivered. It is left unsettled, and any other is accepted."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if (message := client.delivery()) is not None:
            if body in message:
                return True
            client.accept()
    return False


def require(client, body, where):
    if not arrives(client, body):
        raise BrokenError(f"a confirmed message did not arrive {where}")


@contextmanager
def already_accepted():
    """Once the broker has accepted a value, it must not refuse the clients that meet it later."""
    try:
        yield
    except (RefusedError, BrokenError) as error:
        raise BrokenError(f"after the value was accepted: {error}") from error
