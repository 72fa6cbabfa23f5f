"""A slow consumer's messages wait in their queue instead of the broker's memory, and no consumer stalls for it."""

import random
import struct
import time
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import closing, contextmanager, suppress
from itertools import product

import pika
import pytest

from tests.lab.migration.test_own_shovels import ENABLE
from tests.lab.plugin.values.amqp import FLOW, WINDOW
from tests.lab.plugin.values.encoding import FALSE, TRUE, short, table, uint
from tests.lab.plugin.values.outcomes import BrokenError, RefusedError
from tests.lab.plugin.values.protocols import Stomp12
from tests.lab.plugin.values.team import Team, broker_with_all_protocols
from tests.lab.queues.test_queue_semantics import eventually
from tests.lab.support.brokers import AMQP, Brokers, broker_image, plain_brokers

pytestmark = pytest.mark.lab

MIB = 1024**2
CLUSTERS = (121, 122)
BACKLOG = [2 * MIB] * 50
"""Sizes of messages: well above a window and the buffers of a socket."""
SHORT_BACKLOG = BACKLOG[:20]
MARK = b"number:"
REQUEUE_ALL = {"recover": (60, 110, b"\1"), "recover-async": (60, 100, b"\1"), "nack": (60, 120, bytes(8) + b"\3")}

FLUSH_LOG = "ra_log_wal:force_roll_over(ra_log_wal)."
HELD_MIB = "[garbage_collect(Pid) || Pid <- processes()], timer:sleep(100), erlang:memory(binary) bsr 20."
START_SAMPLING = """
register(peak, spawn(fun() ->
    Before = erlang:memory(total),
    Sample = fun Loop(Peak) ->
        receive {tell, Pid} -> Pid ! {peak, (Peak - Before) bsr 20}
        after 20 -> Loop(max(Peak, erlang:memory(total)))
        end
    end,
    Sample(Before)
end)).
"""
LEAVE_LITTLE_MEMORY = """
persistent_term:put(watermark, vm_memory_monitor:get_vm_memory_high_watermark()),
vm_memory_monitor:set_vm_memory_high_watermark({absolute, erlang:memory(total) * 4 div 3 + (20 bsl 20)}).
"""
LEAVE_NO_MEMORY = "vm_memory_monitor:set_vm_memory_high_watermark({absolute, 1 bsl 20})."
RESTORE_MEMORY = """
vm_memory_monitor:set_vm_memory_high_watermark(persistent_term:get(watermark)).
"""
PEAK_MIB = "peak ! {tell, self()}, receive {peak, MiB} -> MiB end."


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    with broker_with_all_protocols(tmp_path_factory.mktemp("deliveries"), CLUSTERS[0]) as broker:
        yield Team(broker, "slow")


class Queue:
    """A quorum queue of numbered messages."""

    def __init__(self, broker: Brokers, vhost: str, name: str, arguments: dict[str, object] | None = None) -> None:
        self.broker, self.vhost, self.name = broker, vhost, name
        self.published = 0
        with self.channel() as channel:
            channel.queue_declare(name, durable=True, arguments={"x-queue-type": "quorum", **(arguments or {})})

    def channel(self):
        return self.broker.channel(vhost=self.vhost)

    @contextmanager
    def consumer(self, number: int = 1):
        """A channel without confirms, which reads its socket only while it is used."""
        parameters = pika.ConnectionParameters("127.0.0.1", self.broker.port(AMQP, number), self.vhost, heartbeat=0)
        with closing(pika.BlockingConnection(parameters)) as connection:
            yield connection.channel()

    def publish(self, sizes: list[int]) -> None:
        with self.channel() as channel:
            for size in sizes:
                body = (MARK + b"%06d" % self.published).ljust(size, b".")
                channel.basic_publish("", self.name, body, pika.BasicProperties(delivery_mode=2))
                self.published += 1

    def ready(self) -> int:
        with self.channel() as channel:
            return int(channel.queue_declare(self.name, passive=True).method.message_count)

    def delete(self) -> None:
        with self.channel() as channel:
            channel.queue_delete(self.name)

    def is_empty(self) -> bool:
        """Also of unacknowledged messages."""
        count = f"""
            {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{self.vhost}">>, queue, <<"{self.name}">>)),
            {{ok, Count, _}} = ra:consistent_query(amqqueue:get_pid(Q), {{rabbit_fifo, query_messages_total, []}}),
            Count.
        """
        return self.broker.evaluate(count) == "0"

    def drain(self) -> list[int]:
        with self.consumer() as channel:
            return [number for _, number in take(channel, self, self.published, auto_ack=True)]

    def everything(self) -> list[int]:
        return list(range(self.published))


