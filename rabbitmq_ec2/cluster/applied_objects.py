"""Records what the agents have applied, to tell an object that is no longer declared from one that never was."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import NamedTuple

from rabbitmq_ec2.cluster.declarations import Declarations, pack, unpack
from rabbitmq_ec2.cluster.node_table import Table

LEDGER = "declarations/ledger"

HOLD_MESSAGES = {"vhosts": "virtual host", "queues": "queue", "exchanges": "exchange"}
"""Kinds of object that are never deleted. A delayed exchange holds messages too."""


class Key(NamedTuple):
    """An object in RabbitMQ. `kind` is its collection in the management API."""

    kind: str
    vhost: str
    name: str = ""


class Loss(NamedTuple):
    """A login's connections to a virtual host that may still use rights which it no longer has."""

    login: str
    vhost: str
    before: dict[str, str]
    """The rights that it had."""
    nodes: list[str]
    """Where they are yet to be closed, by RabbitMQ node name."""


@dataclass
class Ledger:
    """The applied objects. If it is lost, they count as undeclared and stay; users are still known by their tag."""

    owned: set[Key] = field(default_factory=set)
    """Created by an agent, or declared by a successful deployment. So a rollback removes nothing that predates it."""
    applied: dict[str, str] = field(default_factory=dict)
    """By virtual host, a digest of its last successful declaration."""
    pending_versions: list[str] = field(default_factory=list)
    """Secret versions that RabbitMQ accepts, and that a rotation may make current."""
    problems: list[str] = field(default_factory=list)
    rolled_back: list[str] = field(default_factory=list)
    """Users whose secret seemed to hold a revoked value. Unlike a problem, that fails no deployment."""
    losses: list[Loss] = field(default_factory=list)
    problem_users: list[str] = field(default_factory=list)
    """For each of `problems`, the user that it is about, or an empty string."""

    @classmethod
    def read(cls, table: Table) -> Ledger:
        """Empty before the first deployment."""
        if not (item := table.get(LEDGER)):
            return cls()
        found = unpack(item["packed"])
        owned = {Key(*key) for key in found["owned"]}
        rolled_back = found.get("rolled_back", [])
        losses = [Loss(*loss) for loss in found.get("losses", [])]
        problems = found["problems"]
        users = found.get("problem_users") or [_named_user(text) for text in problems]
        return cls(owned, found["applied"], found["pending_versions"], problems, rolled_back, losses, users)

    def problem_of(self, user: str) -> str | None:
        """Why the last pass could not apply this user, if that was recorded."""
        return next((text for text, about in zip(self.problems, self.problem_users) if about == user), None)

    def packed(self) -> str:
        """The stored form, which is equal for equal ledgers."""
        return pack({**vars(self), "owned": sorted(self.owned)})

    def orphans(self, declared: Declarations) -> list[Key]:
        """What is no longer declared but was kept. An orphaned virtual host stands for everything in it."""

        def is_orphan(key: Key) -> bool:
            vhost = declared.virtual_hosts.get(key.vhost)
            if key.kind == "vhosts":
                return vhost is None
            return vhost is not None and key.name not in getattr(vhost, key.kind)

        return sorted(key for key in self.owned if key.kind in HOLD_MESSAGES and is_orphan(key))


def _named_user(problem: str) -> str:
    """Nodes before release 0.14 store the user only in the text, as `user NAME: ...`."""
    kind, _, name = problem.partition(":")[0].partition(" ")
    return name if kind == "user" else ""
