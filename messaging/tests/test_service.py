"""A whole service from one call: it works, tells when it doesn't, and ends as a platform wants it."""

import asyncio
import json
import signal
import subprocess
import sys
import threading
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from messaging.errors import ConfigurationError, RejectedError
from messaging.health import HealthServer
from messaging.message import Message
from messaging.metrics import DEAD_LETTERED, CloudWatchMetrics, LoggedMetrics, Metrics
from messaging.service import Service, Subscription
from messaging.settings import Settings
from messaging.testing.faulty_client import FaultyClient
from messaging.tests.bench import a_message, deposit
from messaging.tests.fakes.amqp import AmqpServer
from messaging.tests.fakes.tables import a_broker, a_dynamodb
from messaging.tests.test_metrics import Recorder
from messaging.tests.waiting import eventually
from messaging.transaction import Transaction

LIMIT_SECONDS = 60


@pytest.fixture
def server() -> Iterator[AmqpServer]:
    with AmqpServer(a_broker()) as server:
        yield server


def settings(server: AmqpServer, **others: Any) -> Settings:
    defaults = {"inbox_table": "inbox", "outbox_table": "outbox", "shards": 2, "health_port": 0, "grace_seconds": 5}
    return Settings(server.url, **{**defaults, **others})


@contextmanager
def working(
    server: AmqpServer, handlers: Any, metrics: Metrics | None = None, **others: Any
) -> Iterator[tuple[Service, FaultyClient]]:
    """A service over fakes, in threads."""
    client = FaultyClient(a_dynamodb())
    service = Service(handlers, settings(server, **others), client=client, metrics=metrics or LoggedMetrics())  # type: ignore[arg-type]
    thread = threading.Thread(target=service.run, daemon=True)
    thread.start()
    yield service, client
    service.stop()
    thread.join(LIMIT_SECONDS)
    assert not thread.is_alive()


def test_a_message_takes_effect_and_its_event_is_published(server: AmqpServer) -> None:
    with working(server, {"orders": deposit}) as (_, client):
        server.broker.queues["orders"].append(a_message("m1"))
        eventually(lambda: server.broker.ids("events"))
        eventually(lambda: not server.broker.unacknowledged)
    with client.lock:
        assert client._client.items("accounts")[0]["balance"] == {"N": "1"}


def test_the_readme_begins_with_a_service_that_works(server: AmqpServer, monkeypatch: pytest.MonkeyPatch) -> None:
    client = FaultyClient(a_dynamodb())
    services: list[Service] = []

    def service(handlers: Any) -> Service:
        settings = Settings(server.url, inbox_table="inbox", outbox_table="outbox", health_port=0, metrics="log")
        services.append(Service(handlers, settings, client=client))  # type: ignore[arg-type]
        return services[0]

    monkeypatch.setattr("messaging.Service", service)
    program = (Path(__file__).parents[1] / "README.md").read_text().split("```")[1].removeprefix("python")
    thread = threading.Thread(target=exec, args=(program, {"__name__": "billing"}), daemon=True)
    server.broker.bindings["shop", "billed"] = ["audit"]
    server.broker.queues["orders"].extend([a_message("m1", body=b'{"account": "a", "total": 5}'), a_message("m2")])
    thread.start()
    eventually(lambda: server.broker.queues["audit"] and server.broker.queues["orders.dead"])
    services[0].stop()
    thread.join(LIMIT_SECONDS)
    assert client._client.items("accounts")[0]["owed"] == {"N": "5"}


def test_what_fails_for_good_goes_to_the_queues_own_dead_letters(server: AmqpServer) -> None:
    server.broker.queues["orders"].append(a_message(""))
    with working(server, {"orders": deposit}):
        eventually(lambda: server.broker.queues["orders.dead"])


