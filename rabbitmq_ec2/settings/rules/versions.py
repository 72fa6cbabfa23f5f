"""What must hold between the releases of a version profile, and between a profile and where it is deployed."""

import re
from collections.abc import Iterator

from rabbitmq_ec2.cluster.rabbitmq_versions import (
    ERLANG_RANGES,
    FIRST_WITHOUT_MNESIA,
    TESTED_SERIES,
    numbers,
    required_patch,
    series,
)
from rabbitmq_ec2.settings.default_versions import AWS_VERSIONS, CHECKSUMS
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.findings import Violation
from rabbitmq_ec2.settings.versions import DISTRIBUTION, HASHICORP, checksums_url, file_url

_DISCOVERY_FLOOR = (3, 13, 1)  # rabbitmq-server 10760 and 11045: with 3.13.0, discovery leaves nodes standalone
_SERVER_FLOOR = (4, 0, 0)
_CONSUL_FLOOR = (1, 8, 7)  # the oldest release that this project was run with

# RabbitMQ's RPMs of these lack the module httpd_util (erlang-rpm 158). The second is inferred from its date.
_INCOMPLETE_ERLANG = ("27.3.4.14", "27.3.4.15")

_FOREIGN_MACHINE = {"arm64": r"x86[_-]64|amd64", "x86_64": r"aarch64|arm64"}


def server_is_recent(environment: Environment) -> Iterator[Violation]:
    """RabbitMQ is not below what discovery and the settings need."""
    version = environment.versions.rabbitmq.version
    at = ("versions", "rabbitmq", "version")
    if numbers(version) < _DISCOVERY_FLOOR:
        yield Violation(
            at,
            "below 3.13.1, Consul peer discovery can leave a booting node standalone",
            f"Use {AWS_VERSIONS['rabbitmq']['version']}.",
        )
    elif numbers(version) < _SERVER_FLOOR:
        yield Violation(
            at,
            "below 4.0, quorum queues have no delivery limit by default and other settings used here do not exist",
            f"Use {AWS_VERSIONS['rabbitmq']['version']}.",
        )


def server_is_patched(environment: Environment) -> Iterator[Violation]:
    """AWS gets no release that lacks its series' essential fixes. The lab may run any, to test upgrades from it."""
    version = environment.versions.rabbitmq.version
    least = required_patch(version)
    if least and not environment.is_emulated:
        yield Violation(
            ("versions", "rabbitmq", "version"),
            f"RabbitMQ {version} has published vulnerabilities, which {least} fixes",
            f"Change this setting to `version: {least}`, or to a later patch, which `rabbitmq-ec2 versions` finds.",
        )


def delayed_exchange_fits_the_server(environment: Environment) -> Iterator[Violation]:
    """There is one, and the server can load it."""
    server, plugin = environment.versions.rabbitmq.version, environment.versions.delayed_plugin
    if series(server) < FIRST_WITHOUT_MNESIA:
        if plugin is None:
            yield Violation(
                ("versions", "delayed_plugin"),
                f"RabbitMQ {server} needs the archived plugin for delayed messages: the project's own needs 4.3",
                "Set the plugin's version and source, or use a later RabbitMQ.",
            )
    elif plugin:
        yield Violation(
            ("versions", "delayed_plugin"),
            f"RabbitMQ {server} has no Mnesia, in which the archived plugin keeps its messages: it does not load",
            "Remove these lines: the nodes build the project's own delayed-message exchange.",
        )
    elif series(server) not in TESTED_SERIES:
        untested = server.rpartition(".")[0]
        if environment.versions.rabbitmq.allow_untested_series != untested:
            yield Violation(
                ("versions", "rabbitmq", "version"),
                f"the delayed-message exchange uses RabbitMQ internals and was not tried with {server}",
                f'To accept that, set versions.rabbitmq.allow_untested_series to "{untested}", deploy to staging '
                "first and run `rabbitmq-ec2 verify` there.",
            )


