import os
import shutil
import subprocess
from pathlib import Path

import pytest

from rabbitmq_ec2.lab.hosts.layer import HOST_FILES, MASKED_UNITS, build_layer
from rabbitmq_ec2.lab.images.amazon_linux import FILES, REPOSITORY
from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.lab.system import LabError

pytestmark = pytest.mark.linux

CA = b"-----BEGIN CERTIFICATE-----\nlab\n-----END CERTIFICATE-----\n"


@pytest.fixture
def image(tmp_path: Path) -> Path:
    store = tmp_path / "image/etc/ssl/certs/ca-certificates.crt"
    store.parent.mkdir(parents=True)
    store.write_bytes(b"public authorities\n")
    return tmp_path / "image"


def test_the_hosts_trust_the_labs_authority_besides_the_public_ones(paths: LabPaths, image: Path) -> None:
    layer = build_layer(paths, image, CA)

    assert (layer / "etc/ssl/certs/ca-certificates.crt").read_bytes() == b"public authorities\n" + CA


def test_the_hosts_resolver_and_domain_are_the_vpcs(paths: LabPaths, image: Path) -> None:
    layer = build_layer(paths, image, CA)

    settings = (layer / "etc/lab-resolver").read_text()
    assert settings == "RESOLVER=10.77.0.2\nDOMAIN=eu-west-1.compute.internal\n"
    assert (layer / "etc/systemd/system/multi-user.target.wants/lab-resolver.service").resolve().is_file()


def test_masked_units_point_to_dev_null(paths: LabPaths, image: Path) -> None:
    layer = build_layer(paths, image, CA)

    assert {os.readlink(layer / "etc/systemd/system" / unit) for unit in MASKED_UNITS} == {"/dev/null"}


def test_the_delayed_plugin_keeps_its_name(paths: LabPaths, image: Path, tmp_path: Path) -> None:
    plugin = tmp_path / "rabbitmq_delayed_message_exchange-4.0.7.ez"
    plugin.write_bytes(b"PK")

    layer = build_layer(paths, image, CA, delayed_plugin=plugin)

    assert (layer / "opt/rabbitmq-artifacts" / plugin.name).read_bytes() == b"PK"
    with pytest.raises(LabError, match=r"missing\.ez is not a file\. DELAYED_PLUGIN must name"):
        build_layer(paths, image, CA, delayed_plugin=tmp_path / "missing.ez")


def test_the_same_content_is_the_same_directory_and_other_content_another(paths: LabPaths, image: Path) -> None:
    first = build_layer(paths, image, CA)
    inode = first.stat().st_ino

    assert build_layer(paths, image, CA).stat().st_ino == inode
    assert build_layer(paths, image, CA + b"renewed\n") != first
    assert first.is_dir()
    assert not list(paths.layer.glob("build-*"))


def test_a_strict_umask_makes_nothing_unreadable_on_the_hosts(paths: LabPaths, image: Path) -> None:
    before = os.umask(0o077)
    try:
        layer = build_layer(paths, image, CA)
    finally:
        os.umask(before)

    modes = {path.stat().st_mode & 0o777 for path in [layer, *layer.rglob("*")] if not path.is_symlink()}
    assert modes == {0o755, 0o644}
    assert (layer / "usr/sbin/mount.efs").stat().st_mode & 0o777 == 0o755


def test_on_amazon_linux_the_helper_for_efs_is_there_only_once_its_package_is_installed(
    paths: LabPaths, image: Path
) -> None:
    (image / REPOSITORY).mkdir(parents=True)

    layer = build_layer(paths, image, CA)

    assert not (layer / "usr/sbin/mount.efs").exists()
    links = [line for line in (FILES / "amazon-efs-utils.spec").read_text().splitlines() if line.startswith("ln -s ")]
    (_, _, target, link) = links[0].replace("%{buildroot}", str(layer)).split()
    assert (Path(link).parent / target).resolve().is_file()


