"""The stack of tables for messaging: off unless asked for. messaging/tests/test_cdk.py has the tables by themselves."""

import json
from pathlib import Path

import aws_cdk as cdk
import pytest
from aws_cdk import aws_sns as sns

from messaging import metrics
from messaging.schema import MINIMUM_KEEP
from rabbitmq_ec2 import snapshots
from rabbitmq_ec2.settings.environment import Environment, Messaging
from rabbitmq_ec2.stacks.messaging import MessagingStack
from tests.synth.synthesis import PROJECT, Synthesis, load
from tests.synth.test_observability import anchors
from tests.synth.test_snapshots import SNAPSHOTS

ACCOUNT = "111122223333"
ROLE = f"arn:aws:iam::{ACCOUNT}:role/billing-*"
TABLE, ALARM = "AWS::DynamoDB::Table", "AWS::CloudWatch::Alarm"


@pytest.fixture(scope="module")
def environment() -> Environment:
    """One where everything is on that can be."""
    return load("production").model_copy(update={"messaging": Messaging(roles=(ROLE,))})


@pytest.fixture(scope="module")
def with_messaging(environment: Environment, tmp_path_factory: pytest.TempPathFactory) -> Synthesis:
    """The stack without those of the cluster, of which it uses the topic only."""
    directory = Path(tmp_path_factory.mktemp("messaging"))
    app = cdk.App(outdir=str(directory), analytics_reporting=False, builtin_cloud_formation_validation=False)
    topic = sns.Topic.from_topic_arn(cdk.Stack(app, "Elsewhere"), "Topic", f"arn:aws:sns:eu-west-1:{ACCOUNT}:on-call")
    MessagingStack(app, environment=environment, topic=topic)
    app.synth()
    template = json.loads((directory / f"{environment.stack_name('messaging')}.template.json").read_text())
    return Synthesis(environment, directory, {"messaging": template})


def test_no_environment_has_the_tables_unless_it_asks(synthesis: Synthesis) -> None:
    assert synthesis.environment.messaging is None
    assert "messaging" not in synthesis.templates


def test_templates_match_the_snapshot(with_messaging: Synthesis) -> None:
    snapshots.assert_matches(with_messaging.templates, SNAPSHOTS / "messaging")


def test_the_tables_are_on_demand_encrypted_recoverable_retained_and_guarded(with_messaging: Synthesis) -> None:
    tables = with_messaging.resources(TABLE, "messaging")
    assert set(tables) == {"Inbox", "Outbox", "Records"}
    key = {"Fn::GetAtt": ["Key", "Arn"]}
    assert with_messaging.resources("AWS::KMS::Key", "messaging")["Key"]["DeletionPolicy"] == "Retain"
    for table in tables.values():
        properties = table["Properties"]
        assert properties["BillingMode"] == "PAY_PER_REQUEST"
        assert properties["SSESpecification"] == {"SSEEnabled": True, "SSEType": "KMS", "KMSMasterKeyId": key}
        assert properties["PointInTimeRecoverySpecification"] == {"PointInTimeRecoveryEnabled": True}
        assert properties["DeletionProtectionEnabled"] is True
        assert table["DeletionPolicy"] == table["UpdateReplacePolicy"] == "Retain"


def test_inboxes_are_told_how_long_to_remember(with_messaging: Synthesis, environment: Environment) -> None:
    assert with_messaging.parameters()["inbox-keep-days"] == "14"
    assert Messaging(roles=(), longest_delay_days=7, replay_days=1).keep_days == MINIMUM_KEEP.days
    names = with_messaging.parameters().keys()
    assert {"inbox-table", "outbox-table", "records-table"} <= names


def test_parked_events_old_events_stalled_consumers_and_dead_letters_are_alarmed(with_messaging: Synthesis) -> None:
    sections = anchors((PROJECT / "docs" / "runbook.md").read_text())
    alarms = {alarm["MetricName"]: alarm for alarm in with_messaging.properties(ALARM, "messaging")}
    rules = {name: (alarm["Threshold"], alarm["TreatMissingData"]) for name, alarm in alarms.items()}
    assert rules == {
        metrics.PARKED: (0, "ignore"),
        metrics.OLDEST: (300, "breaching"),
        metrics.STALLED: (900, "notBreaching"),
        metrics.DEAD_LETTERED: (0, "notBreaching"),
    }
    for alarm in alarms.values():
        assert alarm["Namespace"] == metrics.NAMESPACE
        assert alarm["Dimensions"] == [{"Name": metrics.OUTBOX, "Value": {"Ref": "Outbox"}}]
        assert alarm["AlarmActions"] == alarm["OKActions"] != []
        assert alarm["AlarmDescription"].rpartition("#")[2] in sections
