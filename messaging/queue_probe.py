"""What AMQP 0-9-1 reveals about a queue: its counts and its arguments, but not its policies."""

import re
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pika
from pika.exceptions import AMQPError, ChannelClosedByBroker, ConnectionClosedByBroker

ANSWER_SECONDS = 20.0
"""A queue that does not answer for so long has lost its majority, or is overloaded."""
REQUEUE_SECONDS = 5.0
"""For a requeued message to be counted again. It never is if a consumer takes it at once."""
POLL_SECONDS = 0.005

DIFFERENCE = re.compile(
    r"inequivalent arg '(?P<name>x-[\w-]+)' .* but current is (the value )?'(?P<value>.*?)'( of type '(?P<type>\w+)')?$"
)
"""How RabbitMQ refuses a declaration (`equivalence_fail`, rabbit_misc.erl)."""

IF_NONE_DELAYED = "x-if-none-delayed"
DELAYED = re.compile(r"PRECONDITION_FAILED - (?P<count>\d+) delayed messages ")
"""How the plugin refuses a passive declaration with that argument (quorum_compat_delayed.erl). RabbitMQ ignores it."""


@contextmanager
def answered(connection: Any) -> Iterator[None]:
    """Raises TimeoutError in a call that takes too long. pika's blocking calls have no timeout of their own."""

    def give_up() -> None:
        raise TimeoutError(f"no answer for {ANSWER_SECONDS:.0f} s")

    loop = connection._impl.ioloop
    timer = loop.call_later(ANSWER_SECONDS, give_up)
    try:
        yield
    finally:
        if connection.is_open:
            loop.remove_timeout(timer)


def disconnect(connection: Any) -> None:
    """Close a connection in any state."""
    if connection and connection.is_open:
        with suppress(AMQPError, OSError), answered(connection):
            connection.close()


def count_delayed(connection: Any, queue: str) -> int:
    """The messages that wait for a retry or their delivery time. 0 on a broker without this project's plugin."""
    with answered(connection):
        channel = connection.channel()
        try:
            channel.queue_declare(queue, passive=True, arguments={IF_NONE_DELAYED: True})
        except ChannelClosedByBroker as refusal:
            if found := DELAYED.match(str(refusal.reply_text)):
                return int(found["count"])
            raise
        channel.close()
    return 0


class QueueProbe:
    """Asks on a connection of its own, which a refusal can close without requeueing any dead letter."""

    def __init__(self, parameters: Any) -> None:
        self._parameters = parameters
        self._connection: Any = None
        self._channel: Any = None

    def counts(self, queue: str) -> tuple[int, int]:
        """Ready messages and consumers. Raises ChannelClosedByBroker if the queue is missing or not the user's."""
        declared = self._declare(queue, passive=True)
        return declared.message_count, declared.consumer_count

    def delayed(self, queue: str) -> int:
        """See `count_delayed`. Raises as `counts` does."""
        self._connection = self._connection or pika.BlockingConnection(self._parameters)
        return count_delayed(self._connection, queue)

    def arguments(self, queue: str) -> dict[str, Any] | None:
        """Of an existing durable queue, which each refused declaration names one of. None if the broker does not."""
        found: dict[str, Any] = {}
        while True:
            try:
                self._declare(queue, durable=True, arguments=found)
            except ChannelClosedByBroker as refusal:
                difference = DIFFERENCE.search(str(refusal.reply_text))
                if not difference or difference["name"] in found:
                    return None
                found[difference["name"]] = _typed(difference["value"], difference["type"])
            else:
                return found

    def take_back(self, queue: str, body: bytes, properties: Any) -> bool:
        """Remove the queue's only ready message if it is this one, and nobody has received it. Another is requeued."""
        if self.counts(queue)[0] != 1:
            return False

        try:
            with answered(self._connection):
                method, found, found_body = self._channel.basic_get(queue)
        except ChannelClosedByBroker, ConnectionClosedByBroker:  # no read permission, or a single active consumer
            self.close()
            self._connection = self._channel = None
            return False
        if not method:
            return False

        is_own = not (method.redelivered or method.exchange) and (found_body, vars(found)) == (body, vars(properties))
        if is_own:
            self._channel.basic_ack(method.delivery_tag)
        else:
            self._channel.basic_nack(method.delivery_tag, requeue=True)
            self._await_requeue(queue)
        return is_own

    def keep_alive(self) -> None:
        """Send a heartbeat if one is due."""
        if self._connection:
            with suppress(ChannelClosedByBroker):  # pika raises an earlier refusal once more
                self._connection.process_data_events()

    def close(self) -> None:
        """Never raises."""
        disconnect(self._connection)

    def _await_requeue(self, queue: str) -> None:
        """A count can overtake the nack, and the empty queue would then look like a delivery."""
        deadline = time.monotonic() + REQUEUE_SECONDS
        while not self.counts(queue)[0] and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)

    def _declare(self, queue: str, **options: Any) -> Any:
        self._connection = self._connection or pika.BlockingConnection(self._parameters)
        with answered(self._connection):
            if not (self._channel and self._channel.is_open):
                self._channel = self._connection.channel()
            return self._channel.queue_declare(queue, **options).method


def _typed(value: str, kind: str | None) -> str | int:
    if kind == "bool":
        return value == "true"
    return int(value) if kind != "longstr" and re.fullmatch(r"-?\d+", value) else value
