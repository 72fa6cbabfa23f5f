"""The record of the guarded functions is current, and shows a change of their meaning but not of their place."""

import pytest

from tests.lab.plugin import guard_digests
from tests.lab.support.brokers import broker_image

pytestmark = pytest.mark.lab


@pytest.mark.not_in_qualify  # whose verdict names the changed functions
def test_the_record_is_current_for_the_running_version():
    assert guard_digests.changed_functions(broker_image()) == [], (
        "check that the guards still fit these functions, and record them: contributing/new-rabbitmq-release.md"
    )


def test_changed_missing_and_unrecorded_functions_are_named():
    record = guard_digests.recorded()
    found = record["4.4.2"] | {"mc:convert/3": "other"}
    del found["ra_machine:apply/4"], record["4.4.2"]["rabbit_amqqueue:with/3"]

    assert sorted(guard_digests.differences("4.4.3", found, {"4.4.2": record["4.4.2"]})) == [
        "mc:convert/3 differs from RabbitMQ 4.4.2",
        "ra_machine:apply/4 is missing",
        "rabbit_amqqueue:with/3 has no digest for RabbitMQ 4.4.2",
    ]


@pytest.mark.parametrize(
    ("version", "nearest"),
    [("4.3.8", "4.3.6"), ("4.3.9", "4.3.9"), ("4.3.10", "4.3.9"), ("4.4.1", "4.4.2"), ("4.5.0", "4.4.2")],
)
def test_a_version_is_compared_within_its_series_if_possible(version, nearest):
    assert guard_digests.nearest(version, ["4.3.6", "4.3.9", "4.4.2"]) == nearest


@pytest.mark.parametrize("name", ["ra_directory:register_name/6", "rabbit_federation_exchange_link:terminate/2"])
def test_a_function_with_the_same_text_has_one_digest_on_every_erlang(name):
    """Debian compiled 4.3.6 on Erlang 29, and 4.3.9 was compiled on 27. Their lines or paths differ."""
    record = guard_digests.recorded()
    assert record["4.3.6"][name] == record["4.3.9"][name]
