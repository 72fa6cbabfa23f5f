"""Tables for messages that take effect once, beside the cluster, for environments that ask for them.

The tables themselves, their alarms and who may do what: messaging/cdk.py.
"""

from aws_cdk import Duration
from aws_cdk import aws_kms as kms
from aws_cdk import aws_sns as sns
from constructs import Construct

from messaging.cdk import MessagingTables
from rabbitmq_ec2.constructs.deployment_refusals import annotate_refusals
from rabbitmq_ec2.constructs.environment_scope import pin
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.stacks.deployment import DeploymentStack


class MessagingStack(DeploymentStack):
    """One set of tables. Publishes their names and how long an inbox must remember a message."""

    def __init__(self, scope: Construct, *, environment: Environment, topic: sns.ITopic) -> None:
        super().__init__(
            scope, environment=environment, kind="messaging", description="RabbitMQ: inbox, outbox, versioned records"
        )
        settings = environment.messaging
        assert settings, "composed only where the environment asks for it"
        annotate_refusals(self, environment)  # also if this stack is deployed alone

        keep = Duration.days(settings.keep_days)
        self.tables = tables = MessagingTables(
            self,
            "Tables",
            name=environment.cluster_name,
            keep=keep,
            topic=topic,
            roles=settings.roles or (),
            removal_policy=self.protected_retention,
        )
        for kind, table in (("inbox", tables.inbox), ("outbox", tables.outbox), ("records", tables.records)):
            pin(table, kind.capitalize())
            self.publish(f"{kind}-table", table.table_name, f"DynamoDB table: {kind} (messaging/README.md)")
        assert isinstance(tables.key, kms.Key), "the construct has created it"
        pin(tables.key, "Key")
        self.publish("messaging-key-arn", tables.key.key_arn, "KMS key that a role needs to use the messaging tables")
        self.publish("inbox-keep-days", str(settings.keep_days), "Days for which inboxes must remember a message")
