"""The node's directory: mounted as EFS wants it, proven writable in time, and proven to be this node's."""

import json
import os
import sys
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from rabbitmq_ec2.cluster import commands
from rabbitmq_ec2.cluster.commands import Result
from rabbitmq_ec2.cluster.errors import NotYet, Refusal
from rabbitmq_ec2.cluster.ownership import Ownership
from rabbitmq_ec2.node.machine import mount as mounting
from rabbitmq_ec2.node.machine import nfs_client
from rabbitmq_ec2.node.machine.mount import Mount
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.machine.services import MOUNT
from rabbitmq_ec2.node.steps import marker
from rabbitmq_ec2.node.steps.marker import Marker
from rabbitmq_ec2.node.steps.storage import PROBE_LIMIT_SECONDS, check_directory
from tests.unit.node.fakes import BEGIN, ManualClock
from tests.unit.node.world import INSTANCE, NODE, World, set_mounted, tell

SINCE = "2026-01-01T00:00:00+00:00"
ORDER = "2026-02-28T09:00:00+00:00"


def mounts(world: World) -> None:
    world.systemd.on_start[MOUNT] = lambda: set_mounted(world.paths)


def broker_data(paths: Paths, content: str = "queues") -> Path:
    path = paths.rabbitmq_data / f"rabbit@{NODE}" / "data"
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(content)
    return path


def has_marker(paths: Paths, **changes: str | None) -> None:
    fields = {"node": NODE, "cluster": "rabbitmq-local", "created_at": SINCE, **changes}
    paths.marker.write_text(json.dumps(fields))


def check(world: World, member_since: str | None = None, rebuild: str | None = None) -> None:
    check_directory(world.host(), Ownership("i-me", member_since=member_since, rebuild=rebuild))


# -- mount -------------------------------------------------------------------------------------------------------------


def test_systemd_mounts_the_access_point_with_tls_and_iam(world: World) -> None:
    mounts(world)
    world.host().mount.mount()
    assert world.programs.calls == [["systemctl", "daemon-reload"], ["systemctl", "start", MOUNT]]
    assert world.paths.mount_dropin.read_text() == (
        "[Mount]\nWhat=fs-1:/\nOptions=tls,iam,accesspoint=fsap-1,mounttargetip=10.0.0.9,noresvport,_netdev\n"
    )


def test_the_nfs_client_has_its_own_id_before_the_mount(world: World) -> None:
    seen = []
    parameter = world.paths.root / nfs_client.PARAMETER
    world.systemd.on_start[MOUNT] = lambda: (seen.append(parameter.read_text()), set_mounted(world.paths))
    world.host().mount.acquire("i-me", world.boot().wait_for)
    assert seen == ["i-me"]


def test_a_host_that_restarts_need_not_read_its_units_again(world: World) -> None:
    mounts(world)
    world.host().mount.mount()
    set_mounted(world.paths, False)
    world.host().mount.mount()
    assert len(world.programs.ran("systemctl", "daemon-reload")) == 1


def test_what_is_mounted_is_not_mounted_again(world: World) -> None:
    set_mounted(world.paths)
    world.host().mount.mount()
    assert world.programs.calls == []


def test_a_mount_is_tried_five_times_and_then_the_boot_begins_again(world: World) -> None:
    world.programs.on("systemctl", "start", MOUNT, code=1, output="Job for mnt-rabbitmq.mount failed.")
    world.systemd.printed[MOUNT] = "mount.nfs4: access denied by server"
    with pytest.raises(NotYet, match=r"fs-1 \(fsap-1\) could not be mounted: mount.nfs4: access denied by server"):
        world.host().mount.mount()
    assert len(world.programs.ran("systemctl", "start")) == 5
    assert world.clock.passed == 20


