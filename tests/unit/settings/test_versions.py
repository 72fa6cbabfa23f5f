"""The version profile: releases that fit together, files that are proven."""

from pathlib import Path
from typing import Any

import pytest

from rabbitmq_ec2.cluster.rabbitmq_versions import numbers
from rabbitmq_ec2.constructs import bundle
from rabbitmq_ec2.settings.load import load_environment, warnings
from rabbitmq_ec2.settings.versions import HASHICORP
from tests.unit.settings.environment_files import ARCHIVED, ENVIRONMENTS, REMOVED, Changes, assert_only, findings, load

RABBITMQ = "versions.rabbitmq.version"
ERLANG = "versions.erlang.version"
PLUGIN = "versions.delayed_plugin.version"
CONSUL_SHA256 = "versions.consul.sha256"

ERLANG_CHECKED_BY_HAND: Changes = {"versions.erlang.signing_key": REMOVED, "versions.erlang.sha256": "0" * 64}


def wrong(sentence: str, changes: Changes, field: str, reason: str, name: str = "production") -> Any:
    return pytest.param(name, changes, field, reason, id=sentence)


REFUSED = [
    wrong("a plugin of another series", {**ARCHIVED, PLUGIN: "4.1.0"}, PLUGIN, "built for one series of RabbitMQ"),
    wrong(
        "a plugin that the server cannot load",
        {**ARCHIVED, RABBITMQ: "4.3.3", PLUGIN: "4.3.0"},
        "versions.delayed_plugin",
        "4.3.3 has no Mnesia",
    ),
    wrong(
        "a server for which there is no delayed exchange",
        {RABBITMQ: "4.2.9"},
        "versions.delayed_plugin",
        "needs the archived plugin",
    ),
    wrong(
        "a server with which the project's delayed exchange was not tried",
        {RABBITMQ: "4.5.1"},
        RABBITMQ,
        "was not tried with 4.5.1",
    ),
    wrong(
        "an opt-in for another series",
        {RABBITMQ: "4.5.0", "versions.rabbitmq.allow_untested_series": "4.4"},
        RABBITMQ,
        "was not tried with 4.5.0",
    ),
    wrong(
        "the server whose discovery is broken",
        {**ARCHIVED, RABBITMQ: "3.13.0", PLUGIN: "3.13.0"},
        RABBITMQ,
        "below 3.13.1",
    ),
    wrong("a server before 4.0", {**ARCHIVED, RABBITMQ: "3.13.7", PLUGIN: "3.13.0"}, RABBITMQ, "below 4.0"),
    wrong("a server release of two numbers", {RABBITMQ: "4.2"}, RABBITMQ, "three numbers"),
    wrong("a server release with a letter", {RABBITMQ: "4.2.9-rc.1"}, RABBITMQ, "three numbers"),
    wrong("Erlang 28 for 4.2", {**ARCHIVED, ERLANG: "28.0"}, ERLANG, "a running one cannot be upgraded"),
    wrong("Erlang 26 for 4.3.9", {RABBITMQ: "4.3.9", ERLANG: "26.2.5"}, ERLANG, "27.0 to 29.x"),
    wrong("Erlang 30 for the default", {ERLANG: "30.0"}, ERLANG, "27.0 to 29.x"),
    wrong("Erlang 26 for 4.2.9, which does not start on it", {**ARCHIVED, ERLANG: "26.2.5"}, ERLANG, "27.0 to 27.x"),
    wrong(
        "Erlang 25 for 4.0", {**ARCHIVED, RABBITMQ: "4.0.5", PLUGIN: "4.0.7", ERLANG: "25.3.2"}, ERLANG, "26.2 to 27.x"
    ),
    wrong(
        "Erlang 26.1 for 4.1", {**ARCHIVED, RABBITMQ: "4.1.0", PLUGIN: "4.1.0", ERLANG: "26.1"}, ERLANG, "26.2 to 27.x"
    ),
    wrong(
        "Erlang 27 for 4.0.3", {**ARCHIVED, RABBITMQ: "4.0.3", PLUGIN: "4.0.7", ERLANG: "27.0"}, ERLANG, "26.2 to 26.x"
    ),
    wrong("a release that is a word", {ERLANG: "latest"}, ERLANG, "not a version"),
    wrong(
        "a Consul nobody tried",
        {"versions.consul.version": "1.7.0"},
        "versions.consul.version",
        "1.8.7",
        name="local",
    ),
    wrong(
        "a package that Amazon Linux does not have",
        {"versions.erlang.source": "distribution", "versions.erlang.signing_key": REMOVED},
        "versions.erlang.source",
        "Amazon Linux has no such package",
        name="staging",
    ),
    wrong(
        "a file that nothing proves",
        {**ARCHIVED, "versions.delayed_plugin.sha256": None},
        "versions.delayed_plugin.source",
        "cannot be verified",
    ),
    wrong(
        "a proof of a file that is not fetched",
        {"versions.consul.sha256": "0" * 64},
        "versions.consul.sha256",
        "nothing would be checked",
        name="local",
    ),
    wrong(
        "a key nobody defined",
        {"versions.erlang.signing_key": "rabbit"},
        "versions.erlang.signing_key",
        "no key of this",
    ),
    wrong("a short SHA-256", {"versions.consul.sha256": "abc123"}, "versions.consul.sha256", "64 lower-case"),
    wrong("a SHA-256 in capitals", {"versions.consul.sha256": "A" * 64}, "versions.consul.sha256", "64 lower-case"),
    wrong(
        "a short key id",
        {"versions.signing_keys.rabbitmq.fingerprint": "6026DFCA"},
        "versions.signing_keys.rabbitmq.fingerprint",
        "can be forged",
    ),
    wrong(
        "a fingerprint with spaces",
        {"versions.signing_keys.rabbitmq.fingerprint": "0A9A F211 5F46 87BD 2980 3A20 6B73 A36E 6026 DFCA"},
        "versions.signing_keys.rabbitmq.fingerprint",
        "without spaces",
    ),
    wrong(
        "a key fetched without encryption",
        {"versions.signing_keys.rabbitmq.source": "http://example.com/key.asc"},
        "versions.signing_keys.rabbitmq.source",
        "not the https URL",
    ),
    wrong(
        "a file fetched without encryption",
        {"versions.erlang.source": "http://example.com/erlang-{version}.rpm"},
        "versions.erlang.source",
        "neither an https URL",
    ),
    wrong(
        "a placeholder nobody replaces",
        {"versions.erlang.source": "https://example.com/erlang-{version}-{machine}.rpm"},
        "versions.erlang.source",
        "unknown placeholder {machine}",
    ),
    wrong(
        "the address of another release",
        {"versions.erlang.source": "https://example.com/erlang-27.3.4.1.rpm"},
        "versions.erlang.source",
        "does not contain the version 27.3.4.21",
    ),
    wrong(
        "the address of a release that begins alike",
        {**ARCHIVED, "versions.delayed_plugin.source": "https://example.com/plugin-4.2.0.1.ez"},
        "versions.delayed_plugin.source",
        "does not contain the version 4.2.0",
    ),
    wrong(
        "a file for another processor",
        {"versions.consul.source": "https://example.com/{version}/consul_linux_arm64.zip"},
        "versions.consul.source",
        "this file is for arm64, and m7i.large is x86_64",
    ),
    wrong(
        "a changed instance type with the old files",
        {"instance.type": "m7g.large", **ERLANG_CHECKED_BY_HAND},
        "versions.consul.source",
        "for amd64",
    ),
    wrong("another version's checksum", {"versions.consul.version": "1.22.6"}, CONSUL_SHA256, "2.1.0_linux_amd64"),
    wrong("an Erlang without httpd_util", {ERLANG: "27.3.4.14"}, ERLANG, "lacks httpd_util"),
    wrong("the next Erlang without httpd_util", {ERLANG: "27.3.4.15"}, ERLANG, "lacks httpd_util"),
    wrong(
        "another architecture's checksum",
        {
            "instance.type": "m7g.large",
            "versions.consul.source": HASHICORP + "consul/{version}/consul_{version}_linux_{arch}.zip",
            **ERLANG_CHECKED_BY_HAND,
        },
        CONSUL_SHA256,
        "2.1.0_linux_amd64",
    ),
]


