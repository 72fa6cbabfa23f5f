"""AMQP 0-9-1 and 1.0 clients that send any bytes as a value. `Peer` is the base of the other protocols too."""

import select
import socket
import struct

from tests.lab.plugin.values.encoding import (
    FALSE,
    TRUE,
    binary,
    decode,
    described,
    short,
    sized,
    symbol,
    symbols,
    table,
    uint,
)
from tests.lab.plugin.values.outcomes import BrokenError, RefusedError
from tests.lab.support.wire_clients import CLOSED, SILENT, Client

PATIENCE = 20
"""Seconds to wait for an answer."""


class Peer(Client):
    """A logged-in client of the virtual host that has its user's name. Raises RefusedError and BrokenError.

    `produce` takes the message's `parts` as {section: {key: value}}, and returns once the message is confirmed.
    `delivery` returns the bytes of the next message after `listen`, or None if there is none yet.
    """

    def __init__(self, port):
        super().__init__(port)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

    def frame_or_fail(self):
        if (answer := self.answer(PATIENCE)) in (CLOSED, SILENT):
            raise BrokenError(f"{type(self).__name__}: the connection is {answer}")
        return answer

    def has_data(self):
        return bool(select.select([self.socket], [], [], 0.1)[0])


class Amqp091(Peer):
    PROPERTIES = (
        *("content-type", "content-encoding", "headers", "delivery-mode", "priority", "correlation-id", "reply-to"),
        *("expiration", "message-id", "timestamp", "type", "user-id", "app-id", "cluster-id"),
    )
    FIXED = ("headers", "delivery-mode", "priority", "timestamp")
    FRAME_ERROR, INTERNAL_ERROR = 501, 541

    def __init__(self, port, team):
        super().__init__(port)
        self.deliveries = []
        self.write(b"AMQP\0\0\x09\1")
        self.reply()
        client = table({"capabilities": {"consumer_cancel_notify": b"t\1"}})
        self.call(10, 11, client + short("PLAIN") + sized(f"\0{team}\0{team}") + short("en_US"), channel=0)
        self.cast(10, 31, struct.pack(">HIH", 128, 131072, 0), channel=0)
        self.call(10, 40, short(team) + b"\0\0", channel=0)
        self.call(20, 10, b"\0")
        self.call(85, 10, b"\0")

    def close(self):
        self.call(10, 50, struct.pack(">HBI", 200, 0, 0), channel=0)

    def declare_queue(self, name, arguments):
        self.call(50, 10, b"\0\0" + short(name) + b"\2" + table(arguments))

    def declare_exchange(self, name, kind, arguments):
        self.call(40, 10, b"\0\0" + short(name) + short(kind) + b"\2" + table(arguments))

    def bind(self, queue, exchange, key, arguments):
        self.call(50, 20, b"\0\0" + short(queue) + short(exchange) + short(key) + b"\0" + table(arguments))

    def bind_exchange(self, destination, source, key):
        self.call(40, 30, b"\0\0" + short(destination) + short(source) + short(key) + b"\0" + table({}))

    def unbind_exchange(self, destination, source, key):
        self.call(40, 40, b"\0\0" + short(destination) + short(source) + short(key) + b"\0" + table({}))

    def purge(self, queue):
        return int.from_bytes(self.call(50, 30, b"\0\0" + short(queue) + b"\0"))

    def produce(self, exchange, key, body, parts):
        given = {"delivery-mode": b"\2", "headers": table(parts.get("header", {})), **parts.get("property", {})}
        flags = sum(0x8000 >> self.PROPERTIES.index(name) for name in given)
        values = (
            given[name] if name in self.FIXED else short(given[name]) for name in self.PROPERTIES if name in given
        )
        self.cast(60, 40, b"\0\0" + short(exchange) + short(key) + b"\0")
        self.frame(2, 1, struct.pack(">HHQH", 60, 0, len(body), flags) + b"".join(values))
        self.frame(3, 1, body)
        if self.reply()[0] != (60, 80):
            raise RefusedError("basic.nack")

    def listen(self, queue, parts):
        self.call(60, 10, struct.pack(">IHB", 0, 100, 0))
        self.call(60, 20, b"\0\0" + short(queue) + short("") + b"\0" + table(parts.get("consumer", {})))

    def delivery(self):
        if not self.deliveries and self.has_data():
            self.method()
        if not self.deliveries:
            return None
        self.tag, message = self.deliveries.pop(0)
        return message

    def accept(self):
        self.cast(60, 80, self.tag + b"\0")

    def reject(self, parts, *, requeue):
        self.cast(60, 90, self.tag + bytes([requeue]))

    def call(self, *method, channel=1):
        self.cast(*method, channel=channel)
        return self.reply()[1]

    def reply(self):
        while (found := self.method())[0] in ((60, 60), (60, 30)):
            pass
        return found

    def method(self):
        frame = self.frame_or_fail()
        method, rest = struct.unpack_from(">HH", frame), frame[4:]
        if method in ((10, 50), (20, 40)):
            code = int.from_bytes(rest[:2])
            error = BrokenError if code in (self.FRAME_ERROR, self.INTERNAL_ERROR) else RefusedError
            raise error(f"Amqp091: {code} {rest[3:-4].decode(errors='replace')}")
        if method == (60, 60):
            header, body = self.frame_or_fail(), b""
            while len(body) < int.from_bytes(header[4:12]):
                body += self.frame_or_fail()
            self.deliveries.append((rest[rest[0] + 1 :][:8], header + body))
        return method, rest

    def cast(self, class_id, method_id, arguments, channel=1):
        self.frame(1, channel, struct.pack(">HH", class_id, method_id) + arguments)

    def frame(self, kind, channel, payload):
        self.write(struct.pack(">BH", kind, channel) + sized(payload) + b"\xce")

    def parse(self):
        return self.read(int.from_bytes(self.read(7)[3:]) + 1)[:-1]


OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH, END, CLOSE = range(0x10, 0x19)
ACCEPTED, REJECTED, RELEASED, MODIFIED, SOURCE, TARGET = range(0x24, 0x2A)
WINDOW = uint(10_000)


class Amqp10(Peer):
    HEADER = ("durable", "priority", "ttl", "first-acquirer", "delivery-count")
    PROPERTIES = (
        *("message-id", "user-id", "to", "subject", "reply-to", "correlation-id", "content-type", "content-encoding"),
        *("absolute-expiry-time", "creation-time", "group-id", "group-sequence", "reply-to-group-id"),
    )

    def __init__(self, port, team):
        super().__init__(port)
        self.deliveries, self.links, self.sent = [], 0, 0
        self.write(b"AMQP\3\1\0\0")
        self.read(8)
        self.frame_or_fail()
        self.cast(0x41, [symbol("PLAIN"), binary(f"\0{team}\0{team}")], kind=1)
        self.frame_or_fail()
        self.write(b"AMQP\0\1\0\0")
        self.read(8)
        self.cast(OPEN, ["values", f"vhost:{team}"])
        self.cast(BEGIN, [None, uint(0), WINDOW, WINDOW])
        self.until(BEGIN)

    def close(self):
        self.cast(END, [])  # after the session has dealt with all before it
        self.until(END)
        self.cast(CLOSE, [])
        self.until(CLOSE)

    def declare_queue(self, name, arguments):
        self.manage("PUT", f"/queues/{name}", {"arguments": arguments})

    def declare_exchange(self, name, kind, arguments):
        self.manage("PUT", f"/exchanges/{name}", {"type": kind, "arguments": arguments})

    def bind(self, queue, exchange, key, arguments):
        binding = {"source": exchange, "destination_queue": queue, "binding_key": key, "arguments": arguments}
        self.manage("POST", "/bindings", binding)

    def manage(self, method, path, body):
        pair = {"name": f"pair{self.links}", "properties": {"paired": TRUE}}
        sender = self.attach(["me"], ["/management"], settled=True, **pair)
        self.attach(["/management"], ["me"], receiver=True, settled=True, **pair)
        self.transfer(sender, described(0x73, ["id", None, path, method, "$me"]) + described(0x77, body), TRUE)
        while not self.deliveries:
            self.performative()
        (_, properties), _ = decode(response := self.deliveries.pop()[1])
        if not properties[3].startswith(b"2"):
            raise (BrokenError if properties[3] == b"500" else RefusedError)(f"Amqp10: {response!r}")

    def produce(self, exchange, key, body, parts):
        address = f"/exchanges/{exchange}/{key}" if exchange else f"/queues/{key}"
        self.transfer(self.attach([], [address]), self.message(body, parts), FALSE)
        if (outcome := self.until(DISPOSITION)[4])[0] != bytes([ACCEPTED]):
            raise self.error(outcome)

    @classmethod
    def message(cls, body, parts):
        header = {"durable": TRUE, **parts.get("header", {})}
        sections = {
            0x70: [header.get(name) for name in cls.HEADER],
            0x71: symbols(parts.get("delivery-annotation", {})),
            0x72: symbols(parts.get("annotation", {})),
            0x73: [parts["property"].get(name) for name in cls.PROPERTIES] if "property" in parts else None,
            0x74: parts.get("application-property"),
            **({0x77: [binary(body), *parts["body"].values()]} if "body" in parts else {0x75: binary(body)}),
            0x78: symbols(parts.get("footer", {})),
        }
        return b"".join(described(code, section) for code, section in sections.items() if section)

    def listen(self, queue, parts):
        filters = {symbol(name): described(name, value) for name, value in parts.get("filter", {}).items()}
        source = [f"/queues/{queue}", *[None] * 6, filters or None]
        self.attach(source, [], receiver=True, properties=parts.get("attach"))

    def delivery(self):
        if not self.deliveries and self.has_data():
            self.performative()
        if not self.deliveries:
            return None
        self.tag, message = self.deliveries.pop(0)
        return message

    def accept(self):
        self.settle(described(ACCEPTED, []))

    def reject(self, parts, *, requeue):
        annotations = symbols(parts.get("modified", {})) or None
        self.settle(described(MODIFIED, [TRUE, FALSE if requeue else TRUE, annotations]))

    def settle(self, outcome):
        self.cast(DISPOSITION, [TRUE, uint(self.tag), None, TRUE, outcome])

    def attach(self, source, target, *, receiver=False, settled=False, name=None, properties=None):
        handle, self.links = uint(self.links), self.links + 1
        link = [name or f"link{self.links}", handle, TRUE if receiver else FALSE, bytes([0x50, settled]), b"\x50\0"]
        ends = [described(SOURCE, source), described(TARGET, target), None, None, None if receiver else uint(0)]
        self.cast(ATTACH, [*link, *ends, None, None, None, symbols(properties) if properties else None])
        if self.until(ATTACH)[5 if receiver else 6] is None:
            self.until(DETACH)
        if receiver:
            self.cast(FLOW, [None, WINDOW, uint(self.sent), WINDOW, handle, uint(0), uint(100)])
        else:
            self.until(FLOW)
        return handle

    def transfer(self, handle, message, settled):
        self.cast(TRANSFER, [handle, uint(self.sent), binary(str(self.sent)), uint(0), settled], message)
        self.sent += 1

    def until(self, wanted):
        while (found := self.performative())[0] != wanted:
            pass
        return found[1]

    def performative(self):
        ((code,), fields), end = decode(frame := self.frame_or_fail())
        fields += [None] * 14
        if code == TRANSFER:
            self.deliveries.append((int.from_bytes(fields[1]), frame[end:]))
        if code in (DETACH, END, CLOSE) and (error := fields[2 if code == DETACH else 0]):
            raise self.error(error)
        return code, fields

    @staticmethod
    def error(found):
        return (BrokenError if "amqp:internal-error" in str(found) else RefusedError)(f"Amqp10: {found[1]}"[:2000])

    def cast(self, code, fields, payload=b"", kind=0):
        content = described(code, fields) + payload
        self.write(struct.pack(">IBBH", len(content) + 8, 2, kind, 0) + content)

    def parse(self):
        return self.read(int.from_bytes(self.read(8)[:4]) - 8) or self.parse()
