"""An emulated AWS in which an environment's preflight finds nothing, until a test plants a fault."""

from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
import trustme

from rabbitmq_ec2.operations.clients.aws import Aws
from rabbitmq_ec2.operations.clients.cdk import BOOTSTRAP_PARAMETER, BOOTSTRAP_QUALIFIER
from rabbitmq_ec2.operations.preflight.run import SUBJECTS, Report, preflight
from rabbitmq_ec2.settings.environment import EMULATED_ACCOUNT, Environment
from tests.unit.lab.emulated_aws import REGION, EmulatedAws
from tests.unit.settings.environment_files import load

IMAGE = "ami-087fc0fcee2c7570a"
BUCKET = f"cdk-{BOOTSTRAP_QUALIFIER}-assets-{EMULATED_ACCOUNT}-{REGION}"


class World:
    """Production, moved into the emulated AWS, whose artifacts are the host image's own."""

    def __init__(self, aws: EmulatedAws, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.aws, self.monkeypatch = aws, monkeypatch
        self._directory = directory
        self.changes: dict[str, Any] = {
            "account": EMULATED_ACCOUNT,
            "aws_endpoint": f"http://localhost:{aws.port}",
            "instance.type": "m7i.large",
            "instance.ami": IMAGE,
            "versions": {
                "rabbitmq": {"version": "4.2.9", "source": "distribution"},
                "erlang": {"version": "27.3.4.2", "source": "distribution"},
                "delayed_plugin": {"version": "4.2.0", "source": "distribution"},
                "consul": {"version": "1.22.7", "source": "distribution"},
            },
            "virtual_host_limits.max_bytes": None,  # needs RabbitMQ 4.3
            "access.amqp.certificate_arn": self.certificate("amqp.rabbitmq-production.internal.example.com"),
            "access.management.certificate_arn": self.certificate("*.rabbitmq-production.internal.example.com"),
        }
        aws.ssm.put_parameter(Name=BOOTSTRAP_PARAMETER, Value="30", Type="String")
        aws.s3.create_bucket(Bucket=BUCKET, CreateBucketConfiguration={"LocationConstraint": REGION})

    def certificate(self, name: str, days: int = 365, key: trustme.KeyType = trustme.KeyType.ECDSA) -> str:
        """An imported certificate that lasts so long."""
        made = trustme.CA().issue_cert(name, not_after=datetime.now(UTC) + timedelta(days=days), key_type=key)
        arn: str = self.aws.acm.import_certificate(
            Certificate=made.cert_chain_pems[0].bytes(), PrivateKey=made.private_key_pem.bytes()
        )["CertificateArn"]
        return arn

    def environment(self, changes: Mapping[str, Any]) -> Environment:
        """The environment with these changes to its file."""
        return load(self._directory, "production", {**self.changes, **changes})

    def report(self, changes: Mapping[str, Any], *subjects: str) -> Report:
        """What a preflight says about these subjects, or about all."""
        environment = self.environment(changes)
        asked = [subject for subject in SUBJECTS if not subjects or subject.name in subjects]
        return preflight(environment, clients(self.aws.port, environment), asked)


_made: dict[int, Aws] = {}


def clients(port: int, environment: Environment) -> Aws:
    """One set for all tests: boto3 reads megabytes of JSON to make it."""
    if port not in _made:
        _made[port] = Aws(environment)
    return _made[port]
