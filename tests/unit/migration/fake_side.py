"""A cluster's management API in a dictionary: what is put there can be read again, and deleted."""

from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.migration.clusters.sides import Side


class FakeApi:
    """Lists by path; `calls` has every change."""

    def __init__(self, **lists: Any) -> None:
        self.lists: dict[str, Any] = {"queues": [], "exchanges": [], "connections": [], "consumers": [], "users": []}
        self.lists |= {"parameters": [], "policies": [], "nodes": [], "channels": [], **lists}
        self.messages: set[str] = set()
        """Queues that have one to give, whatever their count says."""
        self.looked_into: list[str] = []
        self.calls: list[tuple[str, str, Any]] = []

    def side(self, name: str) -> Side:
        return Side(name, Broker(self.request), f"amqp://{name}:5672")

    def _as_reported(self, item: dict[str, Any]) -> dict[str, Any]:
        """Only a classic queue reports its present length."""
        is_miscounted = item.get("type", "classic") == "classic" and item["name"] in self.messages
        return item | {"messages": item.get("messages") or 1} if is_miscounted else item

    def request(self, method: str, path: str, *, body: Any = None, timeout: float = 0) -> Answer:
        if "enable_queue_totals=true" in path:
            return Answer(200, [self._as_reported(item) for item in self.lists["queues"]])

        path = path.removeprefix("/api/").partition("?")[0]
        if method == "GET":
            return Answer(200, self.lists[path]) if path in self.lists else Answer(404, "")
        if path == "migration-connection":
            return Answer(200, self.lists[path].pop(0)) if path in self.lists else Answer(405, "")
        if path.endswith("/get"):
            self.looked_into.append(unquote(path.split("/")[2]))
            return Answer(200, [{}] if self.looked_into[-1] in self.messages else [])
        self.calls.append((method, unquote(path), body))
        kind, *place = path.split("/")
        if kind == "parameters":
            component, vhost, name = map(unquote, place)
            known = [item for item in self.lists[kind] if (item["component"], item["name"]) != (component, name)]
            new = {"component": component, "vhost": vhost, "name": name, **(body or {})}
            self.lists[kind] = [*known, new] if method == "PUT" else known
            self._keep(method, path, body)
        elif kind == "users":
            known = [item for item in self.lists[kind] if item["name"] != unquote(place[0])]
            self.lists[kind] = [*known, {"name": unquote(place[0])}] if method == "PUT" else known
        elif kind == "global-parameters":
            self._keep(method, path, body)
        return Answer(204, "")

    def _keep(self, method: str, path: str, body: Mapping[str, Any] | None) -> None:
        if method == "PUT":
            self.lists[path] = body
        else:
            self.lists.pop(path, None)


def queue(name: str, messages: int = 0, **more: Any) -> dict[str, Any]:
    """As `/api/queues` has it."""
    return {"vhost": "/", "name": name, "messages": messages, **more}


def consumer(queue_name: str, user: str = "app") -> dict[str, Any]:
    """As `/api/consumers` has it."""
    return {"queue": {"vhost": "/", "name": queue_name}, "channel_details": {"user": user, "connection_name": user}}


def connect(api: FakeApi, *queues: str, user: str = "app", name: str = "", published: int = 0, **more: Any) -> str:
    """Add a client with one channel that consumes these queues. Returns its address."""
    address = f"10.0.0.1:{40000 + len(api.lists['channels'])} -> 10.0.0.2:5672"
    api.lists["connections"].append({"name": address, "user": user, "vhost": "/", "user_provided_name": name, **more})
    api.lists["channels"].append({"connection_details": {"name": address}, "message_stats": {"publish": published}})
    api.lists["consumers"] += [{"queue": queue(one), "channel_details": {"connection_name": address}} for one in queues]
    return address


def disconnect_all(api: FakeApi) -> None:
    api.lists |= {"connections": [], "channels": [], "consumers": []}
