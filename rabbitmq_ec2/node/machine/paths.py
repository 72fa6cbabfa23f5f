"""Every path that the node code touches."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class Paths:
    """Paths on a host, below `root` (which only a test sets), and the unpacked bundle."""

    root: Path = Path("/")
    bundle: Path = Path(__file__).resolve().parents[3]

    @property
    def etc(self) -> Path:
        """Root-only configuration of the node code itself."""
        return self.root / "etc/rabbitmq-node"

    @property
    def instance_file(self) -> Path:
        """What user-data says about this instance."""
        return self.etc / "instance.json"

    @property
    def cluster_file(self) -> Path:
        """What the nodes have in common."""
        return self.bundle / "cluster.json"

    @property
    def secrets(self) -> Path:
        """Fetched secrets, root only."""
        return self.etc / "secrets"

    @property
    def run(self) -> Path:
        """State that a restart of the host forgets."""
        return self.root / "run/rabbitmq-node"

    @property
    def deregistered(self) -> Path:
        """Exists from a requested drain until the instance is known to be registered with every target group again."""
        return self.run / "deregistered"

    @property
    def task_failures(self) -> Path:
        """Since when each failing agent task has failed."""
        return self.run / "task-failures.json"

    @property
    def log_cursor(self) -> Path:
        """How much of the journal CloudWatch Logs has. Beside the journal, on the host's own disk."""
        return self.root / "var/lib/rabbitmq-node/log-cursor"

    @property
    def audit_cursor(self) -> Path:
        """How much of the audit trail CloudWatch Logs has."""
        return self.root / "var/lib/rabbitmq-node/audit-cursor"

    @property
    def audit_trail(self) -> Path:
        """Where the plugin writes who did what."""
        return self.root / "var/log/rabbitmq/audit"

    @property
    def boot_id(self) -> Path:
        """The kernel's ID of this boot."""
        return self.root / "proc/sys/kernel/random/boot_id"

    @property
    def volume_tags(self) -> Path:
        """The tags that the agent has put on the root volume."""
        return self.root / "var/lib/rabbitmq-node/volume-tags.json"

    @property
    def management_log(self) -> Path:
        """Where RabbitMQ writes who asked its management API for what."""
        return self.root / "var/log/rabbitmq/management"

    @property
    def cache(self) -> Path:
        """Downloaded artifacts."""
        return self.root / "var/cache/rabbitmq-node"

    @property
    def image_artifacts(self) -> Path:
        """Artifacts that a host image may bring along, under their file names."""
        return self.root / "opt/rabbitmq-artifacts"

    @property
    def mount(self) -> Path:
        """The node's EFS access point."""
        return self.root / "mnt/rabbitmq"

    @property
    def mount_dropin(self) -> Path:
        """Which file system the mount unit mounts."""
        return self.root / "etc/systemd/system/mnt-rabbitmq.mount.d/50-file-system.conf"

    @property
    def marker(self) -> Path:
        """Whose directory this is, and whether it has been a member."""
        return self.mount / "node.json"

    @property
    def lock(self) -> Path:
        """What the running broker locks."""
        return self.mount / "lock"

    @property
    def probe(self) -> Path:
        """What is written to see whether the file system takes writes."""
        return self.mount / ".probe"

    @property
    def addresses(self) -> Path:
        """Last known addresses of all nodes."""
        return self.mount / "addresses.json"

    @property
    def rabbitmq_data(self) -> Path:
        """RABBITMQ_MNESIA_BASE; the node's own directory is below it."""
        return self.mount / "rabbitmq"

    @property
    def consul_data(self) -> Path:
        """Raft and gossip state of the Consul server."""
        return self.mount / "consul"

    @property
    def consul_etc(self) -> Path:
        """Consul's -config-dir."""
        return self.root / "etc/consul.d"

    @property
    def consul_tls(self) -> Path:
        """Consul's certificate, and what it trusts."""
        return self.consul_etc / "tls"

    @property
    def rabbitmq_etc(self) -> Path:
        """RabbitMQ's configuration."""
        return self.root / "etc/rabbitmq"

    @property
    def rabbitmq_tls(self) -> Path:
        """RabbitMQ's certificate, and what it trusts."""
        return self.rabbitmq_etc / "tls"

    @property
    def rabbitmq_home(self) -> Path:
        """Home of the rabbitmq user."""
        return self.root / "var/lib/rabbitmq"

    @property
    def erlang_cookie(self) -> Path:
        """What RabbitMQ's nodes and command line must have in common."""
        return self.rabbitmq_home / ".erlang.cookie"

    @property
    def plugins(self) -> Path:
        """Where RabbitMQ looks for plugins that did not come with it."""
        return self.root / "usr/lib/rabbitmq/plugins"

    @property
    def programs(self) -> tuple[Path, ...]:
        """Where the distribution's programs are."""
        return self.root / "usr/bin", self.root / "usr/sbin"

    @property
    def consul_program(self) -> Path:
        """The program that consul.service runs."""
        return self.root / "usr/bin/consul"

    @property
    def hosts(self) -> Path:
        """Static names."""
        return self.root / "etc/hosts"

    @property
    def hostname(self) -> Path:
        """The host's name after a restart."""
        return self.root / "etc/hostname"

    @property
    def cloud_cfg(self) -> Path:
        """Keeps cloud-init from changing the host name back."""
        return self.root / "etc/cloud/cloud.cfg.d/90-rabbitmq-node.cfg"

    @property
    def os_release(self) -> Path:
        """Which distribution this is."""
        return self.root / "etc/os-release"

    @property
    def mountinfo(self) -> Path:
        """The kernel's list of mounts."""
        return self.root / "proc/self/mountinfo"
