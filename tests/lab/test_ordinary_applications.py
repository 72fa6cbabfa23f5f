"""Ordinary applications meet the cluster's defaults, and then ordinary events. Every confirmed message must arrive.

Each application runs twice, unchanged: on quorum queues, and on classic queues as the control.
"""

import itertools
import re
import shlex
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime

import pika
import pytest
import yaml
from pika.exceptions import ChannelClosedByBroker, NackError, ProbableAccessDeniedError

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.limits import DELAYED
from rabbitmq_ec2.operations.clients.broker import broker_of
from tests.lab.deployed import make
from tests.lab.ordinary_applications import APPLICATIONS, VERSIONS

pytestmark = [pytest.mark.lab, pytest.mark.drill, pytest.mark.usefixtures("redeployed_afterwards")]

BATCH = 40
"""More than the 32 dead letters that a queue forwards at once."""
RESTARTS = 21
"""One more than the delivery limit."""


def polls(seconds=120):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        yield
        time.sleep(0.5)


def remove(broker, path):
    """A queue may have expired since it was listed."""
    with suppress(Unreachable):
        broker.change("DELETE", path, None, timeout=60)


class Team:
    """An application on one type of queue, and the account of its current batch of messages."""

    def __init__(self, name, kind):
        self.application, self.kind, self.vhost = APPLICATIONS[name], kind, f"{name}-{kind}"
        self.numbers, self.confirmed, self.received = itertools.count(), set(), Counter()

    def start(self, lab):
        login = lab.credentials(self.vhost)
        credentials = pika.PlainCredentials(login.username, login.password)
        self.parameters = pika.ConnectionParameters(*lab.amqp_address(), self.vhost, credentials)
        self.versions = iter(VERSIONS)
        self.declare_next_version()

    def declare_next_version(self):
        self.version = next(self.versions)
        with self.channel() as channel:
            self.application.declare(channel, self.version)

    def retire(self, broker):
        """Deletes this version's exchanges and queues, which makes room under `max_queues`."""

        def names(kind):
            listed = broker.get(f"{kind}/{self.vhost}?columns=name&disable_stats=true", list)
            return [one["name"] for one in listed if self.version in one["name"]]

        for kind in ("exchanges", "queues"):
            for name in names(kind):
                if not name.startswith(DELAYED):  # the plugin deletes those
                    remove(broker, f"{kind}/{self.vhost}/{quoted(name)}")
        assert any(not names("queues") for _ in polls()), self.vhost

    def export_and_import(self, broker):
        exported = broker.get(f"definitions/{self.vhost}", dict)
        self.retire(broker)
        broker.change("POST", f"definitions/{self.vhost}", exported, timeout=60)

    @contextmanager
    def channel(self):
        with self.connect() as connection:
            channel = connection.channel()
            channel.confirm_delivery()
            yield channel

    def connect(self):
        for _ in polls(10):  # a closed connection counts toward max_connections for a moment
            with suppress(ProbableAccessDeniedError):
                return pika.BlockingConnection(self.parameters)
        return pika.BlockingConnection(self.parameters)

    def publish(self):
        """A team at a limit gets fewer confirms."""
        self.confirmed, self.received = set(), Counter()
        for _ in polls():
            try:
                with self.channel() as channel, suppress(NackError):
                    while len(self.confirmed) < BATCH:
                        self.application.publish(channel, number := next(self.numbers), v=self.version)
                        self.confirmed.add(number)
                break
            except ChannelClosedByBroker as error:
                if "over its budget" not in error.reply_text:
                    raise
                if len(self.confirmed) > BATCH / 2:
                    break
        assert len(self.confirmed) > BATCH / 2, self.vhost

    def publish_and_retry_some(self):
        self.publish()
        with self.channel() as channel:
            for _ in range(BATCH // 4 if self.application.retries else 0):
                channel.basic_reject(channel.basic_get(self.version + "work")[0].delivery_tag, requeue=False)

    def restart_consumer(self):
        for _ in range(RESTARTS):
            with self.channel() as channel:
                held = []
                channel.basic_consume(self.version + "work", lambda *delivery, held=held: held.append(delivery))
                deadline = time.monotonic() + 90
                while len(held) < len(self.confirmed):
                    assert time.monotonic() < deadline, f"{self.vhost} holds only {len(held)}"
                    channel.connection.process_data_events(0.2)

    def consume(self, queue=None, seconds=120):
        queue = queue or self.version + "work"
        with self.channel() as channel:
            for _ in polls(seconds):
                while (delivery := channel.basic_get(queue, auto_ack=True))[0]:
                    self.received[int(delivery[2])] += 1
                if self.confirmed <= self.received.keys():
                    return

    def consume_after_restarts(self):
        """Outside a retry loop, a quorum queue takes these messages for poison."""
        self.consume("dead-letter" if self.kind == "quorum" and not self.application.retries else None)


def test_consumers_receive_every_confirmed_message(lab, changed_project):
    teams = [Team(name, kind) for name in APPLICATIONS for kind in ("quorum", "classic")]
    env, lost = lab.environment.name, {}
    file = changed_project / f"environments/{env}.yaml"
    settings = yaml.safe_load(file.read_text())

    def together(act):
        with ThreadPoolExecutor(len(teams)) as pool:
            list(pool.map(act, teams))

    def account(event, consume=Team.consume):
        together(consume)
        missing = {team.vhost: len(gone) for team in teams if (gone := team.confirmed - team.received.keys())}
        twice = sum(team.received.total() - len(team.confirmed & team.received.keys()) for team in teams)
        print(f"{event}: {sum(len(team.confirmed) for team in teams)} confirmed, {twice} twice, missing: {missing}")
        lost.update({event: missing} if missing else {})

    def start_from_scratch(event):
        together(lambda team: team.retire(broker))
        together(Team.declare_next_version)
        together(Team.publish_and_retry_some)
        account(f"new names after the {event}")

    def deploy():
        file.write_text(yaml.safe_dump(settings))
        make("deploy", f"ENV={env}", project=changed_project)

    def cli(*words, check=True):
        command = [".venv/bin/rabbitmq-ec2", *words, "--env", env]
        done = subprocess.run(command, cwd=changed_project, capture_output=True, text=True, timeout=1800, check=False)
        assert not (check and done.returncode), done.stdout + done.stderr
        return done

    for team in teams:
        declared = {"owner": "team", "default_queue_type": team.kind, **team.application.team}
        settings["virtual_hosts"][team.vhost], settings["users"][team.vhost] = declared, {"virtual_host": team.vhost}
    deploy()
    for team in teams:
        team.start(lab)

    together(Team.publish)
    together(Team.restart_consumer)
    account("consumer restarts", Team.consume_after_restarts)

    together(Team.publish_and_retry_some)
    settings["queues"] |= {"max_length": 5000, "delivery_limit": 10}
    settings["virtual_host_limits"] |= {"max_queues": 10, "max_connections": 10}
    deploy()
    account("new limits")

    together(Team.publish_and_retry_some)
    assert "replaced: rabbitmq-" in (rolled := cli("roll", "--yes").stdout)
    assert "is stopped on" not in rolled
    account("roll")

    together(Team.publish_and_retry_some)
    cli("backup", "create")
    time.sleep(1)
    restore = ("restore", "--messages", "--at", f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}", "--yes")
    broker = broker_of(lab.deployment)
    for team in teams:
        broker.change("DELETE", f"vhosts/{team.vhost}", None, timeout=60)
    if (first := cli(*restore, check=False)).returncode:  # a team over its budget must first make room, as it is told
        print(first.stdout[-3000:], first.stderr)
        together(lambda team: team.consume(seconds=40))
        assert "the queue is full" not in first.stdout
        remedy = re.search(r"rabbitmq-ec2 (restore .*)", first.stderr)
        cli(*(shlex.split(remedy[1]) if remedy else restore))
    account("restore")

    together(Team.publish_and_retry_some)
    account("after the restore")
    start_from_scratch("restore")

    together(lambda team: team.export_and_import(broker))
    together(Team.publish_and_retry_some)
    account("after the import")
    start_from_scratch("import")
    assert lost == {}