def test_every_dead_letter_is_reported_before_the_service_ends(server: AmqpServer) -> None:
    recorder = Recorder()
    server.broker.queues["orders"].extend([a_message("")] * 5)
    metrics = CloudWatchMetrics(recorder, outbox="outbox")  # type: ignore[arg-type]
    with working(server, {"orders": deposit}, metrics):
        eventually(lambda: len(server.broker.queues["orders.dead"]) == 5)
    assert recorder.total(DEAD_LETTERED) == 5


def test_a_queue_with_another_name_keeps_its_inbox(server: AmqpServer) -> None:
    server.broker.bindings["", "orders.v2"] = ["orders.v2"]
    handlers = {"orders": deposit, "orders.v2": Subscription(deposit, consumer="orders")}
    with working(server, handlers) as (_, client):
        for queue in handlers:
            server.broker.queues[queue].append(a_message("m1"))
        eventually(lambda: not any(server.broker.queues[queue] for queue in handlers))
        eventually(lambda: not server.broker.unacknowledged)
    assert client._client.items("accounts")[0]["balance"] == {"N": "1"}


def test_a_service_without_queues_is_a_relay(server: AmqpServer) -> None:
    with working(server, {}) as (service, _):
        transaction = Transaction()
        deposit(a_message("m1"), transaction)
        service.outbox.commit(transaction)
        service.relay.nudge()
        eventually(lambda: server.broker.ids("events"))


def answer(port: int) -> tuple[int, Any]:
    try:
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/") as response:
            return response.status, json.load(response)
    except urllib.error.HTTPError as error:
        return error.code, json.load(error)


def test_health_is_refused_when_a_part_has_stood_still_for_too_long() -> None:
    stalled = {"relay": 0.0, "consumer orders": 5.0}
    with HealthServer(0, lambda: stalled, limit_seconds=10) as health:
        assert answer(health.port) == (200, {"healthy": True, "stalled_seconds": stalled})
        stalled["consumer orders"] = 11.0
        assert answer(health.port) == (503, {"healthy": False, "stalled_seconds": stalled})


def test_a_consumer_and_a_relay_that_do_nothing_are_told_apart(server: AmqpServer) -> None:
    hang = threading.Event()

    def handler(message: Message, transaction: Transaction) -> None:
        hang.wait(LIMIT_SECONDS)

    with working(server, {"orders": handler}) as (service, client):
        eventually(lambda: "query" in client.names())
        server.broker.queues["orders"].append(a_message("slow"))
        eventually(lambda: service.stalled_seconds()["consumer orders"] > 2)
        assert service.stalled_seconds()["relay"] < 2
        hang.set()
        client.before("query", *[OSError()] * 100_000)
        eventually(lambda: service.stalled_seconds()["relay"] > 2)
        client.heal()


def test_everything_that_is_wrong_with_the_configuration_is_told_at_once() -> None:
    environment = {
        "MESSAGING_AMQP_URL": "amqp://user:se/cret@host",
        "MESSAGING_OUTBOX_TABLE": "shop-outbox",
        "MESSAGING_SHARDS": "many",
        "MESSAGING_KEEP_DAYS": "1",
    }
    with pytest.raises(ConfigurationError) as caught:
        Settings.from_environment(environment)
    assert [problem.partition(":")[0] for problem in caught.value.problems] == [
        "MESSAGING_SHARDS",
        "MESSAGING_AMQP_URL",
        "MESSAGING_KEEP_DAYS",
        "MESSAGING_INBOX_TABLE",
    ]
    assert "cret" not in str(caught.value)


