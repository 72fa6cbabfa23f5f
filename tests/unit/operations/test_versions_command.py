"""`versions` against a server on loopback, whose files the tests' own keys have signed. gpg and rpmkeys are real."""

import hashlib
import json
import urllib.request
from contextlib import closing
from types import SimpleNamespace
from urllib.error import HTTPError
from urllib.parse import urlsplit

import pytest
import trustme
import yaml
from typer.testing import CliRunner

from rabbitmq_ec2.cli import app
from rabbitmq_ec2.constructs.version_completion import complete_versions
from rabbitmq_ec2.operations.versions import command, publishers
from rabbitmq_ec2.settings.default_versions import CHECKSUMS, HASHICORP_KEY
from rabbitmq_ec2.settings.load import load_environment
from tests.lab.support.publishers import Publishers
from tests.signers import signer
from tests.unit.settings.environment_files import ARCHIVED, changed

PINNED = {"rabbitmq": "4.3.8", "erlang": "27.3.4.19", "consul": "2.1.0"}
NAMES = {
    "rabbitmq": "rabbitmq-server-{version}-1.el8.noarch.rpm",
    "erlang": "erlang-{version}-1.el9.x86_64.rpm",
    "consul": "consul_{version}_linux_amd64.zip",
}


def checksum(content):
    return hashlib.sha256(content).hexdigest()


@pytest.fixture(scope="module")
def keys():
    with signer() as rabbitmq, signer(has_subkey=True) as hashicorp, signer() as stranger:
        packages = {"good": rabbitmq.package(), "foreign": stranger.package()}
        packages["unsigned"] = stranger.package(is_signed=False)
        packages["changed"] = packages["good"][:-1] + bytes([packages["good"][-1] ^ 1])
        yield SimpleNamespace(rabbitmq=rabbitmq, hashicorp=hashicorp, stranger=stranger, packages=packages)


class Site:
    """The publishers, and a project whose `production` names only their files."""

    def __init__(self, files, server, keys, file):
        self.files, self.url, self.keys, self.file = files, server.url, keys, file

        # As a key file from a compromised server would, each holds a stranger's key too.
        (files / "rabbitmq.asc").write_bytes(keys.stranger.public_key + keys.rabbitmq.public_key)
        (files / "hashicorp.asc").write_bytes(keys.stranger.public_key + keys.hashicorp.public_key)
        self.pin()

    def publish(self, name, *versions):
        for version in versions:
            file = self.files / NAMES[name].format(version=version)
            file.write_bytes(version.encode() if name == "consul" else self.keys.packages["good"])
            if name == "consul":
                checksums = self.files / f"consul_{version}_SHA256SUMS"
                checksums.write_text(f"{'1' * 64}  other.zip\n{checksum(version.encode())}  {file.name}\n")
                self.keys.hashicorp.sign(checksums)

    def pin(self, changes=(), **versions):
        key = {"source": self.url("rabbitmq.asc"), "fingerprint": self.keys.rabbitmq.fingerprint}
        self.profile = {"signing_keys": {"rabbitmq": key}}
        for name, version in (PINNED | versions).items():
            proof = {"sha256": checksum(version.encode())} if name == "consul" else {"signing_key": "rabbitmq"}
            self.profile[name] = {"version": version, "source": self.url(NAMES[name]), **proof}
            self.publish(name, version)
        self.file.write_text(yaml.safe_dump(changed("production", {"versions": self.profile, **dict(changes)})))

    def run(self, *words, code=0):
        result = CliRunner().invoke(app, ["versions", *words], catch_exceptions=False)
        assert result.exit_code == code, result.output
        return result

    def take(self, code=0):
        return self.run("--env", "production", "--take", code=code).output

    def pinned(self):
        return {name: one.version for name, one in load_environment("production").programs.items() if name in PINNED}


