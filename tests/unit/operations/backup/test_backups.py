"""From a node's backup, through the emulated S3, to the plan of a restore."""

import copy
import io
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from rabbitmq_ec2.node.backup import archive, take
from rabbitmq_ec2.node.backup.archive import DEFINITIONS, MESSAGES
from rabbitmq_ec2.node.backup.definitions import IDENTITY
from rabbitmq_ec2.node.backup.state import INTERVAL_TAG, RATE_TAG
from rabbitmq_ec2.node.chores.back_up import BackUpMessages
from rabbitmq_ec2.node.cluster.table import Table
from rabbitmq_ec2.node.metrics.backups import backup_overdue
from rabbitmq_ec2.operations.backup import plan as planning
from rabbitmq_ec2.operations.backup.catalog import Catalog
from rabbitmq_ec2.operations.backup.stored import Backup, timestamp
from rabbitmq_ec2.operations.backup.target import Target
from rabbitmq_ec2.operations.errors import OperationError
from tests.unit.node.fakes import DynamoDB, ManualClock

FORMAT_1 = Path(__file__).with_name("format-1.zip")


def frame(kind, payload=b""):
    return kind + len(payload).to_bytes(4, "big") + payload


TWO_MESSAGES = frame(b"Q", b'["shop", "orders"]') + frame(b"M", b"\0\0\0\2terms")


def queue(name, vhost="shop", durable=True):
    return {"vhost": vhost, "name": name, "durable": durable}


class Cluster:
    """A broker's API, and the node that backs it up."""

    def __init__(self, s3):
        self.s3, self.clock, self.response = s3, ManualClock(), TWO_MESSAGES + frame(b"E")
        self.running = dict.fromkeys("abc", True)
        self.host = SimpleNamespace(
            aws=SimpleNamespace(s3=s3), instance=SimpleNamespace(backup_bucket="backups"), clock=self.clock,
            table=Table(DynamoDB(), "nodes"), broker=lambda *_: self, leaving=SimpleNamespace(is_set=bool), paths=None,
            member="c", cluster=SimpleNamespace(nodes="abc"), lock=SimpleNamespace(read=lambda: None),
        )  # fmt: skip
        self.start("old", vhosts=[{"name": "/"}, {"name": "shop"}], queues=[queue("orders")])

    def start(self, identifier, version="4.3.6", **sections):
        self.definitions = {name: [] for name in IDENTITY} | {"vhosts": [{"name": "/"}], "rabbitmq_version": version}
        self.definitions |= sections
        self.api = {"definitions": self.definitions, "exchanges": [], "queues": []}
        self.api["global-parameters/internal_cluster_id"] = {"value": identifier}

    def get(self, path, kind):
        return copy.deepcopy(self.api[path.partition("?")[0]])

    def change(self, method, path, body):
        self.api[path] = body

    def has(self, path):
        return path in self.api

    def exchange_types(self):
        return ["direct"]

    def running_nodes(self):
        return self.running

    def back_up(self, kind=DEFINITIONS):
        return take.take(self.host, kind)

    def backups(self):
        return list(Catalog(self.s3, ["backups"]).newest_first())

    def plan(self, at=None, vhost=None, force=False):
        return planning.make_plan(
            Catalog(self.s3, ["backups"]), Target(self, force=force), at, vhost, definitions_only=False
        )


