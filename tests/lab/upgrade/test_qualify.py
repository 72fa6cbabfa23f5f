"""`make qualify` on Erlang 27, of the default RabbitMQ and from 4.2, with release files that are served on loopback."""

import json
import os
import shutil
import subprocess
from contextlib import closing

import pytest
import trustme
import yaml

from rabbitmq_ec2.cluster.artifacts.verify import sha256
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX, FORGED, RELEASES
from rabbitmq_ec2.lab.images.image import ensure_image
from rabbitmq_ec2.lab.paths import STATE_ROOT, cache_directory
from tests.lab.deployed import PROJECT, copy_project
from tests.lab.qualify.__main__ import LAB
from tests.lab.support.publishers import Publishers
from tests.lab.upgrade.series_image import ERLANG, NEXT, PATCHED, RABBITMQ, release_files

pytestmark = [pytest.mark.lab, pytest.mark.drill]


@pytest.fixture
def releases(tmp_path):
    return shutil.copytree(ensure_image(cache_directory(), AMAZON_LINUX) / RELEASES, tmp_path / "releases")


@pytest.fixture
def publishers(releases, tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    with closing(Publishers(releases, authority)) as publishers:
        yield publishers


def qualify(directory, versions, *variables):
    project = copy_project(directory / "project")
    settings = yaml.safe_load((PROJECT / "environments/local.yaml").read_text())
    (project / "environments/mine.yaml").write_text(json.dumps(settings | {"name": "mine", "versions": versions}))
    environment = os.environ | {"SSL_CERT_FILE": str(directory / "ca.pem")}
    command = ["make", "qualify", "ENV=mine", *variables]
    print(f"The logs are in {project}/qualify-report.")
    lines = []
    with subprocess.Popen(command, cwd=project, env=environment, stdout=subprocess.PIPE, text=True) as child:
        for line in child.stdout:
            print(line, end="", flush=True)
            lines.append(line)
    assert not (STATE_ROOT / LAB).exists()
    return subprocess.CompletedProcess(command, child.returncode, "".join(lines))


def unsigned(releases, publishers, name, version):
    [file] = releases.glob(f"{name}-{version}-*.rpm")
    source = publishers.url(file.name.replace(version, "{version}"))
    return {"version": version, "source": source, "sha256": sha256(file)}


def on_productions_erlang(releases, publishers, rabbitmq):
    """Adds the files that are built for Erlang 27 to `releases`, and returns `versions` with that RabbitMQ."""
    consul = publishers.profile()["consul"]
    shutil.copytree(release_files(), releases, dirs_exist_ok=True)
    return {
        "rabbitmq": unsigned(releases, publishers, "rabbitmq-server", rabbitmq),
        "erlang": unsigned(releases, publishers, "erlang", ERLANG),
        "consul": consul,
    }


def test_a_forged_package_is_not_qualified_and_runs_nowhere(tmp_path, releases, publishers):
    shutil.copy(next((ensure_image(cache_directory(), AMAZON_LINUX) / FORGED).iterdir()), releases)
    done = qualify(tmp_path, publishers.profile())
    assert done.returncode != 0
    assert "Not qualified" in done.stdout
    assert "not run  delayed messages" in done.stdout
    assert "no signature of rabbitmq" in (tmp_path / "project/qualify-report/install.log").read_text()


def test_the_default_rabbitmq_is_qualified_on_productions_erlang(tmp_path, releases, publishers):
    version = NEXT
    done = qualify(tmp_path, on_productions_erlang(releases, publishers, version))
    assert done.returncode == 0
    assert f"Qualified: RabbitMQ {version}, Erlang {ERLANG}, " in done.stdout
    assert "guard left out" not in done.stdout


def test_the_next_series_is_qualified_on_productions_erlang(tmp_path, releases, publishers):
    newer = PATCHED
    versions = on_productions_erlang(releases, publishers, RABBITMQ)
    versions["delayed_plugin"] = {"version": "4.2.0", "source": "distribution", "required": False}
    done = qualify(tmp_path, versions, f"RABBITMQ={newer}")
    assert done.returncode == 0
    assert f"passed   upgrade from RabbitMQ {RABBITMQ}" in done.stdout
    lines = yaml.safe_load(done.stdout.rpartition("\n\n")[2])
    digest = unsigned(releases, publishers, "rabbitmq-server", newer)["sha256"]
    assert lines == {"versions": {"rabbitmq": {"version": newer, "sha256": digest}}}
