"""The choice between mirror and snapshot, with the real apt and both archives on loopback."""

import shutil
from contextlib import closing
from dataclasses import replace

import pytest

from rabbitmq_ec2.lab.images import image, suites
from rabbitmq_ec2.lab.images.distribution import OWN_PACKAGES, recipe_of
from rabbitmq_ec2.lab.system import LabError
from rabbitmq_ec2.settings.load import load_environment
from tests.unit.lab.debian_archive import Archive, Key

pytestmark = [
    pytest.mark.linux,
    pytest.mark.skipif(not all(map(shutil.which, ("apt-get", "gpg", "gpg-agent"))), reason="needs apt and GnuPG"),
]

FORKY = {"rabbitmq-server": "4.3.6-1", "erlang-base": "1:29.1.1+dfsg-1"}
BULLSEYE = {"consul": "1.8.7+dfsg1-2+b3", "python3.9": "3.9.2-1"}


@pytest.fixture(scope="module")
def key(tmp_path_factory):
    with closing(Key(tmp_path_factory.mktemp("key"))) as key:
        yield key


@pytest.fixture(autouse=True)
def snapshot(tmp_path, key, monkeypatch):
    with closing(Archive(tmp_path / "snapshot", key)) as archive:
        archive.publish("forky", FORKY)
        archive.publish("bullseye", BULLSEYE)
        options = ("Acquire::Retries=0", "Acquire::http::Proxy=DIRECT")
        monkeypatch.setattr(suites, "APT_OPTIONS", ("Acquire::Check-Valid-Until=true", *suites.APT_OPTIONS, *options))
        monkeypatch.setattr(suites, "SNAPSHOT", archive.url)
        monkeypatch.setenv("DEBIAN_KEYRING", str(key.keyring))
        monkeypatch.delenv("DEBIAN_MIRROR", raising=False)
        yield archive


@pytest.fixture
def mirror(tmp_path, key):
    with closing(Archive(tmp_path / "mirror", key)) as archive:
        yield archive


@pytest.fixture
def said():
    return []


@pytest.fixture
def build(tmp_path, mirror, said):
    return image.ImageBuild(tmp_path / "build", tmp_path / "image.log", mirror.url, said.append)


def rabbitmq(build):
    return build.download("rabbitmq-server", "forky").read_text()


def test_the_mirror_is_used_while_it_has_the_series(build, mirror, snapshot):
    mirror.publish("forky", {"rabbitmq-server": "4.3.11-2", "erlang-base": "1:29.3+dfsg-1"})

    assert rabbitmq(build) == "4.3.11-2"
    assert mirror.requests.count("/pool/rabbitmq-server.deb") == 1
    assert not snapshot.requests


@pytest.mark.parametrize(
    ("offered", "reason"),
    [
        (FORKY | {"rabbitmq-server": "4.4.1-1"}, "rabbitmq-server 4.3 in Debian forky, only 4.4.1-1"),
        (FORKY | {"rabbitmq-server": "4.30.0-1"}, "rabbitmq-server 4.3 in Debian forky, only 4.30.0-1"),
        (FORKY | {"erlang-base": "1:30.0+dfsg-1"}, "erlang-base 29 in Debian forky, only 30.0+dfsg-1"),
        ({"erlang-base": "1:29.1"}, "rabbitmq-server 4.3 in Debian forky"),
    ],
)
def test_a_suite_without_the_series_comes_from_the_snapshot(build, mirror, snapshot, said, offered, reason):
    mirror.publish("forky", offered)

    assert rabbitmq(build) == "4.3.6-1"
    assert build.download("erlang-base", "forky").read_text() == FORKY["erlang-base"]
    assert [line for line in said if "snapshot" in line] == [
        f"host image: {mirror.url} has no {reason}; taking forky from the snapshot archive, {snapshot.url}"
    ]


@pytest.mark.parametrize("scheme", ["http", "file"])
@pytest.mark.parametrize("gone", ["dists/bullseye", "dists/bullseye/main", "pool"])
def test_a_retired_suite_comes_from_the_snapshot(build, mirror, snapshot, gone, scheme):
    mirror.publish("bullseye", BULLSEYE)
    shutil.rmtree(mirror.root / gone)
    if scheme == "file":
        build = replace(build, mirror=f"file:{mirror.root}")

    assert build.download("consul=1.8.7*", "bullseye").read_text() == BULLSEYE["consul"]
    assert "/pool/consul.deb" in snapshot.requests


