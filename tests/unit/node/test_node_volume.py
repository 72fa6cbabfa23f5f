"""An EBS volume is attached only by the node's owner, formatted only if blank, and never taken from anybody."""

import struct
import sys
from dataclasses import replace

import pytest

from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.configuration import FREE_LIMIT_BYTES, read_instance
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.node import boot
from rabbitmq_ec2.node.drain.hand_over import let_go
from rabbitmq_ec2.node.machine.services import MOUNT
from rabbitmq_ec2.node.steps.storage import storage
from rabbitmq_ec2.node.storage.volume import STUCK_SECONDS
from rabbitmq_ec2.node.tasks.report_health import ReportHealth
from rabbitmq_ec2.node.tasks.stand_down import StandDown
from tests.unit.node.ebs import MIB, VOLUME, Ebs
from tests.unit.node.fakes import THROTTLED, client_error
from tests.unit.node.world import INSTANCE, ME, NODE, PROJECT, tell

pytestmark = pytest.mark.usefixtures("real_programs")

SINCE = "2026-01-01T00:00:00+00:00"
ATTACH = ("attach", {"VolumeId": VOLUME, "InstanceId": ME, "Device": "/dev/sdf"})
DETACH = ("detach", {"VolumeId": VOLUME, "InstanceId": ME})


@pytest.fixture
def ebs(world, monkeypatch):
    monkeypatch.setenv("PATH", "/usr/sbin:/sbin", prepend=":")  # blkid is not on an ordinary user's PATH on Debian
    return Ebs(world)


def holds(ebs, offset, data):
    ebs.content = bytes(offset) + data + bytes(3 * MIB - offset - len(data))


def record(ebs, **fields):
    ebs.world.dynamodb.put(f"node/{NODE}", **{"owner": ME, **fields})


def adopts(ebs):
    tell(ebs.world.paths, replace(read_instance(ebs.world.paths.instance_file), adopted=True))


def blkid(ebs, code, output=""):
    ebs.world.programs.on("blkid", code=code, output=output)


def test_only_an_ebs_node_is_told_of_a_volume():
    assert "volume" not in INSTANCE.document()
    assert replace(INSTANCE, volume=VOLUME).document()["volume"] == VOLUME


def test_a_new_volume_is_attached_formatted_and_mounted(world, ebs):
    boot.prepare(world.paths)
    storage(world.boot())
    assert ebs.calls == [ATTACH]
    assert [command[-1] for command in world.programs.ran("mkfs.xfs")] == [str(ebs.device)]
    assert f"What=/dev/disk/by-id/{ebs.device.name}\nType=xfs\n" in world.paths.mount_dropin.read_text()
    assert not world.programs.ran("systemctl", "daemon-reload")
    assert world.paths.marker.exists()
    assert not world.host().fence.read().formatting


def test_a_file_system_is_mounted_as_it_is_also_from_a_snapshot_and_after_a_reboot(world, ebs):
    blkid(ebs, 0, "DEVNAME=x\nTYPE=xfs")
    ebs.volume["SnapshotId"] = "snap-1"
    ebs.appear()
    storage(world.boot())
    assert world.host().mount.is_there
    assert not ebs.calls
    assert not world.programs.ran("mkfs.xfs")


PARTITION = struct.pack("<B3sB3sII", 0, b"", 0x83, b"", 2048, 2048) + bytes(48) + b"\x55\xaa"
SWAP = struct.pack("<II", 1, 767).ljust(3062, b"\0") + b"SWAPSPACE2"

