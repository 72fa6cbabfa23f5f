"""What applications see of the cluster's queue defaults (docs/queues.md): a real broker, plugin and policies."""

import time
import urllib.error
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from itertools import islice

import pika
import pytest
from pika.exceptions import ChannelClosedByBroker, NackError

from rabbitmq_ec2.cluster import loopback
from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.declarations import Declarations
from rabbitmq_ec2.cluster.limits import ABOVE_TEAMS
from rabbitmq_ec2.node.reconcile.limits import ReconcileLimits
from rabbitmq_ec2.node.reconcile.run import Run
from rabbitmq_ec2.operations.status.queue_warnings import queue_warnings
from tests.lab.support.brokers import API, broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("queue semantics")]

CAP = 50
DROP_HEAD = {"x-max-length": 10, "x-overflow": "drop-head"}


@pytest.fixture(scope="module")
def broker(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=1, cluster=7) as brokers:
        ReconcileLimits().hold(Run(management(brokers), Declarations(Queues(CAP, 10**6, 3, max_delayed_messages=20))))
        yield brokers


@pytest.fixture
def channel(broker):
    with broker.channel() as channel:
        channel.queue_purge("dead-letter")
        yield channel


@pytest.fixture
def name(request):
    return f"{request.node.originalname[5:40]}-{time.monotonic_ns()}"


def management(broker):
    return Broker(partial(loopback.request, port=broker.port(API), login=("guest", "guest")))


def queue_names(api, vhost="%2F"):
    """Poll this to see a queue expire. RabbitMQ's request for a single queue crashes if that is deleted meanwhile."""
    return {queue["name"] for queue in api.get(f"queues/{vhost}?disable_stats=true&columns=name")}


def declare(channel, queue, arguments=None):
    return channel.queue_declare(queue, durable=True, arguments=arguments).method


def send(channel, key, count=1, exchange="", **properties):
    """Returns how many were confirmed. The bodies count from 0."""
    confirmed = 0
    for number in range(count):
        try:
            channel.basic_publish(exchange, key, str(number), pika.BasicProperties(**properties))
        except NackError:
            continue
        confirmed += 1
    return confirmed


def depth(channel, queue):
    return channel.queue_declare(queue, passive=True).method.message_count


def drain(channel, queue):
    return [int(channel.basic_get(queue, auto_ack=True)[2]) for _ in range(depth(channel, queue))]


def eventually(holds, seconds=40):
    deadline = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def set_policy(broker, queue, definition, kind="policies", priority=2):
    policy = {"pattern": f"^{queue}$", "apply-to": "quorum_queues", "priority": priority, "definition": definition}
    broker.api("PUT", f"{kind}/%2F/{queue}", policy)


def warnings_for(broker, queue):
    return " ".join(line for line in queue_warnings(management(broker)) if f"queue {queue} in" in line)


# -- Expiry and dead letters --


def test_redeclaring_renews_the_lease_and_an_idle_queue_still_expires(broker, channel, name):
    declare(channel, name)
    delay = {"x-message-ttl": 1000, "x-expires": 3000, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": name}
    queues = {f"{name}-plain": delay, f"{name}-single": {**delay, "x-single-active-consumer": True}}
    for _ in range(20):  # longer than RabbitMQ's five seconds between expiry checks
        for queue, arguments in queues.items():
            assert declare(channel, queue, arguments).consumer_count == 0
            assert send(channel, queue) == 1
        time.sleep(0.3)
    eventually(lambda: queue_names(management(broker)).isdisjoint(queues))
    assert depth(channel, name) == 40


def test_expired_messages_are_discarded_even_when_dead_letter_is_full(channel, name):
    held = send(channel, "dead-letter", 2 * CAP)
    declare(channel, name, {"x-message-ttl": 0})
    assert send(channel, name, 3 * CAP) == 3 * CAP
    assert (depth(channel, "dead-letter"), depth(channel, "dead-letter.discard")) == (held, 0)


@pytest.mark.parametrize(("requeue", "deliveries", "reason"), [(True, 4, "delivery_limit"), (False, 1, "rejected")])
@pytest.mark.parametrize("arguments", [None, DROP_HEAD])
def test_poison_messages_are_kept_even_if_they_once_expired(channel, name, arguments, requeue, deliveries, reason):
    declare(channel, name, arguments)
    declare(channel, f"{name}-delay", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name})
    send(channel, f"{name}-delay", expiration="1", headers={"x-last-death-reason": "expired"})
    for _ in range(deliveries):
        eventually(lambda: depth(channel, name))
        channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=requeue)
    eventually(lambda: depth(channel, "dead-letter") == 1)
    assert channel.basic_get("dead-letter", auto_ack=True)[1].headers["x-death"][0]["reason"] == reason


