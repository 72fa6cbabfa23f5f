"""A management API in memory, to which the agent's code can apply declarations without changing the real broker."""

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any
from urllib.parse import unquote

from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.broker import ALL_OBJECTS_API
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.listings import USERS_API, describe
from rabbitmq_ec2.cluster.loopback import Answer
from rabbitmq_ec2.operations.plan.objects import KINDS, Item, Objects, key_of
from rabbitmq_ec2.operations.plan.validation import exchange_flaws, policy_flaws, queue_flaws

ADMINISTRATOR = "administrator"

PREDECLARED = {"amq.direct": "direct", "amq.topic": "topic", "amq.fanout": "fanout"}
PREDECLARED |= {"amq.headers": "headers", "amq.match": "headers", "amq.rabbitmq.trace": "topic"}
"""The types of the exchanges that every virtual host has."""

_NOT_FOUND, _DONE, _CRASHED = Answer(404, {}), Answer(204, ""), Answer(500, "")

Ask = Callable[[str, str], Answer]
"""Takes a path and a media type."""


class BrokerCopy:
    """Changes go to `objects`, and to nothing else. `ask` reads what only the broker knows, such as a queue's size.

    Every user has the password in `login`. Without `exchange_types`, any type is accepted.
    """

    def __init__(self, objects: Objects, ask: Ask, login: Item, exchange_types: Collection[str] | None = None) -> None:
        self.objects = objects.copy()
        self._ask, self._login, self._exchange_types = ask, login, exchange_types
        self._existing = {key.vhost for key in objects.items["vhosts"]}
        self._bindings = {_path_of(binding): key for key, binding in objects.items["bindings"].items()}

    def request(self, method: str, path: str, *, body: Item | None = None, accept: str = "", **_: Any) -> Answer:
        """As `Broker` takes it. Raises Rejected for a change that RabbitMQ would refuse."""
        resource, _mark, query = path.removeprefix("/api/").partition("?")
        kind, *names = map(unquote, resource.split("/"))

        if method == "GET":
            needs_statistics = kind == "queues" and "disable_stats=true" not in query
            answer = None if needs_statistics else self._read(kind, names)
            return answer or self._ask_broker(path, names, accept)

        if kind not in KINDS:
            return _NOT_FOUND if method == "POST" else _DONE
        if method == "DELETE":
            self._delete(kind, names)
        else:
            self._put(kind, self._item(kind, names, dict(body or {})))
        return _DONE

    def _ask_broker(self, path: str, names: list[str], accept: str) -> Answer:
        is_about_new_vhost = names and names[0] not in self._existing and self.objects.get(Key("vhosts", names[0]))
        return Answer(200, []) if is_about_new_vhost else self._ask(path, accept)

    def _read(self, kind: str, names: list[str]) -> Answer | None:
        """None if only the broker knows."""
        unlisted = self.objects.unlisted
        match kind, names:
            case "whoami", []:
                return Answer(200, {"name": ADMINISTRATOR})
            case "connections", _:
                return Answer(200, [])  # none is closed here
            case _ if kind in ("global-parameters", ALL_OBJECTS_API):
                return _NOT_FOUND
            case _, [] if kind in ("users", USERS_API):
                return Answer(200, [user | self._login for user in self._listed("users")])
            case "users", [name]:
                user = self.objects.get(Key("users", "", name))
                return Answer(200, dict(user)) if user else _NOT_FOUND
            case "users", [name, "permissions"]:
                found = (self.objects.get(Key("permissions", key.vhost, name)) for key in self.objects.items["vhosts"])
                return Answer(200, [dict(one) for one in found if one])
            case "vhost-limits", []:
                limits = self._listed(kind)
                return Answer(200, [{"vhost": one["vhost"], "value": {one["name"]: one["value"]}} for one in limits])
            case "bindings", [] if unlisted:
                return _CRASHED
            case "bindings", [vhost] if vhost in dict(unlisted):
                return _CRASHED
            case "exchanges", [vhost, name, "bindings", "source"]:
                bindings = [one for one in self._listed("bindings", vhost) if one["source"] == name]
                return _CRASHED if (vhost, name) in unlisted else Answer(200, bindings)
            case "bindings", [vhost, "e", source, "q", queue]:
                bindings = self._listed(kind, vhost)
                return Answer(200, [one for one in bindings if (one["source"], one["destination"]) == (source, queue)])
            case _, [] | [_] if kind in KINDS:
                return Answer(200, self._listed(kind, *names))
        return None

    def _listed(self, kind: str, vhost: str | None = None) -> list[Item]:
        return [dict(item) for key, item in self.objects.items[kind].items() if vhost in (None, key.vhost)]

    def _item(self, kind: str, names: list[str], body: Item) -> Item:
        """The object as RabbitMQ would list it after this request."""
        match kind, names:
            case "vhosts", [name]:
                return {**body, "name": name, "tags": [tag for tag in body.get("tags", "").split(",") if tag]}
            case "users", [name]:
                return {"name": name, "tags": body["tags"]}
            case "permissions", [vhost, user]:
                return {**body, "vhost": vhost, "user": user}
            case "bindings", [vhost, "e", source, letter, destination]:
                ends = {"source": source, "destination_type": "queue" if letter == "q" else "exchange"}
                item = {**body, **ends, "vhost": vhost, "destination": destination}
                return item | {"properties_key": key_of(kind, item).name}
            case "exchanges", [vhost, name]:
                return {"auto_delete": False, "internal": False, **body, "vhost": vhost, "name": name}
            case "queues", [vhost, name]:
                default = (self.objects.get(Key("vhosts", vhost)) or {}).get("default_queue_type", "quorum")
                is_durable = body["durable"] and not body["auto_delete"]
                arguments = {"x-queue-type": default if is_durable else "classic", **body["arguments"]}
                return {**body, "vhost": vhost, "name": name, "type": arguments["x-queue-type"], "arguments": arguments}
        return {**body, "vhost": names[0], "name": names[1]}

    def _put(self, kind: str, item: Item) -> None:
        found = self.objects.get(key_of(kind, item))
        if flaws := "; ".join(self._flaws(kind, item, found)):
            raise Rejected(f"RabbitMQ would refuse {describe(kind, _without_vhost(item))}: {flaws}")

        if not found or kind not in ("queues", "exchanges", "bindings"):
            self.objects.put(kind, item)

    def _flaws(self, kind: str, item: Item, found: Item | None) -> Iterator[str]:
        match kind:
            case "policies":
                yield from policy_flaws(item["definition"])
            case "queues":
                yield from queue_flaws(item, found)
                if not found and self._is_full(item["vhost"]):
                    yield "the virtual host has reached max_queues"
            case "exchanges" if found:
                yield from exchange_flaws(item, found)
            case "exchanges" if self._exchange_types and item["type"] not in self._exchange_types:
                yield f"there is no exchange type {item['type']}"
            case "bindings" if self.objects.is_whole:
                for end, name in (("exchange", item["source"]), (item["destination_type"], item["destination"])):
                    is_predeclared = end == "exchange" and name in PREDECLARED
                    if not is_predeclared and not self.objects.get(Key(f"{end}s", item["vhost"], name)):
                        yield f"there is no {end} {name}"

    def _is_full(self, vhost: str) -> bool:
        """Exclusive queues are left out, as most of them are in the broker."""
        limit = self.objects.get(Key("vhost-limits", vhost, "max-queues"))
        if limit is None or limit["value"] < 0:
            return False

        queues = self.objects.items["queues"].items()
        return bool(sum(key.vhost == vhost and not queue.get("exclusive") for key, queue in queues) >= limit["value"])

    def _delete(self, kind: str, names: list[str]) -> None:
        items = self.objects.items
        match kind, names:
            case "users", [name]:
                items[kind].pop(Key(kind, "", name), None)
                for key in items["vhosts"]:
                    items["permissions"].pop(Key("permissions", key.vhost, name), None)
            case "bindings", _:
                del items[kind][self._bindings[tuple(names)]]
            case _:
                items[kind].pop(Key(kind, *names), None)


def _path_of(binding: Item) -> tuple[str, ...]:
    ends = "e", binding["source"], binding["destination_type"][0], binding["destination"]
    return binding["vhost"], *ends, binding["properties_key"]


def _without_vhost(item: Mapping[str, Any]) -> Item:
    """The agent's message begins with it."""
    return {name: value for name, value in item.items() if name != "vhost"}
