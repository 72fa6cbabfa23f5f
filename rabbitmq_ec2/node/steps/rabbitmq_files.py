"""RabbitMQ's configuration on this host: the bundle's static files, and beside them what differs."""

from __future__ import annotations

import re
from collections.abc import Collection
from pathlib import Path

from rabbitmq_ec2.cluster.configuration import Cluster
from rabbitmq_ec2.cluster.migration_plugins import PLUGINS, lent, permanent
from rabbitmq_ec2.cluster.protocols import MQTT, enabled
from rabbitmq_ec2.cluster.rabbitmq_versions import series
from rabbitmq_ec2.node.credentials import logins
from rabbitmq_ec2.node.credentials.logins import Secrets
from rabbitmq_ec2.node.host import Host
from rabbitmq_ec2.node.machine.files import ROOT, Account, directory, write
from rabbitmq_ec2.node.machine.services import RABBITMQ
from rabbitmq_ec2.node.steps import definitions

STATIC_FILES = ("rabbitmq.conf", "advanced.config", "distribution.config")

ON_MNESIA = "# For the archived delayed-message plugin a new cluster is founded on Mnesia.\nFEATURE_FLAGS=-khepri_db\n"

_HEADER = "# Generated at boot by rabbitmq-node; see rabbitmq.conf for everything that does not differ between nodes.\n"


def write_configuration(host: Host, secrets: Secrets, account: Account, delayed_plugin: str | None) -> bool:
    """Write all files. Returns whether one of them changed.

    A running broker keeps its cookie: a rotation changes that without a restart.
    """
    group = Account(0, account.gid)
    etc, source, cluster = host.paths.rabbitmq_etc, host.paths.bundle / "rabbitmq", host.cluster
    directory(etc, owner=group)
    directory(etc / "conf.d", owner=group)
    configured = [*cluster.plugins, *(protocol.plugin for protocol in enabled(cluster.protocols) if protocol.plugin)]
    plugins = enabled_plugins((source / "enabled_plugins").read_text(), delayed_plugin, configured)
    plugins = with_lent_plugins(plugins, etc / "enabled_plugins", lent(host.table))
    static = {name: (source / name).read_text() for name in STATIC_FILES}
    static["advanced.config"] = with_parts_off(static["advanced.config"], cluster.plugin_parts_off)
    if cluster.may_have_mnesia:
        static["advanced.config"] = re.sub(r" *\{inet_dist_\w+_options,.*\n", "", static["advanced.config"])
    changed = [write(etc / name, content, owner=ROOT) for name, content in static.items()]
    variables = (source / "rabbitmq-env.conf").read_text() + (ON_MNESIA if cluster.asks_for_mnesia else "")
    changed += [
        write(etc / "conf.d/50-series.conf", series_config(source, cluster.programs["rabbitmq"].version), owner=ROOT),
        write(etc / "definitions.json", definitions.AT_START, owner=ROOT),
        write(etc / "enabled_plugins", plugins),
        write(etc / "rabbitmq-env.conf", variables, owner=ROOT),
        write(etc / "conf.d/90-node.conf", node_config(cluster, host.node)),
    ]
    if MQTT.name in cluster.protocols:
        changed.append(write(etc / "conf.d/60-mqtt.conf", (source / "mqtt.conf").read_text()))
    if cluster.prometheus:
        changed.append(write(etc / "conf.d/60-prometheus.conf", (source / "prometheus.conf").read_text()))
    if host.services.state(RABBITMQ) not in ("active", "activating"):
        write(host.paths.erlang_cookie, secrets.erlang_cookie.value, mode=0o400, owner=account)
        logins.store_version(host.paths, "erlang_cookie", secrets.erlang_cookie.version)
    return any(changed)


def node_config(cluster: Cluster, node: str = "") -> str:
    """`/etc/rabbitmq/conf.d/90-node.conf`. The stream protocol needs `node`."""
    lines = [f"cluster_name = {cluster.name}"]
    if not cluster.plain_amqp:
        lines += [f"{protocol.prefix}listeners.tcp = none" for protocol in enabled(cluster.protocols)]
    for protocol, listener in cluster.listeners:
        lines.append(f"{protocol.prefix}listeners.{'ssl' if listener.tls else 'tcp'}.default = {listener.port}")
        if listener.node_ports:
            key = "advertised_tls_port" if listener.tls else "advertised_port"
            lines.append(f"{protocol.prefix}{key} = {listener.node_ports[cluster.node_names.index(node)]}")
    return _HEADER + "".join(f"{line}\n" for line in lines)


def series_config(source: Path, version: str) -> str:
    """The settings for this version of RabbitMQ alone. `source` has a file `from-SERIES.conf` for each new set."""
    files = {series(file.stem.removeprefix("from-")): file for file in source.glob("from-*.conf")}
    reached = [files[first] for first in sorted(files) if first <= series(version)]
    return "".join(file.read_text() for file in reached or [source / "before-4.3.conf"])


def with_parts_off(advanced_config: str, parts: Collection[str]) -> str:
    """The content of `advanced.config` with these parts of the project's plugin turned off, and no others."""
    return re.sub(r"\{off, \[.*?\]\}", f"{{off, [{', '.join(parts)}]}}", advanced_config)


def with_lent_plugins(plugins: str, file: Path, lent: Collection[str]) -> str:
    """The content of `enabled_plugins`, with those of a migration (enable_migration_plugins.py): a replacement
    without them could not do its part of a migration.

    What stands in the file is kept if it differs only by such, or by the order in which RabbitMQ's own command writes
    it. A change would restart the broker."""
    found = file.read_text() if file.exists() else ""
    names, wanted = set(re.findall(r"\w+", found)), set(re.findall(r"\w+", plugins))
    if wanted <= names <= wanted | PLUGINS:
        return found
    return _with(plugins, lent)


def enabled_plugins(static: str, delayed_plugin: str | None, configured: Collection[str] = ()) -> str:
    """The bundle's enabled_plugins, those of `broker.plugins`, and the delayed-message exchange where there is one.

    It stands there before the first start: enabled later, the archived plugin needs another restart on Khepri.
    """
    return _with(static, [*configured, *permanent(configured), *filter(None, [delayed_plugin])])


def _with(plugins: str, names: Collection[str]) -> str:
    new = set(names).difference(re.findall(r"\w+", plugins))
    return plugins.replace("[", "[" + "".join(f"{name}," for name in sorted(new)), 1)
