"""Tables refuse a second service, admit every process of their own, and change hands only on purpose."""

import json
import re
import shlex
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from unittest.mock import Mock

import pytest
from botocore.exceptions import EndpointConnectionError
from sqlalchemy import text

import messaging
from messaging import Leases, Outcome, OwnershipError, PikaPublisher, Relay, postgresql
from messaging.__main__ import WRONG_USE, main
from messaging.commands import ATTENTION, DONE
from messaging.schema import outbox_table
from messaging.testing.dynamodb import create_table
from messaging.testing.faulty_client import FaultyClient
from messaging.tests.bench import a_message, paid
from messaging.tests.fakes.amqp import AmqpServer
from messaging.tests.fakes.tables import a_broker, a_dynamodb
from messaging.tests.test_consumer import consuming
from messaging.tests.waiting import eventually

OWN = {"health_port": 0, "metrics": "log", "grace_seconds": 5}


def handle(message, transaction):
    transaction.emit(paid(message.id))


class DynamoDB:
    """One set of tables. Each call makes the objects of a new process."""

    def __init__(self, monkeypatch, client=None):
        self.client = client or FaultyClient(a_dynamodb())
        self.database = messaging.Database(self.client)
        monkeypatch.setattr("boto3.client", lambda *_, **__: self.client)
        monkeypatch.setenv("MESSAGING_INBOX_TABLE", "inbox")
        monkeypatch.setenv("MESSAGING_OUTBOX_TABLE", "outbox")

    def outbox(self, **options):
        return messaging.Outbox(self.database, "outbox", **options)

    def inbox(self, outbox=None):
        return messaging.Inbox(self.database, "inbox", consumer="orders", outbox=outbox or self.outbox())

    def service(self, url, handlers, outbox="outbox"):
        settings = messaging.Settings(url, inbox_table="inbox", outbox_table=outbox, **OWN)
        return messaging.Service(handlers, settings, client=self.client)

    def write(self, outbox):
        transaction = messaging.Transaction()
        transaction.emit(paid("written"))
        outbox.commit(transaction)


class PostgreSQL:
    """The same in one schema."""

    def __init__(self, monkeypatch, engine):
        self.engine = engine
        monkeypatch.setenv("MESSAGING_DATABASE_URL", engine.url.render_as_string())

    def outbox(self, name="billing"):
        return postgresql.Outbox(self.engine, name)

    def inbox(self, name="billing", outbox=None):
        return postgresql.Inbox(outbox or self.outbox(name), consumer="orders")

    def service(self, url, handlers, name="billing"):
        return postgresql.Service(handlers, postgresql.Settings(url, **OWN), outbox=self.outbox(name))

    def write(self, outbox):
        with self.engine.begin() as connection:
            outbox.add(connection, paid("written"))


@pytest.fixture(params=["dynamodb", "postgresql"])
def tables(request, monkeypatch):
    if request.param == "dynamodb":
        return DynamoDB(monkeypatch)
    return PostgreSQL(monkeypatch, request.getfixturevalue("engine"))


only_dynamodb = pytest.mark.parametrize("tables", ["dynamodb"], indirect=True)
only_postgresql = pytest.mark.parametrize("tables", ["postgresql"], indirect=True)


@contextmanager
def broker_of(virtual_host):
    """Each has an address of its own, like another cluster."""
    with AmqpServer(a_broker()) as server:
        server.url = server.url.replace("%2F", virtual_host)
        yield server


@contextmanager
def running(service):
    with ThreadPoolExecutor() as pool:
        ended = pool.submit(service.run)
        try:
            yield ended
        finally:
            service.stop()


def refusal_of(service):
    with running(service) as ended, pytest.raises(OwnershipError) as caught:
        ended.result(30)
    return str(caught.value)


def waiting(tables):
    return sum(tables.outbox().count(f"pending/{shard}") for shard in range(8))


@pytest.mark.parametrize("handlers", [{"orders": handle}, {}], ids=["consumer", "relay"])
def test_a_second_service_is_refused_before_it_takes_a_message_or_an_event(tables, handlers):
    with broker_of("billing") as billing, broker_of("shipping") as shipping:
        tables.write(tables.service(billing.url, {}).outbox)
        shipping.broker.queues["orders"].append(a_message())

        second = tables.service(shipping.url, handlers)
        with pytest.raises(OwnershipError):
            tables.write(second.outbox)
        assert "is virtual host 'billing', but this process has virtual host 'shipping'" in refusal_of(second)

    assert (shipping.connections, len(shipping.broker.queues["orders"]), waiting(tables)) == ([], 1, 1)


