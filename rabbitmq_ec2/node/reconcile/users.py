"""Declared users: passwords, tags, permissions, rotation and revocation.

A user has one login, or two while its secret rotates. Passwords are checked against RabbitMQ's hashes, so a secret is
read only when it may have changed.
"""

from __future__ import annotations

import base64
import hashlib
from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from rabbitmq_ec2.cluster import listings
from rabbitmq_ec2.cluster.applied_objects import Key
from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.clock import Steady, parse_stamp
from rabbitmq_ec2.cluster.declarations import MANAGED, User
from rabbitmq_ec2.cluster.errors import Rejected
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.node_table import Item
from rabbitmq_ec2.cluster.rotation import (
    QUIET_SECONDS,
    USERS,
    Order,
    latest_creation,
    login_names,
    other_name,
    read_current,
)
from rabbitmq_ec2.cluster.user_secrets import UserOrders, secret_name
from rabbitmq_ec2.node.credentials.logins import Login, fetch_login, parse_login
from rabbitmq_ec2.node.credentials.users import connections_of, copy_user, delete_user
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.reconcile.lost_access import changing_access, finish_closing, impersonation
from rabbitmq_ec2.node.reconcile.run import Run

REREAD_SECONDS = 3600.0
"""How long a manual edit of a secret can go unnoticed."""

_SHA256 = "rabbit_password_hashing_sha256"


class _Secret(NamedTuple):
    current: Login
    pending: Login | None
    state: object
    """The rotation and deployment as of which it was read."""
    read_at: float
    is_rolled_back: bool


