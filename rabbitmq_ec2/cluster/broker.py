"""A client for RabbitMQ's management API. A request costs a millisecond of CPU, and a CLI call 1.5 s."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Callable
from urllib.parse import quote

from rabbitmq_ec2.cluster import bert
from rabbitmq_ec2.cluster.errors import Rejected, ServerError, Unreachable
from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.cluster.loopback import Answer

PORT, TLS_PORT = 15672, 15671
"""The management ports in rabbitmq.conf. The one without TLS listens only on loopback, for the node agent."""

_NO_STATISTICS = "disable_stats=true"
"""Reads only the metadata store. Otherwise RabbitMQ gathers the statistics of all nodes for every item, even if
`columns` leaves them out (`rabbit_mgmt_util.erl`)."""

_CRASHED = (500, 502)
"""A load balancer answers 502 if RabbitMQ fails within a streamed response."""

ALL_OBJECTS_API = "all-objects"
"""The plugin's quicker listings since release 0.14 (plugin/src/inspect/inspect_objects_api.erl)."""

WITHOUT_LEADER = "health/checks/quorum-queues-without-elected-leaders/all-vhosts/"
WITHOUT_MEMBER = "health/checks/node-is-quorum-critical"
RESOURCE_ALARMS = "health/checks/alarms"


@dataclass(frozen=True)
class QuorumQueue:
    """A quorum queue or stream; leader and members by RabbitMQ node name. `leader` is empty while there is none."""

    name: str
    vhost: str
    leader: str
    members: Sequence[str]
    online: Sequence[str]


