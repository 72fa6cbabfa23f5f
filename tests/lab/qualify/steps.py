"""The steps of `make qualify`: every test of CI that runs a broker, and some slower ones."""

from collections.abc import Sequence
from typing import NamedTuple

from tests.lab.deployed import PROJECT

LAB_TESTS = PROJECT / "tests/lab"

OTHER_FOLDERS = {
    "clients": "they need Java and PHP; `make test-rest RABBITMQ=VERSION` runs them",
    "hosts": "they start no broker",
    "deployment": "CI runs none of them",
    "load": "CI runs none of them",
    "upgrade": "CI runs none of them",
}
"""Why a folder of tests is no step. Any other folder is one."""


class Step(NamedTuple):
    """One run of pytest. The first word of its name is that of its log."""

    name: str
    paths: Sequence[str]
    markers: str = "lab and not drill"


def _files(*patterns: str) -> list[str]:
    return [str(file.relative_to(PROJECT)) for pattern in patterns for file in sorted(LAB_TESTS.glob(pattern))]


CLUSTER = Step(
    "install, verify and node loss",
    (
        "tests/lab/qualify/guards.py",
        "tests/lab/test_verify.py::test_a_healthy_cluster_passes_and_nothing_is_left",
        "tests/lab/test_drills.py",
    ),
    "lab",
)
CLUSTER_FEATURES = Step("cluster features", [file for file in _files("test_*.py") if file not in CLUSTER.paths])

_FOLDERS = sorted({file.parent.name for file in LAB_TESTS.glob("*/test_*.py")} - OTHER_FOLDERS.keys())
_FAULTS = (
    "plugin/test_safeguard_*.py",
    "plugin/test_leader_changes.py",
    "plugin/test_plugin_safety.py",
    "delayed_messages/test_delayed_losses.py",
    "queues/test_interrupted_declarations.py",
    "queues/test_queue_semantics.py",
    "teams/test_protocol_limits.py",
    "teams/test_team_limits.py",
)
BROKER_STEPS = (
    *(Step(folder, [f"tests/lab/{folder}"]) for folder in _FOLDERS if folder != "backup"),
    Step("backup", ["tests/lab/backup"], "lab"),
    Step("faults", _files(*_FAULTS), "lab and drill"),
)

UPGRADE = Step("upgrade", ["tests/lab/qualify/upgrade.py"], "lab")

STEPS = (CLUSTER, CLUSTER_FEATURES, *BROKER_STEPS, UPGRADE)
