"""Rolls, rebuilds, the fence by force and the lock, against DynamoDB's conditions as moto has them."""

import json
import shlex
from collections.abc import Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from types import SimpleNamespace
from typing import Any

import boto3
import pytest
from moto import mock_aws
from typer.testing import CliRunner

import rabbitmq_ec2.cli as command_line
from rabbitmq_ec2.cluster.lock import LOCK
from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.cluster.report import Report
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.operations.clients.nodes import Node
from rabbitmq_ec2.operations.clients.table import NodeTable
from rabbitmq_ec2.operations.deploy.volumes import require_rebuild_requests
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.maintenance import commands as node_commands
from rabbitmq_ec2.operations.maintenance import rebuild, repair
from rabbitmq_ec2.operations.maintenance import replace as replacing
from rabbitmq_ec2.operations.status import commands as status_commands
from tests.unit.operations.test_survey import MEMBERS, NAMES, NOW, broker, health, node, queue, survey

TABLE = "nodes"
OLD = NOW - timedelta(days=1)


class Cluster:
    """Three nodes whose groups replace an instance as soon as it is ended."""

    def __init__(self, table: Any) -> None:
        self.nodes = [node(n, launched_at=OLD) for n in range(3)]
        self.seen: dict[str, Any] = {}
        self.queues: list[dict[str, Any]] = []
        self.ended: list[str] = []
        self.living: set[str] = {"i-0", "i-1", "i-2"}
        aws = SimpleNamespace(
            dynamodb=table,
            autoscaling=SimpleNamespace(terminate_instance_in_auto_scaling_group=self._end),
            ec2=SimpleNamespace(describe_instances=self._describe),
        )
        environment = SimpleNamespace(name="test", cluster_name="mq", message_backup_minutes=60, ebs=None)
        self.deployment = Deployment(environment, aws)  # type: ignore[arg-type]
        self.deployment._parameters = {"node-table": TABLE, "amqp-endpoint": "amqp://mq"}

    def _end(self, **asked: Any) -> None:
        assert asked["ShouldDecrementDesiredCapacity"] is False
        ended = asked["InstanceId"]
        self.ended.append(ended)
        number = next(n for n, found in enumerate(self.nodes) if found.instance_id == ended)
        new, now = f"{ended}-new", datetime.now(UTC) + timedelta(seconds=1)
        boot = self.nodes[number].boot
        assert boot
        boot = replace(boot, instance_id=new)
        self.nodes[number] = replace(self.nodes[number], instance_id=new, launched_at=now, boot=boot)

    def _describe(self, **asked: Any) -> dict[str, Any]:
        [instance] = asked["Filters"][0]["Values"]
        found = [{"State": {"Name": "running" if instance in self.living else "terminated"}}]
        return {"Reservations": [{"Instances": found}]}

    def item(self, identifier: str) -> dict[str, Any]:
        return dict(NodeTable(self.deployment).get(identifier) or {})

    def put(self, identifier: str, **values: str) -> None:
        item = {"id": {"S": identifier}} | {name: {"S": value} for name, value in values.items()}
        self.deployment.aws.dynamodb.put_item(TableName=TABLE, Item=item)


@pytest.fixture(scope="module")
def table() -> Any:
    """A client, made once: boto3 reads megabytes for each. moto stands in wherever it is used under `mock_aws`."""
    return boto3.Session("a", "b", region_name="eu-west-1").client("dynamodb")