@pytest.fixture
def declare(team):
    names = []

    def declared(arguments=None):
        names.append(team.new_name())
        return Queue(team.broker, team.name, names[-1], arguments)

    yield declared
    for name in names:
        team.delete("queues", name)


def number_of(message: bytes) -> int:
    start = message.index(MARK) + len(MARK)
    return int(message[start : start + 6])


def take(channel, queue: Queue, count: int, **options):
    """Yields delivery tags and numbers."""
    deliveries = channel.consume(queue.name, inactivity_timeout=30, **options)
    for _ in range(count):
        method, _, body = next(deliveries)
        assert method, "the consumer has stalled"
        yield method.delivery_tag, number_of(body)


def unacknowledged_delivery(client) -> bytes | None:
    """A STOMP message that needs no acknowledgment lacks a header that `delivery` reads."""
    if not isinstance(client, Stomp12):
        return client.delivery()
    if not client.deliveries:
        client.next_frame()
    return client.deliveries.pop(0)


def receive(client, count: int, *, accept: bool = True) -> list[int]:
    numbers: list[int] = []
    deadline = time.monotonic() + 60
    while len(numbers) < count:
        assert time.monotonic() < deadline, f"the consumer has stalled after {numbers}"
        if message := client.delivery() if accept else unacknowledged_delivery(client):
            numbers.append(number_of(message))
            if accept:
                client.accept()
    return numbers


def subscribe(client, queue: Queue, mode: str) -> None:
    """Reads no delivery. A mode is a protocol, and `auto` for automatic acknowledgments."""
    match mode:
        case "amqp091" | "amqp091-auto":
            client.call(60, 20, b"\0\0" + short(queue.name) + short("tag") + bytes([2 * ("auto" in mode)]) + table({}))
        case "amqp10" | "amqp10-auto":
            client.attach([f"/queues/{queue.name}"], [], receiver=True, settled="auto" in mode)
        case _:
            acknowledgments = "auto" if "auto" in mode else "client"
            client.request("SUBSCRIBE", {"destination": f"/amq/queue/{queue.name}", "id": "1", "ack": acknowledgments})


def held_mib(broker: Brokers) -> int:
    return int(broker.evaluate(HELD_MIB))


@contextmanager
def little_memory(broker: Brokers):
    broker.evaluate(LEAVE_LITTLE_MEMORY)
    try:
        yield
    finally:
        broker.evaluate(RESTORE_MEMORY)


def flush_log(broker: Brokers, below_mib: int = 48) -> None:
    """Until then, the log itself has the newest messages in memory."""
    broker.evaluate(FLUSH_LOG)
    eventually(lambda: held_mib(broker) < below_mib)


@pytest.mark.parametrize("mode", [one + auto for one, auto in product(["amqp091", "amqp10", "stomp"], ["", "-auto"])])
def test_a_slow_consumer_holds_little_memory_and_gets_every_message_in_order(team, declare, mode):
    """One half of the messages is in segment files when they are assigned, and the other in memory."""
    queue = declare()
    queue.publish(BACKLOG)
    flush_log(team.broker)

    with team.client(mode.removesuffix("-auto")) as client:
        subscribe(client, queue, mode)
        queue.publish(BACKLOG)
        # A STOMP client could read the whole backlog while it waits for a receipt. Its later ACK covers these too.
        numbers = receive(client, 20, accept=mode in ("amqp091", "amqp10"))
        flush_log(team.broker)

        numbers += receive(client, queue.published - 20, accept="auto" not in mode)
        assert numbers == queue.everything()
        eventually(queue.is_empty)