def test_a_queue_can_keep_expired_messages_or_discard_rejected_ones(broker, channel, name):
    set_policy(broker, name, {"dead-letter-exchange": "dead-letter.discard"})
    declare(channel, name)
    send(channel, name)
    channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)
    declare(channel, f"{name}-keep", {"x-dead-letter-exchange": "dead-letter"})
    send(channel, f"{name}-keep", 2, expiration="1")
    eventually(lambda: depth(channel, "dead-letter") >= 2)
    assert drain(channel, "dead-letter") == [0, 1]


@pytest.mark.drill
def test_dead_letters_move_on_soon_after_a_purge(channel, name):
    send(channel, "dead-letter", 2 * CAP)
    declare(channel, name)
    send(channel, name)
    channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)
    time.sleep(1)
    channel.queue_purge("dead-letter")
    eventually(lambda: depth(channel, "dead-letter") == 1)


# -- Overflow --


@pytest.mark.parametrize(("length", "kept"), [(10, 10), (1000, CAP)])
def test_drop_head_keeps_the_newest_within_the_cap(channel, name, length, kept):
    queue = f"{name} (é|.*)\\E"
    declare(channel, queue, {**DROP_HEAD, "x-max-length": length})
    assert send(channel, queue, 70) == 70
    assert drain(channel, queue) == list(range(70 - kept, 70))
    assert depth(channel, "dead-letter") == 0


def test_drop_head_spreads_neither_to_a_similar_name_nor_to_a_successor(channel, name):
    declare(channel, f"{name}.a", DROP_HEAD)
    channel.queue_delete(f"{name}.a")
    for queue in (f"{name}-a", f"{name}.a"):
        declare(channel, queue, {"x-max-length": 10, "x-dead-letter-exchange": "amq.fanout"})
        confirmed = send(channel, queue, 30)
        assert drain(channel, queue) == list(range(confirmed))


@pytest.mark.drill
def test_drop_head_reaches_existing_queues_and_their_refused_publishers(broker, channel, name):
    set_policy(broker, name, {"overflow": "reject-publish"}, "operator-policies")
    declare(channel, name, DROP_HEAD)
    assert send(channel, name, 30) < 30  # an administrator's policy stays in charge
    eventually(lambda: "asks for overflow drop-head" in warnings_for(broker, name))
    broker.api("DELETE", f"operator-policies/%2F/{name}")
    eventually(lambda: send(channel, name))
    assert send(channel, name, 30) == 30
    assert drain(channel, name) == list(range(20, 30))
    channel.queue_delete(name)
    eventually(lambda: not management(broker).has(f"operator-policies/%2F/drop-head:{name}"))


@pytest.mark.parametrize("cap", ["x-max-length", "x-max-length-bytes"])
def test_a_transaction_at_a_full_queue_fails_and_stores_nothing(channel, name, cap):
    for queue, arguments in ((name, {cap: 5, "x-overflow": "reject-publish"}), (f"{name}-other", None)):
        declare(channel, queue, arguments)
        channel.queue_bind(queue, "amq.direct", name)
    transaction = channel.connection.channel()
    transaction.tx_select()
    for end in (transaction.tx_commit, transaction.tx_rollback):
        send(transaction, name, 6, "amq.direct")
        end()
    transaction.tx_commit()
    send(transaction, name, 6, "amq.direct")
    with pytest.raises(ChannelClosedByBroker, match=f"transaction rolled back: queue '{name}'"):
        transaction.tx_commit()
    assert depth(channel, name) == depth(channel, f"{name}-other") == 6


