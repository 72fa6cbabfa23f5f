"""The list of the plugin's guards agrees with the tests, the sources and the manual."""

from collections import Counter

import pytest

from docs import guard_tables
from rabbitmq_ec2.drills.guard_manifest import guards

PROJECT = guard_tables.FILE.parents[1]

VERSIONS = [(4, 3, 6), (4, 3, 9), (4, 3, 10), (4, 4, 2), (4, 4, 3), (5, 0, 0)]


def test_the_tables_of_guards_are_current():
    assert guard_tables.FILE.read_text(encoding="utf-8") == guard_tables.page(), "run `make docs`"


def test_every_purpose_names_a_test_that_exists():
    def exists(test):
        file, _, name = test.partition("::")
        return f"\ndef {name.partition('[')[0]}(" in (PROJECT / file).read_text(encoding="utf-8")

    assert [purpose.test for guard in guards() for purpose in guard.purposes if not exists(purpose.test)] == []


def test_every_function_has_one_owner_which_exists():
    owners = Counter(name for guard in guards() for name in guard.full_names)
    assert [name for name, count in owners.items() if count > 1] == []
    assert {guard.owner for guard in guards()} <= {file.stem for file in (PROJECT / "plugin/src").rglob("*.erl")}


def test_no_module_lists_guards_itself():
    """A node would ignore them."""
    assert [file.name for file in (PROJECT / "plugin/src").rglob("*.erl") if b"\n-guards(" in file.read_bytes()] == []


@pytest.mark.parametrize(
    ("since", "fixed", "served"),
    [
        (None, (), VERSIONS),
        ("4.4.0", (), VERSIONS[3:]),
        (None, ("4.4.0",), VERSIONS[:3]),
        (None, ("4.3.10", "4.4.3"), [(4, 3, 6), (4, 3, 9), (4, 4, 2)]),
    ],
)
def test_a_purpose_applies_to_the_versions_without_the_fix(since, fixed, served):
    purpose = guards()[0].purposes[0].model_copy(update={"since": since, "fixed": fixed})
    assert [version for version in VERSIONS if purpose.applies_to(version)] == served