@pytest.mark.parametrize("batch", [7, 300])
def test_a_transactional_consumer_of_mixed_sizes_publishes_and_acknowledges_in_batches(declare, batch):
    queue, results = declare(), declare()
    queue.publish(random.Random(1).choices([20, 20_000, 300_000, 3 * MIB], [70, 15, 10, 5], k=299))
    queue.publish([16 * MIB])

    with queue.consumer() as channel:
        channel.tx_select()
        for tag, number in take(channel, queue, queue.published):
            channel.basic_publish("", results.name, MARK + b"%06d" % number)
            results.published += 1
            if tag % batch == 0 or tag == queue.published:
                channel.basic_ack(tag, multiple=True)
                channel.tx_commit()

    assert results.drain() == queue.everything()
    eventually(queue.is_empty)


def test_a_canceled_consumer_gets_its_messages_before_the_reply_and_requeues_them_in_order(team, declare):
    queue = declare()
    queue.publish(BACKLOG)

    with team.client("amqp091") as client:
        subscribe(client, queue, "amqp091")
        eventually(lambda: queue.ready() == 0)
        client.call(60, 30, short("tag") + b"\0")
        assert [number_of(message) for _, message in client.deliveries] == queue.everything()

    assert queue.drain() == queue.everything()


@pytest.mark.parametrize("method", REQUEUE_ALL)
def test_a_requeue_of_everything_repeats_the_sent_messages_before_the_waiting_ones(team, declare, method):
    queue = declare()
    queue.publish(SHORT_BACKLOG)

    with team.client("amqp091") as client:
        subscribe(client, queue, "amqp091")
        eventually(lambda: queue.ready() == 0)
        client.cast(*REQUEUE_ALL[method])
        if method == "recover":
            client.reply()

        numbers = receive(client, 1, accept=False)
        while numbers.count(0) < 2:
            numbers += receive(client, 1, accept=False)
        assert len(numbers) < queue.published

        assert [0, *receive(client, queue.published - 1, accept=False)] == queue.everything()
        client.cast(60, 80, bytes(8) + b"\1")
        eventually(queue.is_empty)


@pytest.mark.parametrize("mode", ["amqp091", "amqp091-auto", "amqp10-auto", "stomp-auto"])
def test_a_slow_consumer_gets_what_a_deleted_queue_had_assigned_to_it(team, declare, mode):
    """One half of the messages is in segment files when they are assigned, and the other in memory."""
    queue = declare()
    queue.publish(SHORT_BACKLOG)
    flush_log(team.broker)
    queue.publish(SHORT_BACKLOG)

    numbers = []
    # Over AMQP 1.0 and STOMP, an error reports the deletion.
    with suppress(RefusedError), team.client(mode.removesuffix("-auto")) as client, ThreadPoolExecutor() as pool:
        subscribe(client, queue, mode)
        numbers += receive(client, 1, accept=False)
        eventually(lambda: queue.ready() == 0)

        deletion = pool.submit(queue.delete)
        while mode == "stomp-auto" and wait([deletion], timeout=0.5).not_done:  # its process can block on the socket
            numbers += receive(client, 1, accept=False)
        deletion.result()
        numbers += receive(client, queue.published - len(numbers), accept=False)

        while mode == "amqp10-auto":  # that error would interrupt the session's end, whose writer would then crash
            client.performative()

    assert numbers == queue.everything()


