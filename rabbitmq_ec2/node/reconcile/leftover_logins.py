"""Revokes a second login of `administrator` or `monitoring` that no rotation accounts for.

Imported definitions, the boot of a node before release 0.10, and adopted data can each bring one. The name proves
nothing, so whatever is not recognized here stays, and `status` names it.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.limits import PROBE_VHOST
from rabbitmq_ec2.cluster.rotation import USERS, Order, Orders, login_names, other_name, staged_value, version_value
from rabbitmq_ec2.node.credentials.logins import parse_login
from rabbitmq_ec2.node.credentials.users import ROTATED, connections_of, delete_user, has_user, works
from rabbitmq_ec2.node.host import Host

UNUSED_SECONDS = 120.0
"""How long a deleted secret's login must have no connection. That outlasts a client's reconnection during a roll."""


def has_both_logins(broker: Broker, user: str) -> bool:
    return all(has_user(broker, name) for name in login_names(user))


class LeftoverLogins:
    def __init__(self, host: Host) -> None:
        self._host = host
        self._orders = Orders(host.table, host.clock)
        self._unused = {user: Steady(host.clock, UNUSED_SECONDS) for user in USERS}

    def revoke(self, user: str, order: Order | None) -> None:
        """`order` is the user's last one, which has ended."""
        broker = self._host.broker("administrator")

        # The usual state: the user has one login.
        if not has_both_logins(broker, user):
            self._unused[user].note(False)
            return

        client, arn = self._host.aws.secretsmanager, self._host.instance.secrets[user]
        current = parse_login(self._orders.current_value(client, user, arn), arn)

        # Somebody has put a third name into the secret, so either login may be the one that works.
        if current.username not in login_names(user):
            return

        # Somebody else may have created a user of this name, or clients still need it.
        leftover = other_name(user, current.username)
        if not self._is_due(broker, user, leftover, order):
            return

        # The secret was edited, and the other login may be the only one that works.
        if not works(current):
            return

        # A new rotation has just created a login of this very name. That is why the order is read again last.
        if self._orders.read().get(user) != order:
            return

        delete_user(broker, leftover)
        log.warning("%s: revoked the login %s, which its secret does not name", user, leftover)

    def _is_due(self, broker: Broker, user: str, leftover: str, order: Order | None) -> bool:
        client, arn = self._host.aws.secretsmanager, self._host.instance.secrets[user]
        kept = version_value(client, arn, order.kept or order.version) if order else None

        # This secret was never rotated, so the login can only be that of a deleted one, as in adopted data.
        if not kept:
            predates_secret = self._host.instance.adopted or order is not None
            is_ours = _is_tagged(broker, leftover) or (predates_secret and self._was_rotated(broker, leftover, user))
            return self._unused[user].note(is_ours and not connections_of(broker, leftover))

        # The secret names another login than its last rotation left: the read is stale, or somebody has changed it.
        if parse_login(kept, arn).username != other_name(user, leftover):
            return False

        # Imported definitions, or the boot of an older node, have brought the revoked login back.
        return _is_tagged(broker, leftover) or self._has_previous_hash(broker, arn, leftover)

    def _was_rotated(self, broker: Broker, name: str, user: str) -> bool:
        """Any monitoring user looks like a copy, so it counts only beside a leftover copy of the administrator.

        That copy has access to the probe's virtual host, and `rotate all` and the schedule rotate both users.
        """
        first, second = login_names("administrator")
        order = self._orders.read().get(first)
        is_rotating = order is not None and not order.retired_at
        if is_rotating or not has_both_logins(broker, first):
            return False
        return _is_copy(broker, name, user) and _is_copy(broker, second, first)

    def _has_previous_hash(self, broker: Broker, arn: str, name: str) -> bool:
        """The salt comes from the secret's version, so only a node can have computed this hash."""
        previous = staged_value(self._host.aws.secretsmanager, arn, "AWSPREVIOUS")
        found = next((user["password_hash"] for user in listings.users(broker) if user["name"] == name), None)
        return previous is not None and parse_login(previous, arn).password_hash == found


def _is_tagged(broker: Broker, name: str) -> bool:
    return ROTATED in broker.get(f"users/{quoted(name)}", dict)["tags"]


def _is_copy(broker: Broker, name: str, user: str) -> bool:
    """Whether it has exactly what a rotation before release 0.10 copied from the user's first login."""

    def access(login: str) -> tuple[object, ...]:
        tags = broker.get(f"users/{quoted(login)}", dict)["tags"]
        permissions = broker.get(f"users/{quoted(login)}/permissions", list)
        in_default = [(one["configure"], one["write"], one["read"]) for one in permissions if one["vhost"] == "/"]
        return tags, in_default, broker.has(f"permissions/{PROBE_VHOST}/{quoted(login)}")

    return name != user and access(name) == access(user)
