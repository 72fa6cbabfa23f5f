"""Connects a port of this machine's loopback with a lab's VPC, in either direction."""

import json
import socket
import threading
from contextlib import contextmanager, suppress
from functools import partial

from rabbitmq_ec2.lab.network import call_in_namespace
from rabbitmq_ec2.lab.system import run


def router_address(vpc):
    """Where the nodes reach what listens in the VPC's namespace."""
    links = json.loads(run(["ip", "-n", vpc, "-json", "-4", "address"]).stdout)
    return next(one["local"] for link in links if link["ifname"].startswith("br-") for one in link["addr_info"])


@contextmanager
def forwarded(port, *, into="", out_of=""):
    """From loopback `into` a VPC's namespace, or `out_of` one, at any of its addresses, to loopback."""

    def accept():
        with suppress(OSError):
            while True:
                client, _ = listener.accept()
                try:
                    server = _call(into, partial(socket.create_connection, ("127.0.0.1", port), 5))
                except OSError:
                    client.close()
                    continue
                server.settimeout(None)
                for ends in ((client, server), (server, client)):
                    threading.Thread(target=_pump, args=ends, daemon=True).start()

    address = "0.0.0.0" if out_of else "127.0.0.1"
    with _call(out_of, partial(socket.create_server, (address, port), backlog=200)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        try:
            yield
        finally:
            listener.shutdown(socket.SHUT_RDWR)


def _call(namespace, work):
    return call_in_namespace(namespace, work) if namespace else work()


def _pump(source, target):
    with suppress(OSError):
        while data := source.recv(65536):
            target.sendall(data)
    for end in (source, target):
        with suppress(OSError):
            end.shutdown(socket.SHUT_RDWR)
