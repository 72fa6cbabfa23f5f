"""`check` warns where two virtual hosts can give their queues the same internal name."""

import pytest

from rabbitmq_ec2.settings.load import warnings
from tests.unit.settings.environment_files import load


def found(directory, *names):
    return warnings(load(directory, "production", {"virtual_hosts": {name: {"owner": "team"} for name in names}}))


@pytest.mark.parametrize(
    ("names", "twin"),
    [
        (["shop", "shop_eu"], "eu_NAME in shop,"),
        (["shop", "shop_"], "as _NAME in shop,"),
        (["/", "%2F"], "as NAME in /,"),
        (["%2F_eu"], "eu_NAME in /,"),
        (["rabbitmq-ec2-probe_a"], "a_NAME in rabbitmq-ec2-probe,"),
    ],
)
def test_the_longer_name_gets_a_warning(tmp_path, names, twin):
    [(field, text)] = found(tmp_path, *names).items()
    assert names[-1] in field
    assert twin in text


@pytest.mark.parametrize("names", [["shop", "shop-eu"], ["shop_eu", "shop_us"], ["shop_e", "shop_eu"], ["/", "/_a"]])
def test_other_names_get_none(tmp_path, names):
    assert found(tmp_path, *names) == {}
