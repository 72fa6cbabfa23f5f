"""Clients get the same channels and STOMP queues on every series of RabbitMQ, although 4.4 changes their defaults."""

import time
from contextlib import contextmanager
from unittest import mock
from uuid import uuid4

import pytest

from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.support import brokers as plain
from tests.lab.support.wire_clients import Stomp

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("safeguard queues")]

CLUSTER = 35  # as test_safeguard_queues.py, which runs in the same worker
STOMP = 15660 + plain.PORTS * CLUSTER + 1
NAMED = {"x-queue-name": "NAME"}
KEPT = {"durable": "true", "auto-delete": "false"}

CHANNEL_MAX = """
Context = rabbit_prelaunch:get_context(),
Files = ["/srv/1/rabbitmq.conf", "/srv/own.conf"],
Config = rabbit_prelaunch_conf:generate_config_from_cuttlefish_files(Context, Files, undefined),
proplists:get_value(channel_max, proplists:get_value(rabbit, Config)).
"""
"""As the broker reads its configuration, where the file of broker.config comes last."""

EXPIRES_BY = """
{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"%s">>)),
{ok, _, Effects} = quorum_compat_queue:ask(amqqueue:get_pid(Q), tick, [%d], 5000),
quorum_compat_lease:deletes(Effects).
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    configuration = plain.CONFIGURATION + f"stomp.listeners.tcp.1 = 127.0.0.1:{STOMP}\n"
    directory, plugins = tmp_path_factory.mktemp("broker"), [NAME, "rabbitmq_stomp"]
    with (
        mock.patch.object(plain, "CONFIGURATION", configuration),
        plain.plain_brokers(plain.broker_image(), directory, 1, plugins=plugins, cluster=CLUSTER) as found,
    ):
        found.api("PUT", "vhosts/quorum", {})
        found.api("PUT", "vhosts/classic", {"default_queue_type": "classic"})
        yield found


@contextmanager
def stomp(vhost="/"):
    with Stomp(STOMP) as client:
        assert client.connect("guest", vhost).startswith("CONNECTED")
        yield client


def subscribe(client, destination, headers):
    return client.ask("SUBSCRIBE", {"destination": destination, "id": "1", "receipt": "1", **headers})


def test_a_connection_can_have_2047_channels(broker):
    with broker.channel() as channel:
        assert channel.connection._impl.params.channel_max == 2047
        assert channel.connection.channel(2047).is_open


def test_a_global_parameter_holds_the_record_of_a_large_restore(broker):
    queues = [f"team/orders-of-service-{number:030}" for number in range(20_000)]
    broker.api("PUT", "global-parameters/large", {"value": queues})

    assert broker.api("GET", "global-parameters/large")["value"] == queues
    broker.api("DELETE", "global-parameters/large")


@pytest.mark.parametrize("key", ["channel_max", "max_channels_per_connection"])
def test_an_own_limit_of_channels_wins_under_either_name(broker, key):
    (broker.root / "srv/own.conf").write_text(f"{key} = 64\n")

    assert broker.evaluate(CHANNEL_MAX) == "64"


@pytest.mark.parametrize(
    ("default", "destination", "headers", "expected"),
    [
        ("quorum", "/topic/NAME", {}, "classic exclusive auto_delete"),
        ("quorum", "/exchange/amq.direct/NAME", {}, "classic exclusive auto_delete"),
        ("quorum", "/topic/NAME", NAMED, "classic durable auto_delete"),
        ("quorum", "/exchange/amq.direct/NAME", NAMED, "classic durable auto_delete"),
        ("quorum", "/topic/NAME", NAMED | {"auto-delete": "false"}, "quorum durable"),
        ("quorum", "/topic/NAME", KEPT, "quorum durable"),
        ("quorum", "/exchange/amq.direct/NAME", KEPT, "quorum durable"),
        ("quorum", "/exchange/amq.direct/NAME", {"durable": "true"}, "classic durable auto_delete"),
        ("quorum", "/queue/NAME", {}, "quorum durable"),
        ("quorum", "/queue/NAME", {"persistent": "false"}, "classic durable auto_delete"),
        ("quorum", "/topic/NAME", NAMED | {"x-queue-type": "classic"}, "classic exclusive auto_delete"),
        ("classic", "/topic/NAME", NAMED, "classic exclusive auto_delete"),
        ("classic", "/topic/NAME", NAMED | {"exclusive": "false"}, "classic auto_delete"),
        ("classic", "/topic/NAME", KEPT, "classic durable"),
    ],
)
def test_a_stomp_subscription_gets_the_same_queue_on_every_series(broker, default, destination, headers, expected):
    name = uuid4().hex
    destination = destination.replace("NAME", name)
    headers = {key: value.replace("NAME", name) for key, value in headers.items()}

    def queues():
        return {one["name"]: one for one in broker.api("GET", f"queues/{default}?disable_stats=true")}

    before = queues()
    with stomp(default) as first, stomp(default) as second:
        assert subscribe(first, destination, headers).startswith("RECEIPT")
        [found] = [one for key, one in queues().items() if key not in before]

        flags = [flag for flag in ("durable", "exclusive", "auto_delete") if found[flag]]
        assert " ".join([found["type"], *flags]) == expected
        if "exclusive" not in expected:
            assert subscribe(second, destination, headers).startswith("RECEIPT")


def test_a_stomp_subscription_can_have_a_prefetch_above_4000(broker):
    with stomp() as client:
        answer = subscribe(client, "/queue/prefetched", {"ack": "client", "prefetch-count": 10_000})

    assert answer.startswith("RECEIPT")


def test_an_own_limit_of_the_stomp_prefetch_wins(broker):
    own = "application:set_env(rabbitmq_stomp, max_prefetch_count, 20000), safeguard_stomp_queues:allow_prefetch()"

    assert broker.evaluate(f"{own}, application:get_env(rabbitmq_stomp, max_prefetch_count).") == "{ok,20000}"


def test_a_stomp_publisher_renews_the_lease_of_its_queue(broker):
    def publish():
        with stomp() as client:
            assert client.publish("/queue/leased", **{"x-expires": 60_000}).startswith("RECEIPT")

    publish()
    end_of_first_lease = int(1000 * time.time()) + 60_100
    assert broker.evaluate(EXPIRES_BY % ("leased", end_of_first_lease)) == "true"

    time.sleep(0.2)
    publish()

    assert broker.evaluate(EXPIRES_BY % ("leased", end_of_first_lease)) == "false"


def test_a_stomp_transaction_commits_more_than_1024_messages_in_order(broker):
    frames = "".join(f"SEND\ndestination:/queue/batch\ntransaction:t\n\n{number}\0" for number in range(1100))

    with stomp() as client, broker.channel() as channel:
        client.write(f"BEGIN\ntransaction:t\n\n\0{frames}".encode())
        assert client.ask("COMMIT", {"transaction": "t", "receipt": "1"}).startswith("RECEIPT")

        deliveries = channel.consume("batch", auto_ack=True, inactivity_timeout=10)
        assert [next(deliveries)[2] for _ in range(1100)] == [str(number).encode() for number in range(1100)]
