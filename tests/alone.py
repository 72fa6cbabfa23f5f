"""The marker `alone`: while such a file runs, the checkout's other xdist workers wait, in every pytest run.

A drill has deadlines, and its traffic fills two slow cores. Beside other tests it would miss them for lack of CPU.
Runs without xdist take no part: tests start those themselves, and would wait for their own lock.
"""

import fcntl
import os
from collections.abc import Iterator

import pytest


def is_worker(config: pytest.Config) -> bool:
    return hasattr(config, "workerinput")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """They run last, so that few tests wait behind them."""
    if is_worker(config):
        items.sort(key=lambda item: item.get_closest_marker("alone") is not None)


@pytest.fixture(scope="module", autouse=True)
def turn_on_the_cores(request: pytest.FixtureRequest) -> Iterator[None]:
    """Workers wait between files only: a file's connections would miss their heartbeats."""
    checkout = os.open(request.config.rootpath, os.O_RDONLY)
    if is_worker(request.config):
        fcntl.flock(checkout, fcntl.LOCK_EX if request.node.get_closest_marker("alone") else fcntl.LOCK_SH)
    yield
    fcntl.flock(checkout, fcntl.LOCK_UN)  # a forked child may still have the descriptor
    os.close(checkout)