def test_a_mount_target_with_a_new_address_is_found_by_its_zones_name(world: World) -> None:
    dropin = world.paths.mount_dropin
    world.systemd.on_start[MOUNT] = lambda: set_mounted(world.paths, "10.0.0.9" not in dropin.read_text())

    world.host().mount.mount()

    assert "Options=tls,iam,accesspoint=fsap-1,az=eu-west-1a,noresvport,_netdev\n" in dropin.read_text()
    assert world.programs.calls[-2:] == [["systemctl", "daemon-reload"], ["systemctl", "start", MOUNT]]


def test_a_name_that_does_not_resolve_does_not_hide_why_the_address_failed(world: World) -> None:
    def fail() -> None:
        by_address = "10.0.0.9" in world.paths.mount_dropin.read_text()
        world.systemd.printed[MOUNT] = "access denied" if by_address else "Failed to resolve"

    world.systemd.on_start[MOUNT] = fail
    with pytest.raises(NotYet, match="access denied"):
        world.host().mount.mount()


def test_a_mount_that_says_yes_without_a_mount_is_not_believed(world: World) -> None:
    with pytest.raises(NotYet):
        world.host().mount.mount()


def test_another_mount_below_the_directory_does_not_count(world: World) -> None:
    world.paths.mountinfo.write_text(
        "36 25 0:31 / /mnt/rabbitmq/other rw - nfs4 x rw\n36 25 0:31 / /mnt rw - nfs4 x rw\n"
    )
    assert not world.host().mount.is_there


# -- probe -------------------------------------------------------------------------------------------------------------


def mount_at(directory: Path, run: commands.Runner = commands.run) -> Mount:
    (directory / "mnt/rabbitmq").mkdir(parents=True)
    return Mount(Paths(directory), "fs-1", "fsap-1", ManualClock(), run)


@pytest.mark.usefixtures("real_programs")
def test_a_probe_tells_how_long_a_write_takes(tmp_path: Path) -> None:
    assert 0 < mount_at(tmp_path).probe(10) < 10_000
    assert (tmp_path / "mnt/rabbitmq/.probe").stat().st_size == 4096


def test_the_probe_is_on_the_disk_before_it_counts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced: list[int] = []
    monkeypatch.setattr(os, "fsync", lambda _: synced.append((tmp_path / "probe").stat().st_size))
    monkeypatch.setattr(sys, "argv", ["-c", str(tmp_path / "probe")])
    exec(mounting._PROBE, {})
    assert synced == [4096]


@pytest.mark.usefixtures("real_programs")
def test_a_directory_that_takes_no_write_is_told_with_the_reason(tmp_path: Path) -> None:
    mount = mount_at(tmp_path)
    (tmp_path / "mnt/rabbitmq").rmdir()
    with pytest.raises(NotYet, match=r"cannot write to .*No such file"):
        mount.probe(10)


def test_the_probe_has_a_time_limit_and_runs_in_a_process_of_its_own(tmp_path: Path) -> None:
    limits: list[float] = []

    def hangs(arguments: list[str], *, limit: float) -> Result:
        assert arguments[0] == sys.executable
        limits.append(limit)
        return Result(None, f"timed out after {limit:.0f} s")

    with pytest.raises(NotYet, match="timed out after 30 s"):
        mount_at(tmp_path, hangs).probe(PROBE_LIMIT_SECONDS)
    assert limits == [PROBE_LIMIT_SECONDS]


# -- data of an older cluster ------------------------------------------------------------------------------------------


@pytest.fixture
def adopting(world: World) -> World:
    tell(world.paths, replace(INSTANCE, adopted=True))
    return world


def test_an_adopted_member_goes_on_though_the_table_is_new(adopting: World) -> None:
    has_marker(adopting.paths, member_since=SINCE)
    broker_data(adopting.paths)
    check(adopting)


@pytest.mark.parametrize("marked", [False, True])
def test_an_adopted_directory_without_data_founds_no_new_cluster(marked: bool, adopting: World) -> None:
    if marked:
        has_marker(adopting.paths)
    with pytest.raises(Refusal, match="adopt existing data, but there is none") as refused:
        check(adopting)
    assert "efs.existing" in refused.value.remedy
    assert marked == adopting.paths.marker.exists()