@pytest.fixture
def cluster(table: Any, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    with mock_aws():
        table.create_table(
            TableName=TABLE,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
        made = Cluster(table)
        for number, name in enumerate(NAMES):
            made.put(f"node/{name}", owner=f"i-{number}", member_since="2026-01-01T00:00:00+00:00")

        def look(_: Deployment) -> Any:
            return survey(nodes=list(made.nodes), **made.seen)

        def nodes(_: Deployment) -> list[Node]:
            return list(made.nodes)

        for module in (replacing, repair, node_commands):
            monkeypatch.setattr(module, "survey", look)
            monkeypatch.setattr(module, "read_nodes", nodes)
        monkeypatch.setattr(rebuild, "broker_of", lambda _: SimpleNamespace(get=lambda *_: made.queues))
        monkeypatch.setattr(status_commands, "survey", look)
        monkeypatch.setattr(status_commands, "broker_of", lambda _: None)
        monkeypatch.setattr(status_commands, "connection_status", lambda *_: ({}, []))
        monkeypatch.setattr(status_commands, "queue_warnings", lambda *_: [])
        monkeypatch.setattr(status_commands, "absent_queue_warnings", lambda *_: [])
        monkeypatch.setattr(status_commands, "stopped_virtual_hosts", lambda _: [])
        monkeypatch.setattr(status_commands, "unlistable_warnings", lambda _: [])
        monkeypatch.setattr(status_commands, "diverged_replicas", lambda _: ([], []))
        monkeypatch.setattr(status_commands, "team_status", lambda *_: ([], []))
        monkeypatch.setattr(replacing, "POLL_SECONDS", 0.0)
        for module in (node_commands, status_commands):
            monkeypatch.setattr(module, "Deployment", lambda _: made.deployment)
        yield made


def run(*arguments: str) -> Any:
    return CliRunner().invoke(command_line.app, [*arguments, "--env", "local"])


# -- roll and terminate ------------------------------------------------------------------------------------------------


def test_a_dry_run_names_the_instances_and_ends_none(cluster: Cluster) -> None:
    done = run("roll")
    assert done.exit_code == 0
    assert "i-0" in done.stdout
    assert "dry run" in done.stdout
    assert "dry run" in run("node", "terminate", "mq-a").stdout
    assert cluster.ended == []


def test_a_successor_launched_in_the_second_in_which_the_roll_began_is_not_replaced_again() -> None:
    begun = datetime(2026, 12, 1, 9, 0, 0, 700_000, UTC)
    successor = node(0, launched_at=begun.replace(microsecond=0))  # EC2 tells whole seconds
    assert replacing.to_replace([successor], since=begun, only_outdated=False) == []


def test_a_roll_waits_for_a_healthy_cluster_before_it_takes_a_node(cluster: Cluster, monkeypatch) -> None:
    monkeypatch.setattr(replacing, "REPLACED_LIMIT_SECONDS", 0.0)
    cluster.seen["broker"] = broker(queue(online=2))
    with pytest.raises(OperationError, match="orders \\(2 of 3\\)") as raised:
        replacing.wait_until_safe(cluster.deployment, lambda _: None)
    assert raised.value.code == ExitCode.NOT_READY
    assert cluster.ended == []


def test_a_node_is_not_ended_while_a_queue_is_short_unless_forced(cluster: Cluster) -> None:
    cluster.seen["broker"] = broker(queue(online=2))
    refused = run("node", "terminate", "mq-a", "--yes")
    assert refused.exit_code == ExitCode.REFUSED
    assert "orders (2 of 3)" in refused.stderr
    assert cluster.ended == []
    assert run("node", "terminate", "mq-a", "--yes", "--force").exit_code == 0
    assert cluster.ended == ["i-0"]


@pytest.mark.parametrize(
    ("alarm", "peer", "ended"),
    [
        ("local-disk", {}, ["i-0"]),
        ("efs-write-time", {}, ["i-0"]),
        ("efs-write-time", {"write_ms": 900.0}, []),
        ("efs-write-time", {"write_error": "Input/output error"}, []),
        ("efs-write-time", {"instance_id": "i-before"}, []),
        ("efs-throughput", {}, []),
    ],
)
def test_an_alarm_does_not_block_its_own_remedy_while_the_peers_are_healthy(cluster, alarm, peer, ended):
    cluster.seen["alarms"] = [f"mq-{alarm}: above the threshold"]
    cluster.seen["health"] = {"mq-a": health(0, write_ms=900.0), "mq-b": health(1, **peer), "mq-c": health(2)}
    done = run("node", "terminate", "mq-a", "--yes")
    assert (cluster.ended, done.exit_code) == (ended, 0 if ended else ExitCode.REFUSED)


@pytest.mark.parametrize("arguments", [("node", "terminate", "mq-x"), ("node", "rebuild", "mq-x")])
def test_an_unknown_node_is_answered_with_the_names_there_are(cluster: Cluster, arguments: tuple[str, ...]) -> None:
    done = run(*arguments)
    assert done.exit_code == ExitCode.BAD_INPUT
    assert "mq-a, mq-b, mq-c" in done.stderr


def test_a_time_that_is_none_is_refused(cluster: Cluster) -> None:
    assert run("roll", "--since", "yesterday").exit_code == ExitCode.BAD_INPUT


# -- rebuild -----------------------------------------------------------------------------------------------------------


def test_a_rebuild_is_ordered_only_for_a_node_that_does_not_run_while_the_others_are_healthy(cluster: Cluster) -> None:
    cases = {
        "mq-a is running": broker(),
        "rabbit@mq-b is not running": broker(mq_a=False, mq_b=False),
        "queue orders has no other member online": replace(
            broker(mq_a=False), queues=[replace(queue(), online=MEMBERS[:1])]
        ),
    }
    for words, view in cases.items():
        cluster.seen["broker"] = view
        done = run("node", "rebuild", "mq-a", "--yes")
        assert done.exit_code == ExitCode.REFUSED
        assert words in " ".join(done.stderr.split())
    assert "rebuild" not in cluster.item("node/mq-a")


def test_a_rebuild_order_stands_in_the_record_of_the_owner_it_was_given_for(cluster: Cluster) -> None:
    cluster.seen["broker"] = replace(broker(mq_a=False), queues=[replace(queue(), online=MEMBERS[1:])])
    assert "dry run" in run("node", "rebuild", "mq-a").stdout
    assert "rebuild" not in cluster.item("node/mq-a")
    done = run("node", "rebuild", "mq-a", "--yes", "--json")
    assert done.exit_code == 0, done.output
    assert datetime.fromisoformat(cluster.item("node/mq-a")["rebuild"])
    with pytest.raises(OperationError, match="another owner"):
        repair.order_rebuild(cluster.deployment, replace(cluster.nodes[1], instance_id="i-other"))


@pytest.mark.parametrize(
    ("ebs", "state", "code", "words"),
    [
        (True, "failed", 0, "ebs.existing"),
        (True, "retrying", 0, "ebs.existing"),
        (None, "failed", ExitCode.FAILED, "the remedy"),
    ],
)
def test_a_rebuild_does_not_wait_for_a_boot_that_stops_again(cluster, monkeypatch, ebs, state, code, words):
    before = Report("i-0", "failed", "storage", "the old reason", updated_at="1")
    after = Report("i-0", state, "storage", "the new reason", "the remedy", updated_at="2")
    cluster.deployment.environment.ebs = ebs
    cluster.nodes[0] = replace(cluster.nodes[0], boot=before)
    cluster.seen = {"broker": broker(mq_a=False)}
    cluster.put("node/mq-a", owner="i-0")
    boots = iter([before, after])
    monkeypatch.setattr(replacing, "POLL_SECONDS", 0)
    monkeypatch.setattr(replacing, "read_nodes", lambda _: [replace(cluster.nodes[0], boot=next(boots))])
    done = run("node", "rebuild", "mq-a", "--yes")
    said = " ".join(done.output.split())
    assert done.exit_code == code
    assert "the new reason" in said
    assert words in said
    assert cluster.item("node/mq-a")["rebuild"]


def test_a_rebuild_names_the_classic_queues_that_it_deletes_and_how_to_restore_them(cluster):
    own = {"vhost": "shop", "name": "it's $(mine)", "type": "classic", "node": MEMBERS[0], "durable": True}
    others = ({"node": MEMBERS[1]}, {"type": "quorum"}, {"exclusive": True})
    cluster.queues = [own, *(own | {"name": "spared"} | change for change in others)]
    streams = [replace(queue("single"), members=MEMBERS[:1]), queue("spared")]
    cluster.seen["broker"] = replace(broker(mq_a=False), streams=streams)

    planned = run("node", "rebuild", "mq-a").stdout
    assert "empties the stream single" in planned
    assert "it's $(mine) in shop" in planned
    assert "spared" not in planned

    done = json.loads(run("node", "rebuild", "mq-a", "--yes", "--json").stdout)
    [words] = map(shlex.split, done["restore_commands"])
    assert words[2:9] == ["--vhost", "shop", "--queue", own["name"], "--definitions-only", "--at", done["ordered_at"]]


@pytest.mark.parametrize("crash_loop", ["", "bad header"])
def test_repeating_the_command_restarts_only_a_rebuild_that_is_stuck(cluster, crash_loop):
    order = NOW.isoformat()
    cluster.put("node/mq-a", owner="i-0", rebuild=order, rebuild_begun=order)
    cluster.nodes[0] = replace(cluster.nodes[0], crash_loop=crash_loop)
    cluster.seen["broker"] = broker(mq_a=False)
    cluster.seen["ownership"] = {"mq-a": Ownership("i-0", rebuild=order, rebuild_begun=order)}

    assert run("node", "rebuild", "mq-a", "--yes").exit_code == 0
    assert (cluster.item("node/mq-a")["rebuild"] != order) == bool(crash_loop)


def test_the_wait_ends_once_a_request_has_expired(cluster):
    cluster.put("node/mq-a", owner="i-0", rebuild=OLD.isoformat())
    NodeTable(cluster.deployment).put("health/mq-a", {"starts_rebuilds": True})
    with pytest.raises(OperationError, match="has not begun the rebuild"):
        rebuild.not_begun(cluster.deployment, cluster.nodes[0], OLD.isoformat())


@pytest.mark.parametrize(("storage", "code"), [("EBS", ExitCode.OK), ("EFS", ExitCode.REFUSED)])
def test_a_failed_volume_permits_the_request_while_the_broker_still_runs(cluster, monkeypatch, storage, code):
    def leave_the_load_balancers(_):
        cluster.seen["broker"] = broker()
        return [node(0, target_health={"management": "unhealthy"})]

    monkeypatch.setattr(rebuild, "read_nodes", leave_the_load_balancers)
    monkeypatch.setattr(rebuild, "POLL_SECONDS", 0)
    cluster.seen["broker"] = None if storage == "EBS" else broker()
    cluster.seen["health"] = {
        "mq-a": health(0, storage=storage, starts_rebuilds=True, write_error="Input/output error")
    }
    done = run("node", "rebuild", "mq-a", "--yes")
    assert done.exit_code == code
    assert ("rebuild" in cluster.item("node/mq-a")) == ("ebs.existing" in done.stdout) == (storage == "EBS")


def test_a_running_broker_of_an_earlier_release_gets_no_request_for_a_write_error(cluster):
    cluster.seen["health"] = {"mq-a": health(0, storage="EBS", write_error="timed out")}
    assert run("node", "rebuild", "mq-a", "--yes").exit_code == ExitCode.REFUSED
    assert "rebuild" not in cluster.item("node/mq-a")


def test_a_members_new_volume_is_deployed_only_after_a_rebuild_request(cluster):
    cluster.deployment.environment.ebs = SimpleNamespace(existing={"a": "vol-new"})
    cluster.deployment.environment.node_names = {"a": "mq-a"}
    for permitted in ({}, {"data": "vol-new"}, {"data": "vol-old", "rebuild": OLD.isoformat()}):
        cluster.put("node/mq-a", **permitted)
        require_rebuild_requests(cluster.deployment)

    cluster.put("node/mq-a", data="vol-old")
    with pytest.raises(OperationError, match="no rebuild was requested"):
        require_rebuild_requests(cluster.deployment)


# -- the fence by force ------------------------------------------------------------------------------------------------


def test_a_node_is_released_from_the_instance_that_is_named_and_from_no_other(cluster: Cluster) -> None:
    refused = run("node", "release", "mq-a", "--i-know-instance-is-dead", "i-9")
    assert refused.exit_code == ExitCode.REFUSED
    assert cluster.item("node/mq-a")["owner"] == "i-0"
    assert run("node", "release", "mq-a", "--i-know-instance-is-dead", "i-0").exit_code == 0
    assert "owner" not in cluster.item("node/mq-a")
    assert cluster.item("node/mq-a")["member_since"]


# -- the lock ----------------------------------------------------------------------------------------------------------


def hold(cluster: Cluster, instance: str = "i-0", minutes: int = 0) -> None:
    since = datetime.now(UTC) - timedelta(minutes=minutes)
    cluster.put(LOCK, holder_node="mq-a", holder_instance=instance, reason="replaced", acquired_at=since.isoformat())


def set_boot_state(cluster: Cluster, index: int, state: Any) -> None:
    boot = cluster.nodes[index].boot
    assert boot
    cluster.nodes[index] = replace(cluster.nodes[index], boot=replace(boot, state=state))


def test_a_free_lock_is_said_to_be_free(cluster: Cluster) -> None:
    assert "is free" in run("lock", "show").stdout
    assert run("lock", "break", "--yes").exit_code == 0


def test_a_living_holder_keeps_its_lock_unless_forced(cluster: Cluster) -> None:
    hold(cluster)
    assert "i-0 still exists" in run("lock", "show").stdout
    refused = run("lock", "break", "--yes")
    assert refused.exit_code == ExitCode.REFUSED
    assert "dry run" in run("lock", "break", "--force").stdout
    assert cluster.item(LOCK)
    assert run("lock", "break", "--yes", "--force").exit_code == 0
    assert cluster.item(LOCK) == {}


def test_a_successor_that_boots_keeps_its_predecessors_lock(cluster: Cluster) -> None:
    hold(cluster, "i-gone", minutes=120)
    set_boot_state(cluster, 0, "waiting")
    assert "its replacement i-0 releases it" in run("lock", "show").stdout
    assert run("lock", "break", "--yes").exit_code == ExitCode.REFUSED


@pytest.mark.parametrize(("holder", "minutes"), [("i-gone", 0), ("i-gone", 120), ("i-0", 16)])
def test_a_lock_that_is_left_over_while_all_nodes_are_ready_is_broken(
    cluster: Cluster, holder: str, minutes: int
) -> None:
    hold(cluster, holder, minutes)
    assert "the lock is stale" in run("lock", "show").stdout
    assert run("lock", "break", "--yes").exit_code == 0
    assert cluster.item(LOCK) == {}


@pytest.mark.parametrize("unready", [0, 1])
def test_a_living_holder_keeps_an_old_lock_while_a_node_is_not_ready(cluster: Cluster, unready: int) -> None:
    hold(cluster, minutes=120)
    set_boot_state(cluster, unready, "waiting")
    assert run("lock", "break", "--yes").exit_code == ExitCode.REFUSED


def test_a_lock_that_nobody_gives_back_is_broken(cluster: Cluster) -> None:
    hold(cluster, "i-gone")
    set_boot_state(cluster, 0, "failed")
    assert "the lock is stale" in run("lock", "show").stdout
    assert run("lock", "break").exit_code == 0
    assert cluster.item(LOCK)
    assert run("lock", "break", "--yes").exit_code == 0
    assert cluster.item(LOCK) == {}


def test_a_lock_that_changed_hands_in_between_is_not_broken(cluster: Cluster) -> None:
    hold(cluster, "i-gone")
    held = repair.look_at_lock(cluster.deployment)
    assert held
    hold(cluster, "i-1")
    with pytest.raises(OperationError, match="another holder"):
        repair.break_lock(cluster.deployment, held)
    assert cluster.item(LOCK)["holder_instance"] == "i-1"


# -- status ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("seen", "code", "words"),
    [
        ({}, ExitCode.OK, "mq is healthy"),
        ({"broker": broker(mq_b=False)}, ExitCode.NOT_READY, "degraded: 2 of 3 nodes running, missing: rabbit@mq-b"),
        ({"broker": None, "missing": ["no answer"]}, ExitCode.UNKNOWN, "unknown: no answer"),
    ],
)
def test_status_says_what_is_wrong_and_so_does_its_exit_code(
    cluster: Cluster, seen: dict[str, Any], code: ExitCode, words: str
) -> None:
    cluster.seen = seen
    done = run("status")
    assert done.exit_code == code
    assert words in done.stdout
