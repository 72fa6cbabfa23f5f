"""Who can read the messaging tables in the emulated AWS, before and after their upgrade from release 0.13."""

import json
import subprocess

import aws_cdk as cdk
import pytest
from aws_cdk import assertions
from aws_cdk import aws_dynamodb as dynamodb
from aws_cdk import aws_iam as iam
from boto3 import Session
from botocore.exceptions import ClientError

from messaging import Database, Event, Inbox, Leases, Message, Outbox, Relay
from messaging.cdk import MessagingTables
from messaging.testing.broker import FakeBroker
from rabbitmq_ec2.constructs.template_changes import references
from rabbitmq_ec2.lab.emulator.iam.callers import ACCOUNT, instance_credentials
from tests.releases import PROJECT
from tests.unit.lab.emulated_aws import REGION

BY_HAND = f"arn:aws:iam::{ACCOUNT}:role/by-hand-*"


def released_construct():
    source = subprocess.check_output(["git", "show", "6e23a86b:messaging/cdk.py"], cwd=PROJECT)
    exec(source, names := {"__name__": "released"})
    return names["MessagingTables"]


def resources(construct, **options):
    stack = cdk.Stack(cdk.App(builtin_cloud_formation_validation=False), "Shop")
    tables = construct(stack, "Messaging", name="shop", stream=dynamodb.StreamViewType.NEW_IMAGE, **options)

    def role(name, *managed):
        policies = [iam.ManagedPolicy.from_aws_managed_policy_name(policy) for policy in managed]
        trusted = iam.ServicePrincipal("ecs-tasks.amazonaws.com")
        return iam.Role(stack, name, role_name=name, assumed_by=trusted, managed_policies=policies)

    service = role("service")
    tables.grant_consume(service)
    tables.grant_relay(service)
    tables.outbox.grant_stream_read(role("waker"))
    tables.outbox.grant_read_data(role("analyst"))
    role("by-hand-1").add_to_policy(iam.PolicyStatement(actions=["dynamodb:Scan"], resources=[tables.outbox.table_arn]))
    role("auditor", "ReadOnlyAccess")
    role("administrator", "AdministratorAccess")
    return assertions.Template.from_stack(stack).to_json()["Resources"]


@pytest.fixture(scope="module")
def released():
    return resources(released_construct())


@pytest.fixture(scope="module")
def current():
    return resources(MessagingTables, roles=[BY_HAND])


class Shop:
    def __init__(self, aws, template):
        self._aws = aws
        self.deploy(template)

    def deploy(self, template):
        self._aws.deploy("shop", template)
        created = self._aws.physical_ids("shop")
        self.tables = {
            kind: next(name for logical, name in created.items() if logical.startswith(f"Messaging{kind}"))
            for kind in ("Inbox", "Outbox", "Records")
        }

    def client(self, role, service="dynamodb"):
        keys = instance_credentials(REGION, self._aws.iam.get_role(RoleName=role)["Role"]["Arn"], role)
        session = Session(keys.access_key_id, keys.secret_access_key, keys.token, region_name=REGION)
        return session.client(service, endpoint_url=f"http://localhost:{self._aws.port}")

    def _outbox(self):
        return Outbox(Database(self.client("service")), self.tables["Outbox"], shards=1, virtual_host="shop")

    def consume(self, name):
        outbox = self._outbox()
        inbox = Inbox(outbox.database, self.tables["Inbox"], consumer="billing", outbox=outbox)
        inbox.process(Message(name, b"{}"), lambda _, work: work.emit(Event("events", "paid", name.encode())))

    def relay(self):
        outbox, broker = self._outbox(), FakeBroker(elsewhere="events")
        Relay(outbox, broker, Leases(outbox)).sweep()
        return sorted(event.body for event in broker.published)

    def reads(self, role):
        """The ways in which the role gets at the outbox's events."""
        client, streams, name = self.client(role), self.client(role, "dynamodbstreams"), self.tables["Outbox"]
        [event, *_] = [one for one in self._aws.dynamodb.scan(TableName=name)["Items"] if "body" in one]
        key = {"pk": event["pk"], "sk": event["sk"]}
        pending = {"KeyConditionExpression": "pk = :pk", "ExpressionAttributeValues": {":pk": event["pk"]}}

        def stream():
            arn = self._aws.dynamodb.describe_table(TableName=name)["Table"]["LatestStreamArn"]
            shard = self._aws.dynamodbstreams.describe_stream(StreamArn=arn)["StreamDescription"]["Shards"][0][
                "ShardId"
            ]
            start = streams.get_shard_iterator(StreamArn=arn, ShardId=shard, ShardIteratorType="TRIM_HORIZON")
            return streams.get_records(ShardIterator=start["ShardIterator"])

        ways = {
            "scan": lambda: client.scan(TableName=name),
            "query": lambda: client.query(TableName=name, **pending),
            "get": lambda: client.get_item(TableName=name, Key=key),
            "batch": lambda: client.batch_get_item(RequestItems={name: {"Keys": [key]}}),
            "transaction": lambda: client.transact_get_items(TransactItems=[{"Get": {"TableName": name, "Key": key}}]),
            "stream": stream,
        }
        return {way for way, read in ways.items() if "'body'" in answer_to(read)}


def answer_to(read):
    try:
        return str(read())
    except ClientError as error:
        assert error.response["Error"]["Code"] == "AccessDeniedException"  # noqa: PT017
        return ""


def test_an_upgrade_closes_the_outbox_to_read_only_access_and_to_nobody_else(aws, released, current):
    shop = Shop(aws, released)
    shop.consume("before")
    tables = shop.tables
    before = {
        role: shop.reads(role) for role in ("auditor", "administrator", "service", "waker", "analyst", "by-hand-1")
    }
    assert before["auditor"] == {"scan", "query", "get", "batch", "transaction", "stream"}
    assert all(before.values())

    shop.deploy(current)

    assert shop.tables == tables
    assert {role: shop.reads(role) for role in before} == before | {"auditor": set()}
    for name in ("before", "after"):
        shop.consume(name)
    assert shop.relay() == [b"after", b"before"]


def test_read_only_access_reads_no_table_of_a_new_stack_but_still_describes_them(aws, current):
    shop = Shop(aws, current)
    auditor = shop.client("auditor")

    for name in shop.tables.values():
        assert auditor.describe_table(TableName=name)["Table"]["TableName"] == name
        with pytest.raises(ClientError, match="kms:Decrypt"):
            auditor.scan(TableName=name)


def test_a_role_that_got_its_permissions_by_hand_reads_while_roles_names_it(aws, released, current):
    shop = Shop(aws, resources(MessagingTables))
    shop.consume("first")
    assert shop.reads("by-hand-1") == set()

    for template in (current, released):  # the second is a rollback
        shop.deploy(template)
        assert shop.reads("by-hand-1") == {"scan"}


def test_a_granted_role_gets_the_key_without_waiting_for_the_tables_to_change(current):
    [policy] = [one for name, one in current.items() if name.startswith("serviceMessagingKey")]

    assert sorted(current[name]["Type"] for name in set(references(policy))) == ["AWS::IAM::Role", "AWS::KMS::Key"]


def test_a_role_in_another_stack_gets_the_key_without_a_cycle():
    app = cdk.App(builtin_cloud_formation_validation=False)
    tables = MessagingTables(cdk.Stack(app, "Data"), "Messaging", name="shop")
    role = iam.Role(service := cdk.Stack(app, "Service"), "Role", assumed_by=iam.AccountRootPrincipal())
    tables.grant_relay(role)

    assert "kms:Decrypt" in json.dumps(assertions.Template.from_stack(service).to_json())
