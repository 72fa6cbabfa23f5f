"""Copies of what is published on the source reach the target: exchange federation, pulled by the target.

The originals stay in the source's queues, and come with the shovels. But a link has the only copy of a message whose
queue or binding is only on the target, so its backlog is delivered and never deleted.
"""

import re
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.migration.clusters.sides import PREFIX, Side, Sides, remove
from rabbitmq_ec2.migration.clusters.view import Place
from rabbitmq_ec2.migration.federate.excluded_exchanges import harmful_copies
from rabbitmq_ec2.migration.federate.link_expiry import LinkExpiry
from rabbitmq_ec2.migration.federate.link_queues import LinkQueues
from rabbitmq_ec2.migration.file.model import Migration
from rabbitmq_ec2.operations.errors import ExitCode, OperationError

PLUGIN = "rabbitmq_federation"

PREFETCH = 1000
"""Messages of one exchange on their way at once."""

RECONNECT_SECONDS = 2

EXPIRES_MS = 3_600_000
"""Copies on the source that no link has fetched for so long are dropped, so that they never fill it. The originals are
in their queues, and come with the shovels."""

PRIORITY = 100_000
"""Only the policy with the highest priority applies to an exchange. What the one below it said is taken over."""

LIMIT_SECONDS = 60.0
"""For all links to run, to deliver their backlog, or to be gone."""

RESTART_SECONDS = 60.0
"""For a change of an upstream, which stops its links one after the other."""

ENDING_ROUNDS = 3
"""A link that restarts while it is being ended binds again, and may get a new backlog."""

UPSTREAM = {
    "ack-mode": "on-confirm",
    "prefetch-count": PREFETCH,
    "reconnect-delay": RECONNECT_SECONDS,
    "max-hops": 1,
    "expires": EXPIRES_MS,
    "trust-user-id": True,
    "resource-cleanup-mode": "never",  # by default, a link that stops cleanly deletes its queue with the backlog
}

_SEE_LOG = (
    "The target's log names the cause (addresses are tried from its nodes). Nothing is lost meanwhile; "
    "run the same command again."
)
_DELIVER_BACKLOG = (
    "These may be the only copies, so they are kept. If their number does not fall, look for a full queue on the "
    "target and make room in it, or see the target's log. If you know that the source's queues got the originals, you "
    "can instead delete the policy 'migration EXCHANGE' on the target, and then the link's queue on the source. "
    "Then run the same command again."
)

Say = Callable[[str], None]