def test_a_stomp_consumer_that_reads_nothing_during_a_deletion_loses_nothing(team, declare):
    """From RabbitMQ 4.4 on, its process is blocked on the socket, so the deletion is refused."""
    queue = declare()
    queue.publish(SHORT_BACKLOG)
    flush_log(team.broker)

    numbers = []
    with suppress(RefusedError), team.client("stomp") as client:
        subscribe(client, queue, "stomp-auto")
        eventually(lambda: queue.ready() == 0)
        with suppress(pika.exceptions.ChannelClosedByBroker):
            queue.delete()
        numbers += receive(client, queue.published, accept=False)

    assert numbers == queue.everything()


def test_a_blocked_stomp_client_stops_no_deletion_of_a_queue_that_it_has_only_published_to(team, declare):
    jobs, results = declare(), declare()
    jobs.publish(SHORT_BACKLOG)

    with team.client("stomp") as client, results.consumer() as channel:
        client.produce("", results.name, b"done", {})
        channel.basic_consume(results.name, lambda *_: None)
        subscribe(client, jobs, "stomp-auto")
        eventually(lambda: jobs.ready() == results.ready() == 0)
        held_mib(team.broker)  # by then, the socket is full

        results.delete()
        assert receive(client, jobs.published, accept=False) == jobs.everything()


def test_a_stomp_consumer_that_unsubscribes_while_it_is_behind_gets_or_leaves_every_message(team, declare):
    queue = declare()
    queue.publish([MIB] * 40)
    flush_log(team.broker)

    with team.client("stomp") as client:
        subscribe(client, queue, "stomp-auto")
        eventually(lambda: queue.ready() == 0)
        held_mib(team.broker)  # by then, the socket is full
        client.write(b"UNSUBSCRIBE\nid:1\nreceipt:1\n\n\0")
        held_mib(team.broker)
        while client.next_frame().startswith(b"MESSAGE"):
            pass
        numbers = [number_of(message) for message in client.deliveries]

    with queue.consumer() as channel:
        numbers += [number for _, number in take(channel, queue, queue.published - len(numbers), auto_ack=True)]
    assert numbers == queue.everything()


def test_a_slow_consumer_that_deletes_its_own_queue_gets_its_messages(team, declare):
    queue = declare()
    queue.publish(SHORT_BACKLOG)

    with team.client("amqp091") as client:
        subscribe(client, queue, "amqp091-auto")
        eventually(lambda: queue.ready() == 0)
        client.call(50, 40, b"\0\0" + short(queue.name) + b"\0")
        assert receive(client, queue.published, accept=False) == queue.everything()


def test_a_deletion_is_refused_while_the_unsent_messages_do_not_fit_into_memory(team, declare):
    queue, abandoned = declare(), declare()
    queue.publish(BACKLOG)
    abandoned.publish(BACKLOG)
    flush_log(team.broker)

    with team.client("amqp091") as client, little_memory(team.broker):
        with team.client("amqp091") as other:
            subscribe(other, abandoned, "amqp091")
            subscribe(client, queue, "amqp091-auto")
            eventually(lambda: queue.ready() == abandoned.ready() == 0)

            with pytest.raises(pika.exceptions.ChannelClosedByBroker, match=r"406.*slow consumer"):
                queue.delete()
            with pytest.raises(RefusedError, match="slow consumer"):
                team.operator.request("DELETE", f"queues/{team.name}/{abandoned.name}")
        abandoned.delete()

        assert receive(client, queue.published, accept=False) == queue.everything()
        queue.delete()


def test_a_memory_alarm_stops_no_deletion_of_small_messages_and_no_forced_one(team, declare):
    small, large = declare(), declare()
    small.publish([16_000] * 1500)
    large.publish(SHORT_BACKLOG)
    force = f"""
        Name = rabbit_misc:r(<<"{team.name}">>, queue, <<"{large.name}">>),
        rabbit_amqqueue:delete_with(Name, false, false, <<"rmq-internal">>).
    """

    with team.client("amqp091") as client, team.client("amqp091") as other, little_memory(team.broker):
        subscribe(client, small, "amqp091")
        subscribe(other, large, "amqp091")
        eventually(lambda: small.ready() == large.ready() == 0)
        team.broker.evaluate(LEAVE_NO_MEMORY)

        small.delete()
        assert receive(client, small.published, accept=False) == small.everything()
        assert team.broker.evaluate(force).startswith("{ok,")