BAD_DEVICES = {
    "partition table": (lambda ebs: holds(ebs, 446, PARTITION), Refusal, "other data: PTTYPE=dos"),
    "swap": (lambda ebs: holds(ebs, 1024, SWAP), Refusal, "other data: TYPE=swap"),
    "ext4": (lambda ebs: blkid(ebs, 0, "TYPE=ext4"), Refusal, "other data: TYPE=ext4"),
    "xfs and partitions": (lambda ebs: blkid(ebs, 0, "TYPE=xfs\nPTTYPE=gpt"), Refusal, "PTTYPE=gpt"),
    "two signatures": (lambda ebs: blkid(ebs, 8, "ambivalent result"), Refusal, "several signatures"),
    "wiped superblock": (lambda ebs: holds(ebs, 512, b"XAGF"), Refusal, "superblock is damaged"),
    "snapshot": (lambda ebs: ebs.volume.update(SnapshotId="snap-1"), Refusal, "created from snap-1"),
    "no bytes": (lambda ebs: setattr(ebs, "content", b""), NotYet, "cannot read"),
    "short read": (lambda ebs: setattr(ebs, "content", bytes(4096)), NotYet, "cannot read"),
    "read fails": (lambda ebs: ebs.world.programs.on(sys.executable, code=1, output="EIO"), NotYet, "EIO"),
    "read hangs": (lambda ebs: ebs.world.programs.on(sys.executable, code=None), NotYet, "no answer"),
    "blkid cannot read": (lambda ebs: blkid(ebs, 2, "error: Input/output error"), NotYet, "Input/output"),
    "blkid hangs": (lambda ebs: blkid(ebs, None), NotYet, "cannot identify"),
    "blkid is missing": (lambda ebs: blkid(ebs, 127, "no such program"), NotYet, "no such program"),
    "failed volume": (lambda ebs: ebs.volume.update(State="error"), Refusal, "state is error"),
    "deleted volume": (
        lambda ebs: ebs.errors.update(describe=client_error("InvalidVolume.NotFound")),
        Refusal,
        "does not exist",
    ),
}


@pytest.mark.parametrize("history", [{}, {"member_since": SINCE, "rebuild": SINCE}], ids=["new", "rebuild"])
@pytest.mark.parametrize("state", BAD_DEVICES)
def test_a_bad_device_is_neither_formatted_nor_mounted(world, ebs, state, history):
    arrange, error, reason = BAD_DEVICES[state]
    record(ebs, **history)
    arrange(ebs)
    with pytest.raises(error, match=reason):
        storage(world.boot())
    assert not world.programs.ran("mkfs.xfs")
    assert not world.host().mount.is_there
    assert not world.host().fence.read().formatting


def test_a_members_blank_volume_is_formatted_only_for_a_rebuild(world, ebs):
    adopts(ebs)
    record(ebs, member_since=SINCE, data="vol-lost", formatting="vol-lost")
    with pytest.raises(Refusal, match="has been a member") as refusal:
        storage(world.boot())
    assert f"node rebuild {NODE}" in refusal.value.remedy
    assert not world.programs.ran("mkfs.xfs")
    record(ebs, member_since=SINCE, data="vol-lost", rebuild=SINCE)
    storage(world.boot())
    assert world.programs.ran("mkfs.xfs")


def test_a_blank_volume_is_not_adopted(world, ebs):
    adopts(ebs)
    with pytest.raises(Refusal, match="adopt existing data"):
        storage(world.boot())
    assert not world.programs.ran("mkfs.xfs")


def test_an_interrupted_format_is_repeated_although_it_left_a_signature(world, ebs):
    world.programs.on("mkfs.xfs", code=None)
    with pytest.raises(NotYet):
        storage(world.boot())
    assert not world.host().mount.is_there
    blkid(ebs, 0, "TYPE=xfs")
    world.programs.on("mkfs.xfs")
    for _ in range(2):
        storage(world.boot())
        world.host().mount.unmount()
        assert len(world.programs.ran("mkfs.xfs")) == 2


@pytest.mark.parametrize("program", ["blkid", "mkfs.xfs"])
def test_an_instance_that_loses_ownership_during_the_format_goes_no_further(world, ebs, program):
    def lose(command):
        record(ebs, owner="i-new")
        return Result(2 if program == "blkid" else 0, "")

    world.programs.react(program, reaction=lose)
    with pytest.raises(NotYet, match="no longer owns"):
        storage(world.boot())
    assert world.programs.calls[-1][0] == program


@pytest.mark.parametrize("state", ["attaching", "attached", "detaching", "busy"])
def test_another_instances_attachment_is_waited_out(world, ebs, state):
    ebs.held_by("i-old", state)
    seen = []
    world.clock.later(2 * STUCK_SECONDS, lambda: seen.append((world.dynamodb.item(f"boot/{NODE}"), list(ebs.calls))))
    world.clock.later(2 * STUCK_SECONDS, lambda: ebs.held_by(None))
    storage(world.boot())
    [(report, calls)] = seen
    assert (report["state"], report["detail"]) == ("waiting", f"{VOLUME} is still {state} on instance i-old (running)")
    assert (calls, ebs.calls) == ([], [ATTACH])
    assert set(world.hook_calls()) == {"record_lifecycle_action_heartbeat launch"}


