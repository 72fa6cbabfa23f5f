"""The lab, deployed once for all of these tests with the commands that the README gives, and destroyed at the end.

Every test here and below also fails if a broker logs a crash that it does not expect.
"""

import os
import shutil
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from rabbitmq_ec2.lab.paths import LabPaths
from rabbitmq_ec2.operations.clients.deployment import Deployment
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.broker_logs import BROKER_LOGS, describe, patterns_of
from tests.lab.deployed import PROJECT, Lab, copy_project, make


def pytest_itemcollected(item: pytest.Item) -> None:
    """Refuses a bad `expects_crash` marker, also on a test that this run leaves out."""
    patterns_of(item)


def _fail_on_crashes(item: pytest.Item) -> Generator[None]:
    try:
        yield
    finally:  # after a failure too: the crash may explain it, and must not fail the next test
        if crashes := BROKER_LOGS.unexpected(patterns_of(item)):
            raise AssertionError(describe(crashes))


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call(item: pytest.Item) -> Generator[None]:
    yield from _fail_on_crashes(item)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    yield from _fail_on_crashes(item)


@pytest.fixture(scope="session")
def lab() -> Iterator[Lab]:
    """A cluster deployed with `make deploy`."""
    # As `make` does it: its own variable names another environment than the usual one.
    environment = load_environment(os.environ.get("ENV", "local"), PROJECT / "environments")
    paths = LabPaths.of(environment)
    assert not paths.state.exists(), (
        "a lab is up already: these tests deploy and destroy it, so run `make destroy` first"
    )
    BROKER_LOGS.watch_lab(paths.name)
    try:
        yield Lab(environment, paths, make("deploy"))
    finally:
        make("destroy")


@pytest.fixture(scope="module")
def redeployed_afterwards(lab, request):
    """For modules that leave other settings deployed. A new lab is quicker than rolling back."""
    yield
    if all(item.path == request.path for item in request.session.items):
        return  # no other module needs the lab
    make("destroy")
    lab.deploy_output = make("deploy")
    lab.deployment = Deployment(lab.environment)


@pytest.fixture
def changed_project(tmp_path: Path) -> Iterator[Path]:
    """A copy of the project, to be changed and deployed from."""
    copy = copy_project(tmp_path / "project")
    yield copy
    shutil.rmtree(copy)
