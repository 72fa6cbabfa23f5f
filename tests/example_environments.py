"""The tests' own copies of the AWS environments, because users enter their account in those of `environments/`."""

from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest

from rabbitmq_ec2.settings import checked_file
from rabbitmq_ec2.settings.load import load_environment

PROJECT = Path(__file__).resolve().parents[1]
EXAMPLES = PROJECT / "tests/environments"
ON_AWS = ("development", "staging", "production")


@cache
def is_taken_over(name: str) -> bool:
    """Whether a user has entered their own account or zones in `environments/NAME.yaml`."""
    own = load_environment(name, PROJECT / "environments")
    example = load_environment(name, EXAMPLES)
    return (own.account, own.availability_zones) != (example.account, example.availability_zones)


@pytest.fixture(scope="session", autouse=True)
def examples_by_default() -> Iterator[None]:
    """In this process, `--env production` and `load_environment("production")` read the copy."""

    def find(name: str, directory: Path) -> Path:
        is_default = directory == Path("environments") and Path.cwd() == PROJECT
        return checked_file.find(name, EXAMPLES if is_default and name in ON_AWS else directory)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("rabbitmq_ec2.settings.load.find", find)
        yield
