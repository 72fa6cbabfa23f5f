"""What the rehearsals of a migration have in common: two brokers, the services' tables, and the sheet."""

import logging
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from examples.fleet.rehearsal import Story, declare, rehearse, user_url, write_sheet
from examples.fleet.services import EFFECTS, Fleet, Ledger
from messaging.schema import inbox_table, outbox_table
from messaging.testing.dynamodb import FakeDynamoDB
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.migration_plugins import PLUGINS
from rabbitmq_ec2.lab.images.debian import DEBIAN, OLD_DEBIAN
from rabbitmq_ec2.node.packages.compile_plugin import NAME
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.operations.clients.broker import broker_at
from rabbitmq_ec2.operations.clients.deployment import Credentials
from tests.lab.deployed import PROJECT
from tests.lab.support.brokers import AMQP, API, CONFIGURATION, Brokers, broker_image, plain_brokers

HASH_EXCHANGE = "rabbitmq_consistent_hash_exchange"


class LineTables:
    """A line's DynamoDB. The fake is not made for threads."""

    def __init__(self, line: int) -> None:
        self._fake, self._lock = (
            FakeDynamoDB([inbox_table("inbox"), outbox_table(f"outbox-{line}"), EFFECTS]),
            threading.Lock(),
        )

    def get_paginator(self, _: str) -> LineTables:
        """Of `scan`, the only one that is asked for."""
        return self

    def paginate(self, TableName: str) -> Any:  # noqa: N803
        """All of a table, in one page."""
        with self._lock:
            return [{"Items": self._fake.items(TableName)}]

    def __getattr__(self, name: str) -> Any:
        def call(**request: Any) -> Any:
            with self._lock:
                return getattr(self._fake, name)(**request)

        return call


@contextmanager
def broker_pair(
    directory: Path,
    cluster: int,
    *,
    is_stock: bool = True,
    statistics_seconds: int = 0,
    stock_plugins: Sequence[str] = (),
) -> Iterator[dict[str, Brokers]]:
    """A `source`, and a `target` with the next cluster number and a deployed node's plugin, settings and policies.

    The source is stock RabbitMQ 4.0, or else like the target. `statistics_seconds` replaces the interval of both.
    """
    deployed = (PROJECT / "userdata/rabbitmq/rabbitmq.conf").read_text().splitlines()
    settings = [line for line in deployed if line.startswith(("quorum_queue.property", "collect_statistics"))]
    ours = (DEBIAN, (NAME, HASH_EXCHANGE, *PLUGINS), settings)
    stock = (OLD_DEBIAN, (HASH_EXCHANGE, *stock_plugins), ["default_queue_type = classic"])
    interval = [f"collect_statistics_interval = {statistics_seconds * 1000}"] if statistics_seconds else []

    with ExitStack() as stack:
        pair: dict[str, Brokers] = {}
        for side, (recipe, plugins, lines) in (("source", stock if is_stock else ours), ("target", ours)):
            image = broker_image(recipe)
            configuration = "\n".join([CONFIGURATION, f"cluster_name = {side}", *lines, *interval, ""])
            with patch("tests.lab.support.brokers.CONFIGURATION", configuration):
                brokers = plain_brokers(image, directory / side, 1, plugins=plugins, cluster=cluster + len(pair))
                pair[side] = stack.enter_context(brokers)

        apply_cluster_policies(pair["target"])
        yield pair


def apply_cluster_policies(cluster: Brokers) -> None:
    """What a node's agent does for every virtual host."""
    limits = Queues(max_length=10**6, max_length_bytes=10 * 2**30, delivery_limit=20)
    run = Run(broker_at(f"http://127.0.0.1:{cluster.port(API)}", Credentials("guest", "guest")), Declarations(limits))
    ReconcileLimits().hold(run)
    assert not run.problems, run.problems


def side_of(cluster: Brokers, directory: Path, address: str = "127.0.0.1") -> dict[str, str]:
    """Plain brokers in a sheet. `address`: where the other cluster reaches them."""
    password = directory / "password"
    password.write_text("guest")
    password.chmod(0o600)
    return {
        "management": f"http://127.0.0.1:{cluster.port(API)}",
        "amqp": f"amqp://{address}:{cluster.port(AMQP)}",
        "user": "guest",
        "password_file": str(password),
    }


def move_fleet(
    directory: Path,
    lines: int,
    sides: Mapping[str, Mapping[str, str]],
    addresses: Mapping[str, str],
    story: Story,
    *,
    wave_size: int,
    project: Path = PROJECT,
    rate: float = 0.5,
) -> tuple[list[str], Ledger]:
    """Rehearse with a fleet. `addresses`: of both clusters for services. `project`: has the target's environment, if it
    has one. `rate`: orders a second in a line. What the services log is in `services.log`.

    Returns what went wrong, and what the services saw.
    """
    sheet = directory / "migration.yaml"
    write_sheet(sheet, lines, sides, wave_size)
    declare(broker_at(sides["source"]["management"], Credentials("guest", "guest")), lines)
    clients = [LineTables(line) for line in range(lines)]
    fleet = Fleet(clients, lambda side, name: user_url(addresses[side], name), rate)
    with logged(directory / "services.log"):
        return rehearse(sheet, fleet, story, project), fleet.ledger


def move_fleet_between(
    pair: Mapping[str, Brokers], directory: Path, lines: int, story: Story, **options: Any
) -> tuple[list[str], Ledger]:
    """`move_fleet` on a `broker_pair`."""
    sides = {side: side_of(cluster, directory) for side, cluster in pair.items()}
    addresses = {side: about["amqp"] for side, about in sides.items()}
    return move_fleet(directory, lines, sides, addresses, story, **options)


@contextmanager
def logged(file: Path) -> Iterator[None]:
    """pytest would keep every record in memory, with the errors in it and all that these hold."""
    handler, loggers = logging.FileHandler(file), [logging.getLogger(name) for name in ("messaging", "pika")]
    handler.setFormatter(logging.Formatter("%(asctime)s %(threadName)s %(message)s"))
    for logger in loggers:
        logger.addHandler(handler)
        logger.propagate = False
    try:
        yield
    finally:
        for logger in loggers:
            logger.removeHandler(handler)
            logger.propagate = True