@pytest.fixture
def cluster(aws, monkeypatch):
    aws.s3.create_bucket(Bucket="backups", CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    aws.s3.put_bucket_versioning(Bucket="backups", VersioningConfiguration={"Status": "Enabled"})
    tags = [{"Key": key, "Value": "60"} for key in (INTERVAL_TAG, RATE_TAG)]
    aws.s3.put_bucket_tagging(Bucket="backups", Tagging={"TagSet": tags})
    made = Cluster(aws.s3)
    connection = SimpleNamespace(
        request=lambda *_, **__: None,
        close=bool,
        getresponse=lambda: SimpleNamespace(status=200, read=io.BytesIO(made.response).read),
    )
    monkeypatch.setattr(take, "HTTPConnection", lambda *_, **__: connection)
    monkeypatch.setattr(take.logins, "stored", lambda *_: SimpleNamespace(username="", password=""))
    monkeypatch.setattr(planning, "datetime", SimpleNamespace(now=lambda _: made.clock.now()))
    return made


def test_definitions_are_saved_only_when_lasting_ones_change(cluster):
    cluster.back_up()
    cluster.definitions["queues"] += [queue("amq.gen-1"), queue("reply", durable=False)]
    cluster.back_up()
    assert len(cluster.backups()) == 1
    cluster.definitions["queues"].append(queue("invoices"))
    cluster.back_up()
    assert [len(backup.definitions()["queues"]) for backup in cluster.backups()] == [2, 1]


@pytest.mark.parametrize("kind", [DEFINITIONS, MESSAGES])
def test_an_emptied_cluster_saves_nothing(cluster, kind):
    cluster.start("old", queues=[queue("dead-letter", "/")], users=[{"name": "administrator-2", "tags": []}])
    assert cluster.back_up(kind).empty
    assert cluster.backups() == []


@pytest.mark.parametrize("end", [b"", b"E\0", frame(b"M", b"cut off")[:-1], frame(b"X", b"gave way")])
def test_an_incomplete_copy_leaves_the_last_good_one(cluster, end):
    good = cluster.back_up(MESSAGES)
    cluster.response = TWO_MESSAGES + end
    failed = cluster.back_up(MESSAGES)
    assert failed.error
    assert (failed.good_at, len(cluster.backups())) == (good.good_at, 1)
    assert "Uploads" not in cluster.s3.list_multipart_uploads(Bucket="backups")


def test_the_schedule_waits_for_its_interval_and_for_all_nodes(cluster):
    task, counts = BackUpMessages(cluster.host), []
    for seconds, cluster.running["a"] in ((60, True), (3000, True), (600, False), (5, True)):
        cluster.clock.sleep(seconds)
        task()
        counts.append(len(cluster.backups()))
    assert counts == [1, 1, 1, 2]


def test_either_kind_of_backup_can_be_overdue(cluster):
    since, overdue = cluster.clock.stamp(), []
    cluster.clock.sleep(4 * 3600)
    for kind in (DEFINITIONS, MESSAGES, DEFINITIONS):
        overdue.append(backup_overdue(cluster.host, since)["BackupOverdue"] // 60)
        cluster.back_up(kind)
    assert overdue == [225, 60, 0]


@pytest.mark.parametrize("ending", ["whole restore", "vhost restore", "a week"])
def test_a_cluster_gets_its_predecessors_messages_only_while_it_is_new(cluster, ending):
    cluster.back_up(MESSAGES)
    then, messages = cluster.clock.now(), {("shop", "orders"): 2}
    cluster.start("new", queues=[queue("declared")])
    cluster.back_up(MESSAGES)
    assert cluster.plan().messages == messages
    if ending == "a week":
        cluster.clock.sleep(8 * 86400)
    else:
        Target(cluster).record_restore("shop" if ending == "vhost restore" else None)
    assert cluster.plan(vhost="shop").definitions_from.cluster_id == "new"
    assert cluster.plan().messages == cluster.plan(at=then).messages == {}
    assert cluster.plan(at=then, force=True).messages == messages


def test_a_failed_recovery_does_not_hide_the_cluster_that_was_lost(cluster):
    cluster.back_up(MESSAGES)
    then = cluster.clock.now()
    cluster.start("failed", queues=[queue("declared")])
    cluster.back_up(MESSAGES)
    cluster.start("new")
    with pytest.raises(OperationError, match=f"the one before with --at {timestamp(then)}"):
        cluster.plan()


def test_deleted_users_and_shovels_need_force(cluster):
    deleted = {
        "users": [{"name": "former", "tags": ["administrator"]}],
        "permissions": [{"vhost": "shop", "user": "former"}],
        "parameters": [{"vhost": "shop", "component": "shovel", "name": "drain"}],
    }
    cluster.definitions |= deleted
    cluster.back_up()
    cluster.definitions |= {name: [] for name in deleted}
    assert not any(cluster.plan().create.values())
    assert {name: items for name, items in cluster.plan(force=True).create.items() if items} == deleted


def test_a_backup_after_the_accident_does_not_hide_the_one_before(cluster):
    cluster.back_up(MESSAGES)
    [before] = cluster.backups()
    cluster.definitions["queues"] = [queue("other", "/"), queue("dead-letter")]
    cluster.back_up()
    assert cluster.plan().hint.endswith(f"--at {timestamp(before.time)}")
    for plan in (cluster.plan(at=before.time), cluster.plan(vhost="shop")):
        assert (plan.create["queues"], plan.messages) == ([queue("orders")], {})
    with pytest.raises(OperationError, match="no backup until"):
        cluster.plan(at=before.time - timedelta(seconds=1))


def test_old_passwords_of_managed_users_never_come_back(cluster):
    tags = {"monitoring": [], "orders": ["managed:x"], "revoked": ["managed:x"], "adopted": [], "manual": []}
    cluster.definitions["users"] = [{"name": name, "tags": found} for name, found in tags.items()]
    cluster.definitions["permissions"] = [{"vhost": "shop", "user": name} for name in tags]
    cluster.back_up()
    rotated = [{"name": name, "tags": ["managed:x"]} for name in ("orders-2", "adopted-2")]
    cluster.start("new", users=[{"name": "monitoring-2", "tags": []}, *rotated])
    plan = cluster.plan()
    assert [user["name"] for user in plan.create["users"]] == ["manual"]
    assert [item["user"] for item in plan.create["permissions"]] == ["manual", "monitoring-2"]
    assert "users: revoked (no longer declared)" in plan.left_out


def test_live_objects_and_messages_are_left_alone(cluster):
    cluster.definitions["policies"] = [{"vhost": "shop", "name": "ttl", "pattern": "^o", "definition": {"expires": 1}}]
    cluster.back_up(MESSAGES)
    cluster.start("new", vhosts=cluster.definitions["vhosts"], queues=[queue("orders") | {"type": "stream"}])
    cluster.api["queues"] = [queue("orders") | {"messages": 1}]
    cluster.api["message-backup/shop/orders"] = {"backup": None, "restored": 0, "occupied": True}
    plan = cluster.plan()
    assert not any([*plan.create.values(), plan.messages])
    for reason in ("the live one differs", "could delete live messages", "could push out live messages"):
        assert reason in str(plan.left_out)


@pytest.mark.parametrize("version", ["4.2.9", "4.5.0", "5.0.0"])
def test_an_incompatible_rabbitmq_is_refused(cluster, version):
    cluster.back_up(MESSAGES)
    cluster.start("new", version)
    with pytest.raises(OperationError, match=f"from RabbitMQ 4.3.6, and the cluster runs {version}"):
        cluster.plan()


def stored(content):
    def get_object(**request):
        first, last = map(int, request["Range"].removeprefix("bytes=").split("-"))
        return {"Body": io.BytesIO(content[first : last + 1])}

    s3 = SimpleNamespace(get_object=get_object, head_object=lambda **_: {"Metadata": {}})
    version = {"Key": "messages/old.zip", "VersionId": "1", "Size": len(content), "LastModified": datetime.now(UTC)}
    return Backup(s3, "backups", version)


def test_format_1_opens_and_a_later_format_is_refused():
    backup, later = stored(FORMAT_1.read_bytes()), io.BytesIO()
    backup.verify()
    assert backup.manifest.counts == {
        ("backup/test", name): 6 for name in ("classic", "priorities", "quorum ü", "stream")
    }
    archive.write(later, replace(backup.manifest, format=3), {}, None)
    with pytest.raises(OperationError, match="has format 3"):
        stored(later.getvalue()).verify()


def test_damage_anywhere_is_refused_or_changes_nothing():
    def content(data):
        backup = stored(data)
        try:
            backup.verify()
        except OperationError:
            return None
        return backup.manifest, backup.definitions(), list(backup.batches())

    good = FORMAT_1.read_bytes()
    expected = content(good)
    for at in [*range(0, len(good), 13), *range(len(good) - 220, len(good))]:
        assert content(good[:at]) is None
        assert content(good[:at] + bytes([good[at] ^ 4]) + good[at + 1 :]) in (None, expected)
