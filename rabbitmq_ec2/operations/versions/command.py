"""The command, and what it prints."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from rabbitmq_ec2.constructs.version_completion import complete_versions
from rabbitmq_ec2.operations.cli import Env, Json, errors, progress_to, reported, show
from rabbitmq_ec2.operations.clients.environment import find_environment
from rabbitmq_ec2.operations.errors import ExitCode, OperationError
from rabbitmq_ec2.operations.versions.newest import PATCH_POSITIONS, Patch, newest_patches, with_artifact
from rabbitmq_ec2.operations.versions.pinning import changed_settings, pin
from rabbitmq_ec2.settings.checked_file import check, find
from rabbitmq_ec2.settings.default_versions import AWS_VERSIONS
from rabbitmq_ec2.settings.environment import Environment, Instance
from rabbitmq_ec2.settings.instance_types import INSTANCE_TYPES
from rabbitmq_ec2.settings.load import RULES, deployment_refusals
from rabbitmq_ec2.settings.published import PREFIX
from rabbitmq_ec2.settings.rules.versions import erlang_build_is_complete
from rabbitmq_ec2.settings.support import untested_warnings
from rabbitmq_ec2.settings.versions import DISTRIBUTION, Versions
from rabbitmq_ec2.settings.yaml_document import Document

Take = Annotated[
    bool, typer.Option("--take", help="Pin the newest patches in the environment file, without deploying.")
]
Construct = Annotated[
    str | None,
    typer.Option(metavar="INSTANCE_TYPE", help="Start from the defaults of a construct that is not deployed yet."),
]

_FOR_DEPLOYED_CONSTRUCT = "to pin these, add them to the construct's settings:"
_FOR_NEW_CONSTRUCT = (
    "for a deployed construct, use --env cluster:NAME instead, which keeps its RabbitMQ series\n"
    "to pin these, add them to a new construct's settings:"
)


@reported
def versions(env: Env = "", take: Take = False, construct: Construct = None, as_json: Json = False) -> None:
    """Compare the pinned RabbitMQ, Erlang and Consul with the newest patches, whose signatures it verifies.

    RabbitMQ and Erlang stay in their series. For a construct, it prints the settings.
    Exit code 4: a source or a signature failed, and only the other programs' patches count.
    Exit code 6: a newer patch exists that it cannot verify, or that does not fit the other versions.
    """
    if bool(construct) == bool(env):
        raise OperationError(
            "exactly one of --env and --construct is needed", "Pass --env production, for example.", ExitCode.BAD_INPUT
        )

    file = None if construct or env.startswith(PREFIX) else find(env, Path("environments"))
    if take and not file:
        remedy = "Run this without --take, and copy the settings that it prints into your app."
        raise OperationError("a construct has no environment file to change", remedy, ExitCode.BAD_INPUT)

    environment = _of_file(file) if file else _of_new_construct(construct) if construct else find_environment(env)
    if any(environment.versions.artifacts[name].source == DISTRIBUTION for name in PATCH_POSITIONS):
        remedy = "Name an environment for AWS, as in --env production."
        raise OperationError(f"{env} uses the lab's own packages instead of release files", remedy, ExitCode.BAD_INPUT)

    patches = newest_patches(environment, progress_to(as_json))
    has_changes = bool(changed_settings(patches))
    obstacles = [patch.obstacle for patch in patches.values() if patch.obstacle]
    failures = {name: patch.failure for name, patch in patches.items() if patch.failure}
    settings = _construct_settings(patches)
    warnings = _warnings(environment, patches["rabbitmq"])

    lines = [_line(name, patch) for name, patch in patches.items()]
    if not file:
        lines += [_FOR_NEW_CONSTRUCT if construct else _FOR_DEPLOYED_CONSTRUCT, f"settings={json.dumps(settings)}"]
    elif has_changes and take:
        pin(file, environment, patches)
        lines.append(f"{file} now pins these; the next deployment of {env} replaces its nodes, one at a time")
    elif has_changes:
        lines.append(f"to pin these: rabbitmq-ec2 versions --env {env} --take")
    elif not (obstacles or failures):
        lines.append("the newest patches are pinned")

    document = {
        "pinned": {name: patch.pinned.version for name, patch in patches.items()},
        "newest": {name: patch.verified.version for name, patch in patches.items()},
        "taken": take and has_changes,
        "not_taken": obstacles,
        "failed": {name: f"{error.message}. {error.remedy}" for name, error in failures.items()},
        "warnings": warnings,
        "settings": settings,
    }
    lines += [f"not taken: {obstacle}" for obstacle in obstacles]
    show(document, as_json, lines)

    for warning in warnings:
        errors.print(f"warning: {warning}")
    for name, error in failures.items():
        errors.print(f"error: {name}: {error}")

    if failures:
        raise typer.Exit(max(error.code for error in failures.values()))
    if obstacles:
        raise typer.Exit(ExitCode.UNKNOWN)


def _warnings(environment: Environment, server: Patch) -> list[str]:
    """About the RabbitMQ that would be pinned."""
    refusals = deployment_refusals(with_artifact(environment, "rabbitmq", server.verified))
    return refusals + untested_warnings([server.verified.version])


def _of_file(file: Path) -> Environment:
    """This command is the remedy for an incomplete Erlang build, so it must accept one."""
    rules = [rule for rule in RULES if rule is not erlang_build_is_complete]
    return check(Environment, Document.read(file), rules)


def _of_new_construct(instance_type: str) -> Environment:
    """With only the settings that the rules for versions read."""
    if instance_type not in INSTANCE_TYPES:
        remedy = "Pass the construct's instance type, such as m7i.large."
        raise OperationError(f"--construct {instance_type}: unknown instance type", remedy, ExitCode.BAD_INPUT)

    # Graviton's Erlang stays without a checksum, which only the user can add.
    defaults: dict[str, Any] = {}
    list(complete_versions(defaults, AWS_VERSIONS, instance_type))

    instance = Instance.model_construct(type=instance_type)
    return Environment.model_construct(versions=Versions.model_validate(defaults), instance=instance)


def _construct_settings(patches: Mapping[str, Patch]) -> dict[str, Any]:
    pins = {
        name: patch.verified.model_dump(include={"version", "sha256"}, exclude_none=True)
        for name, patch in patches.items()
    }
    for name, patch in patches.items():
        if patch.verified.source != patch.pinned.source:
            pins[name]["source"] = patch.verified.source
    return {"versions": pins}


def _line(name: str, patch: Patch) -> str:
    if patch.failure:
        return f"{name:<9} {patch.pinned.version}, newer patches could not be checked"
    if patch.verified == patch.pinned:
        return f"{name:<9} {patch.pinned.version}"
    return f"{name:<9} {patch.pinned.version} -> {patch.verified.version}, signature verified"