@pytest.fixture
def site(tmp_path, monkeypatch, keys):
    opened = urllib.request.urlopen

    def only_loopback(url, **options):
        assert urlsplit(url).hostname == "localhost"
        return opened(url, **options)

    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(urllib.request, "_opener", None)  # it would keep an earlier test's certificates
    monkeypatch.setattr(urllib.request, "urlopen", only_loopback)

    monkeypatch.chdir(tmp_path)
    for name in ("files", "environments"):
        (tmp_path / name).mkdir()
    with closing(Publishers(tmp_path / "files", authority)) as server:
        monkeypatch.setitem(HASHICORP_KEY, "source", server.url("hashicorp.asc"))
        monkeypatch.setitem(HASHICORP_KEY, "fingerprint", keys.hashicorp.fingerprint)
        yield Site(tmp_path / "files", server, keys, tmp_path / "environments/production.yaml")


def test_the_newest_patches_are_shown_and_then_pinned_within_their_series(site):
    site.publish("rabbitmq", "4.3.9", "4.3.10", "4.4.0", "4.4.1")
    site.publish("erlang", "27.3.4.22", "28.0", "28.1")
    site.publish("consul", "2.1.1", "2.2.0")
    before = site.file.read_text() + "# once 4.3.8\n"
    site.file.write_text(before)

    assert "erlang    27.3.4.19 -> 27.3.4.22, signature verified" in site.run("--env", "production").output
    assert site.file.read_text() == before

    site.take()
    after = before.replace(checksum(b"2.1.0"), checksum(b"2.1.1"))
    for name, version in {"rabbitmq": "4.3.10", "erlang": "27.3.4.22", "consul": "2.1.1"}.items():
        after = after.replace(f"version: {PINNED[name]}", f"version: {version}")
    assert site.file.read_text() == after
    assert "the newest patches are pinned" in site.take()


@pytest.mark.parametrize(
    ("name", "pinned", "published", "newest"),
    [
        ("erlang", "28.1", ["28.1.1", "28.5", "28.5.0.2", "29.0"], "28.5.0.2"),
        ("erlang", "27.3.4.14", ["27.3.4.15", "27.3.4.16"], "27.3.4.16"),
        ("consul", "1.22.7", ["1.22.8", "2.0.4", "2.1.0", "2.1.1"], "2.1.1"),
        ("consul", "1.22.7", ["1.22.8"], "1.22.8"),
        ("consul", "1.21.4", ["1.21.5", "2.1.0"], "1.21.5"),
    ],
)
def test_the_search_follows_each_programs_numbering(site, name, pinned, published, newest):
    (site.files / NAMES[name].format(version=PINNED[name])).unlink()
    site.pin(**{name: pinned})
    site.publish(name, *published)
    site.take()
    assert site.pinned() == PINNED | {name: newest}


def test_a_patch_that_check_would_refuse_is_named_and_not_pinned(site):
    site.pin(ARCHIVED | {"versions.rabbitmq.version": "4.2.7"}, rabbitmq="4.2.7", erlang="26.2.5")
    site.publish("rabbitmq", "4.2.8", "4.2.9")
    assert "rabbitmq 4.2.9 exists, but RabbitMQ 4.2.9 runs on Erlang 27" in site.take(code=6)
    assert site.pinned()["rabbitmq"] == "4.2.8"


def test_a_package_without_a_signing_key_is_left_to_the_operator(site):
    site.pin({"versions.erlang.signing_key": None, "versions.erlang.sha256": "a" * 64})
    site.publish("erlang", "27.3.4.20")
    site.publish("rabbitmq", "4.3.9")
    assert "erlang 27.3.4.20 exists, but no signature can verify" in site.take(code=6)
    assert site.pinned() == PINNED | {"rabbitmq": "4.3.9"}


