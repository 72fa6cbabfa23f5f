"""Reads secrets from Secrets Manager into memory and root-only files, never arguments, logs or the environment."""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.cluster.rotation import SHARED_KEYS, USERS, Order, read_current, version_value
from rabbitmq_ec2.node.machine.files import directory, write
from rabbitmq_ec2.node.machine.paths import Paths

if TYPE_CHECKING:
    from mypy_boto3_secretsmanager.client import SecretsManagerClient
    from mypy_boto3_secretsmanager.type_defs import GetSecretValueResponseTypeDef


class NotStored(NotYet):
    """No boot has reached the step `secrets` yet."""


@dataclass(frozen=True)
class Login:
    """A RabbitMQ user. `version` is the secret's version, the same for all nodes that read the same secret."""

    username: str
    password: str = field(repr=False)
    version: str

    @property
    def password_hash(self) -> str:
        """RabbitMQ's salted SHA-256. The salt comes from the version: all nodes arrive at the same hash."""
        salt = hashlib.sha256(self.version.encode()).digest()[:4]
        return base64.b64encode(salt + hashlib.sha256(salt + self.password.encode()).digest()).decode()


@dataclass(frozen=True)
class SharedKey:
    """The Erlang cookie or Consul's gossip key: 32 letters and digits."""

    value: str = field(repr=False)
    version: str


@dataclass(frozen=True)
class Secrets:
    users: Mapping[str, Login]
    erlang_cookie: SharedKey
    consul_gossip_key: SharedKey


def fetch(client: SecretsManagerClient, arns: Mapping[str, str], versions: Mapping[str, str]) -> Secrets:
    """Read all secrets, at their current versions or at those in `versions`, which is keyed by secret name.

    Raises Refusal, naming the secret but not its content, if one is malformed.
    """
    cookie, gossip_key = (fetch_key(client, arns[name], versions.get(name)) for name in SHARED_KEYS)
    return Secrets({name: fetch_login(client, arns[name], versions.get(name)) for name in USERS}, cookie, gossip_key)


def _get(client: SecretsManagerClient, arn: str, version: str | None) -> GetSecretValueResponseTypeDef:
    return client.get_secret_value(SecretId=arn, **{"VersionId": version} if version else {})


def fetch_key(client: SecretsManagerClient, arn: str, version: str | None = None) -> SharedKey:
    """Read a shared key, by default its current version. Raises Refusal if it is malformed."""
    answer = _get(client, arn, version)
    if not re.fullmatch(r"[A-Za-z0-9]{32}", answer["SecretString"]):
        raise Refusal(
            "the secret is not a string of 32 letters and digits", arn, "put a new value of that form into it"
        )
    return SharedKey(answer["SecretString"], answer["VersionId"])


def fetch_login(client: SecretsManagerClient, arn: str, version: str | None = None) -> Login:
    """Read a user's login, by default its current version. Raises Refusal if it is malformed."""
    return parse_login(_get(client, arn, version), arn)


def candidates(client: SecretsManagerClient, arn: str, order: Order | None, clock: Clock) -> Iterator[Login]:
    """The login in force, and then those of the last rotation, which RabbitMQ still has after an edit of the secret."""
    with suppress(Refusal):
        yield parse_login(read_current(client, arn, order, clock), arn)

    for version in filter(None, (order.version, order.kept) if order else ()):
        if value := version_value(client, arn, version):
            yield parse_login(value, arn)


def parse_login(answer: GetSecretValueResponseTypeDef, arn: str) -> Login:
    """The login in a secret's value. Raises Refusal if it is malformed."""
    try:
        document = json.loads(answer["SecretString"])
        login = Login(document["username"], document["password"], answer["VersionId"])
    except (ValueError, KeyError, TypeError):
        login = Login("", "", "")
    if not (isinstance(login.username, str) and login.username and isinstance(login.password, str) and login.password):
        raise Refusal(
            'the secret is not JSON of the form {"username": ..., "password": ...}',
            arn,
            "put a new value of that form into it",
        )
    return login


def store(paths: Paths, users: Mapping[str, Login]) -> None:
    """Keep the logins for the node agent and for operators on this host. Root only."""
    directory(paths.secrets, mode=0o700)
    for name, login in users.items():
        document = {"username": login.username, "password": login.password, "version": login.version}
        write(paths.secrets / f"{name}.json", json.dumps(document) + "\n", mode=0o600)


def store_version(paths: Paths, name: str, version: str) -> None:
    """Record which version of a shared key this host uses."""
    directory(paths.secrets, mode=0o700)
    write(paths.secrets / f"{name}.json", json.dumps({"version": version}) + "\n", mode=0o600)


def versions(paths: Paths) -> dict[str, str]:
    """The version of each secret that this host uses, by name. Empty before the first boot."""
    found = ((name, paths.secrets / f"{name}.json") for name in (*USERS, *SHARED_KEYS))
    return {name: json.loads(file.read_text())["version"] for name, file in found if file.exists()}


def stored(paths: Paths, name: str) -> Login:
    """The login that this host has stored. Raises NotStored before the first boot."""
    try:
        return Login(**json.loads((paths.secrets / f"{name}.json").read_text()))
    except FileNotFoundError as error:
        raise NotStored(f"no boot has stored the login {name} yet") from error
