"""The versions to qualify, and their release files on this machine."""

import shutil
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from rabbitmq_ec2.cluster.artifacts.verify import sha256
from rabbitmq_ec2.cluster.rabbitmq_versions import FIRST_WITHOUT_MNESIA, TESTED_SERIES, series
from rabbitmq_ec2.cluster.upgrade import version_blockers
from rabbitmq_ec2.custom_resources.artifact_mirror import download
from rabbitmq_ec2.custom_resources.protocol import RejectedError
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX
from rabbitmq_ec2.lab.images.image import ImageBuild, Recipe
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.versions.publishers import listed_checksum
from rabbitmq_ec2.settings.checked_file import check, find
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.load import DEPLOYMENT_RULES, RULES, load_environment
from rabbitmq_ec2.settings.versions import DISTRIBUTION, HASHICORP, Versions
from rabbitmq_ec2.settings.yaml_document import Document

PROGRAMS = {"rabbitmq": "RabbitMQ", "erlang": "Erlang", "consul": "Consul"}
ARCHITECTURE = "x86_64"

UNKNOWN = "0" * 64
"""In place of another version's checksum, until its file is downloaded."""


class DownloadError(OperationError):
    """A release file could not be had, which says nothing about its version."""

    def __init__(self, what: str, remedy: str) -> None:
        super().__init__(f"download failed, so nothing was tested: {what}", remedy)


def choose(name: str, wanted: Mapping[str, str], directory: Path) -> tuple[Versions, Versions]:
    """The environment's versions, and the same with the `wanted` ones. Raises EnvironmentErrors or OperationError."""
    environment, file = load_environment(name, directory), find(name, directory)
    current = environment.versions
    if any(current.artifacts[program].source == DISTRIBUTION for program in PROGRAMS):
        remedy = "Name an environment that installs them, as in `make qualify ENV=production`."
        raise OperationError(f"{file} uses the lab's own packages instead of release files", remedy, ExitCode.BAD_INPUT)
    if environment.architecture != ARCHITECTURE:
        remedy = f"Qualify the same versions in an environment with an {ARCHITECTURE} instance type."
        what = f"{file} installs files for {environment.architecture}, and the lab's hosts are {ARCHITECTURE}"
        raise OperationError(what, remedy, ExitCode.BAD_INPUT)

    document = Document.read(file)
    profile = document.data["versions"] = current.model_dump(exclude_none=True)
    for program, version in wanted.items():
        entry = profile[program]
        if version != entry["version"]:
            entry["version"] = version
            entry["sha256"] = None if "signing_key" in entry else UNKNOWN
    server = profile["rabbitmq"]
    major, _, minor = server["version"].rpartition(".")[0].partition(".")
    if major.isdecimal() and minor.isdecimal():  # anything else is refused with the other faults
        if series(f"{major}.{minor}") < FIRST_WITHOUT_MNESIA:
            what = f"RabbitMQ {server['version']} cannot be qualified, because the tests need this project's plugin"
            raise OperationError(what, "Set RABBITMQ to a release of 4.3 or later.", ExitCode.BAD_INPUT)
        profile.pop("delayed_plugin", None)
        if series(f"{major}.{minor}") not in TESTED_SERIES:
            server["allow_untested_series"] = f"{major}.{minor}"
    candidate = check(Environment, document, (*RULES, *DEPLOYMENT_RULES)).versions

    before, after = ({program: one.artifacts[program].version for program in PROGRAMS} for one in (current, candidate))
    for blocker in version_blockers([before], after, is_pinned=True):
        raise OperationError(f"{file} cannot be upgraded: {blocker.what}", blocker.remedy, ExitCode.BAD_INPUT)
    return current, candidate


def fetch(versions: Versions, directory: Path, report: Callable[[str], None]) -> Versions:
    """Download each file to its key below `directory`, and return `versions` with every checksum known.

    The nodes check the packages' signatures. Raises DownloadError.
    """
    profile = versions.model_dump(exclude_none=True)
    for name, program in versions.programs(ARCHITECTURE).items():
        if not program.url:
            continue
        file, expected = _get(program.url, directory / program.key, report), program.sha256
        if key := program.signing_key:
            _get(key.url, directory / key.key, report)
        if expected == UNKNOWN and program.url.startswith(HASHICORP):
            expected = _listed_checksum(program.url, versions)
        elif expected == UNKNOWN:
            expected = sha256(file)
            report(f"nothing verifies {file.name}: compare its SHA-256 with the publisher's before you use it")
        if expected and sha256(file) != expected:
            what = f"{program.url} has the SHA-256 {sha256(file)}, expected {expected}"
            raise DownloadError(what, f"Compare the file and versions.{name}.sha256 with the publisher's checksum.")
        profile[name]["sha256"] = expected
    return Versions.model_validate(profile)


def _listed_checksum(url: str, versions: Versions) -> str:
    try:
        return listed_checksum(url, versions)
    except OperationError as error:
        raise DownloadError(error.message, error.remedy) from error


def _get(url: str, file: Path, report: Callable[[str], None]) -> Path:
    if not file.exists():
        report(f"downloading {url}")
        file.parent.mkdir(parents=True, exist_ok=True)
        try:
            with file.open("w+b") as into:
                download(url, into)
        except RejectedError as error:
            remedy = "Check that this version exists, its `source` in the environment file, and the network."
            raise DownloadError(error.what, remedy) from error
    return file


def served(versions: Versions, url_of: Callable[[str], str]) -> dict[str, Any]:
    """`versions` for an environment file, with the URLs of the downloaded files."""
    profile, keys = versions.model_dump(exclude_none=True), {}
    for name, program in versions.programs(ARCHITECTURE).items():
        if program.url:
            profile[name]["source"] = url_of(program.key)
        if key := program.signing_key:
            keys[key.name] = {"source": url_of(key.key), "fingerprint": key.fingerprint}
    return profile | {"signing_keys": keys}


def changes(current: Versions, candidate: Versions) -> list[str]:
    """What to edit in the environment file, as lines of YAML. Empty if the versions are the same."""
    lines = []
    for name, old in current.artifacts.items():
        if name not in candidate.artifacts:
            lines.append(f"  # remove {name}")
        elif (new := candidate.artifacts[name]) != old:
            lines.append(f"  {name}:")
            for key, value in new.model_dump().items():
                if value != getattr(old, key):
                    quote = '"' if key == "allow_untested_series" else ""
                    lines.append(f"    {key}: {quote}{value}{quote}" if value else f"    # remove {key}")
    return ["versions:", *lines] if lines else []


def broker_recipe(versions: Versions, directory: Path) -> Recipe:
    """The Amazon Linux image with these Erlang and RabbitMQ installed, for tests that start plain brokers."""
    files = [directory / versions.programs(ARCHITECTURE)[name].key for name in ("erlang", "rabbitmq")]

    def make(build: ImageBuild) -> None:
        build.step("a copy of Amazon Linux", ["cp", "-a", str(build.source), build.tree])
        for file in files:
            shutil.copy(file, build.tree / "tmp")
        packages = [f"/tmp/{file.name}" for file in files]
        # The nodes have checked the signatures and dependencies.
        options = ("--install", "--force-debian", "--ignoresize", "--nodeps", "--nosignature")
        build.inside("Erlang and RabbitMQ", "rpm", *options, *packages)
        build.inside("packages away", "rm", *packages)

    return Recipe("qualify", {"files": [sha256(file) for file in files]}, make, source=AMAZON_LINUX)
