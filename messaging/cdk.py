"""The tables of this library, for an application's own CDK stack: with permissions for each purpose, and alarms.

    tables = MessagingTables(self, "Messaging", name="orders", virtual_host="orders", topic=on_call)
    tables.grant_consume(task_role)
    tables.grant_relay(task_role)

Only this module and `table_key.py` need aws-cdk-lib: install the library's extra `cdk`.
"""

from collections.abc import Sequence

import aws_cdk as cdk
from aws_cdk import aws_cloudwatch as cloudwatch
from aws_cdk import aws_cloudwatch_actions as actions
from aws_cdk import aws_dynamodb as dynamodb
from aws_cdk import aws_iam as iam
from aws_cdk import aws_kms as kms
from aws_cdk import aws_sns as sns
from constructs import Construct

from messaging import metrics
from messaging.ownership import VIRTUAL_HOST_VARIABLE
from messaging.schema import EXPIRES_AT, INBOX_KEY, OUTBOX_PARTITION_KEY, OUTBOX_SORT_KEY
from messaging.settings import PREFIX
from messaging.table_key import create_key, grant_key

RUNBOOK = "docs/runbook.md"
"""Of the project that this library is part of. It has a section for each alarm."""

OLDEST_SECONDS = 300
"""While a relay works and the broker accepts messages, an event waits for 10 s at most; when it dies, for 50."""


STALLED_SECONDS = 900
"""Above what a handler may take, below the 30 minutes after which the broker gives a delivery to somebody else."""


class MessagingTables(Construct):
    """Tables for inbox, outbox and versioned records, and four alarms.

    `name`: the application's name. The names of the alarms begin with it.
    `virtual_host`: the one that the events are for. A producer without a broker login needs it in `environment`.
    `keep`: only stored as `.keep`, for you to pass to the inbox. It does not change the tables.
    `topic`: gets the alarms.
    `key`: encrypts the tables. Default: a new one, so that a policy such as ReadOnlyAccess cannot read them. Either is
    stored as `.key`.
    `roles`: the ARNs of further roles or users that may use the new key, with wildcards if you like. They still need
    permissions for the tables.
    `stream`: turns on a stream of the outbox table. A reader of it can wake the relays.
    """

    def __init__(
        self,
        scope: Construct,
        id: str,
        *,
        name: str,
        virtual_host: str | None = None,
        keep: cdk.Duration | None = None,
        topic: sns.ITopic | None = None,
        key: kms.IKey | None = None,
        roles: Sequence[str] = (),
        stream: dynamodb.StreamViewType | None = None,
        removal_policy: cdk.RemovalPolicy = cdk.RemovalPolicy.RETAIN,
    ) -> None:
        super().__init__(scope, id)
        self.keep = keep or cdk.Duration.days(14)
        self._virtual_host = virtual_host
        if key and roles:
            raise ValueError("roles: it applies only to the construct's own key; allow them kms:Decrypt on yours")
        self.key = key or create_key(self, name=name, roles=roles, removal_policy=removal_policy)
        self._has_own_key = key is None
        self._removal_policy = removal_policy
        self.inbox = self._table("Inbox", INBOX_KEY, expires=True)
        # Events never expire. Sequence numbers of idle keys do, and the records of relays that have ended.
        self.outbox = self._table("Outbox", OUTBOX_PARTITION_KEY, OUTBOX_SORT_KEY, expires=True, stream=stream)
        self.records = self._table("Records", "id")
        add_alarms(self, name=name, outbox=self.outbox.table_name, topic=topic)

    @property
    def environment(self) -> dict[str, str]:
        """Environment variables that tell a `messaging.Service` the names of its tables, and a producer whose it is."""
        tables = {"INBOX": self.inbox, "OUTBOX": self.outbox}
        variables = {f"{PREFIX}{name}_TABLE": table.table_name for name, table in tables.items()}
        if self._virtual_host:
            variables[VIRTUAL_HOST_VARIABLE] = self._virtual_host
        return variables

    def grant_produce(self, grantee: iam.IGrantable) -> None:
        """Commit events together with business data, outside of a consumer."""
        self._grant(grantee, self.outbox, "GetItem", "PutItem")
        if not self._virtual_host:
            cdk.Annotations.of(self).add_warning_v2(
                "messaging:producerWithoutVirtualHost",
                "The outbox refuses a producer that knows no virtual host. Pass `virtual_host=` to MessagingTables, "
                "and give the producer its `environment` (messaging/README.md#table-ownership).",
            )

    def grant_consume(self, grantee: iam.IGrantable) -> None:
        """Process messages with the inbox, and write the events that follow from them."""
        self._grant(grantee, self.inbox, "GetItem", "PutItem")
        self._grant(grantee, self.outbox, "GetItem", "PutItem")
        grant_metrics(grantee)

    def grant_relay(self, grantee: iam.IGrantable) -> None:
        """Publish the events of the outbox, share the work with other relays, park what cannot be routed."""
        self._grant_moves(grantee)
        grant_metrics(grantee)

    def grant_keep_records(self, grantee: iam.IGrantable) -> None:
        """Process messages with versioned records."""
        self._grant(grantee, self.records, "GetItem", "PutItem")
        grant_metrics(grantee)

    def grant_repair(self, grantee: iam.IGrantable) -> None:
        """List parked events, release them, and hand the tables over: `python -m messaging`."""
        self._grant_moves(grantee)
        self._grant(grantee, self.inbox, "GetItem", "PutItem")

    def _grant_moves(self, grantee: iam.IGrantable) -> None:
        moves = ("GetItem", "Query", "PutItem", "DeleteItem", "BatchWriteItem", "ConditionCheckItem")
        self._grant(grantee, self.outbox, *moves)

    def _grant(self, grantee: iam.IGrantable, table: dynamodb.Table, *calls: str) -> None:
        table.grant(grantee, *(f"dynamodb:{call}" for call in calls))
        if self._has_own_key:
            grant_key(self.key, grantee)
        else:
            self.key.grant_encrypt_decrypt(grantee)

    def _table(
        self,
        id: str,
        partition_key: str,
        sort_key: str | None = None,
        *,
        expires: bool = False,
        stream: dynamodb.StreamViewType | None = None,
    ) -> dynamodb.Table:
        def attribute(name: str) -> dynamodb.Attribute:
            return dynamodb.Attribute(name=name, type=dynamodb.AttributeType.STRING)

        return dynamodb.Table(
            self,
            id,
            partition_key=attribute(partition_key),
            sort_key=attribute(sort_key) if sort_key else None,
            billing_mode=dynamodb.BillingMode.PAY_PER_REQUEST,
            encryption=dynamodb.TableEncryption.CUSTOMER_MANAGED,
            encryption_key=self.key,
            point_in_time_recovery_specification=dynamodb.PointInTimeRecoverySpecification(
                point_in_time_recovery_enabled=True
            ),
            stream=stream,
            time_to_live_attribute=EXPIRES_AT if expires else None,
            deletion_protection=self._removal_policy is cdk.RemovalPolicy.RETAIN,
            removal_policy=self._removal_policy,
        )


