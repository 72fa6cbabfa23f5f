"""Finds the newest patch whose file exists, by asking for the files of the following versions.

That needs no API or login, works with a mirror, and passes over releases that were never packaged.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace

from rabbitmq_ec2.cluster.rabbitmq_versions import numbers, series
from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.versions import publishers
from rabbitmq_ec2.settings.default_versions import AWS_VERSIONS, CONSUL_PREDECESSORS
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.rules.versions import VERSION_RULES
from rabbitmq_ec2.settings.versions import ArtifactSource, checksums_url, file_url

PATCH_POSITIONS = {"erlang": (1, 2, 3), "rabbitmq": (2,), "consul": (2,)}
"""The numbers of a version that change within a series. Erlang is first, because a RabbitMQ patch can need it."""

MOST_SKIPPED = 8
"""Versions in a row without a file, after which the search ends."""

MOST_FOUND = 200
"""No series has that many releases, so such a server answers every request with success."""


@dataclass(frozen=True)
class Patch:
    """The result for one program. `verified` is `pinned` if nothing newer can be taken."""

    pinned: ArtifactSource
    verified: ArtifactSource
    obstacle: str | None = None
    """Why a version that is newer than `verified` was not taken."""
    failure: OperationError | None = None
    """Why the search or the verification did not finish."""


def newest_patches(environment: Environment, say: Callable[[str], None]) -> dict[str, Patch]:
    """By program. One whose source does not answer, or whose signature is wrong, keeps its version."""
    patches = {}
    for name in PATCH_POSITIONS:
        pinned = environment.versions.artifacts[name]
        say(f"looking for patches of {name} {pinned.version}")

        try:
            patches[name] = _newest_patch(environment, name)
        except OperationError as error:
            patches[name] = Patch(pinned, pinned, failure=error)
        environment = with_artifact(environment, name, patches[name].verified)
    return patches


def with_artifact(environment: Environment, name: str, artifact: ArtifactSource) -> Environment:
    """A copy that no rule has checked."""
    return environment.model_copy(update={"versions": environment.versions.model_copy(update={name: artifact})})


def _newest_patch(environment: Environment, name: str) -> Patch:
    pinned = environment.versions.artifacts[name]
    source = pinned.source if "{version}" in pinned.source else pinned.source.replace(pinned.version, "{version}")

    def exists(version: str) -> bool:
        return publishers.exists(file_url(source, version, environment.architecture))

    newer = _newer_versions(name, pinned.version, exists)
    if not newer and not exists(pinned.version):
        url = file_url(source, pinned.version, environment.architecture)
        raise OperationError(
            f"neither {url} nor a newer patch exists", f"Correct the version or source of versions.{name}."
        )

    obstacles = []
    for version in reversed(newer):
        candidate = pinned.model_copy(update={"version": version, "source": source})
        if reason := _obstacle(environment, name, candidate):
            obstacles.append(f"{name} {version} exists, but {reason}")
        else:
            return Patch(pinned, _verified(environment, name, candidate), next(iter(obstacles), None))
    return Patch(pinned, pinned, next(iter(obstacles), None))


def _newer_versions(name: str, pinned: str, exists: Callable[[str], bool]) -> list[str]:
    """In ascending order. Consul's older series get no fixes, so those that may do so move to the default's."""
    found = []
    if name == "consul" and series(pinned) in CONSUL_PREDECESSORS:
        default = AWS_VERSIONS["consul"]["version"]
        found = [*filter(exists, [default]), *_following(default, 2, exists)]

    if not found:
        for position in PATCH_POSITIONS[name]:
            found += _following(found[-1] if found else pinned, position, exists)
    return found


def _following(start: str, position: int, exists: Callable[[str], bool]) -> Iterator[str]:
    """The versions that differ from `start` first at that position, and end there."""
    *prefix, first = (*numbers(start), 0, 0)[: position + 1]

    last_found = first
    for number in range(first + 1, first + MOST_FOUND):
        if number - last_found > MOST_SKIPPED:
            return

        version = ".".join(map(str, (*prefix, number)))
        if exists(version):
            last_found = number
            yield version
    raise OperationError(f"the source claims to have every version after {start}", "Use one that answers with 404.")


def _obstacle(environment: Environment, name: str, candidate: ArtifactSource) -> str | None:
    url = file_url(candidate.source, candidate.version, environment.architecture)
    is_signed = bool(checksums_url(url)) if name == "consul" else bool(candidate.signing_key) and url.endswith(".rpm")
    if not is_signed:
        return f"no signature can verify {url}. Verify it yourself, and set the version and sha256 of versions.{name}."

    # The old checksum would be a fault of its own.
    unproven = candidate.model_copy(update={"sha256": candidate.sha256 and "0" * 64})
    caused = _faults(with_artifact(environment, name, unproven)) - _faults(environment)
    return min(caused, default=None)


def _faults(environment: Environment) -> set[str]:
    return {f"{fault.reason}. {fault.remedy}" for rule in VERSION_RULES for fault in rule(environment)}


def _verified(environment: Environment, name: str, candidate: ArtifactSource) -> ArtifactSource:
    program = with_artifact(environment, name, candidate).programs[name]
    if name == "consul":
        checksum = publishers.listed_checksum(str(program.url), environment.versions)
    else:
        checksum = publishers.package_checksum(replace(program, sha256=None))
    return candidate.model_copy(update={"sha256": checksum}) if candidate.sha256 else candidate