# -- Consumers --


def is_admitted(channel, queue, exclusive=True):
    try:
        channel.basic_consume(queue, print, exclusive=exclusive)
    except ChannelClosedByBroker as error:
        if "in exclusive use" not in error.reply_text:
            raise
    return channel.is_open


@pytest.mark.parametrize(("first", "second"), [(True, True), (True, False), (False, True), (False, False)])
def test_an_exclusive_consumer_is_alone_until_it_leaves(channel, name, first, second):
    declare(channel, name)
    assert is_admitted(channel, name, first)
    assert is_admitted(channel.connection.channel(), name, second) is not (first or second)
    channel.close()
    assert is_admitted(channel.connection.channel(), name, second)


def test_one_of_several_simultaneous_exclusive_consumers_wins(broker, channel, name):
    declare(channel, name)
    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        channels = [stack.enter_context(broker.channel()) for _ in range(3)]
        assert sum(pool.map(partial(is_admitted, queue=name), channels)) == 1


def test_a_global_prefetch_changes_running_consumers_as_celery_expects(channel, name):
    declare(channel, name)
    send(channel, name, 20)
    channel.basic_qos(prefetch_count=4, global_qos=True)
    deliveries = channel.consume(name, inactivity_timeout=10)
    assert [int(next(deliveries)[2]) for _ in range(4)] == [0, 1, 2, 3]
    channel.basic_qos(prefetch_count=7, global_qos=True)
    assert depth(channel, name) == 13
    assert [int(next(deliveries)[2]) for _ in range(3)] == [4, 5, 6]
    channel.basic_ack(7, multiple=True)
    eventually(lambda: depth(channel, name) == 6)
    channel.cancel()
    channel.basic_qos(prefetch_count=9, global_qos=True)
    eventually(lambda: declare(channel, name).consumer_count == 0)


# -- Declarations --


@pytest.mark.parametrize(
    ("options", "kind"),
    [
        ({"durable": True, "arguments": {"x-queue-mode": "lazy", "x-queue-version": 2}}, "quorum"),
        ({"durable": True, "arguments": {"x-queue-master-locator": "min-masters"}}, "quorum"),
        ({"exclusive": True, "arguments": {"x-queue-master-locator": "client-local"}}, "classic"),
        ({"durable": True, "queue": ""}, "classic"),
        ({"durable": False}, "classic"),
    ],
)
def test_common_declarations_are_accepted_repeatedly(broker, channel, name, options, kind):
    for _ in range(2):
        queue = channel.queue_declare(**{"queue": name, **options}).method.queue
    assert broker.api("GET", f"queues/%2F/{queue}?disable_stats=true")["type"] == kind


def test_every_deprecated_feature_is_configured(broker):
    configuration = (broker.root / "srv/1/rabbitmq.conf").read_text()
    features = [item for item in broker.api("GET", "deprecated-features") if "default" in item["deprecation_phase"]]
    assert features
    assert [item["name"] for item in features if f"permit.{item['name']} =" not in configuration] == []


@pytest.mark.parametrize("kind", ["classic", "quorum"])
def test_max_priority_orders_a_quorum_queue_as_it_does_a_classic_one(broker, channel, name, kind):
    declare(channel, name, {"x-max-priority": 5, "x-queue-type": kind})
    declare(channel, f"{name}-plain")
    for queue in (name, f"{name}-plain"):
        channel.queue_bind(queue, "amq.direct", name)
    for priority in (None, 1, 0, 5, 9, 2):
        assert send(channel, name, exchange="amq.direct", priority=priority) == 1

    def order(queue):
        return [channel.basic_get(queue, auto_ack=True)[1].priority for _ in range(6)]

    assert order(name) == [5, 9, 2, 1, None, 0]
    assert order(f"{name}-plain") == [9, 5, None, 2, 1, 0]