def test_the_deletion_of_an_idle_queue_does_not_wait_for_a_busy_consumer(team, declare):
    queues = [declare() for _ in range(5)]
    channels = "[sys:ACTION(Pid) || Pid <- rabbit_channel:list_local(), safeguard_checkouts:outlet(Pid) =/= none]."

    with queues[0].consumer() as channel:
        for queue in queues:
            channel.basic_consume(queue.name, lambda *_: None)

        team.broker.evaluate(channels.replace("ACTION", "suspend"))
        start = time.monotonic()
        for queue in queues:
            queue.delete()
        seconds = time.monotonic() - start
        team.broker.evaluate(channels.replace("ACTION", "resume"))

    assert seconds < len(queues)


def test_a_cancellation_is_answered_if_the_queue_is_deleted_meanwhile(team, declare):
    queue = declare()
    queue.publish(BACKLOG)

    with team.client("amqp091") as client:
        subscribe(client, queue, "amqp091")
        eventually(lambda: queue.ready() == 0)
        client.cast(60, 30, short("tag") + b"\0")
        team.delete("queues", queue.name)
        assert client.reply()[0] == (60, 31)
        assert receive(client, queue.published, accept=False) == queue.everything()


def test_a_cancellation_without_a_reply_keeps_the_order_for_the_next_single_active_consumer(team, declare):
    queue = declare({"x-single-active-consumer": True})
    queue.publish(BACKLOG)

    with team.client("amqp091") as first, team.client("amqp091") as second:
        first.call(60, 10, struct.pack(">IHB", 0, 30, 0))
        subscribe(first, queue, "amqp091")
        eventually(lambda: queue.ready() == 20)
        subscribe(second, queue, "amqp091")
        first.cast(60, 30, short("tag") + b"\1")

        assert receive(second, 20) == queue.everything()[30:]
        assert receive(first, 30) == queue.everything()[:30]
        eventually(queue.is_empty)


@pytest.mark.parametrize("tags", ["aaa", "abc"])
def test_a_channel_that_cancels_without_a_reply_and_consumes_again_gets_each_message_once_in_order(team, declare, tags):
    queue = declare()
    queue.publish(BACKLOG)

    with team.client("amqp091") as client:
        for prefetch, tag in zip([20, 25, 0], tags, strict=True):
            client.call(60, 10, struct.pack(">IHB", 0, prefetch, 0))
            client.call(60, 20, b"\0\0" + short(queue.name) + short(tag) + b"\0" + table({}))
            if prefetch:
                time.sleep(0.5)  # until the channel has its deliveries, or RabbitMQ itself would return them
                client.cast(60, 30, short(tag) + b"\1")

        assert receive(client, queue.published) == queue.everything()
        eventually(queue.is_empty)


def test_the_next_single_active_consumer_gets_the_unsent_messages_of_a_stomp_subscription_first(team, declare):
    queue = declare({"x-single-active-consumer": True, "x-delivery-limit": 0})
    queue.publish([*BACKLOG, *[20] * 10])

    numbers = []
    # Before RabbitMQ 4.4, an error reports each message that was on its way to the ended subscription.
    with suppress(RefusedError), team.client("stomp") as first, team.client("amqp091") as second:
        subscription = {"destination": f"/amq/queue/{queue.name}", "id": "1", "ack": "auto", "prefetch-count": "40"}
        first.request("SUBSCRIBE", subscription)
        subscribe(second, queue, "amqp091")
        first.request("UNSUBSCRIBE", {"id": "1"})

        numbers += receive(second, 1)
        numbers += receive(second, queue.published - numbers[0] - 1)

    assert numbers[0] < 40
    assert numbers == queue.everything()[numbers[0] :]