def test_a_handlers_and_the_environments_problems_come_together(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("AWS_DEFAULT_REGION")
    with pytest.raises(ConfigurationError) as caught:
        Service({"orders/new": deposit})
    text = str(caught.value)
    assert all(part in text for part in ("MESSAGING_AMQP_URL", "MESSAGING_INBOX_TABLE", "AWS_REGION", "'orders/new'"))


def test_credentials_may_come_beside_the_url() -> None:
    environment = {
        "MESSAGING_AMQP_URL": "amqps://one.example:5671/shop, amqps://two.example",
        "MESSAGING_AMQP_USERNAME": "billing",
        "MESSAGING_AMQP_PASSWORD": "p/@:",
        "MESSAGING_TABLE_PREFIX": "shop",
    }
    settings = Settings.from_environment(environment, concurrency=3)
    assert settings.amqp_urls == [
        "amqps://billing:p%2F%40%3A@one.example:5671/shop",
        "amqps://billing:p%2F%40%3A@two.example",
    ]
    assert (settings.inbox_table, settings.outbox_table, settings.concurrency) == ("shop-inbox", "shop-outbox", 3)
    assert "p/@:" not in repr(settings)


SERVICE = """
import sys, time
from messaging import Database, Inbox, Service

# Or no message would get as far as the handler.
Database.get = lambda *_: None
Inbox.open = lambda *_: None

def handle(message, transaction):
    print("at work", flush=True)
    time.sleep(float(sys.argv[1]))
    print("done", flush=True)

Service({"orders": handle}).run()
"""


@pytest.mark.parametrize(("seconds", "output"), [("2", b"done\n"), ("3600", b"")], ids=["busy", "hanging"])
def test_sigterm_ends_it_with_code_0_after_what_is_in_work(
    server: AmqpServer, monkeypatch: pytest.MonkeyPatch, seconds: str, output: bytes
) -> None:
    """DynamoDB refuses connections all the while."""
    environment = {
        "MESSAGING_AMQP_URL": server.url,
        "MESSAGING_TABLE_PREFIX": "shop",
        "MESSAGING_HEALTH_PORT": "0",
        "MESSAGING_GRACE_SECONDS": "5",
        "AWS_ENDPOINT_URL": "http://127.0.0.1:1",
    }
    for name, value in environment.items():
        monkeypatch.setenv(name, value)
    server.broker.queues["orders"].append(a_message())
    command = [sys.executable, "-c", SERVICE, seconds]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2], stdout=subprocess.PIPE) as service:
        assert service.stdout
        assert service.stdout.readline() == b"at work\n"
        service.send_signal(signal.SIGTERM)
        try:
            assert service.wait(LIMIT_SECONDS) == 0
            assert service.stdout.read() == output
        finally:
            service.kill()
    eventually(lambda: server.broker.queues["orders"])


def test_a_port_that_is_taken_is_told(server: AmqpServer) -> None:
    with HealthServer(0, dict, limit_seconds=10) as other:
        settings = Settings(server.url, table_prefix="shop", health_port=other.port)
        with pytest.raises(ConfigurationError, match="MESSAGING_HEALTH_PORT"):
            Service(settings=settings).run()


def test_async_handlers_run_in_the_applications_event_loop(server: AmqpServer) -> None:
    loops: list[Any] = []

    async def handler(message: Message, transaction: Transaction) -> None:
        await asyncio.sleep(0.01)
        loops.append(asyncio.get_running_loop())
        deposit(message, transaction)

    client = FaultyClient(a_dynamodb())

    async def main() -> asyncio.AbstractEventLoop:
        service = Service({"orders": handler}, settings(server), client=client, metrics=LoggedMetrics())  # type: ignore[arg-type]
        with pytest.raises(RuntimeError, match="serve"):
            service.run()
        task = asyncio.create_task(service.serve())
        server.broker.queues["orders"].append(a_message("m1"))
        await asyncio.to_thread(eventually, lambda: server.broker.ids("events") and not server.broker.unacknowledged)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        return asyncio.get_running_loop()

    assert loops == [asyncio.run(main())]
    assert client._client.items("accounts")[0]["balance"] == {"N": "1"}


def test_an_async_handler_that_fails_is_no_success(server: AmqpServer) -> None:
    async def handler(message: Message, transaction: Transaction) -> None:
        raise RejectedError("no")

    server.broker.queues["orders"].append(a_message("m1"))
    with working(server, {"orders": handler}):
        eventually(lambda: server.broker.queues["orders.dead"])
