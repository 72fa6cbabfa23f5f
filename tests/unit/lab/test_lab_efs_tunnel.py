"""A mount waits while its tunnel is dead, and only then; and nothing waits on a host that is to end."""

import fcntl
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from rabbitmq_ec2.lab.efs import file_system
from rabbitmq_ec2.lab.efs.tunnel import Tunnels
from rabbitmq_ec2.lab.system import LabError

POINT = "/mnt/rabbitmq"


class Scene:
    """One host with one mount. What is frozen is noted."""

    def __init__(self, directory: Path) -> None:
        self.tunnels = Tunnels(directory, directory / "efs")
        self.tunnels.state.mkdir()
        self.file = self.tunnels.state / "mnt.rabbitmq"
        self.file.write_text(f"fs-1/fsap-1 {POINT} 77\n")
        self.access_point = directory / "efs/fs-1/fsap-1"
        self.frozen: list[Path] = []
        self.mounted = True

    @contextmanager
    def tunnel(self) -> Iterator[None]:
        """As long as it lives it holds the lock."""
        with self.file.open("a") as handle:
            fcntl.flock(handle, fcntl.LOCK_EX)
            yield

    def look(self) -> list[Path]:
        self.tunnels.follow(lambda directory: self.mounted and directory == POINT)
        return self.frozen


@pytest.fixture
def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Scene:
    scene = Scene(tmp_path)
    monkeypatch.setattr(file_system, "freeze", scene.frozen.append)
    monkeypatch.setattr(file_system, "thaw", scene.frozen.remove)
    return scene


def test_a_mount_waits_from_the_end_of_its_tunnel_until_there_is_another(scene: Scene) -> None:
    with scene.tunnel():
        assert scene.look() == []
    assert scene.look() == [scene.access_point]
    assert scene.look() == [scene.access_point]
    with scene.tunnel():
        assert scene.look() == []


def test_a_tunnel_may_end_after_the_unmount(scene: Scene) -> None:
    scene.mounted = False
    assert scene.look() == []


def test_a_mount_that_is_just_being_made_is_not_judged(scene: Scene) -> None:
    scene.file.write_text("")
    assert scene.look() == []


def test_a_host_that_is_to_end_waits_for_nothing_any_more(scene: Scene) -> None:
    scene.look()
    scene.tunnels.close()
    assert scene.look() == []
    scene.tunnels.close()


@pytest.mark.linux
def test_only_a_file_system_of_its_own_is_ever_frozen(tmp_path: Path) -> None:
    with pytest.raises(LabError, match="would stop the whole machine"):
        file_system.freeze(tmp_path)
