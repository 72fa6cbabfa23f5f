"""An endpoint that points at a real standby for a moment, as those of RDS and Aurora do during a failover."""

import os
import signal
import subprocess
import threading
from pathlib import Path

import pytest
from sqlalchemy import create_engine, event, make_url, text

from messaging.postgresql import Outbox, Service, Settings, engine_options
from messaging.testing.postgresql import _binaries, _wait_for
from messaging.tests.bench import a_message, paid
from messaging.tests.fakes.amqp import AmqpServer
from messaging.tests.fakes.tables import a_broker
from messaging.tests.postgres import empty
from messaging.tests.waiting import eventually


@pytest.fixture(scope="module")
def standby(postgresql, _engine):
    """The directory of its socket."""
    empty(_engine)  # or it would show an earlier test's service as the tables' owner until it has caught up
    writer = Path(make_url(postgresql).query["host"])
    data = writer / "standby"
    user = ["--reuid=postgres", "--regid=postgres", "--init-groups"] if os.geteuid() == 0 else []
    command = ["setpriv", "--pdeathsig=QUIT", *user]
    backup = [_binaries() / "pg_basebackup", "-h", writer, "-Upostgres", "-D", data, "-R", "-N", "-cfast"]
    subprocess.run([*command, *backup], check=True, cwd="/")
    server = [_binaries() / "postgres", "-D", data, "-k", data, "-clisten_addresses=", "-cmax_connections=200"]
    with (data / "log").open("w") as log, subprocess.Popen([*command, *server], stderr=log, cwd="/") as process:
        try:
            _wait_for(data, process)
            yield str(data)
        finally:
            process.send_signal(signal.SIGQUIT)


@pytest.mark.parametrize(("isolation", "options"), [("READ COMMITTED", engine_options()), ("SERIALIZABLE", {})])
def test_a_service_returns_to_the_writer(engine, standby, isolation, options):
    endpoint, refusals = {"host": standby}, []
    moving = create_engine(engine.url, **options)
    event.listen(moving, "do_connect", lambda _, __, ___, parameters: parameters.update(endpoint))
    event.listen(moving, "handle_error", lambda context: refusals.append(context.original_exception))
    outbox = Outbox(moving, "shop")
    outbox._opened = True
    with AmqpServer(a_broker()) as server:
        server.broker.queues["orders"].extend(a_message(f"m{number}") for number in range(20))
        handlers = {"orders": lambda message, transaction: transaction.emit(paid(message.id, None))}
        settings = Settings(server.url, health_port=0, metrics="log", grace_seconds=5)
        service = Service(handlers, settings, outbox=outbox, isolation=isolation)
        thread = threading.Thread(target=service.run, daemon=True)
        thread.start()
        try:
            eventually(lambda: len(refusals) > 30)
            endpoint.clear()
            eventually(lambda: len(set(server.broker.ids("events"))) == 20)
        finally:
            service.stop()
            thread.join()
            moving.dispose()
    assert not server.broker.queues["orders.dead"]
    with engine.connect() as connection:
        assert connection.scalar(text("SELECT count(*) FROM messaging_inbox")) == 20
