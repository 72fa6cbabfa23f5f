"""How the lab's commands talk to its daemon: a JSON document each way, over a unix socket that only root can open."""

import json
import logging
import os
import socket
import socketserver
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.lab.system import LabError

log = logging.getLogger("lab.control")

Handler = Callable[[dict[str, Any]], Any]


def socket_path(paths: LabPaths) -> Path:
    """The daemon's socket."""
    return paths.state / "run" / "control.sock"


def ask(paths: LabPaths, command: str, *, timeout: float = 90, **arguments: Any) -> Any:
    """The daemon's answer. Raises `LabError` when it does not run, or with its own words when it refuses."""
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(timeout)
        try:
            connection.connect(str(socket_path(paths)))
            connection.sendall(json.dumps({"command": command, **arguments}).encode() + b"\n")
            with connection.makefile() as stream:
                answer = json.loads(stream.readline() or '{"error": "it ended"}')
        except (OSError, ValueError) as error:
            raise LabError(
                f"the lab of environment {paths.name} does not answer ({error}). Start it with `rabbitmq-ec2 lab up "
                f"--env {paths.name}`."
            ) from None
    if "error" in answer:
        raise LabError(answer["error"])
    return answer["result"]


def find_instance(paths: LabPaths, node: str) -> dict[str, Any]:
    """An instance by its id, its node's name or its zone: of several the youngest that is not on its way out."""
    return find_instances(paths, [node])[0]


def find_instances(paths: LabPaths, nodes: list[str]) -> list[dict[str, Any]]:
    """`find_instance` for each node, with one request: a busy daemon takes seconds, which would prolong a fault."""
    instances = ask(paths, "status")["instances"]
    return [_select(paths, instances, node) for node in nodes]


def _select(paths: LabPaths, instances: list[dict[str, Any]], node: str) -> dict[str, Any]:
    found = [i for i in instances if node in (i["node"], i["instance_id"], i["availability_zone"])]
    if not found:
        known = sorted({i["node"] for i in instances}) or ["none: nothing is deployed"]
        raise LabError(f"lab {paths.name} has no node {node}. Its nodes: {', '.join(known)}")
    order = {"running": 3, "pending": 2, "shutting-down": 1}
    return dict(max(found, key=lambda i: (order.get(i["state"], 0), i["launched"])))


class ControlServer:
    """Answers `ask` with what `handlers` return, each request in a thread of its own."""

    def __init__(self, paths: LabPaths, handlers: dict[str, Handler]) -> None:
        path = socket_path(paths)
        path.parent.mkdir(parents=True, exist_ok=True)
        path.unlink(missing_ok=True)

        class Request(socketserver.StreamRequestHandler):
            def handle(self) -> None:
                self.wfile.write(json.dumps(_answer(handlers, self.rfile.readline())).encode() + b"\n")

        mask = os.umask(0o177)
        try:
            self._server = socketserver.ThreadingUnixStreamServer(str(path), Request)
        finally:
            os.umask(mask)
        self._server.daemon_threads = True
        threading.Thread(target=self._server.serve_forever, args=(0.05,), name="control", daemon=True).start()

    def close(self) -> None:
        """Answer no more."""
        self._server.shutdown()
        self._server.server_close()


def _answer(handlers: dict[str, Handler], line: bytes) -> dict[str, Any]:
    try:
        request = json.loads(line)
        return {"result": handlers[request.pop("command")](request)}
    except LabError as error:
        return {"error": str(error)}
    except Exception as error:
        log.exception("control")
        return {"error": f"the lab's daemon failed: {type(error).__name__}: {error}"}
