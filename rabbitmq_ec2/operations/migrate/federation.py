"""Copies of what is published on the source reach the target: exchange federation, pulled by the target.

The originals stay in the source's queues, so nothing depends on a link: it only saves the consumers that have moved
from waiting. A link confirms to the source what the target has confirmed.

The source needs no plugin. A link keeps an internal exchange there, of a type that only the federation plugin brings;
where that is missing, brokers from 4.0 on refuse the link's fallback as well (`ensure_internal_exchange`,
rabbit_federation_exchange_link.erl). So these exchanges are made beforehand, as fanouts, and the link's user may not
replace them.
"""

import re
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.migrate.migration_file import Migration
from rabbitmq_ec2.operations.migrate.sides import PREFIX, Side, Sides, remove
from rabbitmq_ec2.operations.migrate.view import Place

PLUGIN, PLUGIN_TYPE = "rabbitmq_federation", "x-federation-upstream"

PREFETCH = 1000
"""Messages of one exchange on their way at once."""

RECONNECT_SECONDS = 2

EXPIRES_MS = 3_600_000
"""Copies on the source that no link has fetched for so long are dropped, so that they never fill it. The originals are
in their queues, and come with the shovels."""

PRIORITY = 100_000
"""Only the policy with the highest priority applies to an exchange. What the one below it said is taken over."""

LIMIT_SECONDS = 60.0
"""For all links to run, or to be gone."""

Say = Callable[[str], None]