def test_a_consumer_that_times_out_is_canceled_and_its_successor_gets_every_message(team, declare):
    queue = declare()
    queue.publish(BACKLOG)

    with team.client("amqp091") as client:
        arguments = table({"x-consumer-timeout": b"I" + struct.pack(">i", 1000)})
        client.call(60, 20, b"\0\0" + short(queue.name) + short("tag") + b"\0" + arguments)
        eventually(lambda: team.broker.evaluate("length(safeguard_timeout_reports:recent()).") != "0")
        while client.method()[0] != (60, 30):
            pass
        assert len(client.deliveries) < queue.published
        client.deliveries.clear()

        subscribe(client, queue, "amqp091")
        assert receive(client, queue.published) == queue.everything()
        eventually(queue.is_empty)


def test_a_consumer_with_automatic_acknowledgments_does_not_time_out(team, declare):
    queue = declare({"x-consumer-timeout": 1000})
    queue.publish(BACKLOG)

    with team.client("amqp091") as client:
        subscribe(client, queue, "amqp091-auto")
        time.sleep(2.5)
        assert not queue.is_empty()
        assert receive(client, queue.published, accept=False) == queue.everything()


def test_a_session_whose_unsent_messages_time_out_ends_instead_of_stalling(team, declare):
    queue = declare({"x-consumer-timeout": 2000})
    flush_log(team.broker)  # so that the messages are still in memory, and lose their bodies while they wait
    queue.publish(BACKLOG)

    with pytest.raises(BrokenError, match="less link credit"), team.client("amqp10") as client:  # noqa: PT012
        subscribe(client, queue, "amqp10")
        receive(client, 1, accept=False)
        eventually(lambda: queue.ready() == queue.published, seconds=20)
        receive(client, queue.published, accept=False)

    assert sorted(queue.drain()) == queue.everything()


def test_a_drained_link_gets_its_messages_before_the_end_of_its_credit(team, declare):
    queue = declare()
    queue.publish(BACKLOG)

    with team.client("amqp10") as client:
        handle = client.attach([f"/queues/{queue.name}"], [], receiver=True)
        client.cast(FLOW, [None, WINDOW, uint(0), WINDOW, handle, uint(0), uint(1000), None, TRUE, FALSE])
        client.until(FLOW)
        assert [number_of(message) for _, message in client.deliveries] == queue.everything()


def test_waiting_messages_are_delivered_after_their_segment_files_have_gone(team, declare):
    """As after a compaction, the channel's plans to read them name files that do not exist."""
    queue = declare()
    queue.publish(BACKLOG)
    flush_log(team.broker)
    spoil_plans = f"""
        Spoil = fun Walk({{read_plan, _, Read, Files}}) -> {{read_plan, "gone", Read, Files}};
                    Walk(Term) when is_tuple(Term) -> list_to_tuple(Walk(tuple_to_list(Term)));
                    Walk([First | Rest]) -> [Walk(First) | Walk(Rest)];
                    Walk(Term) when is_map(Term) -> maps:map(fun(_, Value) -> Walk(Value) end, Term);
                    Walk(Term) -> Term
                end,
        [Pid] = [proplists:get_value(channel_pid, One) || One <- rabbit_amqqueue:consumers_all(<<"{team.name}">>)],
        sys:get_state(Pid) =/= sys:replace_state(Pid, Spoil).
    """

    with team.client("amqp091") as client:
        subscribe(client, queue, "amqp091")
        eventually(lambda: queue.ready() == 0)
        assert team.broker.evaluate(spoil_plans) == "true"
        assert receive(client, queue.published) == queue.everything()