def test_a_checksum_and_a_version_in_the_url_follow_the_version(site):
    source = site.url(NAMES["rabbitmq"].format(version="4.3.8"))
    site.pin({"versions.rabbitmq.source": source, "versions.rabbitmq.sha256": "a" * 64})
    site.publish("rabbitmq", "4.3.9")
    site.take()

    program = load_environment("production").programs["rabbitmq"]
    assert (program.url, program.sha256) == (source.replace("4.3.8", "4.3.9"), checksum(site.keys.packages["good"]))


def assert_refused(site, message, code=4):
    site.publish("erlang", "27.3.4.20")
    before = site.file.read_bytes()
    assert message in " ".join(site.take(code).split())
    assert site.file.read_bytes() == before


def assert_only_erlang_is_taken(site, message):
    site.publish("erlang", "27.3.4.20")
    before = site.file.read_text()
    assert message in " ".join(site.take(code=4).split())
    assert site.file.read_text() == before.replace("27.3.4.19", "27.3.4.20")


@pytest.mark.parametrize("kind", ["foreign", "unsigned", "changed"])
def test_a_package_that_the_publisher_did_not_sign_is_not_taken(site, kind):
    (site.files / NAMES["rabbitmq"].format(version="4.3.9")).write_bytes(site.keys.packages[kind])
    assert_only_erlang_is_taken(site, "no signature of rabbitmq")


@pytest.fixture
def checksums(site):
    site.publish("consul", "2.1.1")
    return site.files / "consul_2.1.1_SHA256SUMS"


def test_a_changed_list_of_checksums_is_not_taken(site, checksums):
    checksums.write_text(checksums.read_text().replace("1111", "2222"))
    assert_only_erlang_is_taken(site, "no valid signature of hashicorp")


def test_a_strangers_list_of_checksums_is_not_taken(site, checksums):
    site.keys.stranger.sign(checksums)
    assert_only_erlang_is_taken(site, "no valid signature of hashicorp")


def test_the_signed_list_of_another_version_is_not_taken(site, checksums):
    for suffix in ("", ".sig"):
        (site.files / f"consul_2.1.0_SHA256SUMS{suffix}").replace(f"{checksums}{suffix}")
    assert_only_erlang_is_taken(site, "does not list consul_2.1.1_linux_amd64.zip")


def test_a_list_without_a_signature_is_not_taken(site, checksums):
    checksums.with_name(f"{checksums.name}.sig").unlink()
    assert_only_erlang_is_taken(site, "SHA256SUMS.sig cannot be downloaded")


def test_a_missing_key_of_one_publisher_leaves_the_other_patches(site, checksums):
    (site.files / "hashicorp.asc").unlink()
    site.publish("rabbitmq", "4.3.9")

    document = json.loads(site.run("--env", "production", "--take", "--json", code=4).stdout)
    assert list(document["failed"]) == ["consul"]
    assert site.pinned() == document["newest"] == PINNED | {"rabbitmq": "4.3.9"}
    assert "the newest patches are pinned" not in site.take(code=4)


def test_a_failure_of_the_first_program_leaves_the_later_ones(site, checksums):
    (site.files / NAMES["erlang"].format(version=PINNED["erlang"])).unlink()
    assert "error: erlang: neither" in site.take(code=4)
    assert site.pinned() == PINNED | {"consul": "2.1.1"}


def test_the_version_to_pin_is_named_if_it_cannot_be_deployed_or_has_not_run(site):
    assert "`version: 4.3.9`" in site.take()
    site.publish("rabbitmq", "4.3.9")
    assert "warning" not in site.take()
    site.publish("rabbitmq", "4.3.10")
    assert "RabbitMQ 4.3.10 has not run with this release" in site.take()


@pytest.mark.parametrize("is_expired", [False, True])
def test_the_file_can_name_hashicorps_next_key_while_that_is_valid(site, checksums, is_expired):
    with signer(is_expired=is_expired) as key:
        key.sign(checksums)
    (site.files / "next.asc").write_bytes(key.public_key)
    site.pin({"versions.signing_keys.hashicorp": {"source": site.url("next.asc"), "fingerprint": key.fingerprint}})

    site.take(code=4 if is_expired else 0)
    assert site.pinned()["consul"] == ("2.1.0" if is_expired else "2.1.1")


