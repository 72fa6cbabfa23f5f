"""Limits, transactions and consumer timeouts lose no message and stop no queue, also after an import."""

import time
from ast import literal_eval
from contextlib import contextmanager
from uuid import uuid4

import pytest
from pika.exceptions import ChannelClosedByBroker
from pika.spec import Basic

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from tests.lab.ordinary_applications import queue
from tests.lab.queues.combinations.wire import Wire
from tests.lab.queues.test_queue_semantics import depth, drain, eventually, management, queue_names, send, set_policy
from tests.lab.support.brokers import AMQP, broker_image, broker_version, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("safeguard queues")]

SWEEPER = "element(2, hd(supervisor2:which_children(plugin_part_compatibility)))"

COUNTS = """
{ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"/">>, queue, <<"%s">>)),
{ok, #{num_ready_messages := Ready, num_delayed_messages := Delayed}} = quorum_compat_queue:query(Q, overview),
[Ready, Delayed].
"""

SEND_OVER_AMQP_10 = """
{ok, Connection} = amqp10_client:open_connection(#{address => "127.0.0.1", port => %d, container_id => <<"test">>,
                                                   sasl => {plain, <<"guest">>, <<"guest">>}}),
{ok, Session} = amqp10_client:begin_session_sync(Connection),
{ok, Sender} = amqp10_client:attach_sender_link_sync(Session, <<"s">>, <<"/queues/%s">>),
receive {amqp10_event, {link, Sender, credited}} -> ok end,
Message = amqp10_msg:new(<<"tag">>, <<"body">>),
ok = amqp10_client:send_msg(Sender, amqp10_msg:set_message_annotations(#{<<"x-opt-delivery-time">> => %d}, Message)),
receive {amqp10_disposition, {accepted, _}} -> amqp10_client:close_connection(Connection) end.
"""


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    with plain_brokers(broker_image(), tmp_path_factory.mktemp("brokers"), count=1, cluster=35) as brokers:
        brokers.api("PUT", "vhosts/exported", {})
        ReconcileLimits().hold(Run(management(brokers), Declarations(Queues(1000, 10**8, 20, 1000))))
        yield brokers


@pytest.fixture
def channel(broker):
    with broker.channel() as channel:
        yield channel


@pytest.fixture
def name():
    return uuid4().hex


@contextmanager
def between_sweeps(broker):
    broker.evaluate(f"P = {SWEEPER}, P ! {{sweep, policies}}, sys:suspend(P, 30000).")
    try:
        yield
    finally:
        broker.evaluate(f"P = {SWEEPER}, P ! {{sweep, policies}}, sys:resume(P), sys:get_state(P, 30000), ok.")


def consume(channel, name, **options):
    """Returns the list that collects the delivery tags."""
    tags = []
    channel.basic_consume(name, lambda _channel, method, *_: tags.append(method.delivery_tag), **options)
    return tags


def receive_until(channel, holds):
    eventually(lambda: channel.connection.process_data_events(0) or holds(), 20)


def transaction_beside(channel):
    transaction = channel.connection.channel()
    transaction.tx_select()
    return transaction


def fill(channel, name):
    eventually(lambda: not send(channel, name, 5))


@pytest.mark.parametrize(
    "event",
    [
        "ok.",
        "{ok, _, _} = rabbit_plugins:ensure(begin F = rabbit_plugins:enabled_plugins_file(),"
        " ok = rabbit_file:write_term_file(F, [[rabbitmq_shovel | rabbit_plugins:enabled_plugins()]]), F end).",
        "ok = rabbit:stop(), ok = rabbit:start().",
    ],
    ids=["boot", "new plugin", "start_app"],
)
def test_the_recompiled_channel_can_unbind(broker, name, event):
    broker.evaluate(event)
    # Khepri would otherwise reuse the code that it has extracted before.
    broker.evaluate("[persistent_term:erase(K) || {K, _} <- persistent_term:get(), element(1, K) =:= horus], ok.")
    with broker.channel() as channel:
        queue(channel, name)
        channel.queue_bind(name, "amq.direct", name)
        channel.queue_unbind(name, "amq.direct", name)
        channel.queue_bind(name, "amq.topic", name)
        channel.exchange_bind("amq.topic", "amq.direct", name)
        channel.exchange_unbind("amq.topic", "amq.direct", name)

        send(channel, name, exchange="amq.direct")
        assert depth(channel, name) == 0
    assert broker.evaluate("code:module_status(rabbit_channel).") == "loaded"


