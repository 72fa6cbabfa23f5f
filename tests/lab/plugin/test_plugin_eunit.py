"""The plugin compiles and passes its EUnit tests on production's Erlang, which is older than the lab's."""

import shutil
import subprocess

import pytest

from rabbitmq_ec2.lab.images.image import INSIDE, ImageBuild, Recipe, ensure_image
from rabbitmq_ec2.lab.paths import cache_directory
from rabbitmq_ec2.lab.system import clean_environment, run
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.deployed import PROJECT
from tests.lab.support.brokers import broker_image

pytestmark = pytest.mark.lab

SUITE, PACKAGES = "trixie", ("erlang-base", "erlang-dev", "erlang-dialyzer", "erlang-eunit")


def make(build: ImageBuild) -> None:
    build.base(SUITE)
    build.install("Erlang", *PACKAGES)


ERLANG = Recipe("eunit", {"suite": SUITE, "packages": PACKAGES}, make)


def run_script(tmp_path, name, *arguments):
    """Returns the output of a script in plugin/test, which must succeed."""
    [plugins] = broker_image().glob("usr/lib/rabbitmq/lib/*/plugins")
    for headers in plugins.glob("*/include"):
        shutil.copytree(headers, tmp_path / headers.relative_to(plugins.parent))
    shutil.copytree(PROJECT / "plugin", tmp_path / "plugin")
    # EUnit gives each test 5 s, which is too little while labs start on the same cores.
    variables = "HOME=/tmp EUNIT='{scale_timeouts,24}'"
    script = f"mount -t tmpfs tmpfs /tmp && {variables} exec /mnt/plugin/test/{name} /mnt/plugins {' '.join(arguments)}"
    inside = ["sh", "-euc", INSIDE, "inside", ensure_image(cache_directory(), ERLANG), tmp_path, "sh", "-c", script]
    command = ["unshare", "--mount", "--pid", "--fork", *inside]
    done = subprocess.run(command, capture_output=True, text=True, env=clean_environment(), timeout=300, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_eunit_passes_on_productions_erlang(tmp_path):
    output = run_script(tmp_path, "run.sh")
    assert f"Erlang {load_environment('production').versions.erlang.version.partition('.')[0]}\n" in output
    assert " tests passed" in output


@pytest.mark.not_in_qualify
def test_the_modules_added_after_release_0_7_have_specifications_that_dialyzer_accepts(tmp_path):
    older = run(["git", "-C", PROJECT, "ls-tree", "-r", "--name-only", "ad50375", "plugin/src"]).stdout
    added = [file for file in (PROJECT / "plugin/src").rglob("*.erl") if f"/{file.name}" not in older]

    assert [file.name for file in added if "\n-spec " not in file.read_text()] == []
    output = run_script(tmp_path, "dialyze.sh", *(f"/mnt/{file.relative_to(PROJECT)}" for file in added))
    assert "passed successfully" in output
