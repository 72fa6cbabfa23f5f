"""Just enough of an AMQP 0-9-1 client for the probe.

Nodes have no library besides boto3. Unlike pika's blocking client, this one also gives up on a broker that never
answers. The method numbers and fields are those of https://www.rabbitmq.com/amqp-0-9-1-reference.
"""

from __future__ import annotations

import socket
import ssl
import struct
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple, Union

from rabbitmq_ec2.cluster.errors import Rejected, Unreachable

Table = Mapping[str, Union[str, int, "Table"]]
Method = tuple[int, int]

_METHOD, _HEADER, _BODY = 1, 2, 3
_FRAME_MAX = 8192
_HEARTBEAT_SECONDS = 30
"""A broker that blocks publishers stops reading. Only a failed heartbeat tells it that this client has left."""

_CLOSE, _BLOCKED, _CHANNEL_CLOSE = (10, 50), (10, 60), (20, 40)
_DELIVER, _ACK, _NACK = (60, 60), (60, 80), (60, 120)
_HEADERS_AND_DELIVERY_MODE, _PERSISTENT = 0x3000, b"\2"
_RESERVED = b"\0\0"


@dataclass(frozen=True)
class Endpoint:
    """Where to connect, and as whom. With `tls`, the certificate must be valid for `server_name`."""

    host: str
    port: int
    vhost: str
    username: str
    password: str = field(repr=False)
    tls: ssl.SSLContext | None = None
    server_name: str | None = None


class Delivery(NamedTuple):
    tag: int
    body: bytes


