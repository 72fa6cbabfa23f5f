"""Runs the commands that `restore` prints."""

import re
import shlex

import typer
from typer.testing import CliRunner, Result

from rabbitmq_ec2.operations.backup import commands


def run_restore(*arguments: str) -> Result:
    app = typer.Typer()
    app.command()(commands.restore)
    return CliRunner().invoke(app, list(arguments), catch_exceptions=False)


def follow(*output: str, confirm: bool = False) -> list[int]:
    """The exit code of each distinct command in the output, run with nothing added but --yes for `confirm`."""
    found = re.findall(r"rabbitmq-ec2 restore (.*?)\)?$", "\n".join(output), re.MULTILINE)
    return [run_restore(*shlex.split(text), *["--yes"] * confirm).exit_code for text in dict.fromkeys(found)]