class MountHelper:
    """The lab's mount.efs with programs that only say what they were asked to do, and answers to its question."""

    def __init__(self, directory: Path) -> None:
        self.exports = directory / "exports"
        self.target = directory / "target"
        self.target.mkdir()
        (self.exports / "fs-1/fsap-1").mkdir(parents=True)
        self._bin = directory / "bin"
        self._bin.mkdir()
        for name in ("mount", "efs-proxy", "systemctl"):
            program = self._bin / name
            program.write_text(f'#!/bin/sh\necho {name} "$@"\n')
            program.chmod(0o755)
        self.answers("ClientMount ClientWrite ClientRootAccess")
        self._helper = directory / "mount.efs"
        text = (HOST_FILES / "usr/sbin/mount.efs").read_text()
        self._helper.write_text(text.replace("EXPORTS=/run/lab-efs", f"EXPORTS={self.exports}"))
        assert shutil.which("sh")

    def answers(self, rights: str) -> None:
        """What the lab's metadata service says to `curl`."""
        curl = self._bin / "curl"
        curl.write_text(f"#!/bin/sh\necho '{rights}'\necho \"$@\" >&2\n")
        curl.chmod(0o755)

    def __call__(self, options: str, source: str = "fs-1:/") -> subprocess.CompletedProcess[str]:
        # As mount(8) calls it.
        command = ["sh", str(self._helper), source, str(self.target), "-o", options]
        environment = {"PATH": f"{self._bin}:/usr/bin:/bin"}
        return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.fixture
def mount_efs(tmp_path: Path) -> MountHelper:
    return MountHelper(tmp_path)


def test_the_efs_mount_helper_starts_a_tunnel_and_binds_the_access_points_directory(mount_efs: MountHelper) -> None:
    done = mount_efs("rw,tls,iam,accesspoint=fsap-1,noresvport,_netdev")

    assert done.returncode == 0
    assert done.stdout.splitlines() == [
        f"efs-proxy fs-1/fsap-1 {mount_efs.target}",
        "systemctl --quiet is-active amazon-efs-mount-watchdog",
        f"mount --bind -o rw {mount_efs.exports}/fs-1/fsap-1 {mount_efs.target}",
    ]


def test_the_efs_mount_helper_asks_what_the_instance_may_do_and_is_refused_with_the_answer(
    mount_efs: MountHelper,
) -> None:
    mount_efs.answers("no policy allows it")
    done = mount_efs("tls,accesspoint=fsap-1,mounttargetip=10.0.0.9")

    assert done.returncode == 32
    assert "file_system=fs-1&access_point=fsap-1&tls=yes&iam=no&address=10.0.0.9" in done.stderr
    assert "no policy allows it" in done.stderr
    assert "access denied by server while mounting" in done.stderr


@pytest.mark.parametrize("rights", ["ClientMount", "ClientMount ClientWrite", "ClientMount ClientRootAccess"])
def test_who_may_not_write_as_root_gets_a_mount_to_read(mount_efs: MountHelper, rights: str) -> None:
    mount_efs.answers(rights)
    assert "--bind -o ro " in mount_efs("rw,tls,iam,accesspoint=fsap-1").stdout


def test_the_efs_mount_helper_knows_no_access_point_that_is_not_there(mount_efs: MountHelper) -> None:
    done = mount_efs("tls,iam,accesspoint=fsap-2")
    assert (done.returncode, "has no access point fsap-2" in done.stderr) == (32, True)


@pytest.mark.parametrize(
    ("source", "complaint"),
    [("/dev/sda", "must be a file system id"), ("fs-2:/", "not known"), ("fs-1:/deeper", "the path must be /")],
)
def test_the_efs_mount_helper_refuses_a_source_that_is_no_file_system(
    mount_efs: MountHelper, source: str, complaint: str
) -> None:
    done = mount_efs("tls,iam,accesspoint=fsap-1", source)

    assert done.returncode == 32
    assert complaint in done.stderr
