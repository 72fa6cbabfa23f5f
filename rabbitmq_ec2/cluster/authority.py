"""The cluster's private certificate authority (CA).

Each node derives the CA key from one secret in Secrets Manager. Nodes that boot in parallel therefore need no
coordination, and a replacement signs its own certificates.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import TYPE_CHECKING, Any

from rabbitmq_ec2.cluster.errors import Refusal
from rabbitmq_ec2.cluster.rotation import PROPAGATION, staged_value

if TYPE_CHECKING:
    from mypy_boto3_secretsmanager.client import SecretsManagerClient

SHORTEST_SECRET = 32

TRUSTED_FIRST = timedelta(days=1)
"""How long the old key still signs after the secret changes, so that every node trusts the new one first."""

EXPIRES_AFTER = timedelta(days=2)
"""How long the old key stays trusted. By then each node has had 24 hourly attempts to switch to the new one."""

PUBLISHED = "authority"
"""The item of the node table whose attribute `pem` holds the trusted CA certificates."""

_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
"""The order of the curve P-256 (FIPS 186-4, D.1.2.3)."""


@dataclass(frozen=True)
class Key:
    """One version of the CA secret. `version` also names the CA in its certificates."""

    version: str
    secret: str = field(repr=False)

    def der(self) -> bytes:
        """The private key (RFC 5915). It is derived from twice as many bits as it has, to avoid modulo bias."""
        number = int.from_bytes(hashlib.sha512(self.secret.encode()).digest(), "big") % (_ORDER - 1) + 1
        # SEQUENCE: INTEGER 1, OCTET STRING (the number), [0] OID prime256v1
        return bytes.fromhex("30310201010420") + number.to_bytes(32, "big") + bytes.fromhex("a00a06082a8648ce3d030107")


@dataclass(frozen=True)
class Authority:
    """The key that signs node certificates now, and the keys that nodes trust."""

    signer: Key
    trusted: Sequence[Key]
    """The current key, then the replaced one until it expires."""
    is_settled: bool = True
    """False just after a change, when a stale read may have hidden the key that the other nodes use."""


def fetch(client: SecretsManagerClient, arn: str, now: datetime) -> Authority:
    """The authority as of `now`. Raises Refusal, naming the secret but not its content, if it is too short."""
    answer = client.get_secret_value(SecretId=arn)
    current = _key(answer, arn)
    age, replaced = now - answer["CreatedDate"], staged_value(client, arn, "AWSPREVIOUS")
    # AWSPREVIOUS is the newer version if a replacement was rolled back.
    if replaced is None or min(age, now - replaced["CreatedDate"]) >= EXPIRES_AFTER:
        return Authority(current, (current,), age >= PROPAGATION)
    previous = _key(replaced, arn)
    return Authority(previous if age < TRUSTED_FIRST else current, (current, previous), age >= PROPAGATION)


def _key(answer: Any, arn: str) -> Key:
    if len(answer["SecretString"]) < SHORTEST_SECRET:
        raise Refusal(
            f"the secret has fewer than {SHORTEST_SECRET} characters", arn, "store a new random value in the secret"
        )
    return Key(answer["VersionId"], answer["SecretString"])