class Broker:
    """The API of one broker, reached by `request(method, path, body=..., timeout=...)`.

    Methods raise Unreachable for a missing or unexpected response. Unusual names and arguments break no listing, except
    those of bindings and definitions: see `listings.py`. Listings leave out the probe's virtual host and its objects.
    """

    def __init__(self, request: Callable[..., Answer]) -> None:
        self._request = request

    def get(self, path: str, kind: type = object) -> Any:
        """The body of `/api/<path>`, which must be a `kind`. Values that JSON cannot hold are `bert.Escaped`."""
        answer = self._read(path)
        if answer.status != 200 or not isinstance(answer.body, kind):
            raise _failure("GET", path, answer)

        return _normalized(path, answer.body)

    def optional_list(self, path: str) -> list[dict[str, Any]]:
        """The list at `/api/<path>`; empty if there is no such path."""
        return self.list_if_offered(path, absent=(404,)) or []

    def list_if_offered(self, path: str, absent: Collection[int] = (400, 404)) -> list[dict[str, Any]] | None:
        """The list at `/api/<path>`; None if there is no such path.

        RabbitMQ takes an unknown path for a file, and answers 400 if it holds `%2F`.
        """
        answer = self._read(path)
        if answer.status in absent:
            return None
        if answer.status != 200 or not isinstance(answer.body, list):
            raise _failure("GET", path, answer)
        return list(_normalized(path, answer.body))

    def has(self, path: str) -> bool:
        answer = self._read(path)
        if answer.status not in (200, 404):
            raise _failure("GET", path, answer)
        return answer.status == 200

    def _read(self, path: str, timeout: float = 10) -> Answer:
        """GET as JSON, falling back to BERT, in which RabbitMQ can encode any object."""
        answer = self._request("GET", f"/api/{path}", timeout=timeout)
        if answer.status not in _CRASHED and (answer.status != 200 or _is_usable(answer.body)):
            return answer
        # Operator policies are listed only as JSON, but they are runtime parameters too.
        source = re.sub(r"^operator-policies\b", "parameters/operator_policy", path)
        again = self._request("GET", f"/api/{source}", timeout=timeout, accept=bert.MEDIA_TYPE)
        try:
            body = bert.decode(again.body if isinstance(again.body, bytes) else b"")
        except ValueError:
            return answer if answer.status in _CRASHED else Answer(500, "the response is not usable JSON")
        if source != path:
            body = [{**one, **one["value"]} for one in body] if isinstance(body, list) else {**body, **body["value"]}
        return Answer(again.status, body)

    def knows_login(self) -> bool:
        """Whether this client's password is valid, even if its user has no tag for the management API."""
        answer = self._request("GET", "/api/whoami")
        if answer.status not in (200, 401):
            raise _failure("GET", "whoami", answer)
        return answer.status == 200 or "Not management user" in str(answer.body)

    def serves(self, health_check_path: str) -> bool:
        """Whether the load balancers would find this node healthy."""
        try:
            return self._request("GET", health_check_path).status == 200
        except Unreachable:
            return False

    def running_nodes(self) -> dict[str, bool]:
        """Whether each cluster member is running, by RabbitMQ node name."""
        return {item["name"]: bool(item.get("running")) for item in self.get(f"nodes?{_NO_STATISTICS}", list)}

    def stopped_virtual_hosts(self) -> set[tuple[str, str]]:
        """Each virtual host that does not run on a running node, with that node's name without `rabbit@`."""
        return {
            (item["name"], member.partition("@")[2])
            for item in self.get(f"vhosts?{_NO_STATISTICS}&columns=name,cluster_state", list)
            for member, state in dict(item.get("cluster_state") or {}).items()
            if state == "stopped" and "name" in item
        }

    def resource_alarms(self) -> list[tuple[str, str]]:
        """The cluster's alarms that block publishers: `memory` or `disk`, and the node's name without `rabbit@`."""
        alarms = self._findings(RESOURCE_ALARMS, "alarms")
        found = {(one["resource"].removesuffix(" space"), one["node"].partition("@")[2]) for one in alarms}
        return sorted((resource, node) for resource, node in found if resource in ("memory", "disk"))

    def partitions(self, name: str) -> list[str]:
        """The nodes from which the node `name` reports a partition. Always empty with Khepri."""
        nodes = self.get("nodes?columns=name,partitions", list)
        return [peer for item in nodes if item["name"] == name for peer in item.get("partitions") or ()]

    def versions(self, node: str, plugins: Collection[str]) -> dict[str, str]:
        """The versions of RabbitMQ, Erlang and whichever of `plugins` runs on `node`."""
        overview = self.get(f"overview?{_NO_STATISTICS}", dict)
        running = self.get(f"nodes/{quote(node)}?columns=applications", dict).get("applications", ())
        found = {"rabbitmq": str(overview["rabbitmq_version"]), "erlang": str(overview["erlang_version"])}
        for item in running:
            if item["name"] in plugins:
                found["delayed_plugin"] = str(item["version"])
        return found

    def disabled_feature_flags(self) -> list[str]:
        """The disabled flags that the next RabbitMQ series may require: all but the experimental ones."""
        flags = self.get("feature-flags", list)
        return sorted(
            flag["name"] for flag in flags if flag["state"] != "enabled" and flag["stability"] != "experimental"
        )

    def has_feature_flag(self, name: str) -> bool:
        """Whether the feature flag is enabled."""
        return any(flag["name"] == name and flag["state"] == "enabled" for flag in self.get("feature-flags", list))

    def enable_feature_flag(self, name: str) -> str | None:
        """None on success, else the reason, usually that not every node supports it yet. Needs an administrator."""
        path = f"/api/feature-flags/{quoted(name)}/enable"
        answer = self._request("PUT", path, body={"name": name}, timeout=60)
        return None if answer.status in (200, 201, 204) else f"HTTP {answer.status}: {str(answer.body)[:200]}"

    def exchange_types(self) -> list[str]:
        return [item["name"] for item in self.get(f"overview?{_NO_STATISTICS}", dict).get("exchange_types", ())]

    def delayed_messages(self) -> tuple[int, float]:
        """The number of delayed messages, and when the last is due in Unix seconds (0 if that is soon)."""
        columns = "vhost,type,messages_delayed,last_delayed_at"
        found = [x for x in self.get(f"exchanges?columns={columns}", list) if x["type"] == "x-delayed-message"]
        latest = max((x.get("last_delayed_at", 0) for x in found), default=0)
        return sum(x.get("messages_delayed", 0) for x in found), latest / 1000

    def quorum_queues(self) -> list[QuorumQueue]:
        """The quorum queues that the user can see; only an administrator sees every virtual host.

        1,000 queues cost the broker 40 ms of CPU, or 190 ms with statistics.
        """
        return self.replicated_queues()[0]

    def replicated_queues(self) -> tuple[list[QuorumQueue], list[QuorumQueue]]:
        """All quorum queues and all streams, in one request."""
        found = self.get(f"queues?{_NO_STATISTICS}&columns=name,vhost,type,leader,members,online", list)
        queues = [_quorum_queue(item) for item in found if item.get("type") == "quorum"]
        return queues, [_quorum_queue(item) for item in found if item.get("type") == "stream"]

    def without_leader(self, member: str, *, all_run: bool, but: Collection[tuple[str, str]] = ()) -> list[str]:
        """The names of the quorum queues without a leader, as seen by this broker, whose node name is `member`.

        The metadata store still names a leader whose process has exited while its node runs. Only that node's health
        check finds it, and RabbitMQ before 4.1 lacks the check. If all nodes run (`all_run`) and the check passes, the
        expensive queue listing adds nothing and is skipped.
        """
        ended = self._failing(WITHOUT_LEADER).difference(but)
        if all_run and not ended:
            return []
        queues = [queue for queue in self.quorum_queues() if (queue.vhost, queue.name) not in but]
        return sorted(q.name for q in queues if not q.leader or (q.leader == member and (q.vhost, q.name) in ended))

    def without_member(self, but: Collection[tuple[str, str]] = ()) -> list[str]:
        """The names of this node's quorum queues that have fewer than three working members, even if all nodes run.
        `but` has virtual hosts and names to leave out."""
        return sorted(name for _, name in self._failing(WITHOUT_MEMBER).difference(but))

    def quorum_critical(self) -> list[dict[str, Any]]:
        """What would lose its majority without this node: `name`, `virtual_host` and `type` of each."""
        return self._findings(WITHOUT_MEMBER)

    def _failing(self, check: str) -> set[tuple[str, str]]:
        """Virtual host and name of the quorum queues that a health check finds; none if RabbitMQ does not know it."""
        found = (item for item in self._findings(check) if item["virtual_host"] != PROBE_VHOST)
        return {(item["virtual_host"], item["name"]) for item in found if item["type"] == "rabbit_quorum_queue"}

    def _findings(self, check: str, key: str = "queues") -> list[dict[str, Any]]:
        answer = self._read(check, timeout=20)  # a leader may take 5 s to answer
        if answer.status in (200, 404):
            return []
        if answer.status != 503 or not isinstance(answer.body, dict) or key not in answer.body:
            raise _failure("GET", check, answer)
        return list(answer.body[key])

    def quorum_status(self, vhost: str, name: str) -> list[dict[str, Any]]:
        """One item per member, as in `rabbitmq-queues quorum_status`. Empty for a missing queue, and before 3.13.7."""
        return self.optional_list(f"queues/quorum/{quoted(vhost)}/{quoted(name)}/status")

    def quorum_statuses(self) -> dict[tuple[str, str], list[dict[str, Any]]]:
        """The members' states and log indexes of all queues, by virtual host and name. Empty without our plugin."""
        return {(item["vhost"], item["name"]): item["members"] for item in self.optional_list("quorum-status")}

    def plugin_status(self) -> list[dict[str, Any]]:
        """`node`, `parts` (each on, off or failed) and a recent `problem`, for each running node with our plugin."""
        return self.optional_list("plugin-status")

    def grow(self, node: str) -> None:
        """Give every quorum queue a member on `node`. Needs an administrator."""
        body = {"strategy": "all", "vhost_pattern": ".*", "queue_pattern": ".*"}
        try:
            self.change("POST", f"queues/quorum/replicas/on/{quote(node)}/grow", body, timeout=60)
        except ServerError:
            # Before 4.4.2, that stops at a queue whose name and virtual host exceed 255 bytes together.
            self._grow_one_by_one(node)

    def _grow_one_by_one(self, node: str) -> None:
        """Raises the first refusal after it has tried every queue. It gives up if the broker does not answer."""
        refusals = []
        for queue in self.quorum_queues():
            if queue.members and node not in queue.members:
                path = f"queues/quorum/{quoted(queue.vhost)}/{quoted(queue.name)}/replicas/add"
                answer = self._request("POST", f"/api/{path}", body={"node": node}, timeout=60)
                if answer.status not in (200, 201, 204):
                    refusals.append(_refusal("POST", path, answer))
        if refusals:
            raise refusals[0]

    def rebalance(self) -> None:
        """Start spreading queue leaders over the nodes, in the background. Needs an administrator."""
        self.change("POST", "rebalance/queues", None)

    def declare_fanout(self, vhost: str, name: str, arguments: Mapping[str, str]) -> None:
        """Declare a durable fanout exchange. Raises Unreachable if there is another kind of this name."""
        body = {"type": "fanout", "durable": True, "auto_delete": False, "internal": False, "arguments": arguments}
        self.change("PUT", f"exchanges/{quoted(vhost)}/{quoted(name)}", body)

    def declare_queue(self, vhost: str, name: str) -> None:
        """Declare a durable quorum queue unless it exists."""
        body = {"durable": True, "auto_delete": False, "arguments": {"x-queue-type": "quorum"}}
        self.change("PUT", f"queues/{quoted(vhost)}/{quoted(name)}", body)

    def bind(self, vhost: str, exchange: str, queue: str) -> None:
        self.change("POST", _binding(vhost, exchange, queue), {"routing_key": "", "arguments": {}})

    def is_bound(self, vhost: str, exchange: str, queue: str) -> bool:
        """Whether the exchange, the queue and a binding between them exist."""
        answer = self._read(_binding(vhost, exchange, queue))
        return answer.status == 200 and bool(answer.body)

    def peek(self, vhost: str, queue: str) -> bool:
        """Whether the queue can deliver a message. The message is requeued in place, and counts as delivered."""
        path = f"queues/{quoted(vhost)}/{quoted(queue)}/get?columns=payload_bytes"  # JSON cannot hold every header
        body = {"count": 1, "ackmode": "ack_requeue_true", "encoding": "base64", "truncate": 1}
        answer = self._request("POST", f"/api/{path}", body=body, timeout=10)
        if answer.status != 200 or not isinstance(answer.body, list):
            raise _refusal("POST", path, answer)
        return bool(answer.body)

    def close_connection(self, name: str) -> None:
        """Close a client's connection unless it has ended. The statistics would not know one that is seconds old.

        If the client has stopped reading, RabbitMQ answers only after its send timeout of 30 s.
        """
        path = f"connections/{quoted(name)}?{_NO_STATISTICS}"
        answer = self._request("DELETE", f"/api/{path}", timeout=60)
        if answer.status not in (204, 404):
            raise _failure("DELETE", path, answer)

    def post_if_offered(self, path: str, body: Mapping[str, Any], timeout: float) -> dict[str, Any] | None:
        """The object that `/api/<path>` answers with; None if there is no such path."""
        answer = self._request("POST", f"/api/{path}", body=body, timeout=timeout)
        if answer.status in (404, 405):
            return None
        if answer.status != 200 or not isinstance(answer.body, dict):
            raise _refusal("POST", path, answer)
        return answer.body

    def change(self, method: str, path: str, body: Mapping[str, Any] | None, timeout: float = 10) -> None:
        """Send a write request to `/api/<path>`. Raises Rejected for a 4xx status."""
        answer = self._request(method, f"/api/{path}", body=body, timeout=timeout)
        if answer.status not in (200, 201, 204):
            raise _refusal(method, path, answer)


