"""A security group that warns at synthesis when it gets more inbound rules than AWS allows by default."""

from typing import Any

import aws_cdk as cdk
from aws_cdk import aws_ec2 as ec2
from constructs import Construct

from rabbitmq_ec2.settings.rules.protocols import RULES_PER_GROUP

WARNING = (
    f"This load balancer's security group has more than {RULES_PER_GROUP} inbound rules, which is the default quota, "
    "so a deployment would fail. Each client security group takes one rule for each protocol. Give the clients one "
    "shared security group, or allow their network in `allowed_cidrs` and pass only their roles to grant_connect. "
    "If you have raised the VPC quota of rules per security group, acknowledge this warning."
)


class CountedSecurityGroup(ec2.SecurityGroup):
    """Counts the rules from all stacks of the app, because `connections` puts a client's rule into its own stack."""

    def __init__(self, scope: Construct, id: str, **props: Any) -> None:
        self._rules: set[tuple[str, str]] = set()
        super().__init__(scope, id, **props)

    def add_ingress_rule(
        self, peer: ec2.IPeer, connection: ec2.Port, description: str | None = None, remote_rule: bool | None = None
    ) -> None:
        """Called by the CDK for every inbound rule."""
        super().add_ingress_rule(peer, connection, description, remote_rule)
        self._rules.add((peer.unique_id, connection.to_string()))
        if len(self._rules) > RULES_PER_GROUP:
            cdk.Annotations.of(self).add_warning_v2("rabbitmq-ec2:security_group_rules", WARNING)
