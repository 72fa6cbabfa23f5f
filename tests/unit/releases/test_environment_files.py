"""The environment files of each release still load."""

import pytest

from rabbitmq_ec2.settings.live_settings import declarations
from rabbitmq_ec2.settings.load import load_environment, warnings
from tests.unit.settings.environment_files import findings

WARNINGS = {
    ("1d76e09", "development"): {"access.amqp.tls", "versions.erlang.signing_key"},
    ("1d76e09", "staging"): {"versions.erlang.signing_key"},
    ("1d76e09", "production"): {"versions.erlang.signing_key"},
}


@pytest.mark.parametrize("name", ["local", "development", "staging", "production"])
def test_a_released_file_loads(release, name):
    environment = load_environment(name, release / "environments")
    assert environment.node_names["eu-west-1a"] == f"rabbitmq-{name}-eu-west-1a"
    assert set(warnings(environment)) == WARNINGS.get((release.name, name), set())


def test_a_released_file_gets_no_new_limit(checkouts):
    directory = checkouts["b0769b4"] / "environments"
    caps = declarations(load_environment("production", directory)).queues
    assert caps.stream_bytes == caps.max_length_bytes
    shop = declarations(load_environment("local", directory)).virtual_hosts["shop"]
    assert (shop.max_channels, shop.max_consumers) == (None, None)
    # As that release printed it. Another text would count as a change of every team's limits.
    assert shop.caps.digest_text() == (
        "Queues(max_length=1000000, max_length_bytes=1073741824, delivery_limit=20, max_delayed_messages=1050000)"
    )


def test_an_omitted_ami_is_resolved_at_launch_for_the_architecture(checkouts):
    instance = load_environment("production", checkouts["1d76e09"] / "environments").instance
    assert instance.image_id == "resolve:ssm:/aws/service/ami-amazon-linux-latest/al2023-ami-kernel-default-arm64"


@pytest.mark.parametrize(("plain", "field"), [(True, "access.amqp.plain"), (False, "access.amqp")])
def test_production_without_tls_is_an_error(plain, field, tmp_path):
    changes = {"access.amqp.tls": False, "access.amqp.plain": plain, "access.amqp.certificate_arn": None}
    assert [finding.field for finding in findings(tmp_path, "production", changes)] == [field]
