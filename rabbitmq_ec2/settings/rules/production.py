"""What production may not do without. Each rule says nothing about any other tier."""

import ipaddress
from collections.abc import Iterator

from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.findings import Violation
from rabbitmq_ec2.settings.instance_types import is_burstable

_WORLD_OPEN_PREFIX = 8  # a half or a quarter of the internet counts as the internet


def amqp_is_never_plain(environment: Environment) -> Iterator[Violation]:
    """Plain off: a way that is open is used."""
    if environment.tier == "production" and environment.access.amqp.plain:
        yield Violation(
            ("access", "amqp", "plain"),
            "production: the plain listener lets clients send passwords unencrypted",
            "Set plain: false; clients use amqps and port 5671.",
        )


def amqp_is_not_world_open(environment: Environment) -> Iterator[Violation]:
    """No network as wide as the internet."""
    if environment.tier != "production":
        return
    for index, cidr in enumerate(environment.access.amqp.allowed_cidrs):
        if ipaddress.IPv4Network(cidr).prefixlen < _WORLD_OPEN_PREFIX:
            yield Violation(
                ("access", "amqp", "allowed_cidrs", index),
                "production: this is the internet, or a large part of it",
                "List the applications' CIDRs.",
            )


def management_is_encrypted(environment: Environment) -> Iterator[Violation]:
    """HTTPS for the management UI and API."""
    if environment.tier == "production" and environment.access.management.plain:
        yield Violation(
            ("access", "management", "plain"),
            "production: administrators' passwords would cross the network unencrypted",
            "Remove it. Without a certificate_arn, the certificate is from the cluster's CA.",
        )


def data_is_backed_up(environment: Environment) -> Iterator[Violation]:
    """Backups on."""
    storage = environment.ebs or environment.efs
    if environment.tier == "production" and storage and not storage.backups:
        yield Violation(
            (environment.storage_kind, "backups"),
            "production: deleted or corrupted data could not be restored",
            "Set backups: true.",
        )


def stacks_are_protected(environment: Environment) -> Iterator[Violation]:
    """Termination protection on."""
    if environment.tier == "production" and not environment.protection.termination:
        yield Violation(
            ("protection", "termination"),
            "production: one mistaken command would delete the cluster",
            "Set termination: true.",
        )


def data_is_retained(environment: Environment) -> Iterator[Violation]:
    """Data outlives its stack."""
    if environment.tier == "production" and not environment.protection.retain_data:
        yield Violation(
            ("protection", "retain_data"),
            "production: deleting the storage stack would delete all messages",
            "Set retain_data: true.",
        )


def somebody_hears_alarms(environment: Environment) -> Iterator[Violation]:
    """At least one recipient, or an existing topic."""
    if environment.tier == "production" and not environment.alarms.recipients and not environment.alarms.topic_arn:
        yield Violation(
            ("alarms", "recipients"),
            "production: alarms would notify nobody",
            "Add at least one on-call email address, or set alarms.topic_arn.",
        )


def delays_are_certain(environment: Environment) -> Iterator[Violation]:
    """No node without the delayed-message plugin."""
    plugin = environment.versions.delayed_plugin
    if environment.tier == "production" and plugin and not plugin.required:
        yield Violation(
            ("versions", "delayed_plugin", "required"),
            "production: a node that boots without the plugin refuses delayed exchanges, and retries built on them "
            "are lost",
            "Set required: true.",
        )


def nodes_have_steady_capacity(environment: Environment) -> Iterator[Violation]:
    """No instance on credits."""
    if environment.tier == "production" and is_burstable(environment.instance.type):
        yield Violation(
            ("instance", "type"),
            "production: a burstable type slows down sharply when its CPU or network credits run out",
            "Use an m, c or r family, such as m7i.large.",
        )


PRODUCTION_RULES = (
    amqp_is_never_plain,
    amqp_is_not_world_open,
    management_is_encrypted,
    data_is_backed_up,
    stacks_are_protected,
    data_is_retained,
    somebody_hears_alarms,
    delays_are_certain,
    nodes_have_steady_capacity,
)
