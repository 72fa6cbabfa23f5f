"""The variable RABBITMQ: which settings it changes, and where the archive comes from."""

import subprocess
from contextlib import closing
from pathlib import Path

import pytest
import trustme

from rabbitmq_ec2.custom_resources import artifact_mirror
from rabbitmq_ec2.lab.images.amazon_linux import AMAZON_LINUX
from rabbitmq_ec2.lab.images.debian import DEBIAN, OLD_DEBIAN
from rabbitmq_ec2.lab.images.distribution import recipe_of
from rabbitmq_ec2.lab.images.generic_unix import archive_of
from rabbitmq_ec2.lab.system import LabError
from rabbitmq_ec2.settings.default_versions import AWS_VERSIONS
from rabbitmq_ec2.settings.findings import EnvironmentErrors
from rabbitmq_ec2.settings.lab_release import LabRelease
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.support.publishers import Publishers
from tests.releases import PROJECT
from tests.signers import signer
from tests.unit.settings.environment_files import load

NAME = "rabbitmq-server-generic-unix-4.4.7.tar.xz"


@pytest.fixture
def archive(tmp_path, monkeypatch):
    file = tmp_path / "my downloads" / NAME
    file.parent.mkdir()
    file.write_bytes(b"a release")
    monkeypatch.setenv("RABBITMQ", str(file))
    return file


@pytest.fixture(scope="module")
def key():
    with signer() as found:
        yield found


@pytest.fixture
def published(tmp_path, monkeypatch, key):
    """The archive on a publisher's site, not yet signed."""
    site, authority = tmp_path / "site", trustme.CA()
    (site / "v4.4.7").mkdir(parents=True)
    (site / "v4.4.7" / NAME).write_bytes(b"a release")
    (site / "key.asc").write_bytes(key.public_key)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")

    for name, value in {"SSL_CERT_FILE": tmp_path / "ca.pem", "XDG_CACHE_HOME": tmp_path, "no_proxy": "*"}.items():
        monkeypatch.setenv(name, str(value))
    monkeypatch.setattr(artifact_mirror, "RETRY_PAUSES_SECONDS", ())
    with closing(Publishers(site, authority)) as publishers:
        monkeypatch.setitem(AWS_VERSIONS["rabbitmq"], "source", publishers.url("v{version}/server-{version}.rpm"))
        trusted = {"source": publishers.url("key.asc"), "fingerprint": key.fingerprint}
        monkeypatch.setitem(AWS_VERSIONS["signing_keys"], "rabbitmq", trusted)
        yield site / "v4.4.7" / NAME


def sign(key, file):
    key.sign(file)
    Path(f"{file}.sig").rename(f"{file}.asc")


def test_the_lab_gets_the_archives_version_and_an_image_of_its_content(archive):
    environment = load_environment("local")
    first = recipe_of(environment)
    archive.write_bytes(b"another build")

    assert environment.versions.rabbitmq.version == "4.4.7"
    assert first.source is DEBIAN
    assert recipe_of(environment).image != first.image


def test_aws_and_a_migration_source_keep_their_versions(archive, tmp_path):
    plugin = {"version": "4.0.7", "source": "distribution"}
    source = load(tmp_path, "local", {"versions.rabbitmq.version": "4.0.5", "versions.delayed_plugin": plugin})
    production = load_environment("production")

    assert (source.versions.rabbitmq.version, recipe_of(source)) == ("4.0.5", OLD_DEBIAN)
    assert (production.versions.rabbitmq.version, recipe_of(production)) == (
        AWS_VERSIONS["rabbitmq"]["version"],
        AMAZON_LINUX,
    )


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("4.4", "neither a version nor the path"),
        ("v4.4.2", "neither a version nor the path"),
        ("rabbitmq-server-4.4.2.tar.xz", "rabbitmq-server-generic-unix-VERSION.tar.xz"),
        ("amqp://orders:hunter2@broker", "neither a version nor the path"),
        ("4.2.9", "Name 4.3 or later"),
    ],
)
def test_a_bad_value_is_refused_in_the_lab_and_ignored_for_aws(monkeypatch, value, message):
    monkeypatch.setenv("RABBITMQ", value)
    with pytest.raises(EnvironmentErrors, match=message) as refusal:
        load_environment("local")

    assert "hunter2" not in str(refusal.value)
    assert load_environment("production").name == "production"


def test_a_missing_file_is_named(archive):
    archive.unlink()
    with pytest.raises(LabError, match=f"{NAME}: there is no such file"):
        recipe_of(load_environment("local"))


def test_a_signed_archive_is_downloaded_once(published, key):
    sign(key, published)
    assert archive_of(LabRelease("4.4.7")).read_bytes() == b"a release"

    published.unlink()
    assert archive_of(LabRelease("4.4.7")).read_bytes() == b"a release"


@pytest.mark.parametrize(
    ("fault", "message"),
    [("unsigned", r"tar\.xz\.asc cannot be downloaded"), ("changed", "no valid signature"), ("stranger", "not hold")],
)
def test_any_other_download_is_not_kept(published, key, tmp_path, fault, message):
    if fault == "changed":
        sign(key, published)
        published.write_bytes(b"something else")
    elif fault == "stranger":
        with signer() as stranger:
            sign(stranger, published)
            (tmp_path / "site/key.asc").write_bytes(stranger.public_key)

    with pytest.raises(LabError, match=message):
        archive_of(LabRelease("4.4.7"))
    assert list((tmp_path / "rabbitmq-ec2/archives").iterdir()) == []


@pytest.mark.parametrize(
    ("target", "value", "expected"),
    [
        ("deploy", "4.4.7", "4.4.7"),
        ("lab-test", f"my downloads/{NAME}", f"{PROJECT}/my downloads/{NAME}"),
        ("lab-test", f"/srv/{NAME}", f"/srv/{NAME}"),
        ("unit", "4.4.7", ""),
    ],
)
def test_make_passes_it_to_the_targets_with_a_broker_also_through_another_make(tmp_path, target, value, expected):
    probe = tmp_path / "probe.mk"
    rules = ("setup check dev: ;", f"outer: ; @$(MAKE) -f {probe} {target}", f"{target}: ; @printenv RABBITMQ")
    probe.write_text("\n".join(["include Makefile", *rules, ""]))
    done = subprocess.run(
        ["make", "-f", probe, "outer", f"RABBITMQ={value}"], cwd=PROJECT, capture_output=True, text=True, check=True
    )
    assert done.stdout == f"{expected}\n"
