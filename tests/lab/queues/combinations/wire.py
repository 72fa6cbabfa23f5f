"""An AMQP 0-9-1 connection with one channel at a time, on pika's codec.

pika's own connections wait forever for a queue that hangs, and hide deliveries to a consumer that was canceled.
"""

import socket
import time

from pika import frame, spec

PATIENCE = 90
"""Seconds for anything that must happen. The broker's slowest retry, of a delayed message, takes 32."""

UNSOLICITED = (spec.Basic.Deliver, spec.Basic.Return, spec.Basic.Cancel)


class ChannelClosedError(Exception):
    """The broker closed the channel, with this text."""


class ConnectionClosedError(ChannelClosedError):
    """The broker closed the whole connection."""


def wait_until(holds, describe_failure):
    deadline = time.monotonic() + PATIENCE
    while not holds():
        assert time.monotonic() < deadline, describe_failure()
        time.sleep(0.1)


class Wire:
    """Calls `notify(method, properties)` for each message and each cancellation by the broker."""

    def __init__(self, port, vhost, notify=None):
        self._notify = notify
        self._buffer = b""
        self._channel = 0
        self._socket = socket.create_connection(("127.0.0.1", port), PATIENCE)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

        self._socket.sendall(frame.ProtocolHeader().marshal())
        self.answer("the protocol header")
        properties = {"capabilities": {"consumer_cancel_notify": True}}
        tune = self.call(spec.Connection.StartOk(properties, response="\0guest\0guest"))
        self.send(spec.Connection.TuneOk(tune.channel_max, tune.frame_max, heartbeat=0))
        self.call(spec.Connection.Open(vhost))

    def cut(self):
        """Ends the connection as a killed process does."""
        self._socket.close()

    def close(self):
        """Ends the connection in order, without closing its channel first."""
        self._channel = 0
        self.call(spec.Connection.Close(200, "", 0, 0))
        self.cut()

    def send(self, *methods):
        self._socket.sendall(b"".join(frame.Method(self._channel, method).marshal() for method in methods))

    def publish(self, exchange, key, body, properties, *, mandatory=False):
        self.send(spec.Basic.Publish(exchange=exchange, routing_key=key, mandatory=mandatory))
        self._socket.sendall(
            frame.Header(self._channel, len(body), properties).marshal() + frame.Body(self._channel, body).marshal()
        )

    def call(self, method):
        self.send(method)
        return self.answer(method.NAME)

    def answer(self, request):
        try:
            while isinstance(method := self._receive(), UNSOLICITED):
                pass
        except TimeoutError:
            raise AssertionError(f"no answer to {request} for {PATIENCE} s") from None
        return method

    def sync(self):
        """Returns once the channel has handled all that was sent, and all that it has sent so far is read."""
        self.call(spec.Channel.Flow(active=True))

    def open_channel(self):
        """With a new number, because the broker can still send on a channel that it has closed."""
        self._channel += 1
        self.call(spec.Channel.Open())

    def _receive(self):
        method = self._frame().method
        if isinstance(method, spec.Connection.Close):
            raise ConnectionClosedError(method.reply_text)
        if isinstance(method, spec.Channel.Close):
            self.send(spec.Channel.CloseOk())
            raise ChannelClosedError(method.reply_text)

        if spec.has_content(method.INDEX):
            properties = self._frame().properties
            self._frame()  # the body, which is never empty or long
            self._notify(method, properties)
        elif isinstance(method, spec.Basic.Cancel):
            self._notify(method, None)
        return method

    def _frame(self):
        while True:
            size, decoded = frame.decode_frame(self._buffer)
            self._buffer = self._buffer[size:]
            if not decoded:
                data = self._socket.recv(65536)
                assert data, "the broker dropped the connection"
                self._buffer += data
            elif decoded.channel_number in (0, self._channel):
                return decoded