def test_an_assembled_relay_and_a_consumer_without_one_are_refused(tables, caplog):
    tables.inbox().process(a_message("order-17", virtual_host="billing"), handle)

    with broker_of("shipping") as shipping:
        outbox = tables.outbox()
        with pytest.raises(OwnershipError):
            Relay(outbox, PikaPublisher([shipping.url]), Leases(outbox)).sweep()

        shipping.broker.queues["orders"].append(a_message("order-17"))
        with consuming(shipping, partial(tables.inbox().process, handler=handle)):
            eventually(lambda: "is held: the owner of" in caplog.text)
        eventually(lambda: shipping.broker.queues["orders"])

    assert (shipping.broker.published, waiting(tables)) == ([], 1)


def test_replicas_and_separate_processes_work_on_any_cluster(tables, monkeypatch):
    monkeypatch.setenv("MESSAGING_VIRTUAL_HOST", "billing")
    tables.write(tables.outbox())

    for name in ("source", "target"):
        with broker_of("billing") as server:
            server.broker.queues["orders"].extend([a_message("on both"), a_message(name)])
            with running(tables.service(server.url, {})) as relay:
                with consuming(server, partial(tables.inbox().process, handler=handle)):
                    tables.write(tables.outbox())
                    eventually(lambda: not (server.broker.queues["orders"] or server.broker.unacknowledged))
                with running(tables.service(server.url, {"orders": handle})) as replica:
                    eventually(lambda: not waiting(tables))

            assert (relay.result(), replica.result()) == (None, None)
            assert len(set(server.broker.ids("events"))) == {"source": 4, "target": 2}[name]


def test_a_service_consumes_in_one_virtual_host_and_publishes_in_another(tables):
    outbox = tables.outbox()
    with broker_of("events") as server:
        relay = Relay(outbox, PikaPublisher([server.url]), Leases(outbox))
        relay.sweep()
        tables.inbox(outbox=outbox).process(a_message(virtual_host="orders"), handle)
        relay.sweep()

    assert len(server.broker.ids("events")) == 1
    with pytest.raises(OwnershipError):
        tables.outbox().open("orders")


def test_the_refusal_says_how_to_admit_a_process_beside_the_owner(tables):
    tables.outbox().open("events")
    message = a_message(virtual_host="orders")
    with pytest.raises(OwnershipError) as caught:
        tables.inbox().process(message, handle)

    remedy = re.search(r"`python -m messaging (hand-over [^`]*)`.* add `([^`]*)`", str(caught.value))
    assert main(shlex.split(f"{remedy[1]} {remedy[2]} --yes")) == DONE

    tables.inbox().process(message, handle)
    tables.outbox().open("events")
    assert waiting(tables) == 1


@only_dynamodb
def test_a_service_that_starts_during_an_outage_is_refused_after_it(tables, monkeypatch):
    monkeypatch.setattr("messaging.service.OUTAGE_PAUSE_SECONDS", 0.1)
    tables.outbox().open("billing")
    tables.client.before("get_item", *[OSError()] * 100_000)

    with broker_of("shipping") as shipping, running(tables.service(shipping.url, {"orders": handle})) as ended:
        shipping.broker.queues["orders"].append(a_message())
        eventually(lambda: shipping.broker.unacknowledged)
        tables.client.heal()
        assert isinstance(ended.exception(30), OwnershipError)
        eventually(lambda: shipping.broker.queues["orders"])
    assert waiting(tables) == 0


@only_dynamodb
def test_an_inbox_is_not_shared_beside_separate_outboxes(tables):
    tables.inbox().open("billing")
    create_table(tables.client, outbox_table("own"))

    assert "table inbox" in refusal_of(tables.service("amqp://127.0.0.1:1/shipping", {"orders": handle}, outbox="own"))


