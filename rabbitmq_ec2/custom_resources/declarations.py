"""Hands queue limits, virtual hosts and users to the node agents, and waits until RabbitMQ has them."""

import time
from collections.abc import Mapping

import boto3

from rabbitmq_ec2.cluster.declarations import DOCUMENT, REQUEST, Declarations
from rabbitmq_ec2.cluster.node_table import Table
from rabbitmq_ec2.custom_resources.protocol import Event, RejectedError, lambda_handler
from rabbitmq_ec2.custom_resources.user_secrets import UserSecrets

LIMIT_SECONDS = 540
"""Just under the function's timeout."""

PREDECESSOR = "declarations/predecessor"
"""Item of the node table: `owner` and `document` of a resource that still exists, while another one has taken over.

That happens when the resource moves to another logical ID or stack. If the move is rolled back, CloudFormation only
deletes the new resource, and sends nothing to the old one.
"""


def _deploy(event: Event) -> None:
    deadline, table, declared = time.monotonic() + LIMIT_SECONDS, _table(event), _declared(event)
    secrets, current = UserSecrets(event, table), table.get(DOCUMENT) or {}
    if current.get("owner") not in (None, "", _owner(event)):
        table.put(PREDECESSOR, {"owner": current["owner"], "document": current["document"]})
    _publish(table, event, declared, secrets.store(declared.users, added=declared.users.keys() - _old_users(event)))
    _wait(table, deadline)
    secrets.delete(_old_users(event) - declared.users.keys())


def _roll_back(event: Event) -> None:
    """The old document must be back even if a secret or the cluster is what failed."""
    deadline, table, declared = time.monotonic() + LIMIT_SECONDS, _table(event), _declared(event)
    versions: Mapping[str, str] = {}
    try:
        secrets = UserSecrets(event, table)
        versions = secrets.store(declared.users)
    finally:
        _publish(table, event, declared, versions, is_rollback=True)
    secrets.delete(_old_users(event) - declared.users.keys())
    _wait(table, deadline)


def _delete(event: Event) -> None:
    """Hands back to a predecessor, or else revokes the users and keeps the queue limits.

    It does not wait: a broken cluster must be deletable.
    """
    table, declared = _table(event), _declared(event)
    current, predecessor = table.get(DOCUMENT) or {}, table.get(PREDECESSOR) or {}
    if predecessor.get("owner") == _owner(event):
        table.put(PREDECESSOR, predecessor := {})
    if current.get("owner") not in (None, "", _owner(event)):
        return  # the resource has moved and its successor has taken over, or it failed before it took over itself
    remaining = Declarations.parse(predecessor["document"]) if "owner" in predecessor else Declarations(declared.queues)
    _publish(table, event, remaining, {}, owner=predecessor.get("owner", ""))
    UserSecrets(event, table).delete(declared.users.keys() - remaining.users.keys())


def _publish(
    table: Table,
    event: Event,
    declared: Declarations,
    versions: Mapping[str, str],
    owner: str | None = None,
    *,
    is_rollback: bool = False,
) -> None:
    revision = {"revision": event["RequestId"]}
    owner = _owner(event) if owner is None else owner
    table.put(DOCUMENT, {**revision, "document": declared.packed(), "secret_versions": versions, "owner": owner})
    table.put(REQUEST, {**revision, "is_rollback": is_rollback})


def _wait(table: Table, deadline: float) -> None:
    while "problems" not in (request := table.get(REQUEST) or {}):
        if time.monotonic() > deadline:
            raise RejectedError(
                f"No node applied the queue limits, virtual hosts and users within {LIMIT_SECONDS} s",
                "Check `rabbitmq-ec2 status` and `logs`, then deploy again: virtual hosts and queues are kept.",
            )
        time.sleep(0.3)
    if request["problems"]:
        raise RejectedError("; ".join(request["problems"]), "Correct the declaration and deploy again.")


def _table(event: Event) -> Table:
    return Table(boto3.client("dynamodb"), event["ResourceProperties"]["Table"])


def _declared(event: Event, properties: str = "ResourceProperties") -> Declarations:
    return Declarations.parse(event[properties]["Document"])


def _old_users(event: Event) -> set[str]:
    return set(_declared(event, "OldResourceProperties").users if "OldResourceProperties" in event else ())


def _owner(event: Event) -> str:
    return f"{event['StackId']} {event['LogicalResourceId']}"


handler = lambda_handler(on_deploy=_deploy, on_rollback=_roll_back, on_delete=_delete)