def test_a_base_system_takes_each_suite_from_its_own_archive(build, mirror, snapshot, said, monkeypatch):
    mirror.publish("bullseye", BULLSEYE)
    commands = []
    monkeypatch.setattr(image, "_logged", lambda argv, *_: commands.append(argv))
    for directory in ("etc/apt", "etc/dpkg/dpkg.cfg.d", "usr/sbin"):
        (build.tree / directory).mkdir(parents=True)

    build.base("forky", "bullseye")

    assert {"debootstrap", snapshot.url, f"--keyring={snapshot.key.keyring}"} <= set(commands[0])
    sources = (build.tree / "etc/apt/sources.list").read_text()
    assert sources == f"deb {snapshot.url} forky main\ndeb {mirror.url} bullseye main\n"
    assert said[-1] == "host image: package lists (snapshot)"


@pytest.mark.parametrize("status", [401, 403, 429, 500, 503])
def test_a_failing_mirror_is_an_error(build, mirror, snapshot, status):
    mirror.status = status

    with pytest.raises(LabError, match=f"from {mirror.url} failed:\n{status}") as error:
        rabbitmq(replace(build, mirror=mirror.url.replace("//", "//user:secret@")))
    assert "secret" not in str(error.value)
    assert not snapshot.requests


def test_a_mirror_that_does_not_answer_is_an_error(build, mirror, snapshot):
    mirror.close()

    with pytest.raises(LabError, match="Connection refused"):
        rabbitmq(build)
    with pytest.raises(LabError, match="holds no Debian mirror"):
        rabbitmq(replace(build, mirror=f"file:{mirror.root}"))
    assert not snapshot.requests


def test_a_file_that_testing_lists_but_lacks_is_an_error(build, mirror, snapshot):
    mirror.publish("forky", FORKY)
    shutil.rmtree(mirror.root / "pool")

    with pytest.raises(LabError, match="has no file for rabbitmq-server"):
        rabbitmq(build)
    assert not snapshot.requests


def test_an_unreachable_snapshot_does_not_hide_what_the_mirror_lacks(build, mirror, snapshot):
    snapshot.close()

    with pytest.raises(LabError, match=f"(?s)Connection refused.*{mirror.url} has no Debian forky"):
        rabbitmq(build)


def test_the_users_mirror_has_no_fallback(build, mirror, snapshot, monkeypatch):
    mirror.publish("forky", FORKY | {"rabbitmq-server": "4.4.1-1"})
    monkeypatch.setenv("DEBIAN_MIRROR", mirror.url)

    with pytest.raises(LabError, match=r"only 4\.4\.1-1\. Set DEBIAN_MIRROR .* or unset it"):
        rabbitmq(build)
    assert not snapshot.requests

    monkeypatch.delenv("DEBIAN_MIRROR")
    assert rabbitmq(build) == "4.3.6-1"


@pytest.mark.parametrize("name", ["mirror", "snapshot"])
@pytest.mark.parametrize("fault", ["unknown key", "no signature", "changed package"])
def test_what_cannot_be_verified_is_an_error(build, snapshot, request, tmp_path_factory, name, fault):
    archive = request.getfixturevalue(name)
    archive.publish("forky", FORKY)
    if fault == "unknown key":
        with closing(Key(tmp_path_factory.mktemp("key"))) as archive.key:
            archive.publish("forky", FORKY)
    elif fault == "no signature":
        signed = archive.root / "dists/forky/InRelease"
        signed.with_name("Release").write_text(signed.read_text().split("\n\n")[1].partition("-----")[0])
        signed.unlink()
    else:
        (archive.root / "pool/rabbitmq-server.deb").write_text("changed")

    with pytest.raises(LabError, match=f"from {archive.url} failed:\n.*(NO_PUBKEY|Missing key|not signed|Hash Sum)"):
        rabbitmq(build)
    assert bool(snapshot.requests) == (archive is snapshot)


def test_a_snapshot_without_the_series_is_an_error(build, snapshot):
    snapshot.publish("forky", FORKY | {"erlang-base": "1:30.0"})

    with pytest.raises(LabError, match=f"{snapshot.url} has no erlang-base 29.*Set DEBIAN_MIRROR"):
        rabbitmq(build)


def test_the_tested_series_are_those_that_the_nodes_expect():
    for (major, minor), recipe in OWN_PACKAGES.items():
        assert suites.TESTED[recipe.name]["rabbitmq-server"] == f"{major}.{minor}"
    local = load_environment("local")
    assert suites.TESTED[recipe_of(local).name]["erlang-base"] == local.versions.erlang.version.partition(".")[0]