@only_dynamodb
@pytest.mark.parametrize("source", ["argument", "variable", "URL", "secret"])
def test_a_producer_is_known_by_the_broker_of_its_environment(tables, source, monkeypatch):
    def producer(virtual_host):
        url = f"amqp://user:password@127.0.0.1:1/{virtual_host}"
        if source == "secret":
            secrets = Mock(get_secret_value=lambda **_: {"SecretString": json.dumps({"uri": url})})
            monkeypatch.setattr("messaging.secret.BrokerSecret._new_client", lambda _: secrets)
            monkeypatch.setenv("MESSAGING_AMQP_SECRET", "cluster/users/name/credentials")
        elif source == "variable":
            monkeypatch.setenv("MESSAGING_VIRTUAL_HOST", virtual_host)
        elif source == "URL":
            monkeypatch.setenv("MESSAGING_AMQP_URL", url)
        return tables.outbox(virtual_host=virtual_host if source == "argument" else None)

    tables.write(producer("billing"))
    with pytest.raises(OwnershipError):
        tables.write(producer("shipping"))
    tables.write(producer("billing"))

    assert waiting(tables) == 2


@only_dynamodb
@pytest.mark.parametrize("virtual_host", [None, ""])
def test_a_producer_without_a_virtual_host_is_refused_as_soon_as_the_table_has_an_owner(tables, virtual_host):
    early = tables.outbox(virtual_host=virtual_host)
    tables.write(early)
    tables.outbox().open("billing")

    for producer in (early, tables.outbox(virtual_host=virtual_host)):
        with pytest.raises(OwnershipError, match=r"is virtual host 'billing', but .* MESSAGING_VIRTUAL_HOST"):
            tables.write(producer)
    with pytest.raises(OwnershipError):
        tables.inbox().process(a_message("a request"), handle)
    assert waiting(tables) == 1


@only_dynamodb
def test_the_owners_variable_does_not_admit_a_producer_with_another_broker_login(tables, monkeypatch):
    tables.outbox().open("billing")
    monkeypatch.setenv("MESSAGING_VIRTUAL_HOST", "billing")
    monkeypatch.setenv("MESSAGING_AMQP_URL", "amqp://user:password@127.0.0.1:1/shipping")

    with pytest.raises(OwnershipError, match="this process has virtual host 'shipping'"):
        tables.write(tables.outbox())


@only_dynamodb
def test_a_producer_reads_its_secret_again_until_it_knows_its_virtual_host(tables, monkeypatch):
    secrets = Mock(**{"get_secret_value.side_effect": EndpointConnectionError(endpoint_url="secretsmanager")})
    monkeypatch.setattr("messaging.secret.BrokerSecret._new_client", lambda _: secrets)
    monkeypatch.setenv("MESSAGING_AMQP_SECRET", "cluster/users/name/credentials")
    tables.outbox().open("billing")
    producer = tables.outbox()
    with pytest.raises(OwnershipError):
        tables.write(producer)

    secrets.get_secret_value = Mock(return_value={"SecretString": json.dumps({"uri": "amqp://u:p@host/billing"})})
    tables.write(producer)
    tables.write(producer)

    assert (waiting(tables), secrets.get_secret_value.call_count) == (2, 1)


@only_dynamodb
def test_a_producer_without_a_route_to_its_secret_commits_within_lambdas_default_timeout(tables, monkeypatch):
    # With its backlog full, a listener ignores connection attempts.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as full, socket.create_connection(full.getsockname()):
        monkeypatch.setenv("AWS_ENDPOINT_URL_SECRETS_MANAGER", "http://{}:{}".format(*full.getsockname()))
        monkeypatch.setenv("MESSAGING_AMQP_SECRET", "cluster/users/name/credentials")
        monkeypatch.setenv("MESSAGING_VIRTUAL_HOST", "billing")

        began, computed = time.monotonic(), time.process_time()
        tables.write(tables.outbox())
        idle_seconds = time.monotonic() - began - (time.process_time() - computed)

    assert idle_seconds < 3
    assert waiting(tables) == 1


@only_dynamodb
def test_a_producer_is_checked_although_a_read_of_its_secret_is_throttled(tables, monkeypatch):
    answers = [
        (400, {"__type": "ThrottlingException"}),
        (200, {"SecretString": json.dumps({"uri": "amqp://user:password@127.0.0.1:1/shipping"})}),
    ]

    def send(*_):
        status, body = answers.pop(0)
        return Mock(status_code=status, headers={}, content=json.dumps(body).encode())

    monkeypatch.setattr("botocore.httpsession.URLLib3Session.send", send)
    monkeypatch.setenv("MESSAGING_AMQP_SECRET", "cluster/users/name/credentials")
    tables.outbox().open("billing")

    with pytest.raises(OwnershipError):
        tables.write(tables.outbox())
    assert waiting(tables) == 0


