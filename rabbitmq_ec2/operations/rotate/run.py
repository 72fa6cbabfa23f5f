"""New passwords, Erlang cookie and gossip key for a running cluster. The nodes' agents do what has to be done there."""

import difflib
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.rotation import SHARED_KEYS, USERS, Order, Orders, Rotation, StillValid
from rabbitmq_ec2.cluster.user_secrets import UserOrders, UserRotation, secret_name
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.retries import poll
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.maintenance.replace import OF_ROTATIONS, Say, objections
from rabbitmq_ec2.operations.status.survey import survey

SECRETS = tuple(name.replace("_", "-") for name in (*SHARED_KEYS, *reversed(USERS)))
"""In the order in which `all` changes them: the administrator, by whom the agents work, comes last."""

LIMIT_SECONDS = 180.0
"""An agent looks every 5 s; RabbitMQ's command line, which changes the cookie, may take 10 s on a busy node."""


@dataclass(frozen=True)
class Plan:
    """What a rotation of one secret would do now."""

    name: str
    last: Order | None

    @property
    def is_waiting(self) -> bool:
        """Whether what the last rotation replaced is valid yet: there must be no third value."""
        return self.last is not None and bool(self.last.current_at) and not self.last.retired_at

    def __str__(self) -> str:
        if self.last is None:
            return f"{self.name}: never rotated"
        if self.is_waiting:
            return f"{self.name}: rotated at {self.last.current_at}; the old value stays valid while in use"
        if not self.last.current_at:
            return f"{self.name}: an interrupted rotation will be resumed"
        return f"{self.name}: last rotated at {self.last.current_at}"


def chosen(name: str, application_users: Callable[[], Sequence[str]] = tuple) -> Sequence[str]:
    """The secrets that are meant. Raises OperationError with the names there are."""
    if name.replace("_", "-") in SECRETS:
        return [name.replace("_", "-")]
    known = (*SECRETS, *application_users())
    if name not in (*known, "all"):
        hint = "".join(f"Did you mean {one}? " for one in difflib.get_close_matches(name, known, n=1))
        remedy = f"{hint}Rotate all, a deployed application user, or one of {', '.join(SECRETS)}."
        raise OperationError(f"there is no secret {name}", remedy, ExitCode.BAD_INPUT)
    return known if name == "all" else [name]


class Rotations:
    """Rotations of one deployment."""

    def __init__(self, deployment: Deployment, say: Say) -> None:
        self._deployment, self._say = deployment, say
        self._table = NodeTable(deployment)
        self._orders = Orders(self._table, Clock())

    def application_users(self) -> list[str]:
        """The deployed ones."""
        declared = self._deployment.declarations()
        return list(declared.users) if declared else []

    def plan(self, name: str) -> Plan:
        """What would be done."""
        return Plan(name, self._orders_of(name).read().get(_key(name)))

    def rotate(self, name: str, *, keep_seconds: float) -> None:
        """Give a secret a new value, and wait until the cluster works with it. Can be broken off and repeated.

        Raises OperationError if the nodes do not take it: then clients go on with the old value.
        """
        rotation, nodes = self._rotation(name), [node.name for node in self._deployment.environment.nodes]
        if _key(name) in SHARED_KEYS:
            self._require_healthy(name)
        try:
            version = rotation.begin()
            rotation.create(version)
            rotation.order(version, keep_seconds)
            self._until(rotation.name, lambda: rotation.missing(version, nodes))
            rotation.finish(version)
        except StillValid as error:
            raise OperationError(
                f"cannot rotate {name}: {error}",
                "Wait until clients use the new value, or revoke the old one with --revoke.",
                ExitCode.REFUSED,
            ) from error
        self._say(f"{name}: the new value is applied and current")

    def revoke(self, name: str) -> None:
        """Refuse what the last rotation replaced, and end the connections of those who use it.

        Returns only once the nodes have confirmed it. Raises OperationError otherwise.
        """
        self._until(f"{name}: the old value", lambda: self._request_revocation(name))
        self._say(f"{name}: the old value is revoked")

    def _request_revocation(self, name: str) -> str | None:
        """Repeated on each poll: an agent of an earlier release may overwrite the request."""
        order = self._orders_of(name).read().get(_key(name))
        if order is None or not order.current_at:
            raise OperationError(
                f"{name}: the old value is still valid, because no rotation has finished",
                f"Run `rabbitmq-ec2 rotate {name} --env {self._deployment.environment.name} --revoke --yes` again.",
                ExitCode.NOT_READY,
            )
        if order.retired_at:
            return None
        if not order.revoked:
            self._orders_of(name).change(_key(name), order, revoked=True)
        return "still accepted"

    def _orders_of(self, name: str) -> Orders:
        return self._orders if name in SECRETS else UserOrders(self._table, Clock())

    def _rotation(self, name: str) -> Rotation:
        if name not in SECRETS:
            secret = secret_name(self._deployment.environment.cluster_name, name)
            return UserRotation(self._deployment.aws.secrets, self._table, Clock(), name=name, secret_id=secret)
        secret = f"{self._deployment.environment.cluster_name}/{name}"
        return Rotation(self._deployment.aws.secrets, self._orders, self._table, name=_key(name), secret_id=secret)

    def _require_healthy(self, name: str) -> None:
        """Nodes with different keys cannot connect anew, so none may be on its way out or in."""
        if against := objections(survey(self._deployment), but=OF_ROTATIONS):
            raise OperationError(
                f"cannot rotate {name}: {'; '.join(against)}",
                "Wait until the cluster is healthy (`status`).",
                ExitCode.REFUSED,
            )

    def _until(self, what: str, missing: Callable[[], str | None]) -> None:
        deadline, said = time.monotonic() + LIMIT_SECONDS, ""
        while reason := poll(missing):
            if time.monotonic() > deadline:
                raise OperationError(
                    f"{what}: {reason}, after {LIMIT_SECONDS:.0f} s",
                    "Check `journalctl -t rabbitmq-node` on the nodes, then rerun the command to resume.",
                    ExitCode.NOT_READY,
                )
            if reason != said:
                self._say(f"{what}: {reason}")
                said = reason
            time.sleep(1)


def _key(name: str) -> str:
    return name.replace("-", "_") if name in SECRETS else name
