"""Gives a running broker the logins of `administrator` and `monitoring`, if it refuses them.

That is so in a new cluster, with adopted data, or after somebody has changed a secret or a user. A start can take
minutes, so the logins that the boot read before it may have been revoked since.
"""

from __future__ import annotations

from collections.abc import Mapping

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.broker import PORT
from rabbitmq_ec2.cluster.commands import must
from rabbitmq_ec2.cluster.errors import NotYet
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.rotation import Orders
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.credentials.logins import Login
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import Account, account, write
from rabbitmq_ec2.node.steps import definitions

IMPORT_LIMIT_SECONDS = 60.0


class OwnUsers:
    """Several nodes may import at once. RabbitMQ then fails some of the imports, and those nodes try again."""

    def __init__(self, host: Host, read_earlier: Mapping[str, Login]) -> None:
        self._host, self._read_earlier = host, read_earlier
        self._unfinished: set[str] = set()
        """A failed import may have created its user without the permissions."""

    def missing(self) -> str | None:
        """None once RabbitMQ accepts both logins. Imports one that it refuses, or that has lost its tag."""
        try:
            for user, login in self._read_earlier.items():
                if user in self._unfinished:
                    self._import(user, _in_force(self._host, user))

                answer = _whoami(login)
                if answer.status == 401:
                    self._require(user)
                elif answer.status != 200:
                    raise NotYet(f"RabbitMQ answers the login of {login.username} with HTTP {answer.status}")
                elif user not in answer.body["tags"]:  # each is named for its tag
                    self._import(user, _in_force(self._host, user))
        except NotYet as error:
            return str(error)
        return None

    def _require(self, user: str) -> None:
        host = self._host
        login = _in_force(host, user)
        if _whoami(login).status != 401:
            logins.store(host.paths, {user: login})
            return

        if _in_force(host, user) == login:  # else a rotation has just revoked it
            self._import(user, login)
        raise NotYet(f"RabbitMQ refuses the login of {login.username}")

    def _import(self, user: str, login: Login) -> None:
        self._unfinished.add(user)
        _import(self._host, user, login)
        self._unfinished.remove(user)


def _in_force(host: Host, user: str) -> Login:
    arn = host.instance.secrets[user]
    return logins.parse_login(Orders(host.table, host.clock).current_value(host.aws.secretsmanager, user, arn), arn)


def _whoami(login: Login) -> loopback.Answer:
    return loopback.request("GET", "/api/whoami", port=PORT, login=(login.username, login.password))


def _import(host: Host, user: str, login: Login) -> None:
    file = host.paths.rabbitmq_etc / "login.json"
    write(file, definitions.render({user: login}), mode=0o640, owner=Account(0, account("rabbitmq").gid))
    try:
        must(host.run, ["rabbitmqctl", "import_definitions", str(file)], limit=IMPORT_LIMIT_SECONDS)
    finally:
        file.unlink()
    log.info("%s: imported version %s, user %s", user, login.version, login.username)
