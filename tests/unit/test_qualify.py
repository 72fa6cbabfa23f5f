"""`make qualify` up to its first lab, with release files on loopback, and its verdict."""

import ast
import hashlib
import json
import re
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest
import trustme
import yaml

from rabbitmq_ec2.custom_resources import artifact_mirror
from rabbitmq_ec2.settings.default_versions import HASHICORP_KEY
from tests.lab.qualify import __main__ as command
from tests.lab.qualify import releases
from tests.lab.qualify.__main__ import Outcome, Site
from tests.lab.qualify.steps import STEPS, UPGRADE, Step
from tests.lab.support.brokers import TOO_OLD
from tests.lab.support.publishers import Publishers
from tests.signers import signer
from tests.unit.settings.environment_files import ARCHIVED, ENVIRONMENTS, changed

RPM = artifact_mirror.RPM_MAGIC
NEW_CONSUL = "consul_2.1.1_linux_amd64.zip"
CHECKSUMS = "consul_2.1.1_SHA256SUMS"
PASSED = {step.name: Outcome(1, [], True) for step in STEPS if step != UPGRADE}
FILES = {
    "rabbitmq-server-4.4.2-1.el8.noarch.rpm": RPM,
    "erlang-27.3.4.19-1.el9.x86_64.rpm": RPM,
    "consul_2.1.0_linux_amd64.zip": b"old",
    "rabbitmq-release-signing-key.asc": b"key",
    "fingerprint": b"A" * 40,
}


@pytest.fixture(scope="module")
def hashicorp():
    with signer(has_subkey=True) as key:
        yield key


@pytest.fixture
def upstream(tmp_path, monkeypatch, hashicorp):
    """Serves `tmp_path/files`. `tmp_path/production.yaml` names them."""
    files, authority = tmp_path / "files", trustme.CA()
    files.mkdir()
    for name, content in FILES.items():
        (files / name).write_bytes(content)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setattr(artifact_mirror, "RETRY_PAUSES_SECONDS", ())
    monkeypatch.setattr(command, "require_root", lambda: pytest.fail("it would start a lab"))
    with closing(Publishers(files, authority)) as publishers:
        monkeypatch.setattr(releases, "HASHICORP", publishers.url(""))
        (files / "hashicorp.asc").write_bytes(hashicorp.public_key)
        monkeypatch.setitem(HASHICORP_KEY, "source", publishers.url("hashicorp.asc"))
        monkeypatch.setitem(HASHICORP_KEY, "fingerprint", hashicorp.fingerprint)
        settings = changed("production", {"versions": publishers.profile()})
        (tmp_path / "production.yaml").write_text(json.dumps(settings))
        yield files


def run(capsys, directory, *words):
    code = command.main([*words, "--directory", str(directory)])
    return code, capsys.readouterr().err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["local"], "uses the lab's own packages"),
        (["nowhere"], "no environment 'nowhere'"),
        (["production", "--rabbitmq=latest"], "not a version of three numbers"),
        (["production", "--rabbitmq=4.4"], "not a version of three numbers"),
        (["production", "--consul=v2.1.1"], "versions.consul.version"),
        (["production", "--rabbitmq=4.2.9"], "Set RABBITMQ to a release of 4.3 or later"),
        (["production", "--rabbitmq=4.3.9"], "cannot be downgraded"),
        (["production", "--rabbitmq=4.4.1"], "has published vulnerabilities"),
        (["production", "--rabbitmq=4.6.0"], "can join a cluster of 4.5 only"),
        (["production", "--erlang=30.0"], "runs on Erlang 27.0 to 29.x"),
    ],
)
def test_bad_input_is_refused_before_any_download(capsys, monkeypatch, words, message):
    monkeypatch.setattr(releases, "download", lambda *_: pytest.fail("downloaded"))
    code, error = run(capsys, ENVIRONMENTS, *words)
    assert (code, message in error) == (2, True), error


@pytest.mark.parametrize(
    ("files", "words", "message"),
    [
        ({}, ["--rabbitmq=4.4.3"], "4.4.3-1.el8.noarch.rpm cannot be downloaded: HTTP Error 404"),
        ({"erlang-27.3.4.19-1.el9.x86_64.rpm": b"<html>"}, [], "not an RPM package"),
        ({"consul_2.1.0_linux_amd64.zip": b"changed"}, [], "has the SHA-256"),
        ({NEW_CONSUL: b"new"}, ["--consul=2.1.1"], "consul_2.1.1_SHA256SUMS cannot be downloaded"),
        (
            {NEW_CONSUL: b"new", CHECKSUMS: b"0 other.zip", f"{CHECKSUMS}.sig": b"x"},
            ["--consul=2.1.1"],
            "no valid signature",
        ),
    ],
)
def test_a_failed_download_is_no_verdict(capsys, upstream, files, words, message):
    for name, content in files.items():
        (upstream / name).write_bytes(content)
    code, error = run(capsys, upstream.parent, "production", *words)
    assert (code, "download failed, so nothing was tested" in error, message in error) == (4, True, True), error


def test_the_lines_for_the_environment_file_have_the_publishers_checksum_and_the_untested_series(
    upstream, tmp_path, hashicorp
):
    digest = hashlib.sha256(b"new").hexdigest()
    (upstream / NEW_CONSUL).write_bytes(b"new")
    (upstream / CHECKSUMS).write_text(f"{'1' * 64}  other.zip\n{digest}  {NEW_CONSUL}\n")
    hashicorp.sign(upstream / CHECKSUMS)
    (upstream / "rabbitmq-server-4.5.0-1.el8.noarch.rpm").write_bytes(RPM)
    current, candidate = releases.choose("production", {"rabbitmq": "4.5.0", "consul": "2.1.1"}, tmp_path)
    lines = releases.changes(current, releases.fetch(candidate, tmp_path / "downloads", print))
    assert yaml.safe_load("\n".join(lines))["versions"] == {
        "rabbitmq": {"version": "4.5.0", "allow_untested_series": "4.5"},
        "consul": {"version": "2.1.1", "sha256": digest},
    }


