"""The boot's check of rabbitmq.conf keys, against the real schemas of both RabbitMQ series."""

from types import SimpleNamespace

import pytest

from rabbitmq_ec2.cluster.commands import must, run
from rabbitmq_ec2.cluster.errors import Refusal
from rabbitmq_ec2.lab.images.debian import DEBIAN, OLD_DEBIAN
from rabbitmq_ec2.lab.mounts import unmount
from rabbitmq_ec2.node.machine.paths import Paths
from rabbitmq_ec2.node.steps.settings import check_config
from tests.lab.support.brokers import broker_image

pytestmark = [pytest.mark.lab, pytest.mark.drill]

VALID = {"heartbeat": "30", "auth_oauth2.scope_prefix": "", "product.name": "a #1"}


@pytest.fixture(scope="module", params=[DEBIAN, OLD_DEBIAN], ids=lambda recipe: recipe.name)
def host(request, tmp_path_factory):
    root, upper, work = map(tmp_path_factory.mktemp, ("root", "upper", "work"))
    layers = f"lowerdir={broker_image(request.param)},upperdir={upper},workdir={work}"
    must(run, ["mount", "-t", "overlay", "overlay", "-o", layers, str(root)], limit=30)

    def inside(command, *, limit):
        return run(["chroot", str(root), *(word.replace(str(root), "") for word in command)], limit=limit)

    yield SimpleNamespace(paths=Paths(root), run=inside)
    unmount(root)


def test_valid_keys_pass(host):
    check_config(host, VALID)
    assert "product.name = 'a #1'\n" in (host.paths.run / "broker.conf").read_text()


@pytest.mark.parametrize(
    ("key", "value", "problem"),
    [
        ("hartbeat", "30", "unknown key"),
        ("consumer_timeout", "soon", "invalid value"),
        ("max_message_size", "9999999999", "invalid value"),
    ],
)
def test_the_rejected_key_is_named(host, key, value, problem):
    with pytest.raises(Refusal) as refused:
        check_config(host, {**VALID, key: value})
    assert refused.value.event == f"{key}: {problem}"