def test_another_clusters_data_is_not_adopted(adopting: World) -> None:
    has_marker(adopting.paths, cluster="rabbitmq-orders", member_since=SINCE)
    broker_data(adopting.paths)
    with pytest.raises(Refusal, match=r"belongs to .* of rabbitmq-orders"):
        check(adopting)


def test_an_adopted_node_can_be_rebuilt_like_any_other(adopting: World) -> None:
    check(adopting, rebuild=ORDER)
    check(adopting, rebuild=ORDER)
    broker_data(adopting.paths)
    check(adopting, member_since=SINCE)


def test_a_member_does_not_change_its_data_under_its_peers(world: World) -> None:
    has_marker(world.paths, member_since=SINCE)
    broker_data(world.paths)
    record = Ownership("i-me", member_since=SINCE, data=f"fs-old:/nodes/{NODE}")
    with pytest.raises(Refusal, match="is a member with its data in fs-old"):
        check_directory(world.host(), record)


# -- marker ------------------------------------------------------------------------------------------------------------


def test_a_new_node_gets_its_marker(world: World) -> None:
    check(world)
    assert marker.read(world.paths.marker) == Marker(NODE, "rabbitmq-local", BEGIN.isoformat())


def test_a_second_boot_of_a_new_node_finds_its_marker_and_keeps_it(world: World) -> None:
    check(world)
    world.clock.sleep(60)
    check(world)
    found = marker.read(world.paths.marker)
    assert found
    assert found.created_at == BEGIN.isoformat()


def test_a_member_with_its_data_goes_on(world: World) -> None:
    has_marker(world.paths, member_since=SINCE)
    broker_data(world.paths)
    check(world, member_since=SINCE)


def no_marker(paths: Paths) -> None:
    pass


def marker_without_data(paths: Paths) -> None:
    has_marker(paths, member_since=SINCE)


def marker_of_a_directory_that_was_begun_anew(paths: Paths) -> None:
    has_marker(paths)


@pytest.mark.parametrize("directory", [no_marker, marker_without_data, marker_of_a_directory_that_was_begun_anew])
def test_a_member_without_its_data_is_refused_and_the_remedy_names_the_command(
    directory: Callable[[Paths], None], world: World
) -> None:
    directory(world.paths)
    with pytest.raises(Refusal, match="has been a member since") as refused:
        check(world, member_since=SINCE)
    assert f"rabbitmq-ec2 node rebuild {NODE}" in refused.value.remedy
    assert "fsap-1, mounted at" in refused.value.where


def test_a_directory_that_remembers_a_membership_is_refused_though_the_table_has_lost_it(world: World) -> None:
    marker_without_data(world.paths)
    with pytest.raises(Refusal, match="but its data directory is empty"):
        check(world)


def test_data_without_a_marker_is_not_taken_for_a_new_nodes(world: World) -> None:
    broker_data(world.paths)
    with pytest.raises(Refusal, match="there is broker data without a marker"):
        check(world)


@pytest.mark.parametrize("changes", [{"node": "rabbitmq-local-eu-west-1b"}, {"cluster": "rabbitmq-other"}])
@pytest.mark.parametrize("rebuild", [None, ORDER])
def test_another_nodes_directory_is_refused_whatever_is_ordered(
    changes: dict[str, str], rebuild: str | None, world: World
) -> None:
    has_marker(world.paths, member_since=SINCE, **changes)
    kept = broker_data(world.paths)
    with pytest.raises(Refusal, match="the directory belongs to"):
        check(world, member_since=SINCE, rebuild=rebuild)
    assert kept.exists()


@pytest.mark.parametrize("content", ["", "{", "[]", '"x"', '{"node": "x"}'])
def test_a_marker_that_cannot_be_understood_is_refused(content: str, world: World) -> None:
    world.paths.marker.write_text(content)
    with pytest.raises(Refusal, match="marker file is invalid"):
        check(world, rebuild=ORDER)