def test_a_missing_program_is_named(site, monkeypatch):
    monkeypatch.setattr(publishers.shutil, "which", lambda name: None if name == "rpmkeys" else name)
    assert_refused(site, "cannot be verified without rpmkeys", code=2)


def test_a_source_without_the_pinned_file_is_not_taken_for_up_to_date(site):
    (site.files / NAMES["consul"].format(version="2.1.0")).unlink()
    assert_only_erlang_is_taken(site, "nor a newer patch exists")


def test_a_server_that_refuses_is_not_taken_for_up_to_date(site, monkeypatch):
    def refuse(url, **_):
        raise HTTPError(url, 429, "Too Many Requests", None, None)

    monkeypatch.setattr(urllib.request, "urlopen", refuse)
    assert_refused(site, "HTTP Error 429")


def test_a_server_that_claims_every_version_ends_the_search(site, monkeypatch):
    monkeypatch.setattr(publishers, "exists", lambda _: True)
    assert_refused(site, "claims to have every version")


@pytest.mark.parametrize(("old", "new"), [("version: 27.3.4.19", "version:\n      27.3.4.19"), ("\n", "\r")])
def test_a_layout_that_cannot_be_edited_changes_nothing(site, old, new):
    site.file.write_text(site.file.read_text().replace(old, new))
    assert_refused(site, "Set versions.erlang.version to 27.3.4.20")


def test_a_file_from_windows_keeps_its_encoding_and_quotes(site):
    site.publish("rabbitmq", "4.3.9")
    text = site.file.read_text().replace("version: 4.3.8", 'version: "4.3.8"').replace("\n", "\r\n")
    site.file.write_bytes(text.encode("utf-8-sig"))
    site.take()
    assert site.file.read_bytes() == text.replace("4.3.8", "4.3.9").encode("utf-8-sig")


@pytest.mark.parametrize("words", [("--construct", "m7i.large"), ("--env", "cluster:shop")])
def test_a_construct_gets_settings_that_it_accepts(site, monkeypatch, words):
    monkeypatch.setattr(command, "AWS_VERSIONS", site.profile)
    monkeypatch.setitem(CHECKSUMS, site.url(NAMES["consul"].format(version="2.1.0")), checksum(b"2.1.0"))
    monkeypatch.setattr(command, "find_environment", lambda _: load_environment("production"))
    site.publish("consul", "2.1.1")
    site.publish("rabbitmq", "4.4.0", "4.4.2")

    settings = json.loads(site.run(*words).stdout.partition("settings=")[2])
    assert settings["versions"] == {
        "erlang": {"version": "27.3.4.19"},
        "rabbitmq": {"version": "4.3.8"},
        "consul": {"version": "2.1.1", "sha256": checksum(b"2.1.1")},
    }
    assert json.loads(site.run(*words, "--json").stdout)["settings"] == settings
    assert list(complete_versions(settings["versions"], site.profile, "m7i.large")) == []


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ((), "exactly one of"),
        (("--env", "local"), "uses the lab's own packages"),
        (("--env", "nowhere"), "no environment 'nowhere'"),
        (("--env", "cluster:shop", "--take"), "no environment file to change"),
        (("--construct", "large"), "unknown instance type"),
        (("--construct", "m7i.large", "--env", "production"), "exactly one of"),
    ],
)
def test_bad_input_asks_no_server(site, monkeypatch, words, message):
    site.file.with_name("local.yaml").write_text(yaml.safe_dump(changed("local", {})))
    monkeypatch.setattr(urllib.request, "urlopen", lambda *_, **__: pytest.fail("asked a server"))
    assert message in site.run(*words, code=2).output
