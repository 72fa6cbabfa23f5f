"""The node table in DynamoDB: ownership, the maintenance lock, and what nodes report. All reads are consistent."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import fields
from decimal import Decimal
from typing import TYPE_CHECKING, Any, TypeVar

from boto3.dynamodb.types import TypeDeserializer, TypeSerializer
from botocore.exceptions import ClientError

from rabbitmq_ec2.cluster.aws import error_code

if TYPE_CHECKING:
    from mypy_boto3_dynamodb.client import DynamoDBClient

Item = Mapping[str, Any]
Record = TypeVar("Record")


class ConditionFailed(Exception):
    """The condition of a write did not hold."""


class Table:
    """Items by `id`. AWS errors propagate. In a condition, `#name` is an attribute and `:name` a key of `values`."""

    def __init__(self, client: DynamoDBClient, name: str) -> None:
        self._client, self._name = client, name

    def get(self, identifier: str) -> Item | None:
        answer = self._client.get_item(TableName=self._name, Key={"id": {"S": identifier}}, ConsistentRead=True)
        return plain(answer["Item"]) if "Item" in answer else None

    def put(self, identifier: str, item: Item) -> None:
        """Create or replace the item."""
        self._client.put_item(TableName=self._name, Item={"id": {"S": identifier}, **_serialised(item)})

    def update(
        self, identifier: str, *, put: Item, remove: Sequence[str] = (), condition: str, values: Item | None = None
    ) -> None:
        """Change some attributes if `condition` holds. Raises ConditionFailed otherwise."""
        expression = "SET " + ", ".join(f"#{name} = :put_{name}" for name in put)
        if remove:
            expression += " REMOVE " + ", ".join(f"#{name}" for name in remove)
        values = {**{f"put_{name}": value for name, value in put.items()}, **(values or {})}
        with _conditional(identifier):
            self._client.update_item(
                **self._request(identifier, condition, values, [*put, *remove]), UpdateExpression=expression
            )

    def try_update(
        self, identifier: str, *, put: Item, remove: Sequence[str] = (), condition: str, values: Item | None = None
    ) -> bool:
        """`update`, which returns whether `condition` held instead of raising."""
        try:
            self.update(identifier, put=put, remove=remove, condition=condition, values=values)
        except ConditionFailed:
            return False
        return True

    def remove(self, identifier: str, attribute: str) -> None:
        """Remove one attribute, if the item has it."""
        self._client.update_item(
            TableName=self._name,
            Key={"id": {"S": identifier}},
            UpdateExpression="REMOVE #name",
            ExpressionAttributeNames={"#name": attribute},
        )

    def delete(self, identifier: str, *, condition: str, values: Item) -> None:
        """Delete the item if `condition` holds. Raises ConditionFailed otherwise."""
        with _conditional(identifier):
            self._client.delete_item(**self._request(identifier, condition, values))

    def _request(self, identifier: str, condition: str, values: Item, names: Sequence[str] = ()) -> dict[str, Any]:
        return {
            "TableName": self._name,
            "Key": {"id": {"S": identifier}},
            "ConditionExpression": condition,
            "ExpressionAttributeNames": {f"#{name}": name for name in {*names, *re.findall(r"#(\w+)", condition)}},
            "ExpressionAttributeValues": {f":{name}": value for name, value in _serialised(values).items()},
        }


@contextmanager
def _conditional(identifier: str) -> Iterator[None]:
    try:
        yield
    except ClientError as error:
        if error_code(error) == "ConditionalCheckFailedException":
            raise ConditionFailed(identifier) from error
        raise


def record(kind: type[Record], item: Item) -> Record:
    """The item as a dataclass, ignoring attributes that only other releases know."""
    return kind(**{field.name: item[field.name] for field in fields(kind) if field.name in item})  # type: ignore[arg-type]


def plain(item: Mapping[str, Any]) -> Item:
    """A DynamoDB item converted to plain Python types."""
    reader = TypeDeserializer()
    return {name: _inexact(reader.deserialize(value)) for name, value in item.items()}


def _serialised(item: Item) -> dict[str, Any]:
    writer = TypeSerializer()
    return {name: writer.serialize(_exact(value)) for name, value in item.items()}


def _exact(value: Any) -> Any:
    """DynamoDB takes no binary floats."""
    if isinstance(value, float):
        return Decimal(str(round(value, 3)))
    return _each(value, _exact)


def _inexact(value: Any) -> Any:
    return float(value) if isinstance(value, Decimal) else _each(value, _inexact)


def _each(value: Any, convert: Any) -> Any:
    if isinstance(value, Mapping):
        return {name: convert(inner) for name, inner in value.items()}
    if isinstance(value, (list, tuple)):
        return [convert(inner) for inner in value]
    return value