class Federation:
    """The links of one migration. Each method can be repeated, and goes on where a killed one ended."""

    def __init__(self, migration: Migration, sides: Sides, say: Say) -> None:
        self._migration, self._say = migration, say
        self._source, self._target = sides.source, sides.target
        self._sides = sides
        self._queues = LinkQueues(sides)
        self._expiry = LinkExpiry(sides)

    def on(self) -> list[Place]:
        """Federate the exchanges that feed the sheet's queues, and return them once all links run.

        Names those whose copies would do harm, and ends their links if they have any.
        """
        demand_plugin(self._target, PLUGIN)
        federated = self._federated()
        candidates = {*self.wanted(), *federated}
        harmful = harmful_copies(self._migration, self._sides, candidates)
        for (vhost, name), reason in harmful.items():
            self._say(f"left out: exchange {name} in {vhost}: {reason}")
        self._end(self._ours() & harmful.keys())

        exchanges = sorted(candidates - harmful.keys())
        # An interrupted `off` leaves links without bindings.
        unbound = {link[0] for link in federated.intersection(exchanges) if not self._queues.bindings(link)}
        self._connect(exchanges, restart=unbound)
        try:
            self._wait(lambda: self._down(exchanges), "federation links do not run")
        finally:
            self._expiry.record()

        self._say(f"{len(exchanges)} exchanges are federated; every link runs")
        if harmful:
            self._say(f"{len(harmful)} are left out; `migrate run` moves their messages by shovel")
        return exchanges

    def off(self) -> None:
        """Let all links deliver their backlog, and remove them. Raises OperationError while anything is left."""
        self._end(self._ours())
        # Links end with their policy. An upstream removed first would leave them running.
        self._wait(self._close_connections, "federation links still run")

        for item in self._upstreams():
            path = f"parameters/federation-upstream/{quoted(item['vhost'])}/{quoted(item['name'])}"
            remove(self._target.broker, path)
        for name in self._source.users():
            if name.startswith("federation "):
                self._source.dismiss(name)

        if left := self.left():
            raise OperationError(f"federation left something: {', '.join(left)}", "Run `federate off` again.")
        for (vhost, _), names in self._queues.existing().items():
            self._say(f"kept {', '.join(names)} in {vhost} on the source, because it may belong to another link")
        self._say("no link is left; federation is removed from both clusters")

    def left(self) -> list[str]:
        """Everything of this migration's federation that is there, on both sides."""
        return [
            *(f"policy {item['name']}" for item in self._target.ours("policies")),
            *(f"upstream {item['name']}" for item in self._upstreams()),
            *self._links(),
            *(f"user {PREFIX}{name}" for name in self._source.users() if name.startswith("federation ")),
            *(name for names in self._abandoned().values() for name in names),
        ]

    def wanted(self) -> list[Place]:
        """The applications' exchanges that feed the sheet's queues directly."""
        queues = self._migration.queues()
        found = {
            (item["vhost"], item["source"])
            for item in self._source.bindings(self._migration.vhosts())
            if item["destination_type"] == "queue" and item["source"] and (item["vhost"], item["destination"]) in queues
        }
        return sorted(place for place in found if not place[1].startswith(PREFIX))

    def troubles(self) -> list[str]:
        """Links that do not run, with the reason where the target tells."""
        federated = self._federated()
        return self._down(sorted(federated)) if federated else []

    def warnings(self) -> list[str]:
        """Links that `on` would not make now, each with the reason and the remedy."""
        federated = self._federated()
        harmful = harmful_copies(self._migration, self._sides, federated) if federated else {}
        return [
            f"exchange {name} in {vhost} is federated, but {reason}. `migrate federate on` ends that link"
            for (vhost, name), reason in harmful.items()
        ]

    def _end(self, links: set[Place]) -> None:
        self._expiry.record()

        for _ in range(ENDING_ROUNDS):
            if not links:
                return
            self._deliver(links)
            self._stop(links)
            self._expiry.record()
            self._queues.delete(links)
            links = set(self._queues.backlog(links))

    def _deliver(self, links: set[Place]) -> None:
        """Wait until the target has confirmed all that these links hold."""

        def undelivered() -> list[str]:
            for link in links:
                self._queues.unbind(link)
            backlog = sorted(self._queues.backlog(links).items())
            return [f"{count} in queue '{self._queues.name(name)}' in {vhost}" for (vhost, name), count in backlog]

        if undelivered():
            demand_plugin(self._target, PLUGIN)
            self._say("waiting for the links to deliver their backlog")
            self._connect(self._queues.backlog(links))
            self._wait(undelivered, "messages still wait for the target", _DELIVER_BACKLOG)

    def _stop(self, links: set[Place]) -> None:
        """The permissions go first, so that no link can delete its queue, whatever its upstream says."""
        federated = self._federated()
        users = self._source.users()
        for vhost in sorted({vhost for vhost, _ in links}):
            if f"federation {vhost}" in users and self._source.broker.has(f"vhosts/{quoted(vhost)}"):
                rights = self._queues.rights(_names(federated, vhost))
                rights["configure"] = self._queues.rights(_names(federated - links, vhost))["configure"]
                self._source.permit(f"federation {vhost}", vhost, **rights)

        for vhost, name in sorted(links & federated):
            remove(self._target.broker, f"policies/{quoted(vhost)}/{quoted(PREFIX + name)}")

    def _connect(self, links: Collection[Place], restart: Collection[str] = ()) -> None:
        """Start these links beside those that exist, and restart all in the virtual hosts of `restart`."""
        for link in links:
            self._queues.prepare(link)

        federated = self._federated().union(links)
        for vhost in sorted({vhost for vhost, _ in links}):
            self._set_upstream(vhost, _names(federated, vhost), restart=vhost in restart)
            self._set_policies(vhost, _names(links, vhost))

    def _set_upstream(self, vhost: str, exchanges: list[str], *, restart: bool) -> None:
        name = f"federation {vhost}"
        rights = self._queues.rights(exchanges)
        values = [item["value"] for item in self._upstreams() if item["vhost"] == vhost]
        keeps_queues = any(value.get("resource-cleanup-mode") == "never" for value in values)

        if restart or not keeps_queues or name not in self._source.users():
            # A change stops the old links, which can delete their queues only with the configure permission.
            user = self._source.admit(name, vhost, write=rights["write"], read=rights["read"])
            path = f"parameters/federation-upstream/{quoted(vhost)}/{quoted(PREFIX + name)}"
            body = {"value": {"uri": self._source.uri(user, vhost), **UPSTREAM}}
            self._target.broker.change("PUT", path, body, timeout=RESTART_SECONDS)
        self._source.permit(name, vhost, **rights)

    def _set_policies(self, vhost: str, exchanges: list[str]) -> None:
        broker = self._target.broker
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
                "definition": {**below, "federation-upstream": f"{PREFIX}federation {vhost}"},
            }
            broker.change("PUT", f"policies/{quoted(vhost)}/{quoted(policy)}", body)

    def _down(self, exchanges: list[Place]) -> list[str]:
        """Seen from the source: a link that runs consumes there. The target's own word is only the reason."""
        down = sorted(set(exchanges) - self._queues.consumed(exchanges))
        if not down:
            return []
        reasons = {(item["vhost"], item.get("exchange")): item for item in self._status()}
        return [f"{name} in {vhost}{_reason(reasons.get((vhost, name), {}))}" for vhost, name in down]

    def _status(self) -> list[dict[str, Any]]:
        """What the target says of its links; nothing where it lacks the plugin for that."""
        return self._target.broker.optional_list("federation-links")

    def _connections(self) -> list[str]:
        connections = self._source.broker.get("connections", list)
        return [item["name"] for item in connections if str(item.get("user", "")).startswith(f"{PREFIX}federation ")]

    def _close_connections(self) -> list[str]:
        """Returns the links that are left afterward, because one that still runs connects again.

        RabbitMQ leaves a connection open when its link is removed while it starts. From 4.3.9 on, the change of
        permissions in `_stop` restarts each link at just that time.
        """
        if names := self._connections():
            for name in names:
                remove(self._source.broker, f"connections/{quoted(name)}")
            time.sleep(2 * RECONNECT_SECONDS)
        return self._links()

    def _links(self) -> list[str]:
        """The connections of links to the source, and the links that the target reports."""
        links = [item for item in self._status() if str(item.get("upstream", "")).startswith(PREFIX)]
        return [f"a link's connection {name}" for name in self._connections()] + [
            f"link of {item['exchange']}" for item in links
        ]

    def _upstreams(self) -> list[dict[str, Any]]:
        return self._target.ours("parameters", "federation-upstream")

    def _federated(self) -> set[Place]:
        return {(item["vhost"], item["name"].removeprefix(PREFIX)) for item in self._target.ours("policies")}

    def _ours(self) -> set[Place]:
        return self._federated().union(self._abandoned())

    def _abandoned(self) -> dict[Place, list[str]]:
        """What links of the sheet's exchanges have on the source, and do not consume.

        An operator's own link to the target has a queue of the same form. So one with messages counts only where
        the migration has an upstream.
        """
        if not (found := self._queues.existing()):
            return {}

        idle = (found.keys() & self.wanted()) - self._queues.consumed(found)
        vhosts = {item["vhost"] for item in self._upstreams()}
        backlog = self._queues.backlog(idle)
        return {link: found[link] for link in sorted(idle) if link[0] in vhosts or link not in backlog}

    def _wait(self, missing: Callable[[], list[str]], what: str, remedy: str = _SEE_LOG) -> None:
        deadline = time.monotonic() + LIMIT_SECONDS
        while left := missing():
            if time.monotonic() > deadline:
                text = f"{what} after {LIMIT_SECONDS:.0f} s: {'; '.join(left[:5])}"
                raise OperationError(text, remedy, ExitCode.NOT_READY)
            time.sleep(1)


def demand_plugin(side: Side, plugin: str) -> None:
    """Raises OperationError if a node lacks it."""
    if plugin not in side.plugins():
        raise OperationError(
            f"the {side.name}'s nodes have no {plugin}",
            "`migrate plugins on` enables it, or says how. Nothing restarts.",
            ExitCode.REFUSED,
        )


def _names(places: Collection[Place], vhost: str) -> list[str]:
    return sorted(name for place, name in places if place == vhost)


def _reason(status: Mapping[str, Any]) -> str:
    reason = " ".join(str(status.get("error") or status.get("status") or "").split())
    return f" ({reason[:200]})" if reason else ""
