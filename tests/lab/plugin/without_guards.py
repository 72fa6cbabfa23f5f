"""Runs the tests of guards' defects on brokers that lack those guards, which shows whether RabbitMQ still needs them.

Usage: python -m tests.lab.plugin.without_guards MODULE:FUNCTION/ARITY... [PYTEST_OPTION...]
"""

import json
import sys
from collections.abc import Sequence
from pathlib import Path
from unittest import mock

import pytest

from rabbitmq_ec2.drills.guard_manifest import Guard, guards
from tests.lab.support import brokers


class Outcomes:
    """A plugin for pytest that notes which tests ran to their end, and which failed."""

    def __init__(self) -> None:
        self.ran: set[str] = set()
        self.failed: set[str] = set()

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        # A crash in a broker's log fails the teardown. A failed setup says nothing about the defect.
        test = report.nodeid.partition("@")[0]
        names = {test, test.partition("[")[0]}
        if report.when == "call" and not report.skipped:
            self.ran |= names
        if report.failed and report.when != "setup":
            self.failed |= names

    def verdict(self, test: str) -> str:
        if test not in self.ran:
            return "did not run"
        return "fails without the guard" if test in self.failed else "passes without the guard"


def remove(chosen: Sequence[Guard], sources: Path) -> None:
    manifest = sources / "guards.json"
    kept = [guard.model_dump(exclude_defaults=True) for guard in guards() if guard not in chosen]
    manifest.write_text(json.dumps(kept))


def main(words: Sequence[str]) -> int:
    """Returns 0 if every test passes, so that these defects need no guard on this RabbitMQ."""
    first_option = next((index for index, word in enumerate(words) if word.startswith("-")), len(words))
    names, options = words[:first_option], words[first_option:]
    by_function = {name: guard for guard in guards() for name in guard.full_names}
    if not names or not set(names) <= set(by_function):
        sys.exit(f"{__doc__}\nName guarded functions from this list:\n" + "\n".join(by_function))

    chosen = list(dict.fromkeys(by_function[name] for name in names))
    defects = [(guard, purpose) for guard in chosen for purpose in guard.purposes if purpose.kind == "defect"]
    if not defects:
        sys.exit("These guards only add features, so no release of RabbitMQ replaces them.")

    build, outcomes = brokers.build_plugin, Outcomes()

    def build_without(sources: Path, root: Path, parts_off: Sequence[str] = ()) -> None:
        remove(chosen, sources)
        build(sources, root, parts_off)

    with mock.patch.object(brokers, "build_plugin", build_without):
        tests = dict.fromkeys(purpose.test for _, purpose in defects)
        code = pytest.main(["-m", "lab", *options, *tests], plugins=[outcomes])

    for guard, purpose in defects:
        print(f"{guard.name}: {purpose.test.partition('::')[2]} {outcomes.verdict(purpose.test)}")
    return int(code)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
