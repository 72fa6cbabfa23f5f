"""mypy reads only the CDK's modules that pyproject.toml lists, and would accept any use of another."""

import importlib
import inspect
import re
import tomllib
from fnmatch import fnmatch
from importlib.util import find_spec

from tests.synth.synthesis import PROJECT

MYPY = tomllib.loads((PROJECT / "pyproject.toml").read_text())["tool"]["mypy"]


def used_modules():
    files = [file for name in MYPY["files"] for file in (PROJECT / name, *(PROJECT / name).rglob("*.py"))]
    files.append(PROJECT / "tests/synth/test_construct_settings.py")  # it runs mypy on a user's app
    source = "\n".join(file.read_text() for file in files if file.is_file())
    mentions = re.findall(r"(?:from aws_cdk import |cdk\.)(\([^)]*\)|\w+(?:, \w+)*)", source)
    names = {f"aws_cdk.{word}" for word in re.findall(r"\b[a-z]\w+", " ".join(mentions))}
    return {"aws_cdk", *filter(find_spec, names)}


def test_mypy_reads_the_modules_that_the_source_uses_and_those_of_their_base_classes():
    [listed] = [one["module"] for one in MYPY["overrides"] if one.get("follow_imports") == "normal"]
    used = used_modules()
    classes = [one for name in used for one in vars(importlib.import_module(name)).values() if inspect.isclass(one)]
    needed = used | {base.__module__ for one in classes for base in one.__mro__}

    unread = {name for name in needed if not any(name == one or fnmatch(f"{name}.", one) for one in listed)}

    assert "aws_cdk.aws_ec2" in used
    assert {name for name in unread if name.startswith("aws_cdk")} == set()
