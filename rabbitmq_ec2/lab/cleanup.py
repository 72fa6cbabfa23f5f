"""Finds and removes what a lab left behind, also after a crash. Touches only what carries this lab's name."""

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from rabbitmq_ec2.lab.ebs.device import loop_devices
from rabbitmq_ec2.lab.hosts.cgroups import Cgroup, Layout
from rabbitmq_ec2.lab.hosts.host import Host, remove_traces, traces
from rabbitmq_ec2.lab.mounts import mounts, unmount
from rabbitmq_ec2.lab.network import delete_namespace
from rabbitmq_ec2.lab.paths import NAMESPACE_ROOT, LabPaths
from rabbitmq_ec2.lab.processes import Process
from rabbitmq_ec2.lab.system import LabError, run

_INSTANCE_ID = r"i-[0-9a-f]{8,17}"


def leftovers(paths: LabPaths) -> list[str]:
    """Everything of this lab that exists on the machine, one line each, whether or not the lab runs."""
    found = [f"process {process.pid} ({name})" for name, process in _processes(paths)]
    found += [f"control group {group.name} with {len(group.pids())} processes" for group in _cgroups(paths)]
    found += [f"loop device {device}" for device in loop_devices(paths)]
    found += [f"mount {target}" for target in _mounts(paths)]
    found += [f"directories of systemd-nspawn for {name}" for name in traces(_hosts(paths))]
    found += [f"network namespace {name}" for name in _namespaces(paths)]
    found += [f"files in {paths.state}"] if paths.state.exists() else []
    return found


def clean(paths: LabPaths) -> None:
    """Remove all of it but the cache. Raises `LabError` naming what could not be removed."""
    if (daemon := Process.load(paths.process("daemon"))) and daemon.pid != os.getpid():
        daemon.end()
    for host in Host.all(paths):  # before the processes that serve their storage, or the brokers would crash
        with contextlib.suppress(LabError):  # a host that waits for hung storage ends once that is gone
            host.discard()
    for _, process in _processes(paths):
        if process.pid != os.getpid():
            process.end()
    for host in Host.all(paths):
        host.discard()
    for group in _cgroups(paths):
        group.kill()
        group.remove()
    for device in loop_devices(paths):
        run(["losetup", "--detach", device])
    for target in _mounts(paths):
        unmount(target)
    for name in traces(_hosts(paths)):
        remove_traces(name)
    for name in _namespaces(paths):
        delete_namespace(name)
    if still := _mounts(paths):
        raise LabError(f"still mounted, so {paths.state} was left: {', '.join(map(str, still))}")
    run(["rm", "-rf", "--one-file-system", paths.state], timeout=300)
    with contextlib.suppress(OSError):  # other labs have theirs there
        paths.state.parent.rmdir()


def _hosts(paths: LabPaths) -> re.Pattern[str]:
    return re.compile(re.escape(paths.host_namespace("")) + _INSTANCE_ID)


def _processes(paths: LabPaths) -> Iterator[tuple[str, Process]]:
    for file in sorted((paths.state / "run").glob("*.json")):
        process = Process.load(file)
        if process and process.alive:
            yield file.stem, process


def _cgroups(paths: LabPaths) -> list[Cgroup]:
    layout = Layout.detect()
    pattern = re.compile(re.escape(paths.cgroup("")) + _INSTANCE_ID)
    return [Cgroup(name, layout) for name in Cgroup.names(layout) if pattern.fullmatch(name)]


def _mounts(paths: LabPaths) -> list[Path]:
    """Mount points below the lab's directory, the innermost first."""
    return sorted((mount.place for mount in mounts() if mount.place.is_relative_to(paths.state)), reverse=True)


def _namespaces(paths: LabPaths) -> list[str]:
    names = (path.name for path in NAMESPACE_ROOT.glob("*"))
    return sorted(name for name in names if name == paths.vpc_namespace or _hosts(paths).fullmatch(name))
