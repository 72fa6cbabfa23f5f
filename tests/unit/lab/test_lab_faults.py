"""The lab's faults: that they come at the same moment, and that ending one does not depend on what it broke."""

import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from rabbitmq_ec2.lab import control, faults
from rabbitmq_ec2.lab.efs import faults as efs_faults
from rabbitmq_ec2.lab.efs.faults import NodeStorage
from rabbitmq_ec2.lab.mounts import Mount
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.lab.system import LabError


@pytest.fixture
def paths(paths: LabPaths, monkeypatch: pytest.MonkeyPatch) -> LabPaths:
    """With the directories of two nodes on EFS."""
    for number, node in enumerate(("q-a", "q-b")):
        directory = paths.efs / "fs-1" / "root" / "nodes" / node
        directory.mkdir(parents=True)
        (paths.efs / "fs-1" / f"fsap-{number}").symlink_to(f"root/nodes/{node}")
    monkeypatch.setattr(faults, "paths_of", lambda env: paths)
    running = {"availability_zone": "r-1a", "state": "running", "launched": ""}
    status = {"instances": [{"node": node, "instance_id": f"i-{node}", **running} for node in ("q-a", "q-b")]}
    monkeypatch.setattr(control, "ask", Mock(return_value=status))
    return paths


def test_a_nodes_directory_is_found_without_asking_its_file_system(paths: LabPaths) -> None:
    gone = paths.efs / "fs-1" / "root" / "nodes" / "q-a"
    gone.rmdir()  # as good as stalled: whoever asks it gets no answer
    assert NodeStorage(paths, "q-a")._directory == gone
    with pytest.raises(LabError, match="q-x: none of the access points"):
        NodeStorage(paths, "q-x")


@pytest.mark.parametrize("newest", ["fs-1", "fs-2"])
def test_faults_reach_the_file_system_that_replaced_a_deleted_one(paths, newest):
    (paths.efs / "fs-2").mkdir()
    (paths.efs / "fs-2" / "fsap-0").symlink_to("root/nodes/q-a")
    os.utime(paths.efs / newest / "fsap-0", (2**32, 2**32), follow_symlinks=False)
    assert NodeStorage(paths, "q-a")._directory == paths.efs / newest / "root/nodes/q-a"


def test_power_is_cut_on_all_nodes_at_the_same_moment(monkeypatch: pytest.MonkeyPatch, paths: LabPaths) -> None:
    told: list[tuple[str, float]] = []
    monkeypatch.setattr(faults, "ask", lambda *_, instance_id, replace_after: told.append((instance_id, replace_after)))
    faults.power_cut(["q-a", "q-b"], "x", 45)
    assert sorted(told) == [("i-q-a", 45), ("i-q-b", 45)]
    assert control.ask.call_count == 1  # a busy daemon takes seconds to answer


@pytest.mark.linux
def test_a_word_that_is_no_fault_of_efs_is_refused_with_those_that_are(paths: LabPaths) -> None:
    with pytest.raises(LabError, match="valid modes are through, normal, stall, full, read-only, slow, direct"):
        faults.efs(["q-a"], "broken", "x")
    with pytest.raises(LabError, match="fault injection is not enabled"):
        faults.efs(["q-a"], "stall", "x")


def test_efs_fails_on_all_nodes_or_on_none_if_one_is_unknown(paths, monkeypatch):
    failed = []
    monkeypatch.setattr(NodeStorage, "fail", lambda storage, mode: failed.append((storage._node, mode)))
    with pytest.raises(LabError, match="q-x"):
        faults.efs(["q-a", "q-x"], "stall", "x")
    faults.efs(["q-a", "q-b"], "stall", "x")
    assert failed == [("q-a", "stall"), ("q-b", "stall")]


def test_a_nodes_own_file_system_is_not_taken_for_the_one_that_fails(
    paths: LabPaths, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = paths.efs / "fs-1/root/nodes/q-a"
    mounted = [Mount(directory, "ext4", "rw"), Mount(Path(f"{directory}-2"), "fuse.lab-efs", "rw")]
    monkeypatch.setattr(efs_faults, "mounts", lambda: mounted)
    assert not NodeStorage(paths, "q-a").can_fail
    mounted.append(Mount(directory, "fuse.lab-efs", "rw"))
    assert NodeStorage(paths, "q-a").can_fail
