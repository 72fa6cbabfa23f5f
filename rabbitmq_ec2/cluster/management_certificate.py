"""The management load balancer's certificate from the cluster's CA, and its way there.

The nodes sign it and store it in a secret, because a Lambda function has no `openssl`. A function imports it into ACM,
because nodes in isolated subnets cannot reach ACM.
"""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass, field
from datetime import datetime, timedelta

from rabbitmq_ec2.cluster.clock import parse_stamp

PARAMETER = "management-certificate-arn"
"""The SSM parameter that exists only while the load balancer has such a certificate."""


@dataclass(frozen=True)
class ManagementCertificate:
    """The secret's value. `certificate`, `chain` and `key` are PEM, and `signer` is a version of the CA's secret."""

    names: list[str]
    signer: str
    issued: str
    certificate: str
    chain: str
    key: str = field(repr=False)

    @classmethod
    def parse(cls, text: str) -> ManagementCertificate | None:
        """None for any other text, such as the random value with which the secret is created."""
        try:
            return cls(**json.loads(text))
        except (ValueError, TypeError):
            return None

    def as_text(self) -> str:
        """What `parse` reads."""
        return json.dumps(asdict(self))

    def age(self, now: datetime) -> timedelta:
        """The time since it was issued."""
        return now - parse_stamp(self.issued)


def secret_name(cluster: str) -> str:
    """The name of the secret that holds it."""
    return f"{cluster}/management-certificate"
