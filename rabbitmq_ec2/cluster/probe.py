"""Uses a broker as a client does, to find out whether it serves. The node agent and `verify` share these checks."""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from rabbitmq_ec2.cluster.amqp import Client, Endpoint, Table
from rabbitmq_ec2.cluster.errors import Unreachable

FUNCTIONS = ("logins", "declarations", "confirms", "deliveries", "dead-lettering", "delayed delivery")
"""The functions that the probe checks, in order. Each needs those before it."""

LOGINS, DECLARATIONS, CONFIRMS, DELIVERIES, DEAD_LETTERING, DELAYED_DELIVERY = FUNCTIONS

STEP_SECONDS = 20.0
"""How long the probe waits for each answer. A saturated cluster that still serves can take 11 s to confirm."""

DELAY_SECONDS = 0.5

BODY_BYTES = 1024
"""An ordinary message. A tiny one would pass a size limit that refuses everybody else's."""

CLOCK_SKEW_SECONDS = 0.1
"""Tolerated between the node that accepts a delayed message and the one that routes it."""


class ProbeError(Unreachable):
    """Clients lack `function`, one of FUNCTIONS."""

    def __init__(self, function: str, error: str) -> None:
        super().__init__(f"{function}: {error}")
        self.function, self.error = function, error


def probe(endpoint: Endpoint, name: str, *, delays: bool, seconds: float = STEP_SECONDS, classic: bool = False) -> None:
    """Check each function once. Raises ProbeError for the first that fails.

    The queue `name` is new and has one replica, on the node that takes the connection. So the result is about that node
    alone. What a failed call leaves behind is deleted by the next one. With `classic`, a classic queue takes its place.
    """
    client, body = Client(endpoint, seconds), os.urandom(BODY_BYTES)
    name += ".classic" * classic
    try:
        with _checking(LOGINS):
            client.open()
        with _checking(DECLARATIONS):
            client.delete_queue(name)
            client.declare_queue(name, _arguments(name, classic=classic))
            client.bind(name, "amq.topic")
        with _checking(CONFIRMS):
            client.publish("amq.topic", name, body, {})
        with _checking(DELIVERIES):
            client.consume(name)
            delivery = client.receive(body)
        with _checking(DEAD_LETTERING):
            client.reject(delivery)
            client.receive(body)
        if delays:
            with _checking(DELAYED_DELIVERY):
                _delay(client, name, body[::-1])
        with _checking(DECLARATIONS):
            client.delete_queue(name)
        with suppress(Unreachable, OSError):
            client.close()
    finally:
        client.disconnect()


def _arguments(name: str, *, classic: bool) -> Table:
    """The queue dead-letters into itself, in the way that the cluster's policy sets for every team."""
    common = {"x-queue-leader-locator": "client-local", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}
    if classic:
        return {**common, "x-queue-type": "classic"}
    return {
        **common,
        "x-queue-type": "quorum",
        "x-quorum-initial-group-size": 1,
        "x-overflow": "reject-publish",
        "x-dead-letter-strategy": "at-least-once",
    }


def _delay(client: Client, name: str, body: bytes) -> None:
    client.declare_exchange(name, "x-delayed-message", {"x-delayed-type": "direct"})
    client.bind(name, name)
    due = time.monotonic() + DELAY_SECONDS
    client.publish(name, name, body, {"x-delay": int(1000 * DELAY_SECONDS)})
    client.receive(body)
    if (early := due - time.monotonic()) > CLOCK_SKEW_SECONDS:
        raise Unreachable(f"a message arrived {early:.1f} s early")


@contextmanager
def _checking(function: str) -> Iterator[None]:
    try:
        yield
    except (Unreachable, OSError) as error:
        raise ProbeError(function, str(error) or repr(error)) from error
