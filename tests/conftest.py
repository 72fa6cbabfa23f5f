"""For every test: a heap that is not walked over and over, and work for two processes that neither does twice."""

import functools
import gc
from typing import TYPE_CHECKING

import botocore.loaders
import botocore.session
import pytest
from xdist.remote import Producer
from xdist.scheduler import LoadScopeScheduling

from tests.alone import pytest_collection_modifyitems, turn_on_the_cores  # noqa: F401 - a hook and a fixture
from tests.example_environments import examples_by_default  # noqa: F401 - a fixture

if TYPE_CHECKING:
    from tests.unit.lab.emulated_aws import EmulatedAws

# Imports make a million objects that live to the end: a fifth of the tests' time was the collector's walks over them.
gc.disable()

# Each of boto3's sessions would read the services' models again: megabytes of JSON.
botocore.session.create_loader = functools.cache(botocore.loaders.create_loader)


def pytest_collection_finish() -> None:
    """Set apart what the imports made, and collect what the tests leave behind."""
    gc.freeze()
    gc.enable()


@pytest.fixture
def aws(monkeypatch: pytest.MonkeyPatch) -> EmulatedAws:
    """An emulated AWS with nothing in it. Its Auto Scaling lives in the test's time: see `pass_time`."""
    # Imported here: most tests need no moto, and importing it takes a second.
    from rabbitmq_ec2.lab.emulator.autoscaling import lifecycle
    from tests.unit.lab.emulated_aws import empty_aws

    found = empty_aws()
    monkeypatch.setattr(lifecycle, "clock", lambda: found.now)
    return found


SAME_PORTS = {
    "tests/lab/plugin/test_safeguard_leftovers.py",
    *(f"tests/lab/teams/test_{name}.py" for name in ("protocol_limits", "lost_access", "plan", "team_activity")),
}
"""Their brokers have the same `cluster` number, so they must not run at once."""


class BySubject(LoadScopeScheduling):  # type: ignore[misc]
    """A file's tests stay together. So do all that synthesise, for which one process starts the CDK, once; and all that
    use the same lab, while those in its folders by subject have labs or brokers of their own.
    """

    def _split_scope(self, nodeid: str) -> str:
        file, _, _ = nodeid.partition("::")
        if file in SAME_PORTS:
            return "same ports"

        folder = next((shared for shared in ("tests/synth/", "tests/lab/") if file.startswith(shared)), file)
        has_own_lab = folder == "tests/lab/" and file.count("/") > 2 and not file.startswith("tests/lab/clients/")
        return file if has_own_lab else folder


@pytest.hookimpl(tryfirst=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Producer) -> BySubject | None:
    """`--dist loadgroup` means these groups. xdist's own need a mark, and pytest 9 does not let it write node ids."""
    return BySubject(config, log) if config.getvalue("dist") == "loadgroup" else None