def failover_is_off_only_by_choice(environment: Environment) -> Iterator[Violation]:
    """A warning for an untested series, on which the plugin's failover part is off by default."""
    server = environment.versions.rabbitmq.version
    is_untested = environment.versions.delayed_plugin is None and series(server) not in TESTED_SERIES
    if is_untested and environment.broker.plugin_parts.failover is None:
        yield Violation(
            ("versions", "rabbitmq", "allow_untested_series"),
            f"allowing RabbitMQ {server.rpartition('.')[0]} turns the plugin's failover part off, so queues recover "
            "more slowly from the loss of a node",
            "Set broker.plugin_parts.failover to false to accept that, or to true and test it in staging: "
            "docs/architecture.md#broker-plugin.",
        )


def plugin_is_of_the_servers_series(environment: Environment) -> Iterator[Violation]:
    """The archived plugin was built for this server."""
    server, plugin = environment.versions.rabbitmq.version, environment.versions.delayed_plugin
    if plugin and series(server) < FIRST_WITHOUT_MNESIA and series(plugin.version) != series(server):
        wanted = ".".join(str(number) for number in series(server))
        yield Violation(
            ("versions", "delayed_plugin", "version"),
            f"a plugin is built for one series of RabbitMQ, and the server here is {server}",
            f"Use a plugin release of {wanted}, or a server of the plugin's series.",
        )


def erlang_fits_the_server(environment: Environment) -> Iterator[Violation]:
    """Erlang is in the range that this server release supports."""
    server, erlang = environment.versions.rabbitmq.version, numbers(environment.versions.erlang.version)
    if numbers(server) < _SERVER_FLOOR or required_patch(server) or environment.is_emulated:
        return  # refused already; or the emulated AWS's Debian, which builds its RabbitMQ for its own Erlang
    least, last = next((least, last) for first, least, last in ERLANG_RANGES if numbers(server) >= first)
    if erlang < least or erlang[0] > last:
        span = f"{least[0]}.{least[1]} to {last}.x"
        yield Violation(
            ("versions", "erlang", "version"),
            f"RabbitMQ {server} runs on Erlang {span}"
            + ("; 28 suits new clusters only, a running one cannot be upgraded to it" if erlang[:1] == (28,) else ""),
            f"Use a release from {span}.",
        )


def erlang_build_is_complete(environment: Environment) -> Iterator[Violation]:
    """The management API can answer with a 404, which the probe and backups depend on."""
    erlang = environment.versions.erlang
    if erlang.version in _INCOMPLETE_ERLANG and erlang.source != DISTRIBUTION:
        yield Violation(
            ("versions", "erlang", "version"),
            f"the RPM of Erlang {erlang.version} lacks httpd_util, so the management API fails where it should answer "
            "with 404, and so do the nodes' probe and backups",
            f"Use {AWS_VERSIONS['erlang']['version']} or later: `rabbitmq-ec2 versions --env ENV --take` pins one.",
        )


def consul_is_recent(environment: Environment) -> Iterator[Violation]:
    """Consul is not older than what was tried."""
    if numbers(environment.versions.consul.version) < _CONSUL_FLOOR:
        yield Violation(
            ("versions", "consul", "version"),
            "older than 1.8.7, the oldest tested Consul",
            "Use a later release.",
        )


def distribution_is_emulated_only(environment: Environment) -> Iterator[Violation]:
    """Amazon Linux has none of these packages; the emulated AWS's hosts have."""
    for name, artifact in environment.versions.artifacts.items():
        if artifact.source == DISTRIBUTION and not environment.is_emulated:
            yield Violation(
                ("versions", name, "source"),
                "`distribution` works only in the lab; Amazon Linux has no such package",
                "Use the https URL of the release file.",
            )


def every_file_is_proven(environment: Environment) -> Iterator[Violation]:
    """A SHA-256 or a signature stands for every file that is fetched."""
    for name, artifact in environment.versions.artifacts.items():
        at = ("versions", name)
        if artifact.source != DISTRIBUTION and artifact.sha256 is None and artifact.signing_key is None:
            yield Violation(
                (*at, "source"),
                "the downloaded file cannot be verified",
                "Set its sha256, or the signing_key of a signed package.",
            )
        if artifact.source == DISTRIBUTION and (artifact.sha256 or artifact.signing_key):
            given = "sha256" if artifact.sha256 else "signing_key"
            yield Violation(
                (*at, given),
                "the host image's own package is not fetched, so nothing would be checked",
                f"Remove {given}.",
            )


