"""The plugin does nothing for a user that RabbitMQ would refuse, and lets nobody at its own queues."""

import base64
import hashlib
import hmac
import json
import time
import urllib.error

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker

from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.support.brokers import AMQP, broker_image, broker_version, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("authorization")]

SIGNING_KEY = b"only for this test"
OAUTH = """
    Key = #{<<"kty">> => <<"oct">>, <<"alg">> => <<"HS256">>, <<"k">> => <<"KEY">>},
    application:set_env(rabbitmq_auth_backend_oauth2, resource_server_id, <<"rabbitmq">>),
    application:set_env(rabbitmq_auth_backend_oauth2, key_config, [{signing_keys, #{<<"test">> => {map, Key}}}]),
    application:set_env(rabbit, auth_backends, [rabbit_auth_backend_internal, rabbit_auth_backend_oauth2]),
    delayed_exchange_access:register().
"""


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def token(seconds):
    scopes = [f"rabbitmq.{permission}:*/*" for permission in ("configure", "read", "write")]
    claims = {"sub": "service", "aud": "rabbitmq", "scope": scopes, "exp": int(time.time()) + seconds}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "HS256", "kid": "test"}, claims))
    return f"{signed}.{encoded(hmac.digest(SIGNING_KEY, signed.encode(), hashlib.sha256))}"


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    """The user `limited` has rights on names that begin with `own`."""
    image, plugins = broker_image(), (NAME, "rabbitmq_auth_backend_oauth2")
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=1, cluster=20, plugins=plugins) as broker:
        broker.evaluate(OAUTH.replace("KEY", encoded(SIGNING_KEY)))
        broker.api("PUT", "users/limited", {"password": "limited", "tags": ""})
        broker.api("PUT", "permissions/%2F/limited", dict.fromkeys(("configure", "read", "write"), "^own"))
        yield broker


def refusal(broker, use, user="limited"):
    with broker.channel(user=user) as channel, pytest.raises(ChannelClosedByBroker) as closed:
        use(channel)
    assert closed.value.reply_code == 403
    return closed.value.reply_text


def consume(queue, *, exclusive):
    return lambda channel: channel.basic_consume(queue, lambda *_: None, exclusive=exclusive)


@pytest.mark.parametrize("passive", [False, True])
def test_a_refused_declaration_renews_no_lease(broker, passive):
    name, arguments = f"foreign-{passive}", {"x-expires": 2000}
    with broker.channel() as channel:
        channel.queue_declare(name, durable=True, arguments=arguments)
    deadline = time.monotonic() + 20
    while name in [queue["name"] for queue in broker.api("GET", "queues?columns=name&disable_stats=true")]:
        assert time.monotonic() < deadline, "the queue does not expire"
        refusal(broker, lambda channel: channel.queue_declare(name, passive, durable=True, arguments=arguments))
        time.sleep(0.3)


def test_a_refused_consumer_does_not_get_as_far_as_the_exclusive_lock(broker):
    with broker.channel() as owner:
        owner.queue_declare("foreign", durable=True)
        consume("foreign", exclusive=True)(owner)
        assert "read access to queue 'foreign'" in refusal(broker, consume("foreign", exclusive=True))


def test_a_line_break_in_the_name_does_not_pass_an_exclusive_consumer(broker):
    with broker.channel() as owner:
        owner.queue_declare("own-exclusive", durable=True)
        consume("own-exclusive", exclusive=True)(owner)
        assert "in exclusive use" in refusal(broker, consume("own-exclusive\n", exclusive=False))


def test_a_refreshed_token_keeps_its_rights(broker):
    login = pika.PlainCredentials("", token(4))
    with pika.BlockingConnection(pika.ConnectionParameters("127.0.0.1", broker.port(AMQP), "/", login)) as connection:
        channel = connection.channel()
        connection.update_secret(token(600), "refresh")
        connection.sleep(5)
        channel.queue_declare("own-refreshed", durable=True)
        consume("own-refreshed", exclusive=True)(channel)
        assert "in exclusive use" in refusal(broker, consume("own-refreshed", exclusive=False))


def test_the_http_api_cannot_reach_waiting_messages(broker):
    with broker.channel() as channel:
        channel.exchange_declare("later", "x-delayed-message", arguments={"x-delayed-type": "fanout"})
        channel.queue_declare("later", durable=True)
        channel.queue_bind("later", "later")
        channel.basic_publish("later", "", b"x", pika.BasicProperties(headers={"x-delay": 3000}))
        get = {"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"}
        for request in (
            ("DELETE", "queues/%2F/amq.delayed.later/contents"),
            ("DELETE", "queues/%2F/amq.delayed.later"),
            ("POST", "queues/%2F/amq.delayed.later/get", get),
            ("POST", "bindings/%2F/e/amq.fanout/q/amq.delayed.later", {}),
        ):
            with pytest.raises(urllib.error.HTTPError, match=r"40[01]"):
                broker.api(*request)
        assert channel.queue_declare("amq.delayed.later", passive=True).method.consumer_count == 1
        assert next(channel.consume("later", auto_ack=True, inactivity_timeout=10))[2] == b"x"


def test_topic_permissions_apply_to_a_delayed_topic_exchange(broker):
    def publish(key, **headers):
        return lambda channel: channel.basic_publish("own-topics", key, b"x", pika.BasicProperties(headers=headers))

    with broker.channel(user="limited") as channel:
        channel.exchange_declare("own-topics", "x-delayed-message", arguments={"x-delayed-type": "topic"})
        channel.queue_declare("own-topics", durable=True)
        publish("other.a")(channel)
        rights = {"exchange": "own-topics", "write": r"^{username}\.", "read": r"^{username}\."}
        broker.api("PUT", "topic-permissions/%2F/limited", rights)
        time.sleep(1)
        # From 4.3.9 on, RabbitMQ closes the connection itself.
        closed = r"write access to topic 'other\.a'" if broker_version() < (4, 3, 9) else "permissions .* were changed"
        with pytest.raises((ChannelClosedByBroker, pika.exceptions.ConnectionClosedByBroker), match=closed):
            publish("other.a")(channel)
    with broker.channel(user="limited") as channel:
        channel.queue_bind("own-topics", "own-topics", "limited.#")
        publish("limited.a", **{"x-delay": 100})(channel)
        assert next(channel.consume("own-topics", auto_ack=True, inactivity_timeout=10))[2] == b"x"
    for use in (
        publish("other.a", **{"x-delay": 100}),
        publish("limited.a", CC=["other.a"]),
        lambda channel: channel.queue_bind("own-topics", "own-topics", "other.a"),
    ):
        assert "access to topic 'other.a'" in refusal(broker, use)
    broker.api("PUT", "topic-permissions/%2F/guest", rights)
    with pytest.raises(urllib.error.HTTPError, match="401"):
        broker.api("POST", "bindings/%2F/e/own-topics/q/own-topics", {"routing_key": "other.a"})