def without_probe(section: str, found: Any) -> Any:
    """A listing, or an export with several, without what belongs to the probe. Anything else is returned as it is."""
    if isinstance(found, dict) and section.endswith("definitions"):
        return {name: without_probe(name, items) for name, items in found.items()}
    if not isinstance(found, list):
        return found
    key = "name" if section == "vhosts" else "vhost"
    return [item for item in found if not isinstance(item, dict) or item.get(key) != PROBE_VHOST]


def _refusal(method: str, path: str, answer: Answer) -> Unreachable:
    if not 400 <= answer.status < 500:
        return _failure(method, path, answer)
    reason = answer.body.get("reason", answer.body) if isinstance(answer.body, dict) else answer.body
    line = " ".join(str(reason).split())
    return Rejected(f"{method} /api/{path}: HTTP {answer.status}: {line[:400]}", status=answer.status, reason=line)


def _failure(method: str, path: str, answer: Answer) -> Unreachable:
    kind = ServerError if answer.status in _CRASHED else Unreachable
    return kind(f"{method} /api/{path}: HTTP {answer.status}: {str(answer.body)[:200]}", status=answer.status)


def _is_usable(body: Any) -> bool:
    """Whether the body was valid JSON, and is flat enough for code that recurses."""
    if isinstance(body, str):
        return False
    level = [body] if isinstance(body, (dict, list)) else []
    for _ in range(bert.MAX_DEPTH):
        inner = (value for outer in level for value in (outer.values() if isinstance(outer, dict) else outer))
        if not (level := [value for value in inner if isinstance(value, (dict, list))]):
            return True
    return False