class Federation:
    """The links of one migration. Each method can be repeated, and goes on where a killed one ended."""

    def __init__(self, migration: Migration, sides: Sides, say: Say) -> None:
        self._migration, self._say = migration, say
        self._source, self._target = sides.source, sides.target

    def on(self) -> list[Place]:
        """Federate every exchange that feeds a queue of the sheet. Returns them once all links run."""
        demand_plugin(self._target, PLUGIN)
        exchanges = self.wanted()
        for vhost in sorted({vhost for vhost, _ in exchanges}):
            self._connect(vhost, [name for place, name in exchanges if place == vhost])
        self._wait(lambda: self._down(exchanges), "federation links do not run")
        self._say(f"{len(exchanges)} exchanges are federated; every link runs")
        return exchanges

    def off(self) -> None:
        """End all links and remove what they needed, on both sides. Raises OperationError while anything is left."""
        policies = self._target.ours("policies")
        federated = [(item["vhost"], item["name"].removeprefix(PREFIX)) for item in policies]
        for item in policies:
            remove(self._target.broker, f"policies/{quoted(item['vhost'])}/{quoted(item['name'])}")
        # Links end with their policy, and take their queues on the source with them. An upstream removed first would
        # leave them running.
        self._wait(lambda: self._links(), "federation links still run")
        for item in self._upstreams():
            remove(
                self._target.broker, f"parameters/federation-upstream/{quoted(item['vhost'])}/{quoted(item['name'])}"
            )
        for name in self._source.users():
            if name.startswith("federation "):
                self._source.dismiss(name)
        for vhost, name, kind in self._abandoned(federated):
            remove(self._source.broker, f"{kind}/{quoted(vhost)}/{quoted(name)}")
        if left := self.left():
            raise OperationError(f"federation left something: {', '.join(left)}", "Run `federate off` again.")
        for vhost, name, _ in self._internal():
            self._say(f"kept {name} in {vhost} on the source, because it may belong to another link")
        self._say("no link is left; federation is removed from both clusters")

    def left(self) -> list[str]:
        """Everything of this migration's federation that is there, on both sides."""
        return [
            *(f"policy {item['name']}" for item in self._target.ours("policies")),
            *(f"upstream {item['name']}" for item in self._upstreams()),
            *self._links(),
            *(f"user {PREFIX}{name}" for name in self._source.users() if name.startswith("federation ")),
            *(n for _, n, _ in self._abandoned()),
        ]

    def wanted(self) -> list[Place]:
        """The exchanges that feed the sheet's queues directly. What comes through other exchanges passes them, too."""
        queues = self._migration.queues()
        found = {
            (item["vhost"], item["source"])
            for item in self._source.bindings(self._migration.vhosts())
            if item["destination_type"] == "queue" and item["source"] and (item["vhost"], item["destination"]) in queues
        }
        return sorted(found)

    def troubles(self) -> list[str]:
        """Links that do not run, with the reason where the target tells."""
        exchanges = self.wanted() if self._upstreams() else []
        return self._down(exchanges)

    def _connect(self, vhost: str, exchanges: list[str]) -> None:
        """One upstream and user for a virtual host, and one policy for each exchange."""
        broker, name = self._target.broker, f"federation {vhost}"
        cluster = str(broker.get("cluster-name", dict)["name"])
        has_type = PLUGIN_TYPE in self._source.broker.exchange_types()
        if not has_type:
            for exchange in exchanges:
                for suffix in "AB":
                    body = {"type": "fanout", "durable": True, "internal": True, "auto_delete": False, "arguments": {}}
                    path = f"exchanges/{quoted(vhost)}/{quoted(f'{_queue(exchange, cluster)} {suffix}')}"
                    self._source.broker.change("PUT", path, body)
        ours = "|".join(re.escape(_queue(exchange, cluster)) for exchange in exchanges)
        rights = {
            "configure": f"^({ours})( [AB])?$" if has_type else f"^({ours})$",
            "write": f"^({ours})( [AB])?$",
            "read": f"^({ours}|{'|'.join(map(re.escape, exchanges))})( [AB])?$",
        }
        path = f"parameters/federation-upstream/{quoted(vhost)}/{quoted(PREFIX + name)}"
        if broker.has(path) and name in self._source.users():
            self._source.permit(name, vhost, **rights)
        else:
            user = self._source.admit(name, vhost, **rights)
            upstream = {
                "uri": self._source.uri(user, vhost),
                "ack-mode": "on-confirm",
                "prefetch-count": PREFETCH,
                "reconnect-delay": RECONNECT_SECONDS,
                "max-hops": 1,
                "expires": EXPIRES_MS,
            }
            broker.change("PUT", path, {"value": upstream})
        policies = {(item["vhost"], item["name"]): item for item in broker.get("policies", list)}
        applied = {item["name"]: item.get("policy") for item in broker.get(f"exchanges/{quoted(vhost)}", list)}
        for exchange in exchanges:
            policy = PREFIX + exchange
            if (vhost, policy) in policies:
                continue
            below = policies.get((vhost, applied.get(exchange) or ""), {}).get("definition", {})
            body = {
                "pattern": f"^{re.escape(exchange)}$",
                "apply-to": "exchanges",
                "priority": PRIORITY,
                "definition": {**below, "federation-upstream": PREFIX + name},
            }
            broker.change("PUT", f"policies/{quoted(vhost)}/{quoted(policy)}", body)

    def _down(self, exchanges: list[Place]) -> list[str]:
        """Seen from the source: a link that runs consumes there. The target's own word is only the reason."""
        cluster = str(self._target.broker.get("cluster-name", dict)["name"])
        consumed = self._consumed()
        down = [(vhost, name) for vhost, name in exchanges if (vhost, _queue(name, cluster)) not in consumed]
        if not down:
            return []
        reasons = {(item["vhost"], item.get("exchange")): item for item in self._status()}
        return [f"{name} in {vhost}{_reason(reasons.get((vhost, name), {}))}" for vhost, name in down]

    def _consumed(self) -> set[Place]:
        return {(item["queue"]["vhost"], item["queue"]["name"]) for item in self._source.broker.get("consumers", list)}

    def _status(self) -> list[dict[str, Any]]:
        """What the target says of its links; nothing where it lacks the plugin for that."""
        return self._target.broker.optional_list("federation-links")

    def _links(self) -> list[str]:
        """The connections of links to the source, and the links that the target reports."""
        connections = self._source.broker.get("connections", list)
        mine = [item for item in connections if str(item.get("user", "")).startswith(f"{PREFIX}federation ")]
        links = [item for item in self._status() if str(item.get("upstream", "")).startswith(PREFIX)]
        return [f"a link's connection {item['name']}" for item in mine] + [
            f"link of {item['exchange']}" for item in links
        ]

    def _upstreams(self) -> list[dict[str, Any]]:
        return self._target.ours("parameters", "federation-upstream")

    def _abandoned(self, federated: Sequence[Place] = ()) -> list[tuple[str, str, str]]:
        """Those of `_internal` that are of the sheet's exchanges or of `federated`, and that no link consumes.

        An operator's own link to the target has a queue of the same form, which may hold the only copy of messages.
        """
        if not (found := self._internal()):
            return []
        cluster = str(self._target.broker.get("cluster-name", dict)["name"])
        idle = {(vhost, _queue(name, cluster)) for vhost, name in (*self.wanted(), *federated)} - self._consumed()
        ours = {(vhost, queue + end) for vhost, queue in idle for end in ("", " A", " B")}
        return [item for item in found if item[:2] in ours]

    def _internal(self) -> list[tuple[str, str, str]]:
        """What links keep on the source: virtual host, name, kind."""
        cluster = str(self._target.broker.get("cluster-name", dict)["name"])
        return [
            (item["vhost"], item["name"], kind)
            for kind in ("queues", "exchanges")
            for item in self._source.broker.get(f"{kind}?columns=vhost,name&disable_stats=true", list)
            if re.fullmatch(f"federation: .* -> {re.escape(cluster)}( [AB])?", item["name"])
        ]

    def _wait(self, missing: Callable[[], list[str]], what: str) -> None:
        deadline = time.monotonic() + LIMIT_SECONDS
        while left := missing():
            if time.monotonic() > deadline:
                raise OperationError(
                    f"{what} after {LIMIT_SECONDS:.0f} s: {'; '.join(left[:5])}",
                    "The target's log names the cause (addresses are tried from its nodes). Nothing is lost meanwhile; "
                    "run the same command again.",
                    ExitCode.NOT_READY,
                )
            time.sleep(1)


def demand_plugin(side: Side, plugin: str) -> None:
    """Raises OperationError if a node lacks it."""
    if plugin not in side.plugins():
        raise OperationError(
            f"the {side.name}'s nodes have no {plugin}",
            "`migrate plugins on` enables it, or says how. Nothing restarts.",
            ExitCode.REFUSED,
        )


def _queue(exchange: str, cluster: str) -> str:
    """What a link calls its queue on the source, if the virtual hosts have the same name (`upstream_queue_name`)."""
    return f"federation: {exchange} -> {cluster}"


def _reason(status: Mapping[str, Any]) -> str:
    reason = " ".join(str(status.get("error") or status.get("status") or "").split())
    return f" ({reason[:200]})" if reason else ""
