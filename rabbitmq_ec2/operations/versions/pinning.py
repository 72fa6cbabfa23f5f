"""Writes new versions into an environment file, and leaves every other byte of it as it is."""

import re
import tempfile
from collections.abc import Mapping
from pathlib import Path

from rabbitmq_ec2.operations.errors import OperationError
from rabbitmq_ec2.operations.file_lines import FileLines
from rabbitmq_ec2.operations.versions.newest import Patch, with_artifact
from rabbitmq_ec2.settings.checked_file import check
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from rabbitmq_ec2.settings.yaml_document import Document


def changed_settings(patches: Mapping[str, Patch]) -> dict[tuple[str, str], tuple[str, str]]:
    """The old and the new value, by program and key."""
    return {
        (name, key): (getattr(patch.pinned, key), value)
        for name, patch in patches.items()
        for key, value in patch.verified.model_dump().items()
        if value != getattr(patch.pinned, key)
    }


def pin(file: Path, environment: Environment, patches: Mapping[str, Patch]) -> None:
    """Changes all settings or none. `environment` is the file's content. Raises OperationError."""
    changes = changed_settings(patches)
    places = Document.read(file).lines
    text = FileLines(file)

    for (name, key), (old, new) in changes.items():
        number = places.get(("versions", name, key), 0)
        if 0 < number <= len(text.lines):  # YAML also ends a line at a lone CR
            pattern = rf"(\b{key}[\"']?: *[\"']?){re.escape(old)}(?![\w.])"
            text.lines[number - 1] = re.sub(pattern, r"\g<1>" + new.replace("\\", r"\\"), text.lines[number - 1])

    # An alias, or a value on a line of its own, is missed or changed in too many places.
    for name, patch in patches.items():
        environment = with_artifact(environment, name, patch.verified)
    if _parsed(text, file.name) != environment.model_dump():
        settings = ", ".join(f"versions.{name}.{key} to {new}" for (name, key), (_, new) in changes.items())
        raise OperationError(
            f"{file} has a layout that cannot be edited safely, so it was not changed", f"Set {settings} there."
        )
    text.write(file)


def _parsed(text: FileLines, name: str) -> dict[str, object] | None:
    with tempfile.TemporaryDirectory() as directory:
        text.write(Path(directory, name))
        try:
            return check(Environment, Document.read(Path(directory, name)), ()).model_dump()
        except EnvironmentErrors:
            return None
