"""From a node's backup, through the emulated S3, to reading it."""

import copy
import io
import json
import random
from dataclasses import replace
from pathlib import Path
from threading import Event
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from rabbitmq_ec2.cluster.backup import archive
from rabbitmq_ec2.cluster.backup.archive import DEFINITIONS, MESSAGES
from rabbitmq_ec2.cluster.backup.definitions import IDENTITY
from rabbitmq_ec2.cluster.backup.state import INTERVAL_TAG, RATE_TAG, read_state
from rabbitmq_ec2.cluster.node_table import Table
from rabbitmq_ec2.node.backup import take
from rabbitmq_ec2.node.metrics.backups import backup_overdue
from rabbitmq_ec2.node.tasks.back_up import BackUpMessages
from rabbitmq_ec2.operations.backup.catalog import Catalog
from rabbitmq_ec2.operations.errors import OperationError
from tests.unit.node.fakes import THROTTLED, DynamoDB, ManualClock
from tests.unit.operations.backup.archives import RELEASE_0_3, RELEASE_0_4, RELEASE_0_5, stored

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
            table=Table(DynamoDB(), "nodes"), broker=lambda *_: self, leaving=Event(), paths=None,
            member="c", cluster=SimpleNamespace(nodes="abc"), stopping=Event(),
            lock=SimpleNamespace(read_unexpired=lambda: None),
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


@pytest.mark.parametrize("fault", ["none", "node down", "lock held", "waiting to leave"])
def test_the_schedule_keeps_its_interval_while_a_majority_runs(cluster, fault):
    task, counts = BackUpMessages(cluster.host), []
    cluster.running["a"] = fault != "node down"
    cluster.host.lock.read_unexpired = lambda: fault == "lock held"
    if fault == "waiting to leave":
        cluster.host.leaving.set()
    for seconds in (60, 3000, 600, 3600):
        cluster.clock.sleep(seconds)
        task()
        counts.append(len(cluster.backups()))
    assert counts == [1, 1, 2, 3]


@pytest.mark.parametrize(
    ("down", "last_report", "responsible"),
    [("", {}, "c"), ("c", {}, "b"), ("ab", {}, ""), ("", {"age": 100}, "b"), ("", {"write_error": "hangs"}, "b")],
)
def test_one_node_that_is_able_to_takes_the_backup(cluster, down, last_report, responsible):
    cluster.running, took = {name: name not in down for name in "abc"}, ""
    for name in filter(cluster.running.get, "abc"):
        cluster.host.member = name
        task, before = BackUpMessages(cluster.host), len(cluster.backups())
        cluster.clock.sleep(3600)
        cluster.host.table.put("health/c", {"instance_id": "i-c", "updated_at": cluster.clock.stamp(), **last_report})
        cluster.clock.sleep(last_report.get("age", 0))
        task()
        took += cluster.host.member * (len(cluster.backups()) - before)
    assert took == responsible


def test_a_backup_gives_way_to_a_drain(cluster):
    cluster.host.leaving.set()
    cluster.host.stopping.set()
    state = cluster.back_up(MESSAGES)
    assert "gave way" in state.error
    assert state.gave_way is True


def test_a_partial_backup_lets_no_complete_one_expire_and_expires_after_the_next(cluster):
    def never_expiring():
        found = cluster.s3.list_objects_v2(Bucket="backups")["Contents"]
        return [one["Key"] for one in found if one["Size"]]

    complete = cluster.response
    lost = frame(b"F", json.dumps({"kind": "messages", "vhost": "shop", "name": "classic"}).encode())
    for cluster.response in (complete, lost + complete, lost + complete):
        cluster.back_up(MESSAGES)
    assert never_expiring() == ["messages/old.zip", "messages/partial/old.zip"]
    assert len(cluster.s3.list_object_versions(Bucket="backups", Prefix="messages/old")["Versions"]) == 1
    cluster.response = complete
    cluster.back_up(MESSAGES)
    assert never_expiring() == ["messages/old.zip"]
    found = [(one.cluster_id, len(one.manifest.findings), one.count(("shop", "orders"))) for one in cluster.backups()]
    assert found == [("old", 0, 2), ("old", 1, 2), ("old", 1, 2), ("old", 0, 2)]


