"""Application users' secrets: their names, content and rotation."""

from __future__ import annotations

import json
import uuid
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from rabbitmq_ec2.cluster.applied_objects import Ledger
from rabbitmq_ec2.cluster.authority import PUBLISHED
from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.cluster.clock import Clock
from rabbitmq_ec2.cluster.declarations import REQUEST
from rabbitmq_ec2.cluster.node_table import Item, Table
from rabbitmq_ec2.cluster.protocols import STREAM
from rabbitmq_ec2.cluster.rotation import Order, Orders, Rotation, new_password, other_name, version_value

if TYPE_CHECKING:
    from mypy_boto3_secretsmanager.client import SecretsManagerClient
    from mypy_boto3_secretsmanager.type_defs import GetSecretValueResponseTypeDef

CA_CERTIFICATE = "ca_certificate"

DERIVED = ("uri", "stream_uri", "mqtt_username")
"""Keys that `secret_string` computes from the others."""


def secret_name(cluster: str, user: str) -> str:
    """The last part is fixed because a partial ARN is ambiguous if it ends like `-worker`: a hyphen and 6 letters."""
    return f"{cluster}/users/{user}/credentials"


def secret_string(fields: Item, table: Table) -> str:
    """`fields` with up-to-date `DERIVED` keys, and the current CA certificate if they have that key."""
    login = f"{quoted(fields['username'])}:{quoted(fields['password'])}"

    def uri(scheme: str, port: int) -> str:
        return f"{scheme}://{login}@{fields['host']}:{port}/{quoted(fields['vhost'])}"

    value = {**fields, "uri": uri("amqps" if fields["tls"] else "amqp", fields["port"])}
    if "stream_port" in fields:
        value["stream_uri"] = uri((STREAM.tls if fields["tls"] else STREAM.plain).scheme, fields["stream_port"])
    if "mqtt_port" in fields:  # MQTT has no field for a virtual host
        value["mqtt_username"] = f"{fields['vhost']}:{fields['username']}"
    if CA_CERTIFICATE in fields and (published := table.get(PUBLISHED)):
        value[CA_CERTIFICATE] = published["pem"]
    return json.dumps(value)


def comparable(value: Mapping[str, Any]) -> dict[str, Any]:
    """Without what `secret_string` fills in. Each node publishes its own, equivalent copy of the CA certificate."""
    return {key: "" if key == CA_CERTIFICATE else item for key, item in value.items() if key not in DERIVED}


class UserOrders(Orders):
    """Application users' orders. Their item is separate: it is large, and older agents would fail on unknown names."""

    item = "secrets/users"

    def read(self) -> dict[str, Order]:
        return {bytes.fromhex(key[1:]).decode(): order for key, order in super().read().items()}

    def forget(self, user: str) -> None:
        """Drop a removed user's order."""
        self._table.remove(self.item, self._attribute(user))

    def _attribute(self, name: str) -> str:
        return f"u{name.encode().hex()}"

    def _write(self, name: str, order: Order, condition: str, values: dict[str, str]) -> bool:
        written = super()._write(name, order, condition, values)
        # Any change to the request wakes the agent.
        self._table.try_update(REQUEST, put={"rotation": str(uuid.uuid4())}, condition="attribute_exists(#id)")
        return written


class UserRotation(Rotation):
    """Alternates an application user's two names. The agent's part is in `node/reconcile/users.py`."""

    def __init__(self, client: SecretsManagerClient, table: Table, clock: Clock, *, name: str, secret_id: str) -> None:
        super().__init__(client, UserOrders(table, clock), table, name=name, secret_id=secret_id)
        self._clock = clock

    def missing(self, version: str, nodes: Sequence[str]) -> str | None:
        self._require_order(version)
        ledger = Ledger.read(self._table)
        if version in ledger.pending_versions:
            return None
        return ledger.problem_of(self.name) or "not yet applied"

    def _may_replace(self, version: str, current: GetSecretValueResponseTypeDef) -> bool:
        """False if a deployment has rewritten the secret since this rotation copied its fields.

        Finishing would then bring back old fields, such as the previous virtual host. Even with the same fields, the
        agents would take the deployment's version for the current one, because it is newer.
        """
        pending = self._stored(version)
        if pending["CreatedDate"] < current["CreatedDate"]:
            return False

        fields = json.loads(pending["SecretString"])
        expected = json.loads(self._next(current["SecretString"], fields["password"]))
        return comparable(fields) == comparable(expected)

    def _stored(self, version: str) -> GetSecretValueResponseTypeDef:
        for pause in (1, 2, 4, 8, 16):  # a stale read misses a new version
            if found := version_value(self._client, self._id, version):
                return found
            self._clock.sleep(pause)
        return self._client.get_secret_value(SecretId=self._id, VersionId=version)

    def _next(self, current: str, password: str = "") -> str:
        fields = json.loads(current)
        login = {"username": other_name(self.name, fields["username"]), "password": password or new_password()}
        return secret_string({**fields, **login}, self._table)

    def _is_next(self, pending: str, current: str) -> bool:
        return pending == self._next(current, json.loads(pending)["password"])
