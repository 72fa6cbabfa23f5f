"""Reads a queue over AMQP 0-9-1 with one consumer at a time, and puts back in order what was not removed.

A quorum queue delivers requeued messages first, in the order of their return. So its order stays the same only if a
reader takes all that were ever requeued before it returns any.
"""

import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from messaging.properties import deliver_undecodable
from messaging.queue_probe import ANSWER_SECONDS, answered

WINDOW = 200
"""Messages in memory at once."""
QUIET_SECONDS = 3.0
"""Without a delivery for so long, the rest is with another consumer."""
SETTLE_SECONDS = 0.5
"""A busy channel holds acknowledgments back, and forgets them if it is closed at once."""


@dataclass(frozen=True)
class Delivered:
    """An unacknowledged message."""

    tag: int
    was_seen: bool
    properties: Any
    body: bytes
    route: tuple[str, str] = ("", "")
    """The exchange and routing key with which it reached this queue."""


class QueuePages:
    """As many messages as were ready at the start. Methods raise what pika raises, and TimeoutError."""

    def __init__(self, connection: Any, queue: str) -> None:
        self._connection = connection
        self._queue = queue
        self._held: list[set[int]] = []
        """The delivery tags of each page."""
        self._page_of: dict[int, set[int]] = {}
        self._has_removed = False

        with answered(connection):
            self.channel = connection.channel()
            self.channel.confirm_delivery()
        deliver_undecodable(self.channel)

        declared = self._declared()
        self.waiting: int = declared.message_count
        self.is_shared = bool(declared.consumer_count)

    @property
    def can_keep_order(self) -> bool:
        """Before RabbitMQ 4.3, a requeued message goes to the back, or uses up its delivery limit."""
        version = re.findall(r"\d+", str(self._connection._impl.server_properties.get("version")))
        return not version or list(map(int, version[:2])) >= [4, 3]

    def __iter__(self) -> Iterator[list[Delivered]]:
        left = self.waiting
        while left and (page := self._fetch(min(left, WINDOW))):
            left -= len(page)
            self._held.append({message.tag for message in page})
            self._page_of.update(dict.fromkeys(self._held[-1], self._held[-1]))
            yield page

    def remove(self, tag: int) -> None:
        """Delete a message for good."""
        with answered(self._connection):
            self.channel.basic_ack(tag)
        self._page_of.pop(tag).remove(tag)
        self._has_removed = True

    def give_back(self) -> None:
        """Closing the channel would count a failed delivery, and one nack for all would mix the pages up."""
        if self._has_removed:
            self._declared()
            self._connection.sleep(SETTLE_SECONDS)

        patience = 0 if self.is_shared else QUIET_SECONDS
        for tags in filter(None, self._held):
            before = self._declared().message_count
            self.channel.basic_nack(max(tags), multiple=True, requeue=True)
            if not self._grows_to(before + len(tags), patience):
                patience = 0

    def _fetch(self, count: int) -> list[Delivered]:
        """The consumer is canceled when its prefetch is used up, so nothing is on its way, which pika would reject."""
        page: list[Delivered] = []

        def note(_channel: Any, method: Any, properties: Any, body: bytes) -> None:
            route = method.exchange, method.routing_key
            page.append(Delivered(method.delivery_tag, method.redelivered, properties, body, route))

        with answered(self._connection):
            self.channel.basic_qos(prefetch_count=count)
            consumer = self.channel.basic_consume(self._queue, note)

        patience = QUIET_SECONDS if self.is_shared else ANSWER_SECONDS
        last_delivery = time.monotonic()
        while (received := len(page)) < count and time.monotonic() - last_delivery < patience:
            self._connection.process_data_events(time_limit=0.5)
            if len(page) > received:
                last_delivery = time.monotonic()

        self.is_shared |= len(page) < count
        with answered(self._connection):
            self.channel.basic_cancel(consumer)
        return page

    def _grows_to(self, count: int, seconds: float) -> bool:
        deadline = time.monotonic() + seconds
        while self._declared().message_count < count:
            if time.monotonic() > deadline:
                return False
            self._connection.sleep(0.005)
        return True

    def _declared(self) -> Any:
        with answered(self._connection):
            return self.channel.queue_declare(self._queue, passive=True).method
