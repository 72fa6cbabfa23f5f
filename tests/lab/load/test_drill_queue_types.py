"""A drill's clients count what a classic queue or a stream has lost, on a plain broker."""

import json
import subprocess
import sys
import time

import pytest

from rabbitmq_ec2.drills.clients import Endpoint, ledger_of, read_backlog
from rabbitmq_ec2.loadtest.accounts import account
from tests.lab.support.brokers import AMQP, broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]


def test_lost_messages_are_counted_and_those_of_an_unreadable_queue_are_kept_apart(tmp_path, monkeypatch):
    names, addresses = ["a-classic", "a-stream"], tmp_path / "addresses"
    addresses.write_text('{"node": "127.0.0.1"}')
    with plain_brokers(broker_image(), tmp_path, 1, plugins=(), cluster=46) as brokers:
        where = {"addresses": str(addresses), "port": brokers.port(AMQP), "username": "guest", "password": "guest"}
        classic, stream = (ledger_of(name, tmp_path) for name in names)
        command = [sys.executable, "-m", "rabbitmq_ec2.drills.clients"]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as clients:
            settings = json.dumps({**where, "clients": names, "directory": str(tmp_path)})
            print(settings, "start", sep="\n", file=clients.stdin, flush=True)
            assert [clients.stdout.readline().strip() for _ in range(2)] == ["declared", "started"]
            time.sleep(3)
            with brokers.channel() as channel:
                purged = channel.queue_purge("a-classic").method.message_count
            time.sleep(1)
        assert clients.returncode == 0
        assert account(classic).confirmed > account(classic).lost == purged > 0
        assert account(stream).confirmed == account(stream).delivered > 0

        classic.unserved[0] = True  # the clients have deleted the queue
        monkeypatch.setattr("rabbitmq_ec2.drills.clients.DRAIN_LIMIT", 1)
        read_backlog(Endpoint(**where | {"addresses": addresses}), "a-classic", classic)
        assert (account(classic).lost, account(classic).waiting) == (0, purged)