# -- Transactions --


@pytest.mark.parametrize("kind", ["quorum", "classic"])
def test_a_refusal_that_the_early_check_misses_fails_the_commit_and_acknowledges_nothing(broker, channel, name, kind):
    source = f"{name}.source"
    queue(channel, name, max_length=5, overflow="reject-publish", queue_type=kind)
    queue(channel, source)
    transaction = transaction_beside(channel)
    send(transaction, source, 2)
    send(transaction, name)
    transaction.tx_commit()
    fill(channel, name)

    with between_sweeps(broker):
        set_policy(broker, name, {"overflow": "drop-head"}, "operator-policies")  # only for the quorum queue
        transaction.basic_ack(transaction.basic_get(source)[0].delivery_tag)
        transaction.basic_reject(transaction.basic_get(source)[0].delivery_tag, requeue=False)
        send(transaction, name)
        with pytest.raises(ChannelClosedByBroker, match="partial tx completion"):
            transaction.tx_commit()

    eventually(lambda: depth(channel, source) == 2, 10)


@pytest.mark.parametrize("publishes", [0, 3])
@pytest.mark.parametrize("kind", ["quorum", "classic", "stream"])
def test_each_commit_acknowledges_so_that_the_next_delivery_follows(channel, name, kind, publishes):
    queue(channel, name, queue_type=kind)
    queue(channel, f"{name}.next")
    send(channel, name, 5)
    transaction = transaction_beside(channel)
    transaction.basic_qos(prefetch_count=1)
    tags = consume(transaction, name, arguments={"x-stream-offset": "first"} if kind == "stream" else {})

    for _ in range(5):
        receive_until(channel, lambda: tags)
        transaction.basic_ack(tags.pop())
        send(transaction, f"{name}.next", publishes)
        transaction.tx_commit()

    assert depth(channel, f"{name}.next") == 5 * publishes


# -- Refused publishers --


@pytest.mark.parametrize("definition", [{"overflow": "drop-head"}, {"max-length": 100}])
def test_an_operator_policy_with_drop_head_releases_refused_publishers(broker, channel, name, definition):
    set_policy(broker, name, {"max-length": 5})
    queue(channel, name)
    fill(channel, name)
    with between_sweeps(broker):
        set_policy(broker, name, definition, "operator-policies")

    assert send(channel, name, 20) == 20
    assert drain(channel, name) == list(range(15, 20))

    broker.api("DELETE", f"operator-policies/%2F/{name}")
    assert send(channel, name, 20) < 10


@pytest.mark.parametrize(("is_drained", "confirmed"), [(True, 3), (False, 0)])
def test_a_brief_drop_head_policy_leaves_publishers_refused_only_by_a_full_queue(
    broker, channel, name, is_drained, confirmed
):
    set_policy(broker, name, {"max-length": 5})
    queue(channel, name)
    fill(channel, name)
    with between_sweeps(broker):
        set_policy(broker, name, {"overflow": "drop-head"}, "operator-policies")
        if is_drained:
            drain(channel, name)
        broker.api("DELETE", f"operator-policies/%2F/{name}")

    assert send(channel, name, 3) == confirmed


# -- Consumers --


def time_out(channel, name, milliseconds=500, **options):
    """Starts a consumer with a short timeout. Returns the lists of its delivery tags and its cancellations."""
    cancellations = []
    channel.add_on_cancel_callback(cancellations.append)
    return consume(channel, name, arguments={"x-consumer-timeout": milliseconds}, **options), cancellations


@pytest.mark.parametrize("answer", ["basic_ack", "basic_nack", "basic_reject"])
@pytest.mark.parametrize("kind", ["competing", "single", "exclusive"])
def test_the_successor_of_a_consumer_that_timed_out_gets_every_message(channel, name, kind, answer):
    queue(channel, name, single_active_consumer=kind == "single")
    late, cancellations = time_out(channel, name, exclusive=kind == "exclusive")
    send(channel, name)
    receive_until(channel, lambda: cancellations)

    getattr(channel, answer)(late[0])
    tags = consume(channel, name, exclusive=kind == "exclusive")
    send(channel, name, 9)

    receive_until(channel, lambda: len(tags) == 10)
    assert tags == list(range(2, 12))  # the channel delivered nothing else
    assert (len(cancellations), channel.queue_declare(name, passive=True).method.consumer_count) == (1, 1)