def add_alarms(scope: Construct, *, name: str, outbox: str, topic: sns.ITopic | None = None) -> None:
    """The four alarms of an outbox. `MessagingTables` has them already; this is for an outbox in PostgreSQL.

    `name`: of the application; the alarms' names begin with it. `outbox`: the name of the outbox. `topic`: gets them.
    """

    def add(
        section: str,
        metric: str,
        summary: str,
        *,
        missing_data: cloudwatch.TreatMissingData,
        statistic: str = "Maximum",
        above: int = 0,
        minutes: int = 1,
    ) -> None:
        """`section`: of the runbook."""
        alarm = cloudwatch.Metric(
            namespace=metrics.NAMESPACE,
            metric_name=metric,
            dimensions_map={metrics.OUTBOX: outbox},
            statistic=statistic,
            period=cdk.Duration.minutes(1),
        ).create_alarm(
            scope,
            f"{metric}Alarm",
            alarm_name=f"{name}-{section}",
            alarm_description=f"{summary} See {RUNBOOK}#{section}",
            threshold=above,
            comparison_operator=cloudwatch.ComparisonOperator.GREATER_THAN_THRESHOLD,
            evaluation_periods=minutes,
            treat_missing_data=missing_data,
        )
        if topic:
            notify = actions.SnsAction(topic)
            alarm.add_alarm_action(notify)
            alarm.add_ok_action(notify)

    add(
        "parked-events",
        metrics.PARKED,
        "An unroutable event is parked. It and later events with its key need a manual release.",
        # An event stays parked when its relay stops.
        missing_data=cloudwatch.TreatMissingData.IGNORE,
    )
    add(
        "oldest-event",
        metrics.OLDEST,
        f"The oldest outbox event is more than {OLDEST_SECONDS} seconds old, or no relay is running.",
        above=OLDEST_SECONDS,
        minutes=5,
        # Relays report every minute. Without data there is no relay.
        missing_data=cloudwatch.TreatMissingData.BREACHING,
    )
    add(
        "stalled-consumer",
        metrics.STALLED,
        f"A consumer has been disconnected or stuck on one message for {STALLED_SECONDS // 60} minutes.",
        above=STALLED_SECONDS,
        missing_data=cloudwatch.TreatMissingData.NOT_BREACHING,
    )
    add(
        "dead-letters",
        metrics.DEAD_LETTERED,
        "A consumer dead-lettered a message.",
        statistic="Sum",
        missing_data=cloudwatch.TreatMissingData.NOT_BREACHING,
    )


def grant_metrics(grantee: iam.IGrantable) -> None:
    """Send the metrics that the alarms watch."""
    iam.Grant.add_to_principal(
        grantee=grantee,
        actions=["cloudwatch:PutMetricData"],
        resource_arns=["*"],  # the action has no resources; the condition limits it
        conditions={"StringEquals": {"cloudwatch:namespace": metrics.NAMESPACE}},
    )