def test_a_channel_serves_other_queues_while_the_replica_of_its_waiting_messages_does_not_answer(team, declare):
    queue, other = declare(), declare()
    replica = f"""
        {{ok, Q}} = rabbit_amqqueue:lookup(rabbit_misc:r(<<"{team.name}">>, queue, <<"{queue.name}">>)),
        sys:ACTION(amqqueue:get_pid(Q)).
    """

    with team.client("amqp091") as client:
        subscribe(client, queue, "amqp091")
        queue.publish([100_000] * 300)
        team.broker.evaluate(replica.replace("ACTION", "suspend"))
        try:
            numbers = receive(client, 80)  # most of a window
            started = time.monotonic()
            client.produce("", other.name, b"result", {})
            assert time.monotonic() - started < 4
        finally:
            team.broker.evaluate(replica.replace("ACTION", "resume"))

        assert numbers + receive(client, queue.published - 80) == queue.everything()


@pytest.mark.drill
@pytest.mark.parametrize("protocol", ["amqp091", "local"])
def test_a_shovel_holds_only_a_part_of_a_backlog_while_its_destination_is_full(team, declare, protocol):
    source = declare()
    destination = declare({"x-max-length": 2, "x-overflow": "reject-publish"})
    destination.publish([20] * 3)  # or it would take a whole burst before it refuses
    source.publish([15 * MIB] * 50)
    team.broker.evaluate(ENABLE)
    flush_log(team.broker)

    ends = {"src": source, "dest": destination}
    value = {f"{end}-queue": queue.name for end, queue in ends.items()}
    value |= {f"{end}-protocol": protocol for end in ends} | {f"{end}-uri": f"amqp:///{team.name}" for end in ends}
    team.broker.api("PUT", f"parameters/shovel/{team.name}/{source.name}", {"value": value})
    eventually(lambda: source.ready() == 0)
    time.sleep(5)
    flush_log(team.broker, below_mib=450)

    destination.published += source.published
    assert sorted(destination.drain()[3:]) == source.everything()
    eventually(source.is_empty)
    team.broker.api("DELETE", f"parameters/shovel/{team.name}/{source.name}")


@pytest.mark.drill
def test_a_consumer_gets_its_waiting_messages_after_its_replica_is_removed_or_another_node_deletes_the_queue(tmp_path):
    with plain_brokers(broker_image(), tmp_path, 3, cluster=CLUSTERS[1]) as brokers:
        for name, steps in {"removed": ["remove"], "deleted": ["delete"], "both": ["remove", "delete"]}.items():
            queue = Queue(brokers, "/", name, {"x-queue-leader-locator": "client-local"})
            queue.publish(BACKLOG)

            with queue.consumer(2) as channel:
                deliveries = take(channel, queue, queue.published, auto_ack=True)
                numbers = [next(deliveries)[1]]
                eventually(lambda queue=queue: queue.ready() == 0)
                if "remove" in steps:
                    removal = f'rabbit_quorum_queue:delete_member(<<"/">>, <<"{name}">>, node()).'
                    assert brokers.evaluate(removal, 2) == "ok"
                if "delete" in steps:
                    queue.delete()

                assert numbers + [number for _, number in deliveries] == queue.everything()


@pytest.mark.drill
def test_a_slow_consumer_of_170_large_messages_takes_little_memory_and_survives_the_loss_of_the_leader(tmp_path):
    with plain_brokers(broker_image(), tmp_path, 3, cluster=CLUSTERS[1]) as brokers:
        queue = Queue(brokers, "/", "large", {"x-queue-leader-locator": "client-local"})
        queue.publish([15 * MIB] * 160)
        brokers.evaluate(FLUSH_LOG, 2)
        brokers.evaluate(START_SAMPLING, 2)

        with queue.consumer(2) as channel:
            deliveries = take(channel, queue, 170)
            numbers = [next(deliveries)[1]]
            time.sleep(5)
            assert int(brokers.evaluate(PEAK_MIB, 2)) < 256

            queue.publish([15 * MIB] * 10)
            brokers.kill(1)
            numbers += [number for _, number in deliveries]
            channel.basic_ack(0, multiple=True)

        assert numbers == queue.everything()