def test_an_instance_that_loses_ownership_while_it_waits_does_not_attach(world, ebs):
    ebs.held_by("i-old")
    world.clock.later(5, lambda: (record(ebs, owner="i-new"), ebs.held_by(None)))
    with pytest.raises(NotYet, match="no longer owns"):
        storage(world.boot())
    assert not ebs.calls


def test_a_rejected_attachment_is_reported_and_retried(world, ebs):
    ebs.errors["attach"] = client_error("IncorrectState")
    seen = []
    world.clock.later(5, lambda: (seen.append(world.dynamodb.item(f"boot/{NODE}")["detail"]), ebs.errors.clear()))
    storage(world.boot())
    assert "IncorrectState" in seen[0]
    assert ebs.calls == [ATTACH]


@pytest.mark.parametrize("in_service", [False, True])
@pytest.mark.parametrize("state", ["attaching", "attached", "detaching"])
def test_a_stuck_attachment_of_this_instance_ends_in_its_replacement(world, ebs, state, in_service):
    ebs.attaches = lambda: ebs.held_by(ME, state)
    attempt = world.boot()
    if in_service:
        attempt.host.launch_hook.complete()
    with pytest.raises(NotYet, match=f"is {state} on this instance.*requested a replacement"):
        storage(attempt)
    assert STUCK_SECONDS <= world.clock.passed < STUCK_SECONDS + 5
    assert {"Unhealthy" if in_service else "ABANDON"} <= set(world.autoscaling.calls[-1][1].values())
    assert ebs.calls == [ATTACH]


def test_letting_go_unmounts_and_detaches_once(world, ebs):
    storage(world.boot())
    host = world.host()
    assert let_go(host)
    assert let_go(host)
    assert not host.mount.is_held
    assert ebs.calls == [ATTACH, DETACH]


def test_a_former_owner_detaches_a_volume_that_it_never_mounted(world, ebs):
    ebs.appear()
    record(ebs, owner="i-new")
    StandDown(world.host())()
    assert ebs.calls == [DETACH]


def test_a_volume_that_stays_mounted_is_not_detached(world, ebs):
    storage(world.boot())
    world.programs.on("systemctl", "stop", MOUNT, code=1)
    assert not let_go(world.host())
    assert ebs.calls == [ATTACH]


def test_a_failed_detachment_does_not_keep_the_node(world, ebs):
    storage(world.boot())
    ebs.errors["detach"] = THROTTLED
    assert let_go(world.host())
    assert world.host().mount.is_held


def test_another_instances_volume_is_not_detached(world, ebs):
    ebs.held_by("i-old")
    assert let_go(world.host())
    assert not ebs.calls


def test_data_that_a_rebuild_set_aside_is_pointed_out(world, ebs):
    storage(world.boot())
    record(ebs, member_since=SINCE, rebuild=SINCE)
    attempt = world.boot()
    storage(attempt)
    attempt.report.ready()
    [note] = world.dynamodb.item(f"boot/{NODE}")["notes"]
    assert "set-aside-" in note


def test_the_volume_is_100_percent_used_where_rabbitmq_blocks_publishers(world, ebs, monkeypatch):
    assert f"disk_free_limit.absolute = {FREE_LIMIT_BYTES // 10**9}GB\n" in (
        (PROJECT / "userdata/rabbitmq/rabbitmq.conf").read_text()
    )
    storage(world.boot())
    monkeypatch.setattr("shutil.disk_usage", lambda path: (20 * 2**30, 0, FREE_LIMIT_BYTES))
    ReportHealth(world.host())()
    health = world.dynamodb.item(f"health/{NODE}")
    assert health["storage"] == "EBS"
    assert health["volume"] == {"id": VOLUME, "size_gib": 20, "free_gib": 4.657, "used_percent": 100, "pending": ""}