# -- rebuild -----------------------------------------------------------------------------------------------------------


def test_an_order_to_rebuild_lets_a_member_start_on_an_empty_directory(world: World) -> None:
    check(world, member_since=SINCE, rebuild=ORDER)
    assert marker.read(world.paths.marker) == Marker(NODE, "rabbitmq-local", BEGIN.isoformat(), None, ORDER)


def test_a_rebuild_sets_old_data_aside_and_deletes_nothing(world: World) -> None:
    has_marker(world.paths, member_since=SINCE)
    data = broker_data(world.paths)
    (world.paths.consul_data / "raft").mkdir(parents=True)
    world.paths.addresses.write_text("{}")
    world.paths.lock.touch()
    check(world, member_since=SINCE, rebuild=ORDER)
    aside = world.paths.mount / "set-aside-20260301T120000Z"
    assert (aside / data.relative_to(world.paths.mount)).read_text() == "queues"
    assert (aside / "consul/raft").is_dir()
    assert json.loads((aside / "node.json").read_text())["member_since"] == SINCE
    left = {path.name for path in world.paths.mount.iterdir()}
    assert left == {aside.name, "node.json", "addresses.json", "lock"}


def test_what_was_begun_for_an_order_is_not_set_aside_for_it_again(world: World) -> None:
    check(world, member_since=SINCE, rebuild=ORDER)
    data = broker_data(world.paths, "joined")
    world.clock.sleep(60)
    check(world, member_since=SINCE, rebuild=ORDER)
    assert data.read_text() == "joined"


def test_a_later_order_sets_aside_what_was_begun_for_an_earlier_one(world: World) -> None:
    check(world, member_since=SINCE, rebuild=ORDER)
    data = broker_data(world.paths)
    check(world, member_since=SINCE, rebuild="2026-03-01T09:00:00+00:00")
    assert not data.exists()


def test_a_rebuilt_node_that_began_a_cluster_of_its_own_begins_again(world: World) -> None:
    check(world, member_since=SINCE, rebuild=ORDER)
    data = broker_data(world.paths)
    marker.change(world.paths.marker, rebuild=None)
    check(world, member_since=SINCE, rebuild=ORDER)
    assert not data.exists()


def test_setting_aside_that_was_cut_off_is_taken_up_again(world: World, monkeypatch: pytest.MonkeyPatch) -> None:
    has_marker(world.paths, member_since=SINCE)
    broker_data(world.paths)
    (world.paths.consul_data / "raft").mkdir(parents=True)
    rename, moves = Path.rename, iter([True, False])

    def dies(path: Path, target: Path) -> Path:
        if not next(moves):
            raise OSError("the host is gone")
        return rename(path, target)

    monkeypatch.setattr(Path, "rename", dies)
    with pytest.raises(OSError, match="the host is gone"):
        check(world, member_since=SINCE, rebuild=ORDER)
    monkeypatch.setattr(Path, "rename", rename)
    world.clock.sleep(60)
    check(world, member_since=SINCE, rebuild=ORDER)
    left = {path.name for path in world.paths.mount.iterdir() if not path.name.startswith("set-aside-")}
    assert left == {"node.json"}
    assert len(list(world.paths.mount.glob("set-aside-*/consul"))) == 1


def test_nothing_is_set_aside_below_a_running_broker(world: World) -> None:
    data = broker_data(world.paths)

    world.systemd.states["rabbitmq-server.service"] = "hangs"
    with pytest.raises(NotYet, match=r"rabbitmq-server\.service did not stop"):
        check(world, member_since=SINCE, rebuild=ORDER)
    assert data.exists()


def test_after_a_rebuild_the_usual_rules_hold_again(world: World) -> None:
    check(world, member_since=SINCE, rebuild=ORDER)
    marker.change(world.paths.marker, member_since=SINCE)
    with pytest.raises(Refusal, match="but its data directory is empty"):
        check(world, member_since=SINCE)
