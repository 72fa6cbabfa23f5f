"""The `broker` section: extra plugins and rabbitmq.conf keys."""

from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field

from rabbitmq_ec2.cluster.conf_syntax import conf_value
from rabbitmq_ec2.settings.fields import AsTuple, Section, Shape, refuse


def _as_text(value: Any) -> Any:
    if isinstance(value, dict | list):
        raise refuse("rabbitmq.conf has no nested values", "Write one dotted key per value: auth_backends.1: internal.")
    return str(value).lower() if isinstance(value, bool | int | float) else value


def _writable(value: str) -> str:
    try:
        conf_value(value)
    except ValueError as error:
        raise refuse(str(error), "Write one plain line. The content of a PEM file belongs in broker.files.") from None
    return value


Plugin = Annotated[
    str, Shape(r"[a-z][a-z0-9_]{0,99}", "not a plugin name", "Copy it from `rabbitmq-plugins list`: rabbitmq_shovel.")
]
ConfKey = Annotated[
    str,
    Shape(
        r"(?=.{1,200}$)[A-Za-z0-9_-]+(\\?\.[A-Za-z0-9_-]+)*",
        "not a rabbitmq.conf key",
        "Use up to 200 letters, digits, _ and -, separated by dots: log.console.level.",
    ),
]
ConfValue = Annotated[
    str, BeforeValidator(_as_text, json_schema_input_type=str | float | bool), AfterValidator(_writable)
]
Pem = Annotated[
    str,
    Shape(
        r"([\s\S]*\n)?-----BEGIN [A-Z0-9 ]+-----\r?\n[\s\S]+\n-----END [\s\S]+",
        "not the content of a PEM file",
        "Paste the file's lines, not its path. In YAML, indent them below `KEY: |`.",
    ),
]
SecretArn = Annotated[
    str,
    Shape(
        r"arn:aws(-cn|-us-gov)?:secretsmanager:[a-z0-9-]+:\d{12}:secret:[A-Za-z0-9/_+=.@-]+",
        "not the ARN of a secret",
        "Copy it from `aws secretsmanager describe-secret`.",
    ),
]


class PluginParts(Section):
    """Optional parts of the project's plugin (RabbitMQ 4.3 and later). Turn one off if it misbehaves."""

    compatibility: bool = Field(
        default=True,
        description="Classic queue behavior on quorum queues: x-expires renewal, drop-head, exclusive consumers, "
        "global prefetch, and transactions that fail at a full queue.",
    )
    backup: bool = Field(
        default=True,
        description="The API that backs up and restores messages, which `messages`, `status --teams` and "
        "`dead-letters --user` also need. Off needs backup.messages: false.",
    )
    failover: bool | None = Field(
        default=None,
        description="Faster recovery from the loss of a node. By default on, except on an untested RabbitMQ series.",
    )
    safeguards: bool = Field(
        default=True, description="Guards against values and crashes that would stop a queue or a node."
    )
    temporary_queues: bool = Field(
        default=True,
        description="Deletes an absent node's exclusive and non-durable queues, so that they nack no publishes and "
        "their names are free.",
    )

    def off(self, *, is_tested_series: bool) -> list[str]:
        """The names of the parts that nodes turn off."""
        failover = is_tested_series if self.failover is None else self.failover
        parts = dict(self) | {"failover": failover}
        return [name for name, is_on in parts.items() if not is_on]


class Broker(Section):
    """Extra plugins and rabbitmq.conf keys. A change replaces the nodes one at a time."""

    plugins: Annotated[tuple[Plugin, ...], AsTuple] = Field(
        default=(), description="Plugins to enable besides management, Prometheus, Consul discovery and delays."
    )
    plugin_parts: PluginParts = Field(
        default_factory=PluginParts, description="Turns off optional parts of the project's own plugin."
    )
    config: dict[ConfKey, ConfValue] = Field(
        default_factory=dict,
        description="rabbitmq.conf keys and their values, which override the defaults. Secrets, and keys that the "
        "cluster depends on, are refused.",
    )
    files: dict[ConfKey, Pem] = Field(
        default_factory=dict,
        description="rabbitmq.conf keys that take a path, each with the PEM content of a public key or certificate. "
        "Nodes write the file and set the key to its path.",
    )
    secret_arns: dict[ConfKey, SecretArn] = Field(
        default_factory=dict,
        max_length=8,
        description="rabbitmq.conf keys, each with the ARN of a plaintext secret in this region that holds its value, "
        "or the file's content if the key ends in `file`. Read when an instance launches. A KMS key other than "
        "kms_key_arn needs a grant in iam.managed_policy_arns. At most 8, to fit into user data.",
    )
