"""Whether the secrets that clients read are those that the cluster works with."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.rotation import Order, Orders
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.host import Host

LOOK_EVERY_SECONDS = 300.0
"""Secrets Manager takes 0.05 USD for 10,000 questions: this makes 100,000 a month, of four secrets and three nodes."""

BROKEN_OFF_SECONDS = 300.0
"""A rotation waits three minutes for the nodes. A value that is not applied after this long never will be."""

OVERDUE_SECONDS = 86400.0
"""A replaced login that is still used this long after `keep_seconds` belongs to a client that was not updated."""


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

    def unfinished(self) -> list[str]:
        """A sentence for each: what is wrong, and what to do. Empty also if AWS does not answer."""
        host = self._host
        try:
            orders, mine = self._orders.read(), logins.versions(host.paths)
            found = [
                unfinished(
                    name, version, orders.get(name), self._wanted(name, version, orders.get(name)), host.clock.now()
                )
                for name, version in mine.items()
            ]
        except AwsError as error:
            log.warning("metrics: cannot determine the rotation state: %s", error)
            host.task_failures.tolerate(error)
            return []
        return [what for what in found if what]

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
    secret, command = name.replace("_", "-"), f"`rotate {name.replace('_', '-')}`"
    is_late = (now - wanted.created_at).total_seconds() > BROKEN_OFF_SECONDS
    if order and not order.current_at:
        return f"{secret}: the last rotation was interrupted. Resume it with {command}" if is_late else None
    if mine != wanted.version:
        if order and order.version == wanted.version:
            return f"{secret}: a node has not applied the new value. Check its logs" if is_late else None
        return (
            f"{secret}: the current value was never applied to the cluster. Fix it with {command}" if is_late else None
        )
    if order and not order.retired_at:
        due = parse_stamp(order.current_at) + timedelta(seconds=order.keep_seconds + OVERDUE_SECONDS)
        if now > due:
            return (
                f"{secret}: clients still use the value replaced at {order.current_at}. Revoke it with {command} "
                "--revoke"
            )
    return None