@pytest.mark.parametrize("strategy", ["at-most-once", "at-least-once"])
@pytest.mark.parametrize(
    ("of_work", "priority", "order"),
    [({}, None, [None, None, 3]), ({}, 9, [9, None, 3]), ({"x-max-priority": 10}, 9, [9, 3, None])],
)
def test_a_dead_letter_is_ranked_by_its_published_priority(channel, name, strategy, of_work, priority, order):
    declare(channel, name, of_work)
    to_work = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": name, "x-dead-letter-strategy": strategy}
    declare(channel, f"{name}-wait", {"x-max-priority": 2, **to_work})
    channel.basic_publish("", f"{name}-wait", b"retried", pika.BasicProperties(priority=priority, expiration="1"))
    eventually(lambda: depth(channel, name) == 1)
    for other in (None, 3):
        send(channel, name, priority=other)
    taken = [channel.basic_get(name, auto_ack=True) for _ in range(3)]
    assert (taken[0][2], [properties.priority for _, properties, _ in taken]) == (b"retried", order)


@pytest.mark.parametrize(
    "hint", [{"x-queue-mode": "lazy"}, {"x-queue-version": 2}, {"x-queue-master-locator": "min-masters"}]
)
def test_the_http_api_and_imports_accept_a_classic_hint_and_show_it_again(broker, channel, name, hint):
    queue = {"durable": True, "auto_delete": False, "arguments": hint}
    for _ in range(2):
        broker.api("POST", "definitions/%2F", {"queues": [{"name": f"{name}-import", **queue}]})
        broker.api("PUT", f"queues/%2F/{name}-put", queue)
    for created in (f"{name}-import", f"{name}-put"):
        found = broker.api("GET", f"queues/%2F/{created}?disable_stats=true")
        assert found["arguments"] == {"x-queue-type": "quorum", **hint}
        assert declare(channel, created).queue == declare(channel, created, hint).queue == created


def test_an_open_channel_follows_the_maximum_priority_of_a_recreated_queue(broker, channel, name):
    for arguments, order in (({"x-max-priority": 5}, [1, None]), ({}, [None, 1]), ({"x-max-priority": 1}, [1, None])):
        with broker.channel() as other:
            other.queue_delete(name)
            declare(other, name, arguments)

        for priority in (None, 1):
            send(channel, name, priority=priority)
        assert [channel.basic_get(name, auto_ack=True)[1].priority for _ in order] == order


def test_a_queue_that_was_created_without_max_priority_accepts_a_declaration_with_it(channel, name):
    declare(channel, name)
    assert declare(channel, name, {"x-max-priority": 10}).queue == name


def test_a_conditional_delete_closes_at_most_the_channel(broker, channel, name):
    declare(channel, name)
    with pytest.raises(ChannelClosedByBroker, match="if_empty=False"):
        channel.connection.channel().queue_delete(name, if_empty=True)
    tag = channel.basic_consume(name, lambda *_: None)
    with pytest.raises(ChannelClosedByBroker, match="in use"):
        channel.connection.channel().queue_delete(name, if_unused=True)
    channel.basic_cancel(tag)
    channel.queue_delete(name, if_unused=True)
    assert not management(broker).has(f"queues/%2F/{name}")


def test_status_warns_before_the_delivery_limit_is_reached(broker, channel, name):
    declare(channel, name)
    send(channel, name)
    warned = []
    for _ in range(3):
        with broker.channel() as worker:
            assert next(worker.consume(name, inactivity_timeout=20))[0]
        warned.append("failed 2 deliveries" in warnings_for(broker, name))
    assert warned == [False, False, True]


