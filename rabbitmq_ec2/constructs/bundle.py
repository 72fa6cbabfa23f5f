"""The node bundle: everything an instance runs, in one archive whose bytes depend on nothing but its content."""

import hashlib
import io
import json
import os
import tarfile
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path, PurePosixPath

from aws_cdk import region_info

from rabbitmq_ec2.cluster.configuration import Cluster
from rabbitmq_ec2.cluster.rabbitmq_versions import TESTED_SERIES, series
from rabbitmq_ec2.installation import ROOT, shipped
from rabbitmq_ec2.settings.environment import Environment

SOURCES = {
    "boot.sh": "userdata/boot.sh",
    "rabbitmq_ec2/cluster": "rabbitmq_ec2/cluster",
    "rabbitmq_ec2/node": "rabbitmq_ec2/node",
    "rabbitmq": "userdata/rabbitmq",
    "systemd": "userdata/systemd",
    "consul": "consul",
    "plugin": "plugin/src",
}
"""Place in the bundle -> place in the project."""

IGNORED_DIRECTORIES = {"__pycache__"}
IGNORED_SUFFIXES = {".pyc", ".swp", ".orig", ".rej", ".bak", ".md"}
"""What tools leave behind, and documentation: a corrected sentence must not roll the cluster."""


@dataclass(frozen=True)
class Bundle:
    """A packed bundle on disk, and the SHA-256 which instances check before they unpack it."""

    path: Path
    sha256: str


def build(environment: Environment) -> Bundle:
    """Pack the bundle of `environment` into `cdk.out/bundle` in the working directory."""
    return keep(pack(environment), "tar")


def keep(content: bytes, suffix: str) -> Bundle:
    """Keep a packed bundle for its upload."""
    return Bundle(store(content, suffix), hashlib.sha256(content).hexdigest())


def store(content: bytes, suffix: str) -> Path:
    """Keep an archive in a file that is named after its content."""
    directory = Path.cwd() / "cdk.out" / "bundle"
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / f"{hashlib.sha256(content).hexdigest()[:16]}.{suffix}"
    # Whole or not at all: two synthesis runs at once must not read each other's half-written file.
    with tempfile.NamedTemporaryFile(dir=directory, delete=False) as unfinished:
        unfinished.write(content)
    os.replace(unfinished.name, path)
    return path


def pack(environment: Environment) -> bytes:
    """The bundle as bytes: the same for the same content, whatever the files' times, owners, modes and order.

    Not compressed: each version of a compressor has bytes of its own, and another machine's would roll the nodes.
    """
    members = read(SOURCES, ROOT)
    members["cluster.json"] = (json.dumps(asdict(describe(environment)), indent=2, sort_keys=True) + "\n").encode()
    return archive(members)


def archive(members: Mapping[str, bytes]) -> bytes:
    """An archive of these files, by their names in it; each that begins with `#!` can be run."""
    raw = io.BytesIO()
    with tarfile.open(fileobj=raw, mode="w", format=tarfile.USTAR_FORMAT) as file:
        for name in sorted(members):
            file.addfile(_member(name, members[name]), io.BytesIO(members[name]))
    return raw.getvalue()


def describe(environment: Environment) -> Cluster:
    """What every node of one cluster has in common: `cluster.json`. It holds no secret and no token."""
    amqp, plugin = environment.access.amqp, environment.versions.delayed_plugin
    is_tested = series(environment.versions.rabbitmq.version) in TESTED_SERIES
    return Cluster(
        name=environment.cluster_name,
        nodes=environment.nodes,
        programs=environment.programs,
        delayed_plugin_required=plugin is None or plugin.required,
        plain_amqp=amqp.plain,
        amqp_over_tls=amqp.tls,
        client_names=_client_names(environment) if amqp.tls and not amqp.certificate_arn else [],
        health_check_path=environment.health_check_path,
        deregistration_wait_seconds=amqp.deregistration_wait(emulated=environment.is_emulated),
        plugins=sorted(set(environment.broker.plugins)),
        config=environment.broker.config,
        config_files=environment.broker.files,
        plugin_parts_off=environment.broker.plugin_parts.off(is_tested_series=is_tested),
        prometheus=environment.access.prometheus is not None,
        protocols=environment.access.protocols.names,
        client_host=(environment.access.protocols.stream and environment.endpoint_name("amqp")) or "",
        management_names=management_names(environment),
    )


def management_names(environment: Environment) -> list[str]:
    """The names in the certificate that the nodes issue for the management load balancer; none if it needs none."""
    if not environment.access.management.uses_cluster_ca:
        return []

    domain = region_info.RegionInfo.get(environment.region).domain_suffix
    in_private_zone = environment.endpoint_name("management")
    # The first is also the common name, for which a name in a private zone can be too long.
    return [f"*.{environment.region}.elb.{domain}", *([in_private_zone] if in_private_zone else [])]


def _client_names(environment: Environment) -> Sequence[str]:
    """The load balancer's name in the private zone, or else any that AWS may give it."""
    domain = region_info.RegionInfo.get(environment.region).domain_suffix
    return [environment.endpoint_name("amqp") or f"*.elb.{environment.region}.{domain}"]


def user_data() -> str:
    """The script that cloud-init runs: it fetches the bundle. Its placeholder is still in place."""
    return shipped("userdata/user-data.sh").read_text(encoding="utf-8")


def read(sources: Mapping[str, str], project: Path) -> dict[str, bytes]:
    """The files of `sources`, which are places in an archive and in the project, without what tools leave behind."""
    return {name: path.read_bytes() for name, path in _files(sources, project)}


def _files(sources: Mapping[str, str], project: Path) -> Iterator[tuple[str, Path]]:
    for place, source in sources.items():
        root = shipped(source, project)
        if root.is_file():
            yield place, root
            continue
        if not root.is_dir():
            raise FileNotFoundError(f"{root}: the bundle needs it")
        for path in root.rglob("*"):
            relative = path.relative_to(root)
            if path.is_file() and not _is_stray(relative):
                yield str(PurePosixPath(place) / relative.as_posix()), path


def _is_stray(relative: Path) -> bool:
    """Whether a file must not change the bundle."""
    return (
        bool(IGNORED_DIRECTORIES.intersection(relative.parts))
        or any(part.startswith(".") or part.endswith("~") for part in relative.parts)
        or relative.suffix in IGNORED_SUFFIXES
    )


def _member(name: str, content: bytes) -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.size = len(content)
    # By content, not by the file's own mode: a checkout's umask must not change the archive.
    member.mode = 0o755 if content.startswith(b"#!") else 0o644
    return member