def test_the_archived_plugin_goes_with_its_series(tmp_path):
    (tmp_path / "production.yaml").write_text(json.dumps(changed("production", ARCHIVED)))
    assert "  # remove delayed_plugin" in releases.changes(
        *releases.choose("production", {"rabbitmq": "4.3.9"}, tmp_path)
    )


def test_the_tests_cannot_deploy_the_environment_that_is_qualified(tmp_path, monkeypatch):
    for name, value in {"MAKEFLAGS": " -- ENV=production", "ENV": "production", "AWS_PROFILE": "mine"}.items():
        monkeypatch.setenv(name, value)
    site = Site(tmp_path, tmp_path, trustme.CA())
    site.configure({})
    plan = subprocess.check_output(["make", "--dry-run", "destroy"], cwd=site.project, env=site.variables, text=True)
    assert "lab down --env qualify" in plan
    assert {file.name for file in (site.project / "environments").iterdir()} == {"local.yaml", "qualify.yaml"}
    assert "AWS_PROFILE" not in site.variables


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("def test_a(): pass", Outcome(1, [], True)),
        ("def test_a(): pass\ndef test_b(): assert 0", Outcome(1, ["test_b"], True)),
        ("import pytest\ndef test_a(): pytest.skip()", Outcome(0, ["test_a"], True)),
        (f"import pytest\ndef test_a(): pass\ndef test_b(): pytest.skip('{TOO_OLD} 9.9')", Outcome(1, [], True)),
        ("def test_a(absent): pass", Outcome(0, ["test_a"], False)),
        ("import absent", Outcome(0, ["test_it"], False)),
        ("", Outcome(0, ["pytest ended with exit code 5"], False)),
    ],
)
def test_only_tests_that_ran_and_passed_count(tmp_path, body, expected):
    (tmp_path / "test_it.py").write_text(body)
    words = [sys.executable, "-m", "pytest", "--junitxml=out.xml"]
    done = subprocess.run(words, cwd=tmp_path, env={"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}, check=False)
    assert Outcome.read(tmp_path / "out.xml", done.returncode) == expected


@pytest.mark.parametrize("upgrade", [Outcome(1, [], True), Outcome(0, ["test_it"], True), None])
def test_the_lines_are_given_only_if_every_step_passed(upgrade):
    outcomes = PASSED | ({UPGRADE.name: upgrade} if upgrade else {})
    site = SimpleNamespace(outcomes=outcomes, log_of=str, left_out=[], changed=[])
    versions = releases.choose("production", {"rabbitmq": "4.4.3"}, ENVIRONMENTS)
    is_qualified, lines = command.verdict(site, "production", *versions)
    assert is_qualified == ("    version: 4.4.3" in lines) == (upgrade == Outcome(1, [], True))


@pytest.mark.parametrize("failures", [[], ["test_of_that_guard"]])
def test_a_guard_that_is_left_out_is_named_and_only_a_failing_test_disqualifies(failures):
    outcomes = PASSED | {"plugin": Outcome(1, failures, True)}
    site = SimpleNamespace(
        outcomes=outcomes, log_of=str, left_out=["m:f/1: a queue can crash"], changed=["m:g/2 differs"]
    )
    is_qualified, lines = command.verdict(site, "production", *releases.choose("production", {}, ENVIRONMENTS))
    assert is_qualified == (not failures)
    assert "warning  m:f/1: a queue can crash" in lines
    assert "changed  m:g/2 differs" in lines
    assert any("without the guards" in line for line in lines) == is_qualified


def test_the_steps_name_files_that_exist_and_have_a_log_each(tmp_path):
    files = {command.PROJECT / path.partition("::")[0] for step in STEPS for path in step.paths}
    assert [file for file in files if not file.exists()] == []
    assert files > set(command.PROJECT.glob("tests/lab/plugin/test_safeguard_*.py"))
    assert files > {command.PROJECT / "tests/lab" / name for name in ("migration", "teams", "test_backup.py")}

    site = SimpleNamespace(report=tmp_path)
    assert len({Site.log_of(site, step.name) for step in STEPS}) == len(STEPS)


def test_every_test_of_a_step_that_reads_the_history_is_left_out():
    """The steps run in a copy of a clone, which may be shallow."""
    readers = {}
    for path in {command.PROJECT / path.partition("::")[0] for step in STEPS for path in step.paths}:
        for file in path.glob("test_*.py") if path.is_dir() else [path]:
            functions = [one for one in ast.parse(file.read_text()).body if isinstance(one, ast.FunctionDef)]
            direct = {one.name for one in functions if re.search(r"check_out\(|'git'", ast.unparse(one))}
            for one in functions:
                if one.name.startswith("test_") and direct & {one.name, *(each.arg for each in one.args.args)}:
                    readers[one.name] = "pytest.mark.not_in_qualify" in map(ast.unparse, one.decorator_list)
    assert "test_off_keeps_a_backlog_until_the_target_takes_it" in readers
    assert [name for name, is_marked in readers.items() if not is_marked] == []


def test_a_step_leaves_out_the_marked_tests(tmp_path):
    site = Site(tmp_path, tmp_path, trustme.CA())
    marked = "@pytest.mark.not_in_qualify\ndef test_b(): assert 0"
    (site.project / "test_it.py").write_text(f"import pytest\ndef test_a(): pass\n{marked}")
    assert site.test(Step("it", ["test_it.py"], "not drill or lab")) == Outcome(1, [], True)
