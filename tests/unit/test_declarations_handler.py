"""Users' secrets through the life of a stack, in the emulated AWS."""

import json
import uuid

import pytest

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import REQUEST, Declarations, DeclarationStore, User
from rabbitmq_ec2.cluster.node_table import Table
from rabbitmq_ec2.custom_resources import declarations as handler

QUEUES = Queues(1000, 1024**2, 20)


class Stack:
    def __init__(self, aws):
        self.secrets, self.store = aws.secretsmanager, DeclarationStore(Table(aws.dynamodb, "nodes"))
        self._old = {}

    def send(self, action, *users, host="old.example.com", tags=None, resource="Teams", ports=None):
        properties = {
            "Cluster": "mq",
            "Table": "nodes",
            "Document": Declarations(QUEUES, {}, dict.fromkeys(users, User("/", [], {}))).packed(),
            "Endpoint": {"Host": host, "Port": "5671", "Tls": "true", "OwnCa": "false", "Ports": ports or {}},
            "Key": "",
            "Tags": tags or {},
            "RotationDays": "0",
        }
        ids = {"RequestId": str(uuid.uuid4()), "StackId": "stack", "LogicalResourceId": resource}
        kind = "Delete" if action is handler._delete else "Update"
        action({"RequestType": kind, "ResourceProperties": properties, **ids, **self._old})
        self._old = {"OldResourceProperties": properties}

    def forget_properties(self):
        self._old = {}

    def secret(self):
        return json.loads(self.secrets.get_secret_value(SecretId="mq/users/orders/credentials")["SecretString"])


@pytest.fixture
def stack(aws, monkeypatch):
    monkeypatch.setattr("boto3.client", lambda service, **_: getattr(aws, service))
    monkeypatch.setattr(handler, "_wait", lambda *_: None)
    aws.dynamodb.create_table(
        TableName="nodes",
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    found = Stack(aws)
    found.send(handler._deploy, "orders", tags={"old": "1"})
    return found


def test_adding_a_user_writes_no_other_secret(stack):
    stack.send(handler._deploy, "invoices", "orders")
    assert list(stack.store.revision().secret_versions) == ["invoices"]


def test_a_new_endpoint_and_new_tags_keep_the_password(stack):
    password = stack.secret()["password"]
    stack.send(handler._deploy, "orders", host="new.example.com", tags={"new": "2"})
    assert stack.secret()["uri"] == f"amqps://orders:{password}@new.example.com:5671/%2F"
    assert stack.secrets.list_secrets()["SecretList"][0]["Tags"] == [{"Key": "new", "Value": "2"}]


@pytest.mark.parametrize(("action", "is_same"), [(handler._roll_back, True), (handler._deploy, False)])
def test_only_a_rollback_brings_a_removed_password_back(stack, action, is_same):
    before = stack.secret()
    stack.send(handler._deploy)
    stack.send(action, "orders")
    assert (stack.secret() == before) is is_same


@pytest.mark.parametrize("action", [handler._deploy, handler._roll_back])
def test_the_agent_can_tell_a_rollback(stack, aws, action):
    stack.send(action, "orders")
    assert Table(aws.dynamodb, "nodes").get(REQUEST)["is_rollback"] is (action is handler._roll_back)


def test_deletion_removes_users_unless_another_resource_has_taken_over(stack):
    before = stack.secret()
    stack.send(handler._deploy, "orders", resource="Moved")
    stack.send(handler._delete, "orders")
    assert stack.secret() == before
    stack.send(handler._delete, "orders", resource="Moved")
    assert stack.secrets.list_secrets()["SecretList"] == []
    assert stack.store.read() == Declarations(QUEUES)


def test_a_deletion_leaves_the_secrets_recoverable(stack):
    before = stack.secret()
    stack.send(handler._delete, "orders")
    stack.secrets.restore_secret(SecretId="mq/users/orders/credentials")
    assert stack.secret() == before


@pytest.mark.parametrize("moved", [("orders",), ("orders", "invoices"), ("invoices",)], ids=" ".join)
def test_a_move_that_is_rolled_back_returns_the_users_to_the_old_resource(stack, moved):
    before, declared = stack.secret(), stack.store.read()
    for action in (handler._deploy, handler._deploy, handler._delete, handler._delete):  # Lambda may repeat a request
        stack.forget_properties()
        stack.send(action, *moved, resource="Moved")
    assert (stack.secret(), stack.store.read()) == (before, declared)
    assert [one["Name"] for one in stack.secrets.list_secrets()["SecretList"]] == ["mq/users/orders/credentials"]
    stack.send(handler._delete, "orders")
    assert stack.store.read() == Declarations(QUEUES)


def test_a_secret_that_was_deleted_by_mistake_comes_back_unchanged(stack):
    before = stack.secret()
    stack.secrets.delete_secret(SecretId="mq/users/orders/credentials")
    stack.send(handler._deploy, "orders")
    assert stack.secret() == before


def test_a_new_version_leaves_no_rotation_in_progress(stack):
    secret = {"SecretId": "mq/users/orders/credentials"}
    stack.secrets.put_secret_value(**secret, SecretString="{}", VersionStages=["AWSPENDING"])
    with pytest.raises(stack.secrets.exceptions.InvalidRequestException, match="previous rotation"):
        stack.secrets.rotate_secret(**secret)
    stack.send(handler._deploy, "orders", host="new.example.com")
    assert "AWSPENDING" not in str(stack.secrets.describe_secret(**secret)["VersionIdsToStages"])


def test_protocols_add_keys_to_a_secret_and_take_them_away_again(stack):
    before = stack.secret()
    ports = {"stream": "5551", "mqtt": "8883", "stomp": "61614"}
    stack.send(handler._deploy, "orders", ports=ports)
    assert stack.secret() == before | {
        "stream_port": 5551,
        "stream_uri": f"rabbitmq-stream+tls://orders:{before['password']}@old.example.com:5551/%2F",
        "mqtt_port": 8883,
        "mqtt_username": "/:orders",
        "stomp_port": 61614,
    }
    stack.send(handler._deploy, "invoices", "orders", ports=ports)
    assert list(stack.store.revision().secret_versions) == ["invoices"]
    stack.send(handler._deploy, "orders")
    assert stack.secret() == before
