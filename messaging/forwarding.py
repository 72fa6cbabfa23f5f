"""Publishes dead letters and delayed retries, even while the team is over its budget (`max_bytes`).

The cluster then refuses the publisher's connection, but allows a channel one message for each delivery that it has
received (plugin/src/budgets/vhost_budget.erl). The consumer's channel is only the fallback, because a memory or disk
alarm blocks a connection that has published, and an invalid message closes the channel with all its deliveries.
"""

import math
import threading
import time
from functools import partial
from typing import Any

import pika
from pika.exceptions import AMQPError

from messaging.pika_publisher import Batch, PikaPublisher, amqp_properties, is_over_budget
from messaging.properties import encoding_problem
from messaging.publishing import Fate, Outgoing, Publisher, Receipt, publish_one

MAX_CREDIT = 1000
"""Publishes. Half of what the plugin lets a channel save up, because it counts deliveries before they arrive here."""
REFUSAL_SECONDS = 10
"""How long a refusal is assumed to last. Each one costs the publisher two connections."""


class Forwarder:
    """Belongs to one consuming channel. Workers call `forward`; all else runs in the connection's thread."""

    def __init__(self, channel: Any, parameters: pika.URLParameters) -> None:
        self._connection = channel.connection
        self._channel = channel._impl  # a BlockingChannel would stop consuming while it waits for a confirm
        self._parameters = parameters
        self._refused_until: dict[tuple[str, str], float] = {}
        self._turn = threading.Lock()
        """One message is in flight at a time, because a return does not say which one it is about."""
        self._in_flight = Batch([])
        self._returned: Receipt | None = None
        """Of the message in flight. It counts once the confirm follows."""
        self._published = 0
        self._credit = 0

    def note_delivery(self) -> None:
        """Each delivery allows one publish."""
        self._credit = min(self._credit + 1, MAX_CREDIT)

    def forward(self, publisher: Publisher, message: Outgoing) -> Receipt:
        """Publish the copy that replaces a delivery of this channel."""
        route = message.exchange, message.routing_key
        if time.monotonic() >= self._refused_until.get(route, -math.inf):
            receipt = publish_one(publisher, message)
            if not (is_over_budget(receipt) and self._can_replace(publisher)):
                return receipt
            self._refused_until[route] = time.monotonic() + REFUSAL_SECONDS

        return self._send(message, publisher.limit_seconds)

    def _can_replace(self, publisher: Publisher) -> bool:
        return isinstance(publisher, PikaPublisher) and publisher.connects_like(self._parameters)

    def _send(self, message: Outgoing, seconds: float) -> Receipt:
        if not self._turn.acquire(timeout=seconds):
            return Receipt(Fate.UNKNOWN, "earlier copies are still waiting for their confirms")

        batch = Batch([message])
        try:
            self._connection.add_callback_threadsafe(partial(self._publish, batch))
            if not batch.wait(seconds):
                batch.settle_rest(Receipt(Fate.UNCONFIRMED, f"no confirm within {seconds} s"))
        except AMQPError as error:
            batch.settle_rest(Receipt(Fate.UNKNOWN, f"connection lost: {error!r}"))
        finally:
            self._turn.release()
        return batch.receipts()[0]

    def _publish(self, batch: Batch) -> None:
        [message] = batch.messages
        properties = amqp_properties(message)
        if refusal := self._refusal(properties):
            batch.settle_rest(refusal)
            return

        if not self._published:
            self._channel.add_on_return_callback(self._on_returned)
            self._channel.confirm_delivery(self._on_confirm)

        self._credit -= 1
        self._published += 1
        self._in_flight = batch
        self._returned = None
        self._channel.basic_publish(message.exchange, message.routing_key, message.body, properties, message.mandatory)

    def _refusal(self, properties: pika.BasicProperties) -> Receipt | None:
        """Keeps the broker from closing the channel, which would count against all of its deliveries."""
        if not self._channel.is_open:
            return Receipt(Fate.UNKNOWN, "the consumer's channel is closed")
        if problem := encoding_problem(properties, self._channel.connection.params.frame_max):
            return Receipt(Fate.UNROUTABLE, problem)
        if not self._credit:
            return Receipt(Fate.NACKED, "the team is over its budget, and the queue has refused earlier copies")
        return None

    def _on_returned(self, _channel: Any, method: Any, _properties: Any, _body: bytes) -> None:
        self._returned = Receipt(Fate.UNROUTABLE, f"{method.reply_code} {method.reply_text}")

    def _on_confirm(self, frame: Any) -> None:
        if frame.method.delivery_tag != self._published:
            return  # it is about a message that has timed out

        is_taken = frame.method.NAME == "Basic.Ack"
        confirmed = self._returned or Receipt(Fate.CONFIRMED)
        self._in_flight.settle_rest(confirmed if is_taken else Receipt(Fate.NACKED, "refused by a queue"))
