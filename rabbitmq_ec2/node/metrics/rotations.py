"""Whether the secrets that clients read are those that the cluster works with."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import datetime
from functools import partial

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.rotation import SHARED_KEYS, USERS, Order, Orders, other_name
from rabbitmq_ec2.cluster.user_secrets import UserOrders, secret_name
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.reconcile.leftover_logins import has_both_logins

LOOK_EVERY_SECONDS = 300.0
"""Secrets Manager takes 0.05 USD for 10,000 questions: this makes 100,000 a month, of four secrets and three nodes."""

BROKEN_OFF_SECONDS = 300.0
"""A rotation waits three minutes for the nodes. A value that is not applied after this long never will be."""

OVERDUE_SECONDS = 86400.0
"""A replaced login that is still used this long after `keep_seconds` belongs to a client that was not updated."""

MAX_REPORTED = 50
"""Hundreds of users can be overdue at once, and the report is written to the node table every minute."""


@dataclass(frozen=True)
class Stored:
    """A version of a secret in Secrets Manager."""

    version: str
    created_at: datetime


class Rotations:
    """The secrets whose last change has not come to its end, as this node sees it."""

    def __init__(self, host: Host) -> None:
        self._host, self._orders = host, Orders(host.table, host.clock)
        self._current: dict[str, Stored] = {}
        self._looked_at: dict[str, float] = {}
        self.blocks_joining = False
        """Whether `unfinished` last found that a replacement may get another shared key than its peers have."""

    def unfinished(self) -> list[str]:
        """A sentence for each: what is wrong, and what to do. What cannot be read is left out."""
        found: list[str] = []
        self.blocks_joining = False
        with self._tolerating():
            for check in self._checks():
                with self._tolerating():
                    found += filter(None, [check()])
                if len(found) == MAX_REPORTED:
                    break
        return found

    @contextmanager
    def _tolerating(self) -> Iterator[None]:
        try:
            yield
        except AwsError as error:
            log.warning("metrics: cannot determine the rotation state: %s", error)
            self._host.task_failures.tolerate(error)

    def _checks(self) -> Iterator[Callable[[], str | None]]:
        host = self._host
        orders = self._orders.read()
        for name, version in logins.versions(host.paths).items():
            yield partial(self._of_cluster, name, version, orders.get(name))

        of_users = UserOrders(host.table, host.clock).read()
        rolled_back = Ledger.read(host.table).rolled_back if of_users else []
        for user, order in sorted(of_users.items()):
            yield partial(self._of_application, user, order, seems_rolled_back=user in rolled_back)

    def _of_cluster(self, name: str, mine: str, order: Order | None) -> str | None:
        wanted = self._wanted(name, mine, order)
        found = unfinished(name, mine, order, wanted, self._host.clock.now())
        if found and name in SHARED_KEYS and not _is_applied(mine, order, wanted):
            self.blocks_joining = True

        is_rotating = order is not None and not order.retired_at
        if found or is_rotating or name not in USERS:
            return found

        try:
            has_leftover = has_both_logins(self._host.broker("administrator"), name)
        except NotYet:
            return None  # other metrics report a broker that does not answer
        if not has_leftover or self._orders.read().get(name) != order:
            return None

        leftover = other_name(name, logins.stored(self._host.paths, name).username)
        return (
            f"{name}: RabbitMQ also has the user {leftover}, which the secret does not name. "
            "Move its clients to another login and delete it, because the next rotation overwrites it"
        )

    def _of_application(self, user: str, order: Order, *, seems_rolled_back: bool) -> str | None:
        host = self._host
        client, secret = host.aws.secretsmanager, secret_name(host.cluster.name, user)
        if not order.current_at:
            created_at = client.get_secret_value(SecretId=secret, VersionId=order.version)["CreatedDate"]
            return _interrupted(user, created_at, host.clock.now())

        if seems_rolled_back:  # the agent's read may have been stale, and is up to an hour old
            current = client.get_secret_value(SecretId=secret)
            if order.has_revoked(current["VersionId"], current["CreatedDate"]):
                return _rolled_back(user, order)
        return _overdue(user, order, host.clock.now())

    def _wanted(self, name: str, mine: str, order: Order | None) -> Stored:
        """The version that is to be in force. What fits is believed for a while, what does not is looked up again."""
        if order and not order.current_at:
            return self._look(name, order.version)
        now, known = self._host.clock.monotonic(), self._current.get(name)
        if known is None or known.version != mine or now - self._looked_at[name] > LOOK_EVERY_SECONDS:
            known = self._current[name] = self._look(name)
            self._looked_at[name] = now
        return known

    def _look(self, name: str, version: str | None = None) -> Stored:
        client, arn = self._host.aws.secretsmanager, self._host.instance.secrets[name]
        answer = client.get_secret_value(SecretId=arn, **{"VersionId": version} if version else {})
        return Stored(answer["VersionId"], answer["CreatedDate"])


def unfinished(name: str, mine: str, order: Order | None, wanted: Stored, now: datetime) -> str | None:
    """What is wrong with a secret's last rotation, as one node sees it, and what to do; None if it has finished.

    `mine`: the version that this node works with. `wanted`: the ordered one until clients read it, from then on the
    current one.
    """
    secret = name.replace("_", "-")
    if order and not order.current_at:
        return _interrupted(secret, wanted.created_at, now)
    if order and order.has_revoked(wanted.version, wanted.created_at):
        return _rolled_back(secret, order)
    if mine == wanted.version:
        return _overdue(secret, order, now) if order else None

    if (now - wanted.created_at).total_seconds() <= BROKEN_OFF_SECONDS:
        return None
    if order and order.version == wanted.version:
        return f"{secret}: a node has not applied the new value. Check its logs"
    if order and order.is_open:
        return f"{secret}: the secret was edited or rolled back during a rotation. {_repair(secret, order)}"
    return f"{secret}: the current value was never applied to the cluster. {_repair(secret, order)}"


def _is_applied(mine: str, order: Order | None, wanted: Stored) -> bool:
    """Then at most the revocation of the old value is overdue, which keeps no node out."""
    is_current = order is None or (bool(order.current_at) and not order.has_revoked(wanted.version, wanted.created_at))
    return is_current and mine == wanted.version


def _interrupted(secret: str, begun_at: datetime, now: datetime) -> str | None:
    if (now - begun_at).total_seconds() <= BROKEN_OFF_SECONDS:
        return None
    return f"{secret}: the last rotation was interrupted. Resume it with {_rotation(secret)}"


def _rolled_back(secret: str, order: Order) -> str:
    return f"{secret}: the secret was rolled back to a revoked value. {_repair(secret, order)}"


def _repair(secret: str, order: Order | None) -> str:
    first = f"{_revocation(secret)}, and then " if order and order.is_open else ""
    return f"Fix it with {first}{_rotation(secret)}"


def _overdue(secret: str, order: Order, now: datetime) -> str | None:
    age = (now - parse_stamp(order.current_at)).total_seconds()
    if order.retired_at or age <= order.keep_seconds + OVERDUE_SECONDS:
        return None
    what = f"clients still use the value replaced at {order.current_at}"
    return f"{secret}: {what}. Revoke it with {_revocation(secret)}"


def _rotation(secret: str) -> str:
    return f"`rabbitmq-ec2 rotate {secret} --env ENV --yes`"


def _revocation(secret: str) -> str:
    return f"`rabbitmq-ec2 rotate {secret} --revoke --env ENV --yes`"