@only_dynamodb
def test_the_owner_is_read_once_for_each_process(tables):
    inbox = tables.inbox()
    inbox.process(a_message("first", virtual_host="billing"), handle)
    tables.client.calls.clear()

    inbox.process(a_message("second", virtual_host="billing"), handle)
    assert tables.client.names() == ["get_item", "get_item", "transact_write_items"]


@only_postgresql
def test_another_name_is_refused_without_any_broker(tables):
    tables.write(tables.outbox("billing"))

    with pytest.raises(OwnershipError, match="is service 'billing', but this process has service 'shipping'"):
        tables.write(tables.outbox("shipping"))
    with pytest.raises(OwnershipError):
        tables.inbox("shipping").process(a_message(), handle)
    assert waiting(tables) == 1


@only_postgresql
@pytest.mark.parametrize("has_no_name", [False, True], ids=["new tables", "tables of release 0.3"])
@pytest.mark.parametrize("commits", [True, False])
def test_of_two_first_producers_one_becomes_the_owner(tables, has_no_name, commits):
    if has_no_name:
        with tables.engine.begin() as connection:
            connection.execute(text("INSERT INTO messaging_control (name, shards) VALUES ('outbox', 8)"))

    def is_blocked():
        with tables.engine.connect() as connection:
            return connection.scalar(text("SELECT count(*) FROM pg_locks WHERE NOT granted"))

    billing = tables.outbox("billing")
    with ThreadPoolExecutor() as pool, tables.engine.connect() as connection:
        billing.add(connection, paid("first"))
        shipping = pool.submit(tables.write, tables.outbox("shipping"))
        eventually(is_blocked)
        connection.commit() if commits else connection.rollback()

    assert isinstance(shipping.exception(), OwnershipError) is commits
    if not commits:
        with pytest.raises(OwnershipError):
            tables.write(billing)
    assert waiting(tables) == 1


def test_the_printed_command_hands_the_tables_over_with_their_records(tables, capsys):
    tables.inbox().process(a_message("seen", virtual_host="old"), lambda *_: None)
    with broker_of("new") as server:
        refusal = refusal_of(tables.service(server.url, {"orders": handle}))
    command = shlex.split(re.search(r"`python -m messaging (hand-over [^`]*)`", refusal)[1])
    seen = a_message("seen", virtual_host="new")

    assert main(command) == DONE
    assert "would be virtual host 'new' (before: virtual host 'old')" in capsys.readouterr().out
    with pytest.raises(OwnershipError):
        tables.inbox().process(seen, handle)

    assert main([*command, "--yes"]) == DONE
    assert tables.inbox().process(seen, handle) is Outcome.DUPLICATE
    with pytest.raises(OwnershipError):
        tables.outbox().open("old")


@pytest.mark.parametrize("risk", ["events", "relays"])
def test_the_old_owners_events_and_relays_need_force_unless_it_stays_an_owner(tables, risk, capsys):
    outbox = tables.outbox()
    outbox.open("old")
    if risk == "events":
        tables.write(outbox)
    else:
        Leases(outbox).renew_if_due()

    assert main(["hand-over", "--virtual-host=new", "--yes"]) == ATTENTION
    assert f"{risk} (1)" in capsys.readouterr().err
    with pytest.raises(OwnershipError):
        tables.outbox().open("new")

    assert main(["hand-over", "--virtual-host=old", "--virtual-host=new", "--yes"]) == DONE
    tables.outbox().open("old", "new")

    assert main(["hand-over", "--virtual-host=new", "--yes", "--force"]) == DONE
    with pytest.raises(OwnershipError):
        tables.outbox().open("old")


@only_postgresql
def test_a_new_name_keeps_the_virtual_host(tables, capsys):
    tables.outbox("billing").open("shop")

    assert main(["hand-over", "--service=invoices", "--yes", "--json"]) == DONE
    assert [each["after"] for each in json.loads(capsys.readouterr().out)["owners"]] == [["invoices"], ["shop"]]

    tables.outbox("invoices").open("shop")
    with pytest.raises(OwnershipError):
        tables.outbox("billing").open()


@only_dynamodb
@pytest.mark.parametrize("options", [[], ["--virtual-host="], ["--service=a"], ["--table=outbox", "--virtual-host=a"]])
def test_an_incomplete_hand_over_changes_nothing(tables, options):
    tables.outbox().open("billing")

    assert main(["hand-over", "--yes", *options]) == WRONG_USE
    assert [record.read() for record in tables.outbox().owner_records()] == [["billing"]]