def test_status_tells_a_stalled_consumer_from_a_slow_one(broker, name):
    with broker.channel() as stalled, broker.channel() as slow:
        deliveries = {}
        for worker, queue in ((stalled, f"{name}-stalled"), (slow, f"{name}-slow")):
            declare(worker, queue)
            for _ in range(CAP):
                send(worker, queue)
            worker.basic_qos(prefetch_count=1)
            deliveries[worker] = worker.consume(queue, inactivity_timeout=20)

        assert next(deliveries[stalled])[0]
        for method, _, _ in islice(deliveries[slow], 12):  # over two of the broker's statistics intervals
            slow.connection.sleep(1)
            slow.basic_ack(method.delivery_tag)

        eventually(lambda: "may be stalled" in warnings_for(broker, f"{name}-stalled"))
        eventually(lambda: warnings_for(broker, f"{name}-slow") == "")


def test_status_names_a_durable_classic_queue(broker, channel):
    declare(channel, "-durable", {"x-queue-type": "classic"})
    channel.queue_declare("-exclusive", durable=True, exclusive=True)
    [warning] = [line for line in queue_warnings(management(broker)) if "not replicated" in line]
    assert ("-durable in /" in warning, "-exclusive" in warning) == (True, False)


# -- Warnings and their remedies --


@pytest.mark.drill
def test_status_names_a_nack_loop_and_a_retry_delay_slows_it(broker, channel, name):
    declare(channel, name)
    send(channel, name)
    deliveries = channel.consume(name, inactivity_timeout=3)

    def nack():
        method = next(deliveries)[0]
        if method:
            channel.basic_nack(method.delivery_tag)
        return method

    eventually(lambda: nack() and "redelivery loop" in warnings_for(broker, name))
    set_policy(broker, name, {"delayed-retry-type": "all", "delayed-retry-min": 10000})
    eventually(lambda: not nack())


@pytest.mark.drill
def test_status_names_a_consumer_that_holds_its_whole_prefetch(broker, channel, name):
    declare(channel, name)
    send(channel, name, 10)
    channel.basic_qos(prefetch_count=4)
    method, _, _ = next(channel.consume(name))
    eventually(lambda: "stalled: they hold 4 messages, 6 more" in warnings_for(broker, name))
    channel.basic_ack(method.delivery_tag)
    eventually(lambda: not warnings_for(broker, name))