class Users:
    """Keeps the secrets that it has read in memory."""

    def __init__(self, host: Host) -> None:
        self._host, self._orders = host, UserOrders(host.table, host.clock)
        self._tag = MANAGED + host.cluster.name
        self._secrets: dict[str, _Secret] = {}
        self._quiet: dict[str, Steady] = {}
        self._copied: set[str] = set()
        self._found: dict[str, Item] = {}
        self._permissions: dict[str, dict[str, Item]] = {}

    def apply(self, run: Run, stored_versions: Mapping[str, str]) -> None:
        """Create and correct every declared user, and advance its rotation."""
        # Before the orders, so that a second login is never seen without the order that created it.
        self._found = {user["name"]: user for user in listings.users(run.broker)}
        run.ledger.pending_versions = []
        run.ledger.rolled_back = []
        self._secrets = {name: secret for name, secret in self._secrets.items() if name in run.declared.users}

        self._permissions = defaultdict(dict)
        for item in run.broker.get("permissions", list):
            self._permissions[item.pop("user")][item.pop("vhost")] = item
        finish_closing(run)
        if not run.declared.users:
            return

        orders = self._orders.read()
        for name in run.declared.users:
            with run.attempt(user=name):
                self._apply(run, name, orders.get(name), stored_versions.get(name))

    def remove(self, run: Run) -> None:
        """Revoke the users and permissions that are no longer declared."""
        declared = {login: user for name, user in run.declared.users.items() for login in login_names(name)}
        for login in sorted(self._found):
            with run.attempt(user=login):
                self._remove(run, login, declared.get(login))
        run.ledger.owned -= {key for key in run.ledger.owned if key.kind == "users" and key.name not in self._found}

    def _remove(self, run: Run, login: str, declared: User | None) -> None:
        # The login is the administrator's or the monitoring user's, which no deployment declares.
        if any(login in login_names(name) for name in USERS):
            return

        # Somebody has created the user manually, or another cluster has.
        if self._tag not in self._found[login]["tags"] and _key(login) not in run.ledger.owned:
            return

        # A deployment has removed the user.
        if declared is None:
            self._revoke(run, login)
            return

        for vhost in self._permissions[login].keys() - declared.permissions.keys():
            with changing_access(run, login, {vhost: self._permissions[login][vhost]}, {}):
                run.broker.change("DELETE", f"permissions/{quoted(vhost)}/{quoted(login)}", None)
                log.info("user %s: deleted permissions in %s", login, vhost)

    def _apply(self, run: Run, name: str, order: Order | None, stored: str | None) -> None:
        for login in login_names(name):
            found = self._found.get(login)
            if found and _key(login) not in run.ledger.owned and not any(t.startswith(MANAGED) for t in found["tags"]):
                raise Rejected(f"RabbitMQ has an undeclared user {login}; delete it or choose another name")
        current, pending, *_, is_rolled_back = self._secret(name, order, stored)
        if is_rolled_back:
            run.ledger.rolled_back.append(name)
        self._hold(run, name, current.username, current)
        other = other_name(name, current.username)

        # A rotation has ordered the other login, and waits for it before it moves AWSCURRENT.
        if pending and pending.username == other:
            self._prepare(run, name, current, pending)
            return

        # A rotation has not recorded its last step, so it is unknown which login clients will read.
        if order and not order.current_at:
            if order.version == current.version:  # it was interrupted after it had moved AWSCURRENT
                self._orders.now_current(name, order)
            return

        # A rotation has replaced the other login, and clients are still moving away from it.
        if other in self._found and order and self._is_still_valid(run, other, order):
            self._hold(run, name, other, None)
            return

        # The usual state: the user has one login, and no revocation is left to record.
        if other not in self._found and (order is None or order.retired_at):
            return

        # The secret has changed since it was read. After a rollback, it names the other login.
        del self._secrets[name]
        if self._secret(name, order, stored).current != current:
            return

        # The replaced login is due, or imported definitions have brought a revoked one back.
        self._keep_only(run, name, current, order)

    def _prepare(self, run: Run, name: str, current: Login, pending: Login) -> None:
        if pending.version not in self._copied:  # limits and topic permissions that were set manually
            copy_user(run.broker, current.username, pending)
            self._copied.add(pending.version)
        self._hold(run, name, pending.username, pending)
        run.ledger.pending_versions.append(pending.version)

    def _keep_only(self, run: Run, name: str, current: Login, order: Order | None) -> None:
        other = other_name(name, current.username)
        if other in self._found:
            self._revoke(run, other)

        if order:
            secret = secret_name(self._host.cluster.name, name)
            through = latest_creation(self._host.aws.secretsmanager, secret, order, current.version)
            self._orders.now_retired(name, order, current.version, through)

    def _secret(self, name: str, order: Order | None, stored: str | None) -> _Secret:
        known, now = self._secrets.get(name), self._host.clock.monotonic()
        is_fresh = known and known.state == (order, stored) and now - known.read_at < REREAD_SECONDS
        if known and is_fresh and _has_password(self._found.get(known.current.username), known.current):
            return known
        client, secret = self._host.aws.secretsmanager, secret_name(self._host.cluster.name, name)
        current = parse_login(read_current(client, secret, order, self._host.clock, stored), secret)
        if current.username not in login_names(name):
            raise Rejected(f"the username in {secret} must be {' or '.join(login_names(name))}")
        pending = fetch_login(client, secret, order.version) if order and not order.current_at else None
        is_rolled_back = bool(order and order.kept) and fetch_login(client, secret).version != current.version
        self._secrets[name] = _Secret(current, pending, (order, stored), now, is_rolled_back)
        return self._secrets[name]

    def _hold(self, run: Run, name: str, login: str, secret: Login | None) -> None:
        """Without `secret`, the login keeps its password."""
        user, found = run.declared.users[name], self._found.get(login, {})
        wanted = {key: found.get(key) for key in ("password_hash", "hashing_algorithm")}
        if secret and not _has_password(found, secret):
            wanted = {"password_hash": secret.password_hash, "hashing_algorithm": _SHA256}
        wanted["tags"] = [*user.tags, self._tag]
        if changed := [key for key, value in wanted.items() if found.get(key) != value]:
            before = dict.fromkeys(self._permissions[login], impersonation(found.get("tags", ())))
            with changing_access(run, login, before, impersonation(user.tags)):
                run.broker.change("PUT", f"users/{quoted(login)}", wanted)
                self._found[login] = wanted
                log.info("user %s: %s", login, f"updated {', '.join(changed)}" if found else "created")
        run.ledger.owned.add(_key(login))
        for vhost, permissions in user.permissions.items():
            live = self._permissions[login].get(vhost)
            if live == permissions:
                continue
            with changing_access(run, login, {vhost: live} if live else {}, permissions):
                run.broker.change("PUT", f"permissions/{quoted(vhost)}/{quoted(login)}", permissions)
                log.info("user %s: set permissions in %s", login, vhost)

    def _is_still_valid(self, run: Run, login: str, order: Order) -> bool:
        """A replaced login stays for its time, and then until it has been without connections for a while."""
        clock = self._host.clock

        # The operator has asked for the revocation, or it has happened and an import has brought the login back.
        if order.retired_at or order.revoked:
            return False

        # A daily job may not have read the new login yet.
        if (clock.now() - parse_stamp(order.current_at)).total_seconds() < order.keep_seconds:
            return True

        # A client that has just lost its connection reconnects with the login that it knows.
        quiet = self._quiet.setdefault(order.version, Steady(clock, min(order.keep_seconds, QUIET_SECONDS)))
        return not quiet.note(not connections_of(run.broker, login))

    def _revoke(self, run: Run, login: str) -> None:
        # RabbitMQ closes a deleted user's connections itself, but not on a node that is away.
        with changing_access(run, login, self._permissions[login], {}):
            delete_user(run.broker, login)
            del self._found[login]
            log.info("user %s: revoked", login)


def _key(login: str) -> Key:
    return Key("users", "", login)


def _has_password(user: Item | None, login: Login) -> bool:
    if not user or user["hashing_algorithm"] != _SHA256:
        return False
    salted = base64.b64decode(user["password_hash"])
    return salted[4:] == hashlib.sha256(salted[:4] + login.password.encode()).digest()
