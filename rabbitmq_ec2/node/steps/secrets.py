"""Passwords, cookie, gossip key and authority: from Secrets Manager into memory and root-only files."""

from __future__ import annotations

from rabbitmq_ec2.cluster.rotation import SHARED_KEYS, Orders
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.steps.attempt import Attempt


def secrets(boot: Attempt) -> None:
    """Raises Refusal if a secret is not of the form that it must have."""
    host = boot.host
    client, arns, orders = host.aws.secretsmanager, host.instance.secrets, Orders(host.table, host.clock)
    versions = {}
    for name, order in orders.read().items():
        if order.current_at or name not in SHARED_KEYS:
            versions[name] = orders.current_value(client, name, arns[name])["VersionId"]
        else:  # mid-rotation, the other nodes may already use a key that is not current yet
            versions[name] = order.version
    boot.secrets = logins.fetch(client, arns, versions)
    boot.certificates = host.certificates()
    logins.store(host.paths, boot.secrets.users)