@pytest.mark.drill
def test_status_names_waiting_dead_letters_and_at_most_once_drops_them(broker, channel, name):
    declare(channel, f"{name}.full", {"x-queue-type": "classic", "x-max-length": 0, "x-overflow": "reject-publish"})
    declare(
        channel, name, {"x-message-ttl": 1, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{name}.full"}
    )
    assert send(channel, name, 2 * CAP) < 2 * CAP
    eventually(lambda: "dead letters are waiting" in warnings_for(broker, name))
    set_policy(broker, name, {"dead-letter-strategy": "at-most-once"})
    eventually(lambda: send(channel, name) and not warnings_for(broker, name))


@pytest.mark.drill
def test_an_operator_policy_lifts_the_delivery_limit_as_nservicebus_requires(broker, channel, name):
    declare(channel, name, {"x-delivery-limit": -1})
    eventually(lambda: "asks for delivery-limit -1, but a policy sets 3" in warnings_for(broker, name))
    definition = {"delivery-limit": -1, "max-length": CAP, "overflow": "reject-publish"}
    set_policy(broker, name, definition, "operator-policies")
    eventually(lambda: broker.api("GET", f"queues/%2F/{name}")["delivery_limit"] == "unlimited")
    assert warnings_for(broker, name) == ""


# -- Delayed messages --


@pytest.fixture
def delayed(channel, name):
    """A delayed exchange and a bound queue, both called `name`. Returns the name of the exchange's own queue."""
    channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
    declare(channel, name)
    channel.queue_bind(name, name)
    return f"amq.delayed.{name}"


def test_the_cap_refuses_new_delayed_messages_and_drops_no_confirmed_one(channel, name, delayed):
    channel.exchange_bind(name, "amq.direct", name)
    confirmed = send(channel, name, 30, name, headers={"x-delay": 6000})
    deadline = time.monotonic() + 10  # the worker holds new messages for a second, in which they do not count
    while send(channel, name, 1, "amq.direct", headers={"x-delay": 6000}, expiration="3000"):
        confirmed += 1
        assert time.monotonic() < deadline, "the cap refused nothing"
    assert send(channel, name, 1, name) == 1  # without a delay
    deliveries = channel.consume(name, auto_ack=True, inactivity_timeout=15)
    assert all(next(deliveries)[0] for _ in range(confirmed + 1))
    assert send(channel, name, 1, name, headers={"x-delay": 1}) == 1


def tell_workers(broker, action):
    workers = "P <- processes(), {delayed_exchange_worker, init, 1} <- [proc_lib:translate_initial_call(P)]"
    assert broker.evaluate(f"lists:usort([sys:{action}(P) || {workers}]).") == "[ok]"


def test_a_confirmed_message_with_a_ttl_survives_a_cap_that_is_reached_before_its_copy(broker, channel, name, delayed):
    """The worker replaces a message from another exchange with a copy whose TTL is paused, within the full queue."""
    channel.exchange_bind(name, "amq.direct", name)
    for_an_hour = partial(send, channel, name, exchange=name, headers={"x-delay": 3_600_000})
    assert for_an_hour(10) == 10
    eventually(lambda: broker.api("GET", f"queues/%2F/{delayed}").get("messages_delayed") == 10)
    tell_workers(broker, "suspend")
    try:
        assert send(channel, name, 5, "amq.direct", headers={"x-delay": 12_000}, expiration="3000") == 5
        set_policy(broker, delayed, {"max-length": 5}, "operator-policies", ABOVE_TEAMS + 1)
        eventually(lambda: not for_an_hour())
    finally:
        tell_workers(broker, "resume")
    deliveries = channel.consume(name, auto_ack=True, inactivity_timeout=15)
    assert {body for _, _, body in islice(deliveries, 5)} == {b"0", b"1", b"2", b"3", b"4"}


def test_long_delays_are_kept(channel, name, delayed):
    for delay in (2**32, 180 * 86_400_000, 2**63 - 1, "9" * 30, 1500):
        assert send(channel, name, 1, name, headers={"x-delay": delay}) == 1
    eventually(lambda: depth(channel, name))
    assert channel.basic_get(name)[1].headers["x-delay"] == -1500
    assert depth(channel, name) == 0


def test_routes_into_the_delay_queue_are_refused(broker, channel, name, delayed):
    for route in (
        lambda c: c.queue_bind(delayed, name),
        lambda c: c.queue_bind(f"\n{delayed}", "amq.fanout"),
        lambda c: send(c, delayed),
        lambda c: send(c, name, headers={"CC": [delayed]}),
        lambda c: send(c, name, headers={"BCC": [delayed]}),
        lambda c: declare(c, "source", {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": delayed}),
    ):
        with broker.channel() as other, pytest.raises(ChannelClosedByBroker, match="belongs to its delayed exchange"):
            route(other)
    with pytest.raises(urllib.error.HTTPError, match="401"):
        broker.api("POST", f"bindings/%2F/e/{name}/q/{delayed}", {})


@pytest.mark.drill
def test_a_binding_that_cannot_be_refused_causes_no_loop_and_is_removed(broker, channel, name, delayed):
    channel.exchange_bind("amq.fanout", name)
    binding = {"source": "amq.fanout", "destination": delayed, "destination_type": "queue", "routing_key": ""}
    broker.api("POST", "definitions/%2F", {"bindings": [binding]})
    for delay in (0, 100):
        send(channel, name, 1, name, headers={"x-delay": delay})
    time.sleep(1)
    eventually(lambda: not management(broker).is_bound("/", "amq.fanout", delayed))
    assert depth(channel, name) == 2
