"""Puts the file system that can fail (`fuse.py`) in the way of a node's EFS, tells it how to fail, and takes it out."""

import os
import sys
import time
from pathlib import Path

from rabbitmq_ec2.lab.efs import file_system
from rabbitmq_ec2.lab.efs.injector import Mode
from rabbitmq_ec2.lab.efs.write_cache import KIND
from rabbitmq_ec2.lab.mounts import mounts, unmount
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.lab.processes import spawn, tail
from rabbitmq_ec2.lab.system import LabError, run


class NodeStorage:
    """One node's directory on EFS. Raises `LabError` when no access point shows one with the node's name."""

    def __init__(self, paths: LabPaths, node: str) -> None:
        self._paths, self._node = paths, node
        self._mode_file = paths.state / "efs-mode" / node
        # Asks nothing of the directories themselves: while a file system stalls, even `stat` would wait.
        links = sorted(paths.efs.glob("*/fsap-*"), key=lambda link: -link.lstat().st_mtime_ns)
        # The newest first: the links of a deleted file system stay, and show directories of the same names.
        found = [Path(os.path.normpath(link.parent / os.readlink(link))) for link in links]
        directory = next((path for path in found if path.name == node), None)
        if directory is None:
            raise LabError(f"{node}: none of the access points shows its directory: {sorted(map(str, found))}")
        self._directory = directory

    @property
    def can_fail(self) -> bool:
        """Whether the file system that can fail is in the way."""
        return any(mount.place == self._directory and mount.kind == KIND for mount in mounts())

    def interpose(self) -> None:
        """Put it in the way. This counts from the node's next instance on."""
        if self.can_fail:
            return
        # A new one each time: the directory of the last time may have been set aside, and its data with it.
        behind = self._paths.state / "efs-behind" / f"{self._node}-{time.time_ns()}"
        behind.mkdir(parents=True)
        run(["mount", "--bind", self._directory, behind])
        run(["mount", "--make-private", behind])
        self._mode_file.parent.mkdir(exist_ok=True)
        self._mode_file.write_text(Mode.NORMAL)
        log = self._paths.logs / f"efs-{self._node}.log"
        permitted = self._paths.efs_permitted(self._directory.relative_to(self._paths.efs).parts[0])
        process = spawn(
            [
                *(sys.executable, "-m", "rabbitmq_ec2.lab.efs.fuse", behind, self._directory),
                *(self._mode_file, permitted, self._paths.efs_images),
            ],
            log=log,
            environment={"PYTHONPATH": os.pathsep.join(path for path in sys.path if path)},
        )
        process.save(self._paths.process(f"efs-{self._node}"))
        deadline = time.monotonic() + 10
        while not self.can_fail:
            if not process.alive or time.monotonic() > deadline:
                raise LabError(f"no file system for {self._node}:\n{tail(log)}")
            time.sleep(0.05)

    def fail(self, mode: Mode) -> None:
        """What it does from now on. `Mode.NORMAL` mends it."""
        if not self.can_fail:
            raise LabError(
                f"{self._node}: EFS fault injection is not enabled. Run `efs {self._node} through`, then replace the "
                "instance."
            )
        self._mode_file.write_text(mode)

    def bypass(self) -> None:
        """Out of the way for the next instance. The present one goes on using it, so its process lives on."""
        if self.can_fail:
            run(["umount", "--lazy", self._directory])

    def remove(self) -> None:
        """`bypass`, and the present instance's mount works again."""
        if self._mode_file.exists():
            self._mode_file.write_text(Mode.NORMAL)
        self.bypass()

    def empty(self) -> str:
        """Put an empty directory in its place. Returns the name under which the data is kept."""
        image = self._paths.efs_image(self._directory)
        aside = image.with_name(f"{image.name}.emptied-{int(time.time())}")
        interposed = self.can_fail
        self.bypass()
        unmount(self._directory)
        image.rename(aside)
        file_system.make(self._directory, image)
        if interposed:
            self.interpose()
        return aside.name