@pytest.mark.parametrize("is_transactional", [False, True])
def test_a_late_acknowledgment_settles_no_delivery_of_a_successor_with_the_same_tag(channel, name, is_transactional):
    queue(channel, name)
    consumer = transaction_beside(channel) if is_transactional else channel.connection.channel()
    late, cancellations = time_out(consumer, name, consumer_tag="worker")
    send(channel, name)
    receive_until(channel, lambda: late)
    if is_transactional:
        consumer.basic_ack(late[0])
    receive_until(channel, lambda: cancellations)

    tags = consume(consumer, name, consumer_tag="worker")
    receive_until(channel, lambda: tags)
    if is_transactional:
        consumer.tx_commit()
    else:
        consumer.basic_ack(late[0])
    consumer.close()

    eventually(lambda: depth(channel, name) == 1, 10)


def test_younger_deliveries_can_be_acknowledged_or_time_out_without_closing_the_channel(channel, name):
    queue(channel, name)
    tags, cancellations = time_out(channel, name, 5000)
    send(channel, name)
    channel.connection.sleep(2.5)
    send(channel, name, 2)
    receive_until(channel, lambda: cancellations)

    channel.basic_ack(tags[2])

    # RabbitMQ sets no further timer if it applies a timeout within its millisecond. A later command makes up for that.
    channel.connection.sleep(5)
    send(channel, name)

    receive_until(channel, lambda: depth(channel, name) == 3)
    assert (drain(channel, name), len(cancellations)) == ([0, 0, 0], 1)
    assert channel.queue_declare(name, passive=True).method.consumer_count == 0


def test_a_successor_with_the_same_tag_outlives_a_timeout_that_was_on_its_way(broker, channel, name):
    received = []
    worker = Wire(broker.port(AMQP), "/", lambda method, _: received.append(method.NAME))
    worker.open_channel()
    queue(channel, name)
    worker.call(Basic.Consume(queue=name, consumer_tag="worker", arguments={"x-consumer-timeout": 100}))
    send(channel, name)
    eventually(lambda: worker.sync() or "Basic.Cancel" in received)

    broker.evaluate(f"""
        Q = rabbit_misc:r(<<"/">>, queue, <<"{name}">>),
        [Worker] = [P || P <- rabbit_channel:list_local(), rabbit_channel:info(P, [confirm]) =:= [{{confirm, false}}]],
        sys:suspend(Worker),
        Consume = {{'basic.consume', 0, <<"{name}">>, <<"worker">>, false, false, false, false, []}},
        rabbit_channel_common:do(Worker, Consume),
        Timeout = {{released, Q, <<"worker">>, [1], timeout}},
        gen_server:cast(Worker, {{queue_event, Q, {{leader, {{machine, Timeout}}}}}}),
        sys:resume(Worker).""")

    assert worker.answer("basic.consume").NAME == "Basic.ConsumeOk"
    eventually(lambda: worker.sync() or len(received) == 3)
    assert received == ["Basic.Deliver", "Basic.Cancel", "Basic.Deliver"]
    worker.cut()


def test_a_queue_does_not_expire_while_its_worker_outlasts_the_timeout(broker, channel, name):
    def exists(queue):
        return queue in queue_names(management(broker))

    queue(channel, name, expires=3000)
    worker = channel.connection.channel()
    _, cancellations = time_out(worker, name)
    send(channel, name, 10)
    receive_until(channel, lambda: cancellations)

    queue(channel, f"{name}.idle", expires=9000)
    eventually(lambda: not exists(f"{name}.idle"))
    assert depth(channel, name) == 10

    worker.close()
    eventually(lambda: not exists(name))


def test_an_unacknowledged_get_is_no_consumer(channel, name):
    queue(channel, name)
    send(channel, name)
    assert channel.basic_get(name)[0]

    channel.basic_cancel(channel.basic_consume(name, print, exclusive=True))
    channel.queue_delete(name, if_unused=True)

    with pytest.raises(ChannelClosedByBroker, match="NOT_FOUND"):
        depth(channel, name)


