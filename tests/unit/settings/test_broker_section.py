"""The `broker` section: what is accepted, and what is refused before anything is deployed."""

import pytest

from rabbitmq_ec2.constructs.bundle import describe
from rabbitmq_ec2.settings.load import load_environment
from rabbitmq_ec2.settings.published import to_document
from tests.unit.settings.environment_files import ENVIRONMENTS, assert_only, findings, load

PEM = "-----BEGIN PUBLIC KEY-----\nAA==\n-----END PUBLIC KEY-----\n"
ARN = "arn:aws:secretsmanager:eu-west-1:123456789012:secret:sso-AbCdEf"


def test_values_reach_the_broker_as_written(tmp_path):
    section = "broker: {config: {a: 010, b: on, c: 0.50, d_bytes: 1GB, e: ''}}"
    (tmp_path / "local.yaml").write_text((ENVIRONMENTS / "local.yaml").read_text() + section)
    assert list(load_environment("local", tmp_path).broker.config.values()) == ["010", "on", "0.50", "1GB", ""]


def test_neighbors_of_reserved_keys_are_accepted_and_only_plugins_are_published(tmp_path):
    config = {
        "log.console.level": "warning",
        "collect_statistics_interval": 10000,
        "ssl_options.versions.2": "tlsv1.3",
        "vm_memory_high_watermark.relative": 0.75,
        "auth_backends.1": "rabbit_auth_backend_internal",
        "auth_backends.2.authn": "oauth",
    }
    plugins = ["rabbitmq_auth_backend_oauth2", "rabbitmq_shovel_management"]
    broker = {"plugins": plugins, "config": config, "files": {"a": PEM}, "secret_arns": {"b": ARN}}
    assert to_document(load(tmp_path, "local", {"broker": broker}))["broker"] == {"plugins": plugins}


@pytest.mark.parametrize(
    ("section", "key", "value", "reason"),
    [
        ("config", "cluster_formation.node_cleanup.only_log_warning", False, "rejoin"),
        ("config", "raft.data_dir", "/tmp", "lost with the instance"),
        ("config", "quorum_queue.initial_cluster_size", 1, "three intact replicas"),
        ("config", "prometheus.tcp.ip", "0.0.0.0", "security groups"),
        ("config", "management.disable_basic_auth", True, "lock out"),
        ("config", "loopback_users.administrator", True, "lock out"),
        ("config", "log.console.formatter", "json", "parses"),
        ("config", "auth_backends.2", "internal", "must log in"),
        ("config", "auth_backends.1.authn", "internal", "must log in"),
        ("config", "auth_mechanisms.1", "EXTERNAL", "without PLAIN"),
        ("config", "vm_memory_high_watermark.relative", 0.06, "0.4 to 0.8"),
        ("config", "a.b", "1\ncluster_name = other", "line break"),
        ("config", "a.b", "it's #1", "cannot hold '"),
        ("config", "a.b", "$(HOME)", "substitution"),
        ("config", "a.b", ["x"], "nested"),
        ("config", "heartbeat = 1", 1, "not a rabbitmq.conf key"),
        ("files", "../a", PEM, "not a rabbitmq.conf key"),
        ("files", "a.b", "keys/sso.pem", "not the content"),
        ("files", "a.b", PEM.replace("\n", " "), "not the content"),
        ("files", "ssl_options.certfile", PEM, "own certificates"),
        ("secret_arns", "auth_backends.1", ARN, "must be checked"),
        ("secret_arns", "a.b", ARN.replace("eu-west-1", "us-east-1"), "in us-east-1"),
    ],
)
def test_refused_keys(tmp_path, section, key, value, reason):
    assert_only(findings(tmp_path, "local", {"broker": {section: {key: value}}}), f'broker.{section}["{key}"]', reason)


@pytest.mark.parametrize(
    ("section", "key", "value"),
    [
        ("config", "auth_ldap.dn_lookup_bind.password", "hunter2"),
        ("config", "auth_http.user_path", "https://me:hunter2@example.com/"),
        ("files", "auth_oauth2.signing_keys.a", PEM.replace("PUBLIC", "PRIVATE").replace("AA==", "hunter2")),
    ],
)
def test_a_secret_is_refused_without_being_printed(tmp_path, section, key, value):
    found = findings(tmp_path, "local", {"broker": {section: {key: value}}})
    assert_only(found, f"broker.{section}", f"{key} holds a secret")
    assert "hunter2" not in str(found[0])


def test_a_backend_needs_its_plugin(tmp_path):
    broker = {"config": {"auth_backends.1": "internal", "auth_backends.2": "oauth2"}}
    assert_only(findings(tmp_path, "local", {"broker": broker}), 'broker.config["auth_backends.2"]', "no enabled")


def test_a_plugin_with_an_unfixed_advisory_is_refused(tmp_path):
    changes = {"broker": {"plugins": ["rabbitmq_federation_management"]}, "versions.rabbitmq.version": "4.3.4"}
    assert_only(findings(tmp_path, "production", changes), "broker.plugins[0]", "GHSA-27gv-h5q6-cpwg")


@pytest.mark.parametrize(
    ("parts", "tested", "untested"),
    [
        ({}, [], ["failover"]),
        ({"failover": True}, [], []),
        ({"safeguards": False}, ["safeguards"], ["failover", "safeguards"]),
        ({"failover": False, "compatibility": False}, ["compatibility", "failover"], ["compatibility", "failover"]),
    ],
)
def test_failover_is_off_by_default_on_an_untested_series_only(tmp_path, parts, tested, untested):
    found = load(tmp_path, "local", {"broker": {"plugin_parts": parts}}).broker.plugin_parts
    assert (found.off(is_tested_series=True), found.off(is_tested_series=False)) == (tested, untested)


def test_nodes_are_told_which_parts_are_off(tmp_path):
    changes = {"broker": {"plugin_parts": {"backup": False}}}
    [refused] = findings(tmp_path, "production", changes)
    assert refused.field == "broker.plugin_parts.backup"
    changes |= {"backup": {"messages": False}}
    assert describe(load(tmp_path, "production", changes)).plugin_parts_off == ["backup"]
    changes |= {"versions.rabbitmq.version": "4.5.1", "versions.rabbitmq.allow_untested_series": "4.5"}
    assert describe(load(tmp_path, "production", changes)).plugin_parts_off == ["backup", "failover"]