def signing_keys_exist(environment: Environment) -> Iterator[Violation]:
    """A key that an artifact names is defined."""
    keys = environment.versions.signing_keys
    for name, artifact in environment.versions.artifacts.items():
        if artifact.signing_key is not None and artifact.signing_key not in keys:
            known = f"contains {', '.join(keys)}" if keys else "is empty"
            yield Violation(
                ("versions", name, "signing_key"),
                "no key of this name is defined",
                f"Add it to versions.signing_keys, which {known}.",
            )


def address_has_the_release(environment: Environment) -> Iterator[Violation]:
    """A release cannot be changed without its file's address."""
    for name, artifact in environment.versions.artifacts.items():
        if artifact.source not in (DISTRIBUTION,) and not re.search(
            rf"\{{version\}}|(?<![\d.]){re.escape(artifact.version)}(?!\.?\d)", artifact.source
        ):
            yield Violation(
                ("versions", name, "source"),
                f"the URL does not contain the version {artifact.version}, so a different one would be installed",
                "Use {version} in the URL.",
            )


def address_has_the_architecture(environment: Environment) -> Iterator[Violation]:
    """No file is for another processor than the instances'."""
    for name, artifact in environment.versions.artifacts.items():
        foreign = re.search(_FOREIGN_MACHINE[environment.architecture], artifact.source)
        if foreign:
            url = file_url(artifact.source.replace(foreign[0], "{arch}"), artifact.version, environment.architecture)
            checksum = f" {checksum_remedy(url)}" if artifact.sha256 else ""
            yield Violation(
                ("versions", name, "source"),
                f"this file is for {foreign[0]}, and {environment.instance.type} is {environment.architecture}",
                f"Write {{arch}} in place of {foreign[0]}.{checksum}",
            )


def checksum_remedy(url: str) -> str:
    """How to get the checksum of the file at `url`."""
    if url in CHECKSUMS:
        return f"Set sha256 to {CHECKSUMS[url]}."
    if url.startswith(HASHICORP):
        return f"Set sha256 to the checksum of linux_{url.rpartition('_linux_')[2]} in {checksums_url(url)}."
    return f"Download {url}, verify it, and set sha256 to what `sha256sum` prints."


def checksum_is_of_this_file(environment: Environment) -> Iterator[Violation]:
    """Consul's version or architecture was not changed without its checksum. A mirror can name a file as it likes."""
    consul = environment.versions.consul
    url = file_url(consul.source, consul.version, environment.architecture)
    if url.startswith(HASHICORP) and numbers(consul.version) >= _CONSUL_FLOOR:  # an older one is refused already
        for known, sha256 in CHECKSUMS.items():
            if sha256 == consul.sha256 and known != url:
                reason = f"this is the checksum of another file, {known.rpartition('/')[2]}"
                yield Violation(("versions", "consul", "sha256"), reason, checksum_remedy(url))


def erlang_on_graviton_is_checked_by_hand(environment: Environment) -> Iterator[Violation]:
    """No node waits for a signature that Erlang's packages for arm64 do not have.

    Upstream signs and publishes x86_64 (rabbitmq/erlang-packages, ci/erlang/rpm/build-package.sh; README of
    rabbitmq/erlang-rpm); files for aarch64 appear now and then, and have been unsigned.
    """
    erlang = environment.versions.erlang
    if environment.architecture == "arm64" and erlang.signing_key and not erlang.sha256:
        yield Violation(
            ("versions", "erlang", "signing_key"),
            f"{environment.instance.type} is arm64, and Erlang's packages are signed for x86_64 only: every node would "
            "refuse the file",
            f"{checksum_remedy(file_url(erlang.source, erlang.version, 'arm64'))} Remove signing_key. Or choose an "
            "x86_64 type, such as m7i.large. See docs/configuration.md#graviton.",
        )


VERSION_RULES = (
    server_is_recent,
    delayed_exchange_fits_the_server,
    plugin_is_of_the_servers_series,
    erlang_fits_the_server,
    erlang_build_is_complete,
    consul_is_recent,
    distribution_is_emulated_only,
    every_file_is_proven,
    signing_keys_exist,
    address_has_the_release,
    address_has_the_architecture,
    checksum_is_of_this_file,
)
