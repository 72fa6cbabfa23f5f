"""The tables in an application's own stack, and what each purpose may do with them."""

from collections.abc import Callable
from typing import Any

import aws_cdk as cdk
import pytest
from aws_cdk import assertions
from aws_cdk import aws_dynamodb as dynamodb
from aws_cdk import aws_iam as iam
from aws_cdk import aws_kms as kms

from messaging import Outbox, Transaction
from messaging.cdk import MessagingTables, add_alarms
from messaging.settings import Settings
from messaging.tests.bench import Bench, a_message, deposit, paid

TABLE, ALARM = "AWS::DynamoDB::Table", "AWS::CloudWatch::Alarm"


def alone(use: Callable[[MessagingTables, iam.Role], None], **options: Any) -> Any:
    """The template of an application's own stack with nothing in it but the tables and a role."""
    subject = cdk.Stack(cdk.App(), "Orders")
    role = iam.Role(subject, "Role", assumed_by=iam.ServicePrincipal("ecs-tasks.amazonaws.com"))
    if options.pop("own_key", False):
        options["key"] = kms.Key(subject, "Key", enable_key_rotation=True)
    use(MessagingTables(subject, "Messaging", name="orders", **options), role)
    return assertions.Template.from_stack(subject).to_json()


def allowed(template: Any) -> dict[str, set[str]]:
    """Actions by the table they are allowed on, or "*"."""
    found: dict[str, set[str]] = {}
    for resource in template["Resources"].values():
        if resource["Type"] == "AWS::IAM::Policy":
            for statement in resource["Properties"]["PolicyDocument"]["Statement"]:
                targets = statement["Resource"]
                # CDK names a table's indexes beside it, as nothing when there are none.
                target = targets[0] if isinstance(targets, list) else targets
                name = target if isinstance(target, str) else target["Fn::GetAtt"][0]
                kind = next((kind for kind in ("Inbox", "Outbox", "Records", "Key") if kind in name), name)
                actions = statement["Action"]
                found.setdefault(kind, set()).update([actions] if isinstance(actions, str) else actions)
    return found


def test_the_construct_needs_nothing_but_a_stack() -> None:
    template = alone(lambda tables, role: None)
    assert sorted(r["Type"] for r in template["Resources"].values() if r["Type"] != "AWS::IAM::Role") == sorted(
        [TABLE] * 3 + [ALARM] * 4 + ["AWS::KMS::Key"]
    )
    assert all("AlarmActions" not in r["Properties"] for r in template["Resources"].values())


def test_an_outbox_in_postgresql_can_have_the_same_alarms() -> None:
    def alarms(template: Any) -> list[Any]:
        found = [r["Properties"] for r in template["Resources"].values() if r["Type"] == ALARM]
        return sorted(found, key=lambda alarm: str(alarm["AlarmName"]))

    subject = cdk.Stack(cdk.App(), "Billing")
    add_alarms(subject, name="orders", outbox="billing")
    found = alarms(assertions.Template.from_stack(subject).to_json())
    assert [alarm.pop("Dimensions") for alarm in found] == [[{"Name": "Outbox", "Value": "billing"}]] * 4
    of_tables = alarms(alone(lambda tables, role: None))
    assert found == [{name: value for name, value in alarm.items() if name != "Dimensions"} for alarm in of_tables]


def test_a_service_finds_its_tables_by_the_constructs_environment() -> None:
    def use(tables: MessagingTables, _: iam.Role) -> None:
        settings = Settings.from_environment({"MESSAGING_AMQP_URL": "amqps://host", **tables.environment})
        assert (settings.inbox_table, settings.outbox_table) == (tables.inbox.table_name, tables.outbox.table_name)

    alone(use)


def test_the_constructs_environment_admits_its_producers(monkeypatch) -> None:
    tables = MessagingTables(cdk.Stack(cdk.App(), "Orders"), "Messaging", name="orders", virtual_host="shop")
    for name, value in tables.environment.items():
        monkeypatch.setenv(name, value)
    bench = Bench()
    bench.outbox.open("shop")

    transaction = Transaction()
    transaction.emit(paid("first"))
    Outbox(bench.database, "outbox", shards=bench.outbox.shards).commit(transaction)

    assert bench.waiting() == 1


@pytest.mark.parametrize(
    ("grant", "virtual_host", "warnings"),
    [("grant_produce", None, 1), ("grant_produce", "shop", 0), ("grant_consume", None, 0)],
)
def test_synthesis_warns_of_a_producer_that_gets_no_virtual_host(grant, virtual_host, warnings) -> None:
    def use(tables: MessagingTables, role: iam.Role) -> None:
        getattr(tables, grant)(role)
        assert sum(entry.type == "aws:cdk:warning" for entry in tables.node.metadata) == warnings

    alone(use, virtual_host=virtual_host)


