"""The fake management API of the agent's tests, with bindings, limits, connections, statistics and messages."""

import json
from urllib.parse import unquote

from rabbitmq_ec2.cluster.loopback import Answer
from tests.unit.node.test_node_declarations import Cluster


class FakeBroker(Cluster):
    def __init__(self):
        self.objects, self.failing, self.changes = {}, {}, []
        self.on_request = lambda path: None
        self.connections, self.waiting = [], {}
        self.lists_all_objects = True

    def use(self, queue, **statistics):
        """Creates the queue `VHOST/NAME` if necessary."""
        vhost, name = queue.split("/")
        found = self.objects.setdefault(f"queues/{queue}", {"vhost": vhost, "name": name, "type": "quorum"})
        found.setdefault("arguments", {})
        found |= {"messages_ready": statistics.get("messages", 0), **statistics}

    def connect(self, user, vhost):
        node = self.listing("nodes")[0]["name"]
        self.connections.append({"name": f"c{len(self.connections)}", "user": user, "vhost": vhost, "node": node})

    def request(self, method, path, body=None, **more):
        kind, *names = map(unquote, path.removeprefix("/api/").partition("?")[0].split("/"))
        if kind == "all-objects" and not self.lists_all_objects:
            return Answer(404, {})
        if kind == "messages":
            return self._messages(f"{body['vhost']}/{body['queue']}", body["limit"])
        if (method, kind) == ("DELETE", "connections"):
            self.connections = [one for one in self.connections if one["name"] != names[0]]
            return Answer(204, "")

        if (method, kind) == ("POST", "bindings"):
            key = json.dumps([body["routing_key"], body["arguments"]]).encode().hex()
            ends = {"source": names[2], "destination": names[4], "properties_key": key}
            body, path = body | ends | {"destination_type": "queue" if names[3] == "q" else "exchange"}, f"{path}/{key}"
        elif (method, kind) == ("PUT", "queues"):
            arguments = {"x-queue-type": "quorum", **body["arguments"]}
            body = body | {"type": arguments["x-queue-type"], "arguments": arguments, "messages": 0}
        elif (method, kind) == ("PUT", "exchanges"):
            body = {"auto_delete": False, "internal": False} | body
        elif (method, kind) == ("PUT", "vhosts"):
            body = body | {"tags": list(filter(None, body.get("tags", "").split(",")))}
        return super().request(method, path, body, **more)

    def listing(self, path):
        if path == "overview":
            return {"exchange_types": []}
        if path == "connections":
            return self.connections
        if path.startswith("connections/username/"):
            return [one for one in self.connections if one["user"] == path.split("/")[2]]
        if path.startswith("vhosts/") and path.endswith("/connections"):
            return [one for one in self.connections if one["vhost"] == path.split("/")[1]]
        if path == "vhost-limits":
            return [one | {"value": {one["name"]: one["value"]}} for one in super().listing(path)]
        return super().listing(path)

    def _messages(self, queue, limit):
        if queue not in self.waiting:
            return Answer(200, {"error": "not_found"})
        row = {"counts": {"ready": len(self.waiting[queue])}, "current": True}
        return Answer(200, {"queues": [row], "messages": self.waiting[queue][:limit]})