def test_either_kind_of_backup_can_be_overdue(cluster):
    since, overdue = cluster.clock.stamp(), []
    cluster.clock.sleep(4 * 3600)
    for kind in (DEFINITIONS, MESSAGES, DEFINITIONS):
        overdue.append(backup_overdue(cluster.host, since)["BackupOverdue"] // 60)
        cluster.back_up(kind)
    assert overdue == [225, 60, 0]


def test_a_backup_that_lacks_a_queue_is_saved_and_raises_the_metric(cluster):
    def finding(kind, name):
        return frame(
            b"F", json.dumps({"kind": kind, "vhost": "shop", "name": name, "count": 3, "reason": "why"}).encode()
        )

    def incomplete():
        return backup_overdue(cluster.host, cluster.clock.stamp())["BackupIncomplete"]

    cluster.response = finding("moving", "busy") + frame(b"K", b"\0") + TWO_MESSAGES + frame(b"E")
    assert (cluster.back_up(MESSAGES).problem, incomplete()) == ("", 0)

    cluster.response = (
        finding("moving", "busy") * 30 + finding("messages", "caf\U0010ffe9\n") + TWO_MESSAGES + frame(b"E")
    )
    state = cluster.back_up(MESSAGES)
    assert state.problem == "not saved: 3 messages of queue caf\\xe9\\n in virtual host shop (why)"
    assert (state.messages, len(state.findings), len(cluster.backups()[0].manifest.findings)) == (2, 20, 31)
    cluster.back_up(DEFINITIONS)
    assert incomplete() == 1


def live_through(cluster, down, *, crashed=(), minutes=200):
    """The minutes of the message backups, and those in which the metric is raised. A classic queue is on node a."""
    lost = frame(b"F", json.dumps({"kind": "messages", "vhost": "shop", "name": "classic"}).encode())
    complete, since = cluster.response, cluster.back_up(MESSAGES).good_at
    task, taken, raised = BackUpMessages(cluster.host), [], []
    for minute in range(1, minutes):
        cluster.running["a"] = minute not in down
        cluster.response = lost * (minute in down or minute in crashed) + complete
        before = read_state(cluster.host.table, MESSAGES)
        cluster.clock.sleep(60)
        task()
        taken += [minute] * (read_state(cluster.host.table, MESSAGES) != before)
        raised += [minute] * bool(backup_overdue(cluster.host, since)["BackupIncomplete"])
    return taken, raised


@pytest.mark.parametrize("interval", [5, 60])
@pytest.mark.parametrize("back", [63, 74])
def test_a_backup_during_a_timely_replacement_is_repeated_and_raises_no_alarm(cluster, interval, back):
    tags = [{"Key": key, "Value": str(interval)} for key in (INTERVAL_TAG, RATE_TAG)]
    cluster.s3.put_bucket_tagging(Bucket="backups", Tagging={"TagSet": tags})
    taken, raised = live_through(cluster, range(59, back), minutes=back + 6)
    assert (raised, cluster.backups()[0].is_partial) == ([], False)
    assert interval == 5 or taken == [60, back + 5]


def test_a_node_that_stays_down_raises_the_alarm_after_an_hour_and_causes_no_extra_backup(cluster):
    taken, raised = live_through(cluster, range(59, 200))
    assert (taken, raised) == ([60, 120, 180], list(range(120, 200)))


def test_a_queue_that_does_not_return_with_its_node_raises_the_alarm_after_one_repetition(cluster):
    taken, raised = live_through(cluster, range(59, 63), crashed=range(59, 200), minutes=100)
    assert (taken, raised) == ([60, 68], list(range(68, 100)))


def test_a_replacement_does_not_clear_the_alarm_about_a_crashed_queue(cluster):
    taken, raised = live_through(cluster, range(119, 123), crashed=range(200), minutes=140)
    assert (taken, raised) == ([60, 120, 128], list(range(60, 140)))


def test_a_backup_just_after_a_nodes_return_is_repeated_once_its_replicas_have_caught_up(cluster):
    finding = {"kind": "messages", "vhost": "shop", "name": "work", "reason": "{replica_is_behind,[]}"}
    since, complete = cluster.back_up(MESSAGES).good_at, cluster.response
    task, raised = BackUpMessages(cluster.host), []
    for minute in range(1, 70):
        cluster.response = frame(b"F", json.dumps(finding).encode()) * (minute == 60) + complete
        cluster.clock.sleep(60)
        task()
        raised += [minute] * bool(backup_overdue(cluster.host, since)["BackupIncomplete"])
    assert (raised, cluster.backups()[0].is_partial) == ([], False)


def test_a_replica_that_stays_behind_raises_the_alarm_after_one_repetition(cluster):
    finding = {"kind": "messages", "vhost": "shop", "name": "work", "reason": "{replica_is_behind,[]}"}
    cluster.response = frame(b"F", json.dumps(finding).encode()) + cluster.response
    assert [cluster.back_up(MESSAGES).repeat for _ in range(2)] == [True, False]


@pytest.mark.parametrize("pause", [0, 3, 6])
@pytest.mark.parametrize("copy_minutes", [0, 2])
def test_a_roll_at_any_time_after_a_partial_backup_raises_no_alarm(cluster, monkeypatch, pause, copy_minutes):
    replacement = ["requested"] * 5 + ["stopping", "down", "down", "behind", "behind"]
    phases = [""] * 59 + ["down"] * 3 + [""] * pause + replacement * 3 + [""] * 20

    def phase():
        return phases[int(cluster.clock.passed // 60)]

    def copy(*_):
        began = phase()
        cluster.clock.sleep(60 * copy_minutes)
        if phase() == "down" != began:
            raise OSError("a node stopped")
        lost = {"kind": "messages", "vhost": "shop", "name": "work", "reason": f"replica_is_{began}"}
        if {began, phase()} - {"", "requested"}:
            yield archive.FINDING, json.dumps(lost).encode()
        yield from archive.read_frames(io.BytesIO(TWO_MESSAGES))

    since, task = cluster.back_up(MESSAGES).good_at, BackUpMessages(cluster.host)
    monkeypatch.setattr(take, "_messages", copy)
    cluster.running_nodes = lambda: {"a": phase() != "down", "b": True, "c": True}
    cluster.host.lock.read_unexpired = phase
    cluster.clock.sleep(59 * 60)
    while cluster.clock.passed < 60 * (len(phases) - 5):
        cluster.clock.sleep(60)
        task()
        assert not backup_overdue(cluster.host, since)["BackupIncomplete"]
    assert [one.is_partial for one in cluster.backups()] == [False, True, False]


@pytest.mark.parametrize("locked", [(True, False), (False, True)], ids=["at its start", "at its end"])
def test_a_partial_backup_that_overlaps_a_replacement_is_repeated_although_all_nodes_run(cluster, locked):
    lost = frame(b"F", json.dumps({"kind": "messages", "vhost": "shop", "name": "classic"}).encode())
    cluster.response, cluster.host.lock.read_unexpired = lost + cluster.response, iter(locked).__next__
    state = cluster.back_up(MESSAGES)
    assert (state.repeat, backup_overdue(cluster.host, state.good_at)["BackupIncomplete"]) == (True, 0)


def test_a_drain_that_keeps_waiting_lets_the_repetition_come_before_the_alarm(cluster):
    complete, task = cluster.response, BackUpMessages(cluster.host)
    lost = frame(b"F", json.dumps({"kind": "messages", "vhost": "shop", "name": "classic"}).encode())
    cluster.response, cluster.host.lock.read_unexpired = lost + complete, lambda: "requested"
    assert cluster.back_up(MESSAGES).repeat
    cluster.response = complete
    for _ in range(50):
        cluster.clock.sleep(60)
        task()
    assert not read_state(cluster.host.table, MESSAGES).missing


def test_a_saved_backup_is_recorded_although_the_lock_cannot_be_read(cluster):
    lost = frame(b"F", json.dumps({"kind": "messages", "vhost": "shop", "name": "classic"}).encode())
    cluster.response, cluster.host.lock.read_unexpired = lost + cluster.response, Mock(side_effect=[None, THROTTLED])
    state = cluster.back_up(MESSAGES)
    assert (state.missing, state.repeat, state.error) == (1, True, "")


def test_an_interrupted_repetition_waits_again_for_replicas_to_catch_up(cluster):
    complete = cluster.response
    live_through(cluster, range(59, 63), minutes=64)
    task, repeats = BackUpMessages(cluster.host), []
    for cluster.response in [frame(b"X", b"a node stopped")] * 6 + [complete] * 10:
        cluster.clock.sleep(60)
        task()
        repeats.append(read_state(cluster.host.table, MESSAGES).repeat)
    assert repeats == [True] * 15 + [False]


def test_a_backup_that_lacks_nothing_is_not_repeated(cluster):
    cluster.running["a"] = False
    assert not cluster.back_up(MESSAGES).repeat


def test_a_backup_records_when_its_copy_ended(cluster, monkeypatch):
    def slowly(*_):
        yield from archive.read_frames(io.BytesIO(TWO_MESSAGES))
        cluster.clock.sleep(600)

    monkeypatch.setattr(take, "_messages", slowly)
    cluster.back_up(MESSAGES)
    [backup], old = cluster.backups(), stored(RELEASE_0_3.read_bytes())
    assert ((backup.finished - backup.time).total_seconds(), old.finished) == (600, old.time)


def test_an_unexpected_error_is_recorded(cluster):
    cluster.response = frame(b"?") + frame(b"E")
    assert "unexpected frame" in cluster.back_up(MESSAGES).problem


def interleaved(size=0):
    """A backup in which the queue `small` has two runs."""
    file, frames = io.BytesIO(), []
    for name, data in (("small", b"first"), ("large", random.Random(1).randbytes(size)), ("small", b"second")):
        frames += [(b"Q", json.dumps(["shop", name]).encode()), (b"M", b"\0\0\0\1" + data)]
    archive.write(file, archive.Manifest("old", "", "4.3.6"), {name: [] for name in IDENTITY}, frames)
    return file.getvalue()


def test_one_queue_is_read_without_downloading_the_others():
    content, downloads = bytearray(interleaved(20_000_000)), []
    content[10_000_000] ^= 1
    backup = stored(content, downloads=downloads)
    assert [data for _, _, data in backup.batches([("shop", "small")])] == [b"first", b"second"]
    assert sum(downloads) < 1_000_000
    with pytest.raises(OperationError, match="corrupt"):
        backup.verify()


@pytest.mark.parametrize(("file", "version"), [(RELEASE_0_3, 1), (RELEASE_0_4, 2)], ids=["0.3", "0.4"])
def test_one_queue_is_read_from_a_backup_of_a_release(file, version):
    backup = stored(file.read_bytes())
    backup.verify()
    assert (backup.manifest.format, backup.manifest.findings, len(backup.manifest.counts)) == (version, [], 5)
    assert sum(count for _, count, _ in backup.batches([("shop", "amq.delayed.later")])) == 2


def test_a_backup_of_release_0_5_keeps_its_stream_entries_marks_and_findings():
    backup = stored(RELEASE_0_5.read_bytes())
    backup.verify()
    assert backup.manifest.counts == stored(RELEASE_0_4.read_bytes()).manifest.counts | {("shop", "raw"): 2}
    [(_, count, data)] = backup.batches([("shop", "raw")])
    assert (count, data.count(b"stream_entry"), len(backup.marks(("shop", "amq.delayed.later")))) == (2, 2, 1)
    assert list(map(str, backup.manifest.findings)) == [
        "not saved: messages of queue work in virtual host shop (the queue has crashed or has no leader)"
    ]


def test_format_1_opens_and_a_later_format_is_refused():
    backup, later = stored(FORMAT_1.read_bytes()), io.BytesIO()
    backup.verify()
    assert backup.manifest.counts == {
        ("backup/test", name): 6 for name in ("classic", "priorities", "quorum ü", "stream")
    }
    archive.write(later, replace(backup.manifest, format=3), {}, None)
    with pytest.raises(OperationError, match="has format 3"):
        stored(later.getvalue()).verify()


@pytest.mark.parametrize("good", [FORMAT_1.read_bytes(), interleaved()], ids=["format 1", "format 2"])
def test_damage_anywhere_is_refused_or_changes_nothing(good):
    def content(data):
        backup = stored(data)
        try:
            backup.verify()
        except OperationError:
            return None
        return backup.manifest, backup.definitions(), list(backup.batches())

    expected = content(good)
    for at in [*range(0, len(good), 13), *range(len(good) - 220, len(good))]:
        assert content(good[:at]) is None
        assert content(good[:at] + bytes([good[at] ^ 4]) + good[at + 1 :]) in (None, expected)