def test_only_the_outbox_has_a_stream_and_only_if_asked_for() -> None:
    for asked, expected in ((None, []), (dynamodb.StreamViewType.KEYS_ONLY, ["KEYS_ONLY"])):
        template = alone(lambda tables, role: None, stream=asked)
        tables = [r["Properties"] for r in template["Resources"].values() if r["Type"] == TABLE]
        streams = [table["StreamSpecification"] for table in tables if "StreamSpecification" in table]
        assert [stream["StreamViewType"] for stream in streams] == expected


def test_a_key_of_ones_own_encrypts_the_tables_and_comes_with_the_grants() -> None:
    template = alone(lambda tables, role: tables.grant_produce(role), own_key=True)
    tables = [r["Properties"] for r in template["Resources"].values() if r["Type"] == TABLE]
    assert {table["SSESpecification"]["SSEType"] for table in tables} == {"KMS"}
    assert "kms:Decrypt" in allowed(template)["Key"]
    assert sum(r["Type"] == "AWS::KMS::Key" for r in template["Resources"].values()) == 1


@pytest.mark.parametrize(
    "options",
    [{"roles": ["billing"]}, {"roles": ["arn:aws:iam::111122223333:role/*"]}, {"roles": ["any"], "own_key": True}],
)
def test_roles_that_would_have_no_effect_or_open_the_key_to_all_are_refused(options) -> None:
    with pytest.raises(ValueError, match="roles: "):
        alone(lambda tables, role: None, **options)


METRIC = {"*": {"cloudwatch:PutMetricData"}}
KEY = {"Key": {"kms:Decrypt"}}


def test_each_purpose_is_granted_what_the_library_calls_for_it_and_nothing_else() -> None:
    """What is granted is compared with the calls that the library really makes."""
    read_write = {"dynamodb:GetItem", "dynamodb:PutItem"}
    produce = alone(lambda tables, role: tables.grant_produce(role))
    consume = alone(lambda tables, role: tables.grant_consume(role))
    relay = alone(lambda tables, role: tables.grant_relay(role))
    assert allowed(produce) == {"Outbox": read_write} | KEY
    assert allowed(consume) == {"Outbox": read_write, "Inbox": read_write} | METRIC | KEY
    records = alone(lambda tables, role: tables.grant_keep_records(role))
    assert allowed(records) == {"Records": read_write} | METRIC | KEY
    repair = alone(lambda tables, role: tables.grant_repair(role))
    assert allowed(relay) | {"Inbox": read_write} == allowed(repair) | METRIC
    assert "Inbox" not in allowed(relay)
    bench = Bench()
    bench.inbox(check_first=True).process(a_message(), deposit)
    assert used(bench) == {name: actions for name, actions in allowed(consume).items() if name not in METRIC | KEY}
    bench.broker.bindings.clear()
    bench.inbox().process(a_message("m2"), deposit)
    bench.client.calls.clear()
    subject = bench.relay(unroutable_seconds=0)
    for _ in range(5):
        subject.sweep()
        bench.clock.sleep(5)
    bench.broker.bindings[("events", "paid")] = ["audit"]
    assert subject._parking.release() == 2
    for _ in range(5):
        subject.sweep()
        bench.clock.sleep(5)
    assert bench.waiting() == 0
    assert used(bench) == {"Outbox": allowed(relay)["Outbox"]}


def used(bench: Bench) -> dict[str, set[str]]:
    """The actions that the calls so far need, by table of the library."""
    found: dict[str, set[str]] = {}

    def need(request: Any, action: str) -> None:
        found.setdefault(request["TableName"].capitalize(), set()).add(f"dynamodb:{action}")

    # https://docs.aws.amazon.com/amazondynamodb/latest/developerguide/transaction-apis-iam.html
    for name, request in bench.client.calls:
        if name in ("transact_write_items", "transact_get_items"):
            for item in request["TransactItems"]:
                [(operation, content)] = item.items()
                need(content, "ConditionCheckItem" if operation == "ConditionCheck" else f"{operation}Item")
        elif name == "batch_write_item":
            for table in request["RequestItems"]:
                need({"TableName": table}, "BatchWriteItem")
        else:
            need(request, "".join(part.capitalize() for part in name.split("_")))
    return {table: actions for table, actions in found.items() if table in ("Inbox", "Outbox")}
