"""Declared virtual hosts with their limits, policies, exchanges, queues and bindings.

Checking for drift takes one request for each kind of object in use, whatever the number of teams.
"""

from __future__ import annotations

import json
from collections.abc import Iterator

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.cluster.applied_objects import HOLD_MESSAGES, Key
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.held_dead_letters import Change, require_kept
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.node_table import Item
from rabbitmq_ec2.node.reconcile.run import Run

CHANGE_SECONDS = 60
"""RabbitMQ waits up to 45 s for a new virtual host to start on every node."""

_BINDING = ("source", "destination_type", "destination", "routing_key", "arguments")
_QUERIES = {
    "vhosts": "?disable_stats=true",
    "exchanges": "?disable_stats=true&columns=vhost,name,type,durable,auto_delete,internal,arguments",
    "queues": "?disable_stats=true&columns=vhost,name,type,durable,auto_delete,arguments",
}


class Topology:
    """The objects of one revision."""

    def __init__(self, declared: Declarations) -> None:
        self.wanted = dict(_wanted(declared))
        self._found: dict[Key, Item] = {}
        self._unlisted: set[Key] = set()
        """Declared or owned objects whose state is unknown."""
        self._equivalent: dict[Key, Item] = {}
        """Queues and exchanges that differ from their declaration only in ways that RabbitMQ ignores."""

    def read(self, run: Run) -> None:
        """List what exists, and forget what is neither declared nor there."""
        known = {key for key in (*self.wanted, *run.ledger.owned) if key.kind != "users"}
        self._found, self._unlisted = {}, set(known)
        for kind in sorted({key.kind for key in known}):
            with run.attempt(step=f"listing {kind}"):
                keys = {key for key in known if key.kind == kind}
                if kind == "bindings":
                    keys = self._read_bindings(run, keys)
                else:
                    self._found.update(_existing(run.broker, kind))
                self._unlisted -= keys
        run.ledger.owned -= known - self._found.keys() - self.wanted.keys() - self._unlisted

    def deleted_virtual_hosts(self, run: Run) -> set[Key]:
        """After `read`: the declared ones that existed before, and are missing."""
        missing = (run.ledger.owned & self.wanted.keys()) - self._found.keys() - self._unlisted
        return {key for key in missing if key.kind == "vhosts"}

    def _read_bindings(self, run: Run, keys: set[Key]) -> set[Key]:
        """Returns those of `keys` whose state is known."""
        sources = {key: (key.vhost, json.loads(key.name)[0]) for key in keys}
        listed, unlisted = listings.declared_bindings(run.broker, set(sources.values()))
        for item in listed:
            self._found[binding_key(item["vhost"], item)] = item
            if item["destination_type"] == "queue":
                run.listed_routes.add((item["vhost"], item["source"], item["destination"]))
        for exchange in unlisted:
            with run.attempt(vhost=exchange[0]):
                raise Rejected(listings.unlisted_text(exchange))
        return {key for key in keys if sources[key] not in unlisted}

    def apply(self, run: Run, *kinds: str) -> None:
        """Create or correct the objects of these kinds, in this order."""
        for kind in kinds:
            # A policy NAME is narrowed to quorum queues only once each NAME:TYPE covers the others (declarations.py).
            waiting = set()
            for key, body in self.wanted.items():
                if key.kind == kind and key not in self._unlisted and not self._matches(key, body):
                    known = len(run.problems)
                    if key not in waiting:
                        with run.attempt(vhost=key.vhost):
                            self._put(run, key, body)
                    if len(run.problems) > known:
                        waiting.add(Key("policies", key.vhost, key.name.rpartition(":")[0]))

    def remove(self, run: Run) -> None:
        """Delete the policies, limits and bindings that a declared virtual host no longer lists."""
        for key in sorted((run.ledger.owned - self.wanted.keys()) & self._found.keys()):
            if key.kind not in HOLD_MESSAGES and key.vhost in run.declared.virtual_hosts:
                found = self._found[key]
                suffix = f"/{quoted(found['properties_key'])}" if key.kind == "bindings" else ""
                with run.attempt(vhost=key.vhost):
                    if key.kind == "policies":
                        require_kept(run.broker, key.vhost, [Change(key.kind, key.name, None)])
                    run.broker.change("DELETE", _path(key, found) + suffix, None)
                    run.ledger.owned.remove(key)
                    log.info("virtual host %s: deleted %s %s", key.vhost, key.kind, key.name)

    def _matches(self, key: Key, body: Item) -> bool:
        found = self._found.get(key)
        if found is None:
            return False
        if key.kind == "queues":
            body = {**body, "arguments": {"x-queue-type": found["type"], **body["arguments"]}}
        return all(found.get(name) == value for name, value in body.items()) or self._equivalent.get(key) == found

    def _put(self, run: Run, key: Key, body: Item) -> None:
        found = self._found.get(key)
        if found and key.kind == "vhosts":
            body = {**body, "tags": ",".join(found.get("tags") or ())}  # a PUT without them would clear them
        if key.kind == "policies":
            require_kept(run.broker, key.vhost, [Change(key.kind, key.name, body)])
        run.broker.change("POST" if key.kind == "bindings" else "PUT", _path(key, body), body, CHANGE_SECONDS)
        if found and key.kind in ("queues", "exchanges"):
            self._equivalent[key] = found
            return
        if not found:
            run.ledger.owned.add(key)
        log.info("virtual host %s: %s %s %s", key.vhost, "updated" if found else "created", key.kind, key.name)


def _wanted(declared: Declarations) -> Iterator[tuple[Key, Item]]:
    for vhost, one in declared.virtual_hosts.items():
        yield Key("vhosts", vhost), {"description": one.owner, "default_queue_type": one.default_queue_type}
        yield from ((Key("vhost-limits", vhost, name), {"value": value}) for name, value in one.limits.items())
        for kind in ("policies", "exchanges", "queues"):
            yield from ((Key(kind, vhost, name), body) for name, body in getattr(one, kind).items())
        yield from ((binding_key(vhost, binding), binding) for binding in one.bindings)


def _existing(broker: Broker, kind: str) -> Iterator[tuple[Key, Item]]:
    for item in listings.across_vhosts(broker, kind + _QUERIES.get(kind, "")):
        if kind == "vhosts":
            if "name" in item:  # missing while it is being deleted
                yield Key(kind, item["name"]), item
        elif kind == "vhost-limits":
            yield from ((Key(kind, item["vhost"], name), {"value": n}) for name, n in dict(item["value"]).items())
        else:
            yield Key(kind, item["vhost"], item["name"]), item


def binding_key(vhost: str, binding: Item) -> Key:
    return Key("bindings", vhost, json.dumps([binding[name] for name in _BINDING], sort_keys=True))


def _path(key: Key, body: Item) -> str:
    parts = [key.name] if key.name else []
    if key.kind == "bindings":
        parts = ["e", body["source"], body["destination_type"][0], body["destination"]]
    return "/".join(map(quoted, (key.kind, key.vhost, *parts)))