def _binding(vhost: str, exchange: str, queue: str) -> str:
    return f"bindings/{quoted(vhost)}/e/{quoted(exchange)}/q/{quoted(queue)}"


def _quorum_queue(item: Mapping[str, Any]) -> QuorumQueue:
    """Drops an offline leader, which RabbitMQ still lists until another one is elected."""
    online, leader = item.get("online") or (), item.get("leader") or ""
    members = item.get("members") or ()
    return QuorumQueue(item["name"], item["vhost"], leader if leader in online else "", members, online)


def _normalized(path: str, body: Any) -> Any:
    """An answer as callers get it, whether RabbitMQ or the plugin lists the collection."""
    resource = path.partition("?")[0].removeprefix(f"{ALL_OBJECTS_API}/")
    body = without_probe(resource, body)
    return list(map(_with_tag_list, body)) if resource == "vhosts" and isinstance(body, list) else body


def _with_tag_list(vhost: dict[str, Any]) -> dict[str, Any]:
    """An import stores a virtual host's tags as its file has them: a list, comma-separated text, or null."""
    if "tags" not in vhost or isinstance(vhost["tags"], list):
        return vhost

    tags = (tag.strip() for tag in (vhost["tags"] or "").split(","))
    return {**vhost, "tags": [tag for tag in tags if tag]}


def quoted(name: str) -> str:
    """A name as one URL path segment. `/` is escaped too, because it is a valid virtual host name."""
    return quote(name.raw if isinstance(name, bert.Escaped) else name, safe="")
