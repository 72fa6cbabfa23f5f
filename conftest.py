"""Plain `pytest` needs no root: it skips the lab's tests and those of absent servers, and lists them.

A test that a path or `-m` asks for is never skipped, so the make targets fail where something is missing.
Only the marker `linux` skips it on another system, where nothing could be installed to make it pass.
"""

import shutil
import sys
from pathlib import Path

import pytest


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if sys.platform != "linux":
        for item in items:
            if item.get_closest_marker("linux"):
                item.add_marker(pytest.mark.skip("needs Linux"))
    paths = {Path(argument).resolve() for argument in config.getoption("file_or_dir")}
    if paths - {config.rootpath, config.rootpath / "tests"} or not config.getoption("markexpr").startswith("not "):
        return
    servers = {
        "postgresql": any(Path("/usr/lib/postgresql").glob("*/bin/initdb")),
        "pgbouncer": shutil.which("pgbouncer", path="/usr/sbin:/usr/bin"),
    }
    for item in items:
        if item.get_closest_marker("lab"):
            item.add_marker(pytest.mark.skip("needs the lab: `make lab-test`, as root on Debian or Ubuntu"))
        for server, installed in servers.items():
            if not installed and (server in item.nodeid.lower() or server in getattr(item, "fixturenames", ())):
                item.add_marker(pytest.mark.skip(f"needs the Debian package {server}"))