class Client:
    """One connection with one channel in confirm mode.

    Each method takes at most `seconds`. It raises Rejected if the broker refuses, and otherwise Unreachable or OSError.
    """

    def __init__(self, endpoint: Endpoint, seconds: float) -> None:
        self._endpoint, self._seconds = endpoint, seconds
        self._socket: socket.socket | None = None
        self._unread, self._tag, self._why_silent = b"", 0, ""
        self._deliveries: list[Delivery] = []

    def open(self) -> None:
        to = self._endpoint
        self._socket = socket.create_connection((to.host, to.port), self._seconds)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if to.tls:
            self._socket = to.tls.wrap_socket(self._socket, server_hostname=to.server_name)
        self._socket.sendall(b"AMQP\0\0\x09\x01")
        self._wait((10, 10))
        wishes: Table = {"capabilities": {"authentication_failure_close": True, "connection.blocked": True}}
        login = _long(f"\0{to.username}\0{to.password}".encode())
        self._call((10, 11), _table(wishes) + _short("PLAIN") + login + _short("en_US"), (10, 30))
        self._send((10, 31), struct.pack(">HIH", 1, _FRAME_MAX, _HEARTBEAT_SECONDS))
        self._call((10, 40), _short(to.vhost) + _RESERVED, (10, 41))
        self._call((20, 10), b"\0", (20, 11))
        self._call((85, 10), b"\0", (85, 11))

    def close(self) -> None:
        """Say goodbye, so that the broker logs no warning."""
        self._call(_CLOSE, struct.pack(">HBHH", 200, 0, 0, 0), (10, 51))

    def disconnect(self) -> None:
        """Release the socket, in any state."""
        if self._socket:
            self._socket.close()

    def declare_queue(self, name: str, arguments: Table) -> None:
        """Declare a durable queue."""
        self._call((50, 10), _RESERVED + _short(name) + b"\2" + _table(arguments), (50, 11))

    def delete_queue(self, name: str) -> None:
        """Deletes the queue if it exists."""
        self._call((50, 40), _RESERVED + _short(name) + b"\0", (50, 41))

    def declare_exchange(self, name: str, kind: str, arguments: Table) -> None:
        """Declare a durable exchange that is deleted with its last binding."""
        self._call((40, 10), _RESERVED + _short(name) + _short(kind) + b"\6" + _table(arguments), (40, 11))

    def bind(self, queue: str, exchange: str) -> None:
        """The binding key is the queue's name."""
        names = _short(queue) + _short(exchange) + _short(queue)
        self._call((50, 20), _RESERVED + names + b"\0" + _table({}), (50, 21))

    def consume(self, queue: str) -> None:
        """Subscribe with manual acknowledgments."""
        self._call((60, 20), _RESERVED + _short(queue) + _short("") + b"\0" + _table({}), (60, 21))

    def publish(self, exchange: str, key: str, body: bytes, headers: Table) -> None:
        """Publish a short persistent message, and wait for its confirm."""
        self._send((60, 40), _RESERVED + _short(exchange) + _short(key) + b"\0")
        header = struct.pack(">HHQH", 60, 0, len(body), _HEADERS_AND_DELIVERY_MODE) + _table(headers) + _PERSISTENT
        self._write(_HEADER, 1, header)
        self._write(_BODY, 1, body)
        self._wait(_ACK)

    def receive(self, body: bytes) -> Delivery:
        """Wait for the next delivery of this body. Others are ignored."""
        deadline = time.monotonic() + self._seconds
        while not (found := [one for one in self._deliveries if one.body == body]):
            self._read_frame(deadline, "no delivery")
        self._deliveries.remove(found[0])
        return found[0]

    def reject(self, delivery: Delivery) -> None:
        """Reject without requeuing."""
        self._send((60, 90), struct.pack(">QB", delivery.tag, 0))

    def _call(self, method: Method, fields: bytes, answer: Method) -> None:
        self._send(method, fields)
        self._wait(answer)

    def _send(self, method: Method, fields: bytes) -> None:
        self._write(_METHOD, int(method[0] != _CLOSE[0]), struct.pack(">HH", *method) + fields)

    def _write(self, kind: int, channel: int, payload: bytes) -> None:
        assert self._socket
        self._socket.sendall(struct.pack(">BH", kind, channel) + _long(payload) + b"\xce")

    def _wait(self, answer: Method) -> None:
        deadline = time.monotonic() + self._seconds
        while self._read_frame(deadline, "no confirm" if answer == _ACK else "no answer") != answer:
            pass

    def _read_frame(self, deadline: float, silence: str) -> Method | None:
        """Returns the method, if the frame is one."""
        kind, _, size = struct.unpack(">BHI", self._read(7, deadline, silence))
        payload = self._read(size + 1, deadline, silence)[:-1]
        if kind == _BODY:
            self._deliveries.append(Delivery(self._tag, payload))
        if kind != _METHOD:
            return None
        method, fields = struct.unpack_from(">HH", payload), payload[4:]
        if method in (_CLOSE, _CHANNEL_CLOSE):
            raise Rejected(_text(fields[2:]))
        if method == _NACK:
            raise Rejected("the broker refused the message")
        if method == _BLOCKED:
            self._why_silent = f": publishers are blocked ({_text(fields)})"
        if method == _DELIVER:
            (self._tag,) = struct.unpack_from(">Q", fields, 1 + fields[0])
        return method

    def _read(self, size: int, deadline: float, silence: str) -> bytes:
        assert self._socket
        while len(self._unread) < size:
            self._socket.settimeout(max(0.001, deadline - time.monotonic()))
            try:
                data = self._socket.recv(_FRAME_MAX)
            except socket.timeout:
                raise Unreachable(f"{silence} within {self._seconds:g} s{self._why_silent}") from None
            if not data:
                raise Unreachable("the broker closed the connection")
            self._unread += data
        wanted, self._unread = self._unread[:size], self._unread[size:]
        return wanted


def _short(text: str) -> bytes:
    return bytes([len(text.encode())]) + text.encode()


def _long(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def _text(fields: bytes) -> str:
    return fields[1 : 1 + fields[0]].decode(errors="replace")


def _table(table: Table) -> bytes:
    return _long(b"".join(_short(name) + _value(value) for name, value in table.items()))


def _value(value: str | int | Table) -> bytes:
    if isinstance(value, str):
        return b"S" + _long(value.encode())
    if isinstance(value, bool):
        return struct.pack(">c?", b"t", value)
    return struct.pack(">cq", b"l", value) if isinstance(value, int) else b"F" + _table(value)