# -- Imports --


def test_an_imported_export_leaves_the_virtual_host_usable(broker):
    def declare_limited(channel, prefix):
        queue(channel, f"{prefix}.queue", max_length=3, overflow="drop-head")
        queue(channel, f"{prefix}.stream", queue_type="stream", max_length_bytes=10**7)
        channel.queue_bind(f"{prefix}.queue", "amq.direct", prefix)

    with broker.channel(vhost="exported") as channel:
        declare_limited(channel, "old")
    broker.api("PUT", "vhosts/imported", {})

    broker.api("POST", "definitions/imported", broker.api("GET", "definitions/exported"))

    with broker.channel(vhost="imported") as channel:
        declare_limited(channel, "new")
        for prefix in ("old", "new"):
            assert send(channel, prefix, 10, "amq.direct") == 10
            assert drain(channel, f"{prefix}.queue") == [7, 8, 9]
            policy = broker.api("GET", f"operator-policies/imported/stream-limit:{prefix}.stream")
            assert policy["definition"] == {"max-length-bytes": 10**7}


# -- Delivery times, which a quorum queue keeps from RabbitMQ 4.4 on --


def due_in(seconds, unit=1000):
    return {"x-opt-delivery-time": int(unit * (time.time() + seconds))}


def ready_and_delayed(broker, name):
    return tuple(literal_eval(broker.evaluate(COUNTS % name)))


def waiting(count):
    """The ready and delayed messages of a queue that may hold so many back."""
    return (0, count) if broker_version() >= (4, 4) else (count, 0)


@pytest.fixture
def dead_letters(channel):
    channel.queue_purge("dead-letter")
    return lambda: depth(channel, "dead-letter")


@pytest.mark.parametrize("ttl", [{}, {"message_ttl": 60_000}])
def test_a_message_that_outlives_its_wait_is_delivered_when_it_is_due(broker, channel, name, ttl):
    queue(channel, name, **ttl)
    received, headers = consume(channel, name, auto_ack=True), due_in(1.5)

    assert send(channel, name, headers=headers, expiration="60000") == 1

    receive_until(channel, lambda: received)
    assert broker_version() < (4, 4) or 1000 * time.time() >= headers["x-opt-delivery-time"]


@pytest.mark.parametrize("source", ["argument", "policy", "expiration"])
def test_a_message_that_would_expire_while_it_waits_is_ready_at_once(broker, channel, name, source):
    if source == "policy":
        set_policy(broker, name, {"message-ttl": 60_000})
    queue(channel, name, **({"message_ttl": 60_000} if source == "argument" else {}))
    headers = due_in(3600)

    assert send(channel, name, 2, headers=headers, expiration="60000" if source == "expiration" else None) == 2

    assert ready_and_delayed(broker, name) == (2, 0)
    assert headers.items() <= channel.basic_get(name, auto_ack=True)[1].headers.items()


def test_a_message_waits_for_at_most_half_of_its_ttl(broker, channel, name):
    queue(channel, name, message_ttl=60_000)

    for seconds in (25, 35):
        assert send(channel, name, headers=due_in(seconds)) == 1

    assert ready_and_delayed(broker, name) == (1 + waiting(1)[0], waiting(1)[1])


@pytest.mark.parametrize(
    "headers", [due_in(1, unit=10**6), {"x-opt-delivery-time": 2**63 - 1}], ids=["microseconds", "never"]
)
def test_a_message_that_would_wait_for_centuries_is_ready_at_once(broker, channel, name, headers):
    queue(channel, name)

    assert send(channel, name, headers=headers) == 1

    assert ready_and_delayed(broker, name) == (1, 0)


def test_an_amqp_10_message_that_would_expire_while_it_waits_is_ready_at_once(broker, channel, name):
    broker.load("rabbitmq_amqp_client")
    queue(channel, name, message_ttl=60_000)

    for seconds in (30, 3600):
        broker.evaluate(SEND_OVER_AMQP_10 % (broker.port(AMQP), name, due_in(seconds)["x-opt-delivery-time"]))

    assert ready_and_delayed(broker, name) == (1 + waiting(1)[0], waiting(1)[1])


