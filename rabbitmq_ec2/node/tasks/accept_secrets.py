"""Applies the secret version that a rotation orders to the running broker and Consul, without a restart.

- A user's alternate name gets the permissions of the one in use, and is tested with a login.
- Consul's gossip key goes into the keyrings of all members, which still accept the old one.
- The Erlang cookie is compared only when two nodes connect, so existing links stay. A node has only one, so all nodes
  change it within seconds, and a link that breaks meanwhile reconnects afterward.

The item `secrets/<node>` reports the versions that this node uses.
"""

from __future__ import annotations

from rabbitmq_ec2.cluster.aws import AwsError
from rabbitmq_ec2.cluster.commands import must
from rabbitmq_ec2.cluster.consul import encoded, gossip_config
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.cluster.rotation import ORDERS, USERS, Order, Orders, other_name
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.credentials.logins import Login
from rabbitmq_ec2.node.credentials.users import ROTATED, copy_user, has_user, works
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import Account, account, write

COMMAND_LIMIT_SECONDS = 60.0

TAKE_COOKIE = (
    '{{ok, Cookie}} = file:read_file("{next}"), ok = file:rename("{next}", "{file}"), '
    "erlang:set_cookie(binary_to_atom(Cookie))."
)
"""The broker changes both the file and its own cookie, so that an agent crash cannot lock out the CLI tools."""


class AcceptSecrets:
    def __init__(self, host: Host) -> None:
        self._host, self._orders = host, Orders(host.table, host.clock)
        self._done: dict[str, str] = {}
        self._told: dict[str, str] = {}

    def __call__(self) -> None:
        host = self._host
        if not logins.versions(host.paths):
            return  # the first boot reads the secrets itself

        errors: list[Exception] = []
        for name, order in self._orders.read().items():
            if order.version in (logins.versions(host.paths).get(name), self._done.get(name)):
                continue
            try:
                self._accept(name, order)
                self._done[name] = order.version
            except (NotYet, Refusal, OSError, *AwsError) as error:  # one secret must not hold up another's rotation
                errors.append(error)

        versions = logins.versions(host.paths)
        if versions != self._told:
            host.table.put(f"{ORDERS}/{host.node}", versions)
            self._told = versions
        if errors:
            raise errors[0]

    def _accept(self, name: str, order: Order) -> None:
        """Apply an order. A node that missed a rotation takes the current version, which may be a newer one."""
        host = self._host
        client, arn = host.aws.secretsmanager, host.instance.secrets[name]
        version = self._orders.current_value(client, name, arn)["VersionId"] if order.current_at else order.version
        if name in USERS:
            self._accept_login(name, logins.fetch_login(client, arn, version), is_new=not order.current_at)
            return
        key = logins.fetch_key(client, arn, version)
        if name == "erlang_cookie":
            file, following = host.paths.erlang_cookie, host.paths.rabbitmq_home / ".erlang.cookie.next"
            write(following, key.value, mode=0o400, owner=account("rabbitmq"))
            command = TAKE_COOKIE.format(next=following, file=file)
            must(host.run, ["rabbitmqctl", "eval", command], limit=COMMAND_LIMIT_SECONDS)
            must(host.run, ["rabbitmqctl", "eval", "node()."], limit=COMMAND_LIMIT_SECONDS)  # tests the new cookie
        else:
            host.consul.accept_key(encoded(key.value))
            file = host.paths.consul_etc / "gossip.json"
            write(file, gossip_config(key.value), mode=0o640, owner=Account(0, account("consul").gid))
        logins.store_version(host.paths, name, key.version)
        log.info("%s: version %s applied", name, key.version)

    def _accept_login(self, user: str, login: Login, *, is_new: bool) -> None:
        if is_new:  # a version becomes current only after a node has done this
            broker = self._host.broker("administrator")
            replaced = other_name(user, login.username)
            # An edited secret can name a login that RabbitMQ does not have.
            source = replaced if has_user(broker, replaced) else logins.stored(self._host.paths, user).username
            copy_user(broker, source, login, ROTATED)
        if not works(login):
            raise NotYet(f"RabbitMQ refuses the new login of {login.username}")
        logins.store(self._host.paths, {user: login})
        log.info("%s: RabbitMQ accepts version %s, user %s", user, login.version, login.username)
