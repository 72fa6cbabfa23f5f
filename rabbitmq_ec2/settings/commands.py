"""`rabbitmq-ec2 check` and `schema`."""

import json
import sys
from datetime import date
from pathlib import Path
from typing import Annotated

import typer

from rabbitmq_ec2.settings.checked_file import find
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.findings import EnvironmentErrors, Finding
from rabbitmq_ec2.settings.load import load_environment, warnings
from rabbitmq_ec2.settings.support import release_warnings


def schema_text() -> str:
    """The JSON Schema of an environment file, as it stands in environments/schema.json."""
    schema = {"$schema": "https://json-schema.org/draft/2020-12/schema", **Environment.model_json_schema(by_alias=True)}
    return json.dumps(schema, indent=2, ensure_ascii=False) + "\n"


def _locate(given: str, directory: Path) -> tuple[str, Path]:
    """The name and directory of an environment that is given by its name, its file's name or its path."""
    path = Path(given)
    name = path.stem if path.suffix.lower() in (".yaml", ".yml") else path.name
    is_path = given != path.name or (name != given and path.exists())
    return name, path.parent if is_path else directory


def check(
    names: Annotated[
        list[str] | None,
        typer.Argument(metavar="[ENV]...", help="Names, as in environments/ENV.yaml, or paths of files. Default: all."),
    ] = None,
    directory: Annotated[Path, typer.Option(help="Directory of the environment files.")] = Path("environments"),
    env: Annotated[list[str] | None, typer.Option("--env", help="The same as ENV.")] = None,
) -> None:
    """Validate environment files. Exit code 0: all are valid. 2: lists every problem of every file."""
    findings: list[Finding] = []
    present = sorted({path.stem for path in directory.glob("*") if path.suffix.lower() in (".yaml", ".yml")})
    wanted = [_locate(given, directory) for given in (*(names or []), *(env or []))]
    for name, folder in wanted or [(name, directory) for name in present or ["local"]]:
        try:
            environment = load_environment(name, folder, to_deploy=True)
        except EnvironmentErrors as errors:
            findings += errors.findings
        else:
            print(f"{find(name, folder)}: valid")
            for field, warning in warnings(environment).items():
                print(f"warning: {name}: {field}: {warning}", file=sys.stderr)
            for warning in release_warnings([environment.versions.rabbitmq.version], date.today()):
                print(f"warning: {name}: versions.rabbitmq.version: {warning}", file=sys.stderr)
    if findings:
        print(EnvironmentErrors(findings), file=sys.stderr)
        raise typer.Exit(2)


def schema() -> None:
    """Print the JSON Schema of an environment file."""
    print(schema_text(), end="")
