"""Rejects an update whose versions cannot join the running nodes, an unchosen series upgrade, and older code."""

import time
from collections.abc import Sequence

import boto3

from rabbitmq_ec2.cluster.node_table import Table
from rabbitmq_ec2.cluster.upgrade import READINESS_ITEM, Blocker, is_new_series, version_blockers
from rabbitmq_ec2.custom_resources.default_series import reject_unchosen_series
from rabbitmq_ec2.custom_resources.protocol import Event, RejectedError, lambda_handler
from rabbitmq_ec2.custom_resources.version_check import reject_older_code

ANSWER_LIMIT_SECONDS = 300
"""A node looks for the request every 15 s, and then makes one API call for each quorum queue."""

PROJECT_FIRST = Blocker(
    "The RabbitMQ series cannot change in the deployment that upgrades rabbitmq-ec2 from a release before 0.4",
    "Deploy with the running RabbitMQ version first, then change the version.",
)


def _check(event: Event) -> None:
    reject_older_code(event)  # also here, for `cdk deploy --exclusively`
    properties = event["ResourceProperties"]
    table, wanted = Table(boto3.client("dynamodb"), properties["Table"]), properties["Versions"]
    reported = [(table.get(f"health/{node}") or {}).get("versions", {}) for node in properties["Nodes"]]
    running = [versions for versions in reported if "rabbitmq" in versions]
    deployed = [event["OldResourceProperties"]["Versions"]] if "OldResourceProperties" in event else []

    if properties.get("IsDefaultVersion") == "true":
        known = {versions["rabbitmq"] for versions in (*running, *deployed)}
        reject_unchosen_series(wanted["rabbitmq"], known, adopts_data=properties["AdoptsData"] == "true")

    running = running or deployed  # a node whose broker is down reports no version
    blockers: Sequence[Blocker] = list(version_blockers(running, wanted, is_pinned=properties["Pinned"] == "true"))
    if not blockers and is_new_series(running, wanted["rabbitmq"]):
        # A rollback launches the previous release's nodes, which would open upgraded data with the older RabbitMQ.
        is_guarded = "ProjectVersion" in event.get("OldResourceProperties", {})
        blockers = _ask_nodes(table, event["RequestId"]) if is_guarded else [PROJECT_FIRST]
    if blockers:
        raise RejectedError("; ".join(one.what for one in blockers), " ".join(one.remedy for one in blockers))


def _ask_nodes(table: Table, request: str) -> Sequence[Blocker]:
    """This function cannot reach the management API, so a node agent checks in its place."""
    table.put(READINESS_ITEM, {"request": request})
    deadline = time.monotonic() + ANSWER_LIMIT_SECONDS
    while time.monotonic() < deadline:
        time.sleep(1)
        if "blockers" in (item := table.get(READINESS_ITEM) or {}):
            return [Blocker(*fields) for fields in item["blockers"]]
    raise RejectedError(
        f"No node confirmed within {ANSWER_LIMIT_SECONDS} s that the cluster is ready for a new RabbitMQ series",
        "Deploy with the running RabbitMQ version first. Change the version once all nodes are healthy.",
    )


handler = lambda_handler(on_deploy=_check)
