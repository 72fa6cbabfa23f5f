"""The modules of every release are importable by their released names."""

import pickle
import subprocess
import sys
from importlib import import_module

import pytest

from rabbitmq_ec2.aliases import MOVED, RENAMED, current_name
from tests.releases import PROJECT
from tests.unit.releases.source import DISSOLVED, ON_HOSTS_ONLY, modules


def python(*arguments):
    return subprocess.check_output([sys.executable, *arguments], cwd=PROJECT, text=True)


def importable(release):
    names = {name for name in modules(release) if "." in name and not name.startswith("messaging")}
    return sorted(name for name in names - DISSOLVED if current_name(name) not in ON_HOSTS_ONLY)


def test_every_released_module_is_loaded_once(recorded_release):
    assert len(importable(recorded_release)) > 50
    assert [name for name in importable(recorded_release) if current_name(name) not in modules(PROJECT)] == []
    for name in importable(recorded_release):
        package, _, child = name.rpartition(".")
        from_package = getattr(__import__(package, fromlist=[child]), child)
        assert from_package is import_module(name) is import_module(current_name(name)), name
        assert from_package.__name__ == from_package.__spec__.name == current_name(name)


def test_every_alias_leads_to_something_and_hides_nothing():
    assert [name for name in MOVED if f"rabbitmq_ec2.{name}" in modules(PROJECT)] == []
    assert [name for name in (*MOVED.values(), *RENAMED) if f"rabbitmq_ec2.{name}" not in modules(PROJECT)] == []
    for name, attributes in RENAMED.items():
        module = import_module(f"rabbitmq_ec2.{name}")
        assert [one for one in attributes if one in vars(module) or not hasattr(module, one)] == [], name


def test_a_renamed_attribute_needs_no_earlier_import_by_the_released_name():
    assert python("-c", "from rabbitmq_ec2.operations.preflight.artifacts import artefacts") == ""


def test_a_pickle_with_a_released_name_loads():
    assert pickle.loads(b"cnode.cluster.broker\nBroker\n.") is import_module("rabbitmq_ec2.cluster.broker").Broker


def test_a_name_that_never_existed_is_not_found():
    with pytest.raises(ModuleNotFoundError, match=r"operations\.nothing"):
        import_module("operations.nothing")
    assert not hasattr(import_module("rabbitmq_ec2.operations.preflight.artifacts"), "nothing")


@pytest.mark.parametrize(
    ("module", "command"),
    [("operations", "status"), ("lab", "up"), ("settings", "check"), ("stacks.environment", "check")],
)
def test_released_command_lines_run(module, command):
    assert f"{command} [OPTIONS]" in python("-m", module, command, "--help")
