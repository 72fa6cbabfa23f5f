"""What a guest boots: Debian's kernel, and the lab's host image with this checkout's node code and units."""

import json
import shutil
from dataclasses import asdict
from pathlib import Path

import pika

from rabbitmq_ec2.lab.mounts import unmount
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.lab.system import run
from tests.lab.support.brokers import broker_image
from tests.unit.node.world import NODE, PROJECT, cluster_of

TOOLS = cache_directory() / "nfs-tools"
"""Unpacked by `setup.sh nfs`."""

BUNDLE, UNITS = "opt/rabbitmq-node/current", "etc/systemd/system"

SERVER = "10.0.2.100"
"""QEMU forwards port 2049 of this address to the server, and nothing else."""

INIT = """#!/bin/busybox sh
for module in virtio_pci virtio_blk virtio_net virtio_console; do busybox modprobe $module; done
busybox mount -t devtmpfs dev /dev
busybox mount -t ext4 -o noatime /dev/vda /root
exec busybox switch_root /root /usr/lib/systemd/systemd
"""

MOUNT_HELPER = f"""#!/bin/sh
# In place of amazon-efs-utils, with its NFS options. An access point is a directory of the export.
exec mount -i -t nfs4 "{SERVER}:/efs/$(echo "$*" | grep -o 'fsap-[a-z0-9]*')" "$2" \\
    -o nfsvers=4.1,rsize=1048576,wsize=1048576,hard,timeo=600,retrans=2,noresvport,addr={SERVER},clientaddr=10.0.2.15
"""

GUEST_UNIT = f"""[Service]
ExecStartPre=/bin/sh -c 'ip link set eth0 up && ip address add 10.0.2.15/24 dev eth0'
ExecStart=/usr/bin/python3 -W ignore::DeprecationWarning -m inside
WorkingDirectory=/{BUNDLE}
StandardOutput=journal+console
"""

UNNEEDED = (
    "ldconfig.service",
    "systemd-firstboot.service",
    "systemd-journal-catalog-update.service",
    "systemd-resolved.service",
    "systemd-sysctl.service",
    "systemd-sysusers.service",
    "timers.target",
)
"""Each takes seconds under emulation."""


def kernel() -> Path:
    [found] = TOOLS.glob("boot/vmlinuz-*")
    return found


def build(directory: Path) -> None:
    """Write `initrd` and `root.img` there."""
    _initrd(directory)
    image = broker_image()
    root, upper, work = (directory / name for name in ("root", "upper", "work"))
    for place in (root, upper, work):
        place.mkdir()
    run(["mount", "-t", "overlay", "overlay", "-o", f"lowerdir={image},upperdir={upper},workdir={work}", root])
    try:
        _system(root)
        _node(root)
        run(["chroot", root, "python3", "-m", "compileall", "-q", f"/{BUNDLE}"], timeout=300)
        run(["mkfs.ext4", "-q", "-O", "^has_journal", "-d", root, directory / "root.img", "2G"], timeout=600)
    finally:
        unmount(root)


def _write(file: Path, text: str, mode: int = 0o644) -> None:
    file.parent.mkdir(parents=True, exist_ok=True)
    file.unlink(missing_ok=True)  # a link would lead out of the image
    file.write_text(text)
    file.chmod(mode)


def _initrd(directory: Path) -> None:
    tree = directory / "initrd.d"
    for name in ("bin", "dev", "root"):
        (tree / name).mkdir(parents=True)
    shutil.copy(TOOLS / "bin/busybox", tree / "bin")
    for file in (*TOOLS.glob("lib/modules/*/modules.dep"), *TOOLS.glob("lib/modules/*/kernel/**/*.ko*")):
        if file.name.startswith(("modules.dep", "virtio", "net_failover", "failover")):
            _write(tree / file.relative_to(TOOLS), "")
            shutil.copy(file, tree / file.relative_to(TOOLS))
    _write(tree / "init", INIT, 0o755)
    run(["sh", "-ec", 'cd "$0"; find . | bin/busybox cpio -o -H newc > ../initrd', tree])


def _system(root: Path) -> None:
    shutil.copytree(TOOLS / "lib/modules", root / "usr/lib/modules", symlinks=True, dirs_exist_ok=True)
    shutil.copy(TOOLS / "bin/busybox", root / "usr/sbin/modprobe")
    _write(root / "usr/sbin/mount.efs", MOUNT_HELPER, 0o755)
    _write(root / "etc/cloud/cloud-init.disabled", "")
    _write(root / "etc/machine-id", "1" * 32 + "\n")
    _write(root / "etc/hostname", f"{NODE}\n")
    _write(root / "etc/hosts", f"127.0.0.1 localhost {NODE}\n")
    _write(root / UNITS / "guest.service", GUEST_UNIT)
    _write(root / "etc/systemd/system.conf.d/slow.conf", "[Manager]\nDefaultTimeoutStartSec=900\n")
    for unit in UNNEEDED:
        (root / UNITS / unit).symlink_to("/dev/null")
    for generator in (root / "usr/lib/systemd/system-generators").iterdir():
        generator.unlink()


def _node(root: Path) -> None:
    """The product's units as they are. Its configuration is cut down to one node without TLS and plugins."""
    bundle, skip = root / BUNDLE, shutil.ignore_patterns("__pycache__")
    for package in ("rabbitmq_ec2/cluster", "rabbitmq_ec2/node"):
        shutil.copytree(PROJECT / package, bundle / package, ignore=skip)
    shutil.copytree(Path(pika.__file__).parent, bundle / "pika", ignore=skip)
    shutil.copy(Path(__file__).with_name("inside.py"), bundle)
    _write(bundle / "cluster.json", json.dumps(asdict(cluster_of("local"))))
    for source, target in (
        ("userdata/systemd/mnt-rabbitmq.mount", "mnt-rabbitmq.mount"),
        ("userdata/systemd/rabbitmq-server.conf", "rabbitmq-server.service.d/50-rabbitmq-node.conf"),
        ("consul/consul.service", "consul.service"),
    ):
        _write(root / UNITS / target, (PROJECT / source).read_text())
    for name, kept in (("rabbitmq.conf", ("raft.", "log.")), ("rabbitmq-env.conf", ("MNESIA", "PLUGINS", "PID"))):
        lines = (PROJECT / "userdata/rabbitmq" / name).read_text().splitlines(keepends=True)
        _write(root / "etc/rabbitmq" / name, "".join(line for line in lines if line.startswith(kept)))
    consul = json.loads((PROJECT / "consul/server.json").read_text())
    consul = {key: value for key, value in consul.items() if not key.startswith(("verify_", "ca_", "cert_", "key_"))}
    shutil.rmtree(root / "etc/consul.d", ignore_errors=True)
    _write(root / "etc/consul.d/server.json", json.dumps(consul | {"bootstrap_expect": 1, "bind_addr": "127.0.0.1"}))
