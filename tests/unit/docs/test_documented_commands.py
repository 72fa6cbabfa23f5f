"""Commands in the manual and in messages parse, and name their environment. None of them is run."""

import re
import shlex
from functools import cache
from itertools import takewhile

import botocore.session
import pytest
from botocore import xform_name

from messaging.__main__ import parser as messaging_parser
from rabbitmq_ec2 import cli
from tests.unit.docs.manual import PAGES, PROJECT, code, messages

AWS_GLOBAL_OPTIONS = {"--query", "--output", "--region", "--profile"}

load = cache(cli.load)


def check_cli(words):
    if words[0].startswith("-") or words[0].isupper():
        return
    command, arguments = load(words[0]), words[1:]
    while arguments and arguments[0] != "--help" and hasattr(command, "commands"):
        command = command.commands[arguments.pop(0)]
    if not arguments or "--help" in arguments:  # only the command's name
        return
    context = command.context_class(command, **command.context_settings)
    values, extra, _ = command.make_parser(context).parse_args(arguments)
    assert context.allow_extra_args or not extra, f"unexpected {extra}"
    for parameter in command.params:
        value = values.get(parameter.name)
        defaults_to_lab = "--env" in parameter.opts and parameter.default == "local" and words[0] != "lab"
        assert value or not (parameter.required or defaults_to_lab), f"{parameter.opts[0]} is missing"
        if isinstance(value, str) and not value.isupper():  # placeholders are uppercase
            parameter.process_value(context, value)


def check_make(words):
    targets = re.findall(r"^([a-z-]+):", (PROJECT / "Makefile").read_text(), re.MULTILINE)
    assert all(word in targets or "=" in word for word in words), "unknown target"


@cache
def aws_operations(service):
    model = botocore.session.get_session().get_service_model({"s3api": "s3"}.get(service, service))
    return {xform_name(name, "-"): model.operation_model(name) for name in model.operation_names}


def check_aws(words):
    if words[0] == "s3" or words[1] in ("login", "wait"):  # features of the AWS CLI, not API operations
        return
    shape = aws_operations(words[0])[words[1]].input_shape
    known = {f"--{no}{xform_name(name, '-')}" for name in shape.members for no in ("", "no-")}
    assert {word for word in words if word.startswith("--")} <= known | AWS_GLOBAL_OPTIONS, "unknown option"


def check_messaging(words):
    if "--help" not in words and not words[0].isupper():
        messaging_parser().parse_args(words)


CHECKS = {
    "rabbitmq-ec2": check_cli,
    "make": check_make,
    "aws": check_aws,
    "python -m messaging": check_messaging,
}


def problem(line):
    """Why `line` would be rejected, if it is one of the commands in CHECKS."""
    for command in line.split("&&"):
        if found := re.match(rf"\s*(?:sudo )?(?:\.venv/bin/)?({'|'.join(CHECKS)}) +([^#\s].*)", command):
            try:
                words = takewhile(lambda word: word not in ("|", ">", "..."), shlex.split(found[2], comments=True))
                CHECKS[found[1]](list(words))
            except (Exception, SystemExit) as error:
                return repr(error).partition("\\n")[0]
    return None


def assert_all_parse(lines):
    problems = [f"{file}: {line}: {why}" for file, line in lines if (why := problem(line))]
    assert not problems, "\n".join(problems)


@pytest.mark.linux
def test_commands_in_the_manual_parse():
    lines = [(page.name, line) for page in PAGES for line in code(page)]
    assert ("runbook.md", "rabbitmq-ec2 dead-letters list --env ENV") in lines
    assert_all_parse(lines)


@pytest.mark.linux
def test_commands_in_messages_parse():
    lines = [(file.name, line) for file, text in messages() for line in re.findall(r"`([^`\n]+)`", text)]
    assert ("production.yaml", "rabbitmq-ec2 check production") in lines
    assert_all_parse(lines)


def test_no_runbook_command_defaults_to_the_lab():
    lines = [line for line in code(PROJECT / "docs/runbook.md") if line.startswith(("rabbitmq-ec2 ", "make "))]
    assert [line for line in lines if "ENV" not in line] == []


@pytest.mark.parametrize(
    "line",
    [
        "rabbitmq-ec2 stats --env ENV",
        "rabbitmq-ec2 node kill NODE --env ENV",
        "rabbitmq-ec2 node terminate NODE",
        "rabbitmq-ec2 node terminate --env ENV",
        "rabbitmq-ec2 status NODE --env ENV",
        "rabbitmq-ec2 roll --now --env ENV",
        "rabbitmq-ec2 logs --service kernel --env ENV",
        "cd project && make deplyo",
        "aws efs update-file-system --id ID",
        "python -m messaging parked --tabel OUTBOX",
    ],
)
def test_a_wrong_command_is_noticed(line):
    assert problem(line)