@pytest.mark.parametrize(("name", "changes", "field", "reason"), REFUSED)
def test_a_wrong_profile_is_refused(tmp_path: Path, name: str, changes: Changes, field: str, reason: str) -> None:
    assert_only(findings(tmp_path, name, changes), field, reason)


@pytest.mark.parametrize(
    ("name", "changes"),
    [
        pytest.param(
            "production", {**ARCHIVED, RABBITMQ: "4.2.8", ERLANG: "26.2.5.3"}, id="4.2.8 still started on Erlang 26.2"
        ),
        pytest.param("production", {**ARCHIVED, RABBITMQ: "4.2.10"}, id="4.2.10 is later than 4.2.9"),
        pytest.param(
            "production", {**ARCHIVED, RABBITMQ: "4.0.3", PLUGIN: "4.0.7", ERLANG: "26.2"}, id="4.0.3 on Erlang 26.2"
        ),
        pytest.param(
            "production", {**ARCHIVED, RABBITMQ: "4.1.0", PLUGIN: "4.1.0", ERLANG: "27.0"}, id="4.1 on Erlang 27"
        ),
        pytest.param("production", ARCHIVED, id="the archived plugin, for who must have it"),
        pytest.param(
            "production", {RABBITMQ: "4.3.6", ERLANG: "28.5.0.9"}, id="a running cluster of 4.3.6 on Erlang 28"
        ),
        pytest.param("production", {RABBITMQ: "4.3.9", ERLANG: "29.1.3"}, id="Erlang 29 for 4.3.9"),
        pytest.param("production", {ERLANG: "27.3.4.22"}, id="a newer patch of the default Erlang"),
        pytest.param("production", {RABBITMQ: "4.3.2", ERLANG: "26.2"}, id="4.3.2 still started on Erlang 26.2"),
        pytest.param("production", {"versions.consul.version": "2.0.4", CONSUL_SHA256: "a" * 64}, id="Consul 2.0"),
        pytest.param("local", {ERLANG: "30.0"}, id="what a distribution builds its RabbitMQ for"),
        pytest.param(
            "production",
            {"versions.erlang.source": "https://example.com/erlang-27.3.4.21-1.el9.x86_64.rpm"},
            id="an address that spells release and architecture out",
        ),
        pytest.param(
            "production",
            {
                "instance.type": "m7g.large",
                "versions.consul.source": "https://example.com/{version}/consul_arm64.zip",
                **ERLANG_CHECKED_BY_HAND,
            },
            id="Graviton with an Erlang that somebody has checked",
        ),
    ],
)
def test_releases_that_fit_are_accepted(tmp_path: Path, name: str, changes: Changes) -> None:
    load(tmp_path, name, changes)


