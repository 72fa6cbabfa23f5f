"""The version profile: which RabbitMQ, Erlang, delayed-message plugin and Consul run together, each file proven."""

import re
from typing import Annotated

from pydantic import AfterValidator, Field

from rabbitmq_ec2.cluster.configuration import Artifact
from rabbitmq_ec2.cluster.configuration import SigningKey as SignedBy
from rabbitmq_ec2.cluster.rabbitmq_versions import LEAST_ON_AWS
from rabbitmq_ec2.settings.fields import Section, Shape, refuse
from rabbitmq_ec2.settings.instance_types import Architecture

DISTRIBUTION = "distribution"
"""A source: the package of the host image's own distribution. Only the emulated AWS's hosts have one."""

HASHICORP = "https://releases.hashicorp.com/"

Version = Annotated[
    str,
    Shape(
        r"\d+\.\d+(\.\d+){0,2}",
        "not a version of two to four dot-separated numbers",
        "Use the release's version, such as 4.4.2.",
    ),
]
ServerVersion = Annotated[
    str, Shape(r"\d+\.\d+\.\d+", "not a version of three numbers", "Use the release's version, such as 4.4.2.")
]
Sha256 = Annotated[
    str,
    Shape(r"[0-9a-f]{64}", "a SHA-256 has 64 lower-case hexadecimal digits", "Copy it from `sha256sum FILE`."),
]
Fingerprint = Annotated[
    str,
    Shape(
        r"[0-9A-F]{40}",
        "a fingerprint has 40 upper-case hexadecimal digits without spaces; shorter key ids can be forged",
        "Copy it from `gpg --show-keys FILE`.",
    ),
]
KeyUrl = Annotated[
    str,
    Shape(
        r"https://[^\s/{}]+/[^\s{}]+",
        "not the https URL of a key file",
        "Use the URL of the publisher's ASCII-armored key.",
    ),
]


def file_url(source: str, version: str, architecture: Architecture) -> str:
    """`source` with its placeholders filled in. HashiCorp names architectures as Go does, RPMs as `uname -m` does."""
    x86, arm = ("amd64", "arm64") if source.startswith(HASHICORP) else ("x86_64", "aarch64")
    return source.replace("{version}", version).replace("{arch}", arm if architecture == "arm64" else x86)


def checksums_url(url: str) -> str:
    """Where HashiCorp lists the checksum of the file at `url`. Empty for a file that is not named as HashiCorp's."""
    release = re.fullmatch(r"(.+)_linux_\w+\.zip", url)
    return f"{release[1]}_SHA256SUMS" if release else ""


def _source(value: str) -> str:
    if value == DISTRIBUTION:
        return value
    if not re.fullmatch(r"https://[^\s/]+/\S+", value):
        raise refuse(
            f"neither an https URL nor `{DISTRIBUTION}`",
            "Use the release file's URL, which may contain {version} and {arch}.",
        )
    unknown = set(re.findall(r"\{[^}]*\}?|\}", value)) - {"{version}", "{arch}"}
    if unknown:
        raise refuse(
            f"unknown placeholder {' or '.join(sorted(unknown))} in the URL",
            "Use {version} and {arch} only; {arch} becomes x86_64 or aarch64 (amd64 or arm64 for HashiCorp's files).",
        )
    return value


Source = Annotated[
    str, AfterValidator(_source), Field(json_schema_extra={"pattern": rf"^({DISTRIBUTION}|https://[^\s/]+/\S+)$"})
]


class ArtifactSource(Section):
    """An artifact's version, source and verification."""

    version: Version = Field(
        description="Version, two to four numbers. Pinned so that nodes launched months apart match."
    )
    source: Source = Field(
        description="https URL of the release file; {version} and {arch} are substituted. {arch} is x86_64 or "
        "aarch64, and amd64 or arm64 on releases.hashicorp.com. In the lab, `distribution` uses the host image's "
        "package."
    )
    sha256: Sha256 | None = Field(
        default=None,
        description="SHA-256 of the file, 64 lowercase hexadecimal digits. Required without signing_key.",
    )
    signing_key: str | None = Field(
        default=None,
        description="The entry in `signing_keys` that signed the package. Required without sha256.",
    )


class Server(ArtifactSource):
    """RabbitMQ itself."""

    version: ServerVersion = Field(
        description="RabbitMQ version, three numbers, 4.0.0 or later. On AWS, 4.3 needs at least "
        f"{LEAST_ON_AWS[4, 3]}, and 4.4 at least {LEAST_ON_AWS[4, 4]}. A change of series cannot be undone."
    )
    allow_untested_series: str | None = Field(
        default=None,
        pattern=r"^\d+\.\d+$",
        description='A release series, such as "4.5", to accept although the delayed-message plugin was not tested '
        "with it. It names the series so that the next one needs a new decision. Try it on staging first: RabbitMQ "
        "cannot be downgraded.",
    )


class DelayedPlugin(ArtifactSource):
    """The archived delayed-message exchange plugin, for servers before 4.3."""

    required: bool = Field(
        default=True,
        description="Fail the boot if the plugin is missing. Set to false only if no application uses delays.",
    )


class SigningKey(Section):
    """A publisher's signing key, trusted by its fingerprint."""

    source: KeyUrl = Field(description="https URL of the ASCII-armored public key.")
    fingerprint: Fingerprint = Field(
        description="Full fingerprint, 40 uppercase hexadecimal digits. Any other key is rejected."
    )


class Versions(Section):
    """The pinned software versions."""

    rabbitmq: Server = Field(description="RabbitMQ server.")
    erlang: ArtifactSource = Field(description="Erlang/OTP, in the range that the RabbitMQ version supports.")
    delayed_plugin: DelayedPlugin | None = Field(
        default=None,
        description="The archived, unreplicated delayed-message plugin, for RabbitMQ 4.2 and earlier; must match the "
        "server's series. Omit it from 4.3, where nodes build the replicated plugin.",
    )
    consul: ArtifactSource = Field(description="Consul 1.8.7 or later, for peer discovery.")
    signing_keys: dict[str, SigningKey] = Field(default_factory=dict, description="Publishers' signing keys, by name.")

    @property
    def artifacts(self) -> dict[str, ArtifactSource]:
        """Every artifact, by its key in the file."""
        names = [name for name in type(self).model_fields if name != "signing_keys"]
        return {name: self.__dict__[name] for name in names if self.__dict__.get(name)}

    def programs(self, architecture: Architecture) -> dict[str, Artifact]:
        """Every artifact with its address for `architecture`."""
        found = {}
        for name, wanted in self.artifacts.items():
            url = None if wanted.source == DISTRIBUTION else file_url(wanted.source, wanted.version, architecture)
            key = self.signing_keys[wanted.signing_key] if wanted.signing_key else None
            signing_key = SignedBy(str(wanted.signing_key), key.fingerprint, key.source) if key else None
            found[name] = Artifact(name, wanted.version, url, wanted.sha256, signing_key)
        return found
