"""Publishers of every protocol that send large messages without awaiting an answer."""

import struct

from tests.lab.plugin.values.amqp import TRANSFER, Amqp10
from tests.lab.plugin.values.encoding import FALSE, TRUE, binary, short, uint
from tests.lab.support.wire_clients import string

PART = 131_000
"""Bytes of a body in one frame."""


def sender(protocol, client, queue):
    """A function that sends one body. For MQTT, the queue must be bound to amq.topic with its own name."""
    client.socket.settimeout(None)
    return {"amqp091": _amqp091, "amqp10": _amqp10, "mqtt": _mqtt, "stomp": _stomp}[protocol](client, queue)


def _parts(data):
    return [data[start : start + PART] for start in range(0, len(data), PART)]


def _amqp091(client, queue):
    def send(body):
        client.cast(60, 40, b"\0\0" + short("") + short(queue) + b"\0")
        client.frame(2, 1, struct.pack(">HHQHB", 60, 0, len(body), 0x1000, 2))
        for part in _parts(body):
            client.frame(3, 1, part)

    return send


def _amqp10(client, queue):
    """It stays within the link's first credit for 170 messages."""
    handle = client.attach([], [f"/queues/{queue}"], settled=True)
    client.socket.settimeout(None)

    def send(body):
        fields = [handle, uint(client.sent), binary(str(client.sent)), uint(0), TRUE]
        *first, last = _parts(Amqp10.message(body, {}))
        for part in first:
            client.cast(TRANSFER, [*fields, TRUE], part)
        client.cast(TRANSFER, [*fields, FALSE], last)
        client.sent += 1

    return send


def _mqtt(client, queue):
    return lambda body: client.send(0x30, string(queue) + b"\0" + body)


def _stomp(client, queue):
    head = f"SEND\ndestination:/amq/queue/{queue}\npersistent:true\ncontent-length:".encode()
    return lambda body: client.write(b"%b%d\n\n%b\0" % (head, len(body), body))