@pytest.mark.parametrize("erlang", ["27.3.4.21", "29.1.2"])
def test_an_untested_series_needs_only_an_opt_in(erlang: str, tmp_path: Path) -> None:
    changes = {RABBITMQ: "4.5.1", ERLANG: erlang, "versions.rabbitmq.allow_untested_series": "4.5"}
    programs = load(tmp_path, "production", changes).programs
    assert str(programs["rabbitmq"].url).endswith("/v4.5.1/rabbitmq-server-4.5.1-1.el8.noarch.rpm")


@pytest.mark.parametrize(
    ("version", "failover", "is_off", "warns"),
    [
        ("4.5.1", None, True, True),
        ("4.5.1", False, True, False),
        ("4.5.1", True, False, False),
        ("4.3.9", None, False, False),
        ("4.4.2", None, False, False),
    ],
)
def test_an_untested_series_warns_that_it_turns_failover_off(tmp_path, version, failover, is_off, warns):
    opt_in = "versions.rabbitmq.allow_untested_series"
    changes = {RABBITMQ: version, opt_in: "4.5", "broker": {"plugin_parts": {"failover": failover}}}
    environment = load(tmp_path, "production", changes)

    assert ("failover" in bundle.describe(environment).plugin_parts_off) == is_off
    assert ("failover part off" in warnings(environment).get(opt_in, "")) == warns


def test_the_opt_in_for_a_series_that_is_now_tested_still_loads(tmp_path):
    assert warnings(load(tmp_path, "production", {"versions.rabbitmq.allow_untested_series": "4.4"})) == {}


def test_releases_compare_by_number() -> None:
    assert numbers("4.2.10") > numbers("4.2.9")


@pytest.mark.parametrize(
    ("release", "path"),
    [("4.0.5", "/"), ("4.1.0", "/"), ("4.1.1", "/api/health/checks/ready-to-serve-clients")],
)
def test_readiness_is_asked_of_servers_that_know_the_question(tmp_path: Path, release: str, path: str) -> None:
    plugin = {"version": release.rpartition(".")[0] + ".0", "source": "distribution"}
    changes = {RABBITMQ: release, "versions.delayed_plugin": plugin}
    assert load(tmp_path, "local", changes).health_check_path == path


def test_an_address_is_made_of_release_and_machine() -> None:
    production = load_environment("production", ENVIRONMENTS)
    url = str(production.programs["erlang"].url)
    assert url.endswith("/v27.3.4.21/erlang-27.3.4.21-1.el9.x86_64.rpm")
    assert production.versions.programs("arm64")["erlang"].url == url.replace("x86_64", "aarch64")


def test_the_programs_are_everything_but_the_keys_and_the_host_image_may_bring_them() -> None:
    for name, fetched in (("production", True), ("local", False)):
        programs = load_environment(name, ENVIRONMENTS).programs
        assert list(programs) == ["rabbitmq", "erlang", "consul"]
        assert {program.url is not None for program in programs.values()} == {fetched}


def test_a_signed_program_carries_its_key_and_each_file_has_a_place_of_its_own_in_the_bucket() -> None:
    programs = load_environment("production", ENVIRONMENTS).programs
    key = programs["rabbitmq"].signing_key
    assert key
    assert key.key.startswith(f"artifacts/signing-key-{key.name}/{key.fingerprint}/")
    assert len({program.key for program in programs.values()} | {key.key}) == 4