@pytest.mark.parametrize("delay", [0, 200], ids=["routed", "delayed"])
def test_each_queue_decides_whether_its_copy_waits(broker, channel, name, delay):
    channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    for suffix, arguments in {"plain": {}, "expiring": {"message_ttl": 60_000}}.items():
        queue(channel, f"{name}.{suffix}", **arguments)
        channel.queue_bind(f"{name}.{suffix}", name)

    assert send(channel, "", exchange=name, headers={"x-delay": delay, **due_in(3600)}) == 1

    eventually(lambda: depth(channel, f"{name}.expiring") == 1, 20)
    eventually(lambda: ready_and_delayed(broker, f"{name}.plain") == waiting(1), 20)


@pytest.mark.parametrize("strategy", ["at-least-once", "at-most-once"])
def test_a_dead_letter_does_not_wait_for_the_time_of_its_first_queue(channel, name, strategy):
    queue(channel, f"{name}.dead")
    dead_lettering = {"dead_letter_exchange": "", "dead_letter_routing_key": f"{name}.dead"}
    queue(channel, name, message_ttl=1, dead_letter_strategy=strategy, **dead_lettering)

    assert send(channel, name, headers=due_in(3600)) == 1

    eventually(lambda: depth(channel, f"{name}.dead") == 1, 20)


def test_a_message_that_a_client_moves_to_dead_letter_is_ready(channel, dead_letters):
    assert send(channel, "", exchange="dead-letter", headers=due_in(3600)) == 1

    assert dead_letters() == 1


# -- Delayed messages above the limit. Last, because a queue that hangs takes a core --


@pytest.mark.parametrize("limit", [{"max_length": 5}, {"max_length_bytes": 5}])
@pytest.mark.parametrize("ending", ["nack", "close"])
def test_a_drop_head_queue_keeps_working_when_more_than_its_limit_is_delayed(
    channel, name, dead_letters, limit, ending
):
    """From RabbitMQ 4.4 on, the queue drops the excess, which is then in `dead-letter`."""
    queue(channel, name, overflow="drop-head", delayed_retry_type="all", delayed_retry_min=1000, **limit)
    failing = channel.connection.channel()
    held = consume(failing, name)
    assert send(channel, name, 7) == 7
    receive_until(channel, lambda: len(held) == 7)
    failing.basic_cancel(failing.consumer_tags[0])
    retried = consume(channel, name, auto_ack=True)

    if ending == "nack":
        failing.basic_nack(held[-1], multiple=True)
    else:
        failing.close()

    receive_until(channel, lambda: len(retried) + dead_letters() == 7)
    assert broker_version() >= (4, 4) or len(retried) == 7
    assert send(channel, name) == 1
    receive_until(channel, lambda: len(retried) + dead_letters() == 8)


def test_a_drop_head_queue_discards_ready_messages_but_no_scheduled_one(broker, channel, name, dead_letters):
    queue(channel, name, overflow="drop-head", max_length=5)
    assert send(channel, name, 7) == 7
    received = consume(channel, name, auto_ack=True)
    receive_until(channel, lambda: len(received) == 5)

    assert send(channel, name, 8, headers=due_in(3600)) == 8

    expected = (5, 3, (0, 5)) if broker_version() >= (4, 4) else (13, 0, (0, 0))
    receive_until(channel, lambda: (len(received), dead_letters(), ready_and_delayed(broker, name)) == expected)


def test_dropped_delays_leave_half_of_dead_letter_to_other_queues(broker, channel, name, dead_letters):
    queue(channel, name, overflow="drop-head", max_length=5)

    assert send(channel, name, 700, headers=due_in(3600)) == 700

    kept = 500 if broker_version() >= (4, 4) else 0
    eventually(lambda: dead_letters() >= kept, 20)
    time.sleep(1)
    assert dead_letters() == kept


def test_the_discarding_queue_drops_messages_with_a_delivery_time(broker, channel, dead_letters):
    assert send(channel, "dead-letter.discard", 10, headers=due_in(3600)) == 10

    assert (ready_and_delayed(broker, "dead-letter.discard"), dead_letters()) == ((0, 0), 0)
