"""Counts a message's failed deliveries. A redelivery alone proves none: held messages return to their queue too.

A quorum queue counts rejections and lost consumers. Since RabbitMQ 4.3 it does not count a consumer timeout, and a
classic queue counts nothing, so a consumer also remembers the failures that it has seen itself.
"""

from collections import OrderedDict
from typing import NamedTuple

from messaging.message import Message

DELIVERY_COUNT = "x-delivery-count"
ACQUIRED_COUNT = "x-acquired-count"
REMEMBERED_REDELIVERIES = 10_000
"""Messages. This bounds the memory for those that another consumer has finished."""


class _Remembered(NamedTuple):
    failures: int = 0
    distrusts_header: bool = False


class FailedDeliveries:
    """The counts of one consumer, across its connections. Only the connection's thread may use it."""

    def __init__(self) -> None:
        self._seen: OrderedDict[tuple[str, int], _Remembered] = OrderedDict()

    def count(self, message: Message) -> int:
        """The failures before this delivery."""
        if not message.redelivered:
            return 0  # a producer or a shovel can set the header too

        reported = _counter(message, DELIVERY_COUNT)
        remembered, distrusts_header = self._seen.get(_key(message), _Remembered())

        # More failures than deliveries date from before a replay: another consumer dead-lettered the message.
        # Believe that only once, because a classic queue repeats a publisher's header forever.
        deliveries = _deliveries(message)
        if deliveries and not distrusts_header:
            remembered = min(remembered, deliveries)
        return max(reported, remembered)

    def add(self, message: Message) -> None:
        """Note that this delivery failed, or never finished."""
        key = _key(message)
        before = self._seen.get(key, _Remembered())
        if message.redelivered:
            distrusts_header = before.distrusts_header or message.delivery_count < before.failures
        else:
            distrusts_header = _deliveries(message) > 0  # only a publisher counts before the first delivery

        self._seen[key] = _Remembered(message.delivery_count + 1, distrusts_header)
        self._seen.move_to_end(key)

        if len(self._seen) > REMEMBERED_REDELIVERIES:
            self._seen.popitem(last=False)

    def forget(self, message: Message) -> None:
        """Call it when the message is acknowledged, so that a replay starts at zero."""
        if message.redelivered:
            self._seen.pop(_key(message), None)


def _deliveries(message: Message) -> int:
    return _counter(message, ACQUIRED_COUNT) or _counter(message, DELIVERY_COUNT)


def _counter(message: Message, header: str) -> int:
    value = message.headers.get(header)
    return value if isinstance(value, int) and 0 <= value < 2**31 else 0


def _key(message: Message) -> tuple[str, int]:
    # The body distinguishes messages that have no ID property.
    return message.id, hash(message.body)
