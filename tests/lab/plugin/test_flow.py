"""Publishers of large messages take turns and never stall, and a few of small ones get a wider window."""

import os
import random
import socket
import ssl
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from unittest import mock

import pytest
import trustme
from pika.exceptions import NackError

from rabbitmq_ec2.lab.system import run
from rabbitmq_ec2.loadtest.fast_amqp import Address, Publisher
from tests.lab.migration.test_own_shovels import ENABLE
from tests.lab.plugin.values.amqp import Amqp091
from tests.lab.plugin.values.encoding import short
from tests.lab.plugin.values.team import Team, broker_with_all_protocols
from tests.lab.queues.test_queue_semantics import declare, depth, eventually
from tests.lab.support.brokers import AMQP, broker_image, plain_brokers, skip_before
from tests.lab.support.bulk_publishers import sender
from tests.lab.teams.test_team_limits import MIB, deploy

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("flow")]

BODY = b"x" * MIB
OF_PUBLISHER, OF_TEAM = 4, 8
"""MiB in transit."""
SLACK = 8
"""The messages that a connection has read by the time it stops."""
USUAL, WIDE, PLACES = 33, 513, 8

COUNTED = "lists:sum([map_size(element(3, P)) || P <- maps:values(element(2, sys:get_state('flow-turns')))])."
WAITING = "length(lists:append(maps:values(element(4, sys:get_state('flow-turns')))))."
CANCEL_TIMERS = """[erlang:cancel_timer(element(3, Count))
    || _ := P <- element(2, sys:get_state('flow-turns')), _ := Count <- element(3, P)]."""
TAKEN_PLACES = """length([Pid || [Pid] <- ets:match(plugin_parts, {{safeguard_flow_window, '_'}, '$1'}),
                                 is_process_alive(Pid)])."""
BLOCKED_CHANNELS = """length([Pid || Pid <- rabbit_channel:list_local(),
    {_, [_ | _]} <- [process_info(Pid, {dictionary, credit_blocked})]])."""
LOCKED_BUFFERS = """length([Port || Port <- erlang:ports(), erlang:port_info(Port, name) =:= {name, "tcp_inet"},
    {ok, [{raw, _, _, <<2:32/native>>}]} <- [inet:getopts(Port, [{raw, 1, 72, 4}])]])."""
"""The sockets whose SO_BUF_LOCK is SOCK_RCVBUF_LOCK."""


@pytest.fixture(scope="module")
def team(tmp_path_factory):
    with broker_with_all_protocols(tmp_path_factory.mktemp("broker"), cluster=119) as broker:
        yield Team(broker, "shop")


@pytest.fixture
def channel(team):
    """After each test, nothing may count any longer. The broker would forget a count by itself after 30 s."""
    team.broker.evaluate("ets:match_delete(plugin_parts, {{safeguard_flow_pace, '_'}, '_'}).")

    with team.broker.channel(vhost=team.name) as channel:
        yield channel
        eventually(lambda: number(team.broker, COUNTED) == 0, 20)


@pytest.fixture
def queue(team, channel):
    name = team.new_name()
    declare(channel, name)
    channel.queue_bind(name, "amq.topic", name)
    yield name
    channel.queue_delete(name)


def number(brokers, erlang, node=1):
    return int(brokers.evaluate(erlang, node))


@contextmanager
def silent(brokers, vhost, queue):
    """Suspends the queue's replica on the first broker. Yields a function for the number of messages sent to it."""
    replica = f"whereis('{vhost}_{queue}')"
    sent = f"length([M || {{'$gen_cast', {{command, low, _}}}} = M <- element(2, process_info({replica}, messages))])."

    brokers.evaluate(f"sys:suspend({replica}).")
    try:
        yield lambda: number(brokers, sent)
    finally:
        brokers.evaluate(f"catch sys:resume({replica}).")


def settled(count):
    """The count, once it is above 0 and has stopped rising."""
    counts = [0]

    def has_stopped():
        time.sleep(0.2)
        counts.append(count())
        return counts[-1] == counts[-2] > 0

    eventually(has_stopped)
    return counts[-1]


@contextmanager
def in_background(clients):
    """Yields a function that has a sender send a body so many times. The end of the context stops them all."""
    with ThreadPoolExecutor(len(clients)) as threads:
        try:
            yield lambda send, count, body=BODY: threads.submit(lambda: [send(body) for _ in range(count)])
        finally:
            for client in clients:
                with suppress(OSError):
                    client.socket.shutdown(socket.SHUT_RDWR)


@contextmanager
def publishers(team, channel, queue, protocol="amqp091", count=1):
    """Yields a function that starts them all. Each has sent one message, which registers it with the queue."""
    with ExitStack() as stack:
        clients = [stack.enter_context(team.client(protocol)) for _ in range(count)]
        for client in clients:
            client.close = lambda: None  # in_background ends the connection

        senders = [sender(protocol, client, queue) for client in clients]
        for send in senders:
            send(b"first")
        eventually(lambda: depth(channel, queue) == count)
        channel.queue_purge(queue)

        start = stack.enter_context(in_background(clients))
        yield lambda each, body=BODY: [start(send, each, body) for send in senders]


@pytest.mark.parametrize("protocol", ["amqp091", "amqp10", "mqtt", "stomp"])
def test_a_publisher_waits_for_a_queue_that_does_not_answer_and_loses_nothing(team, channel, queue, protocol):
    with publishers(team, channel, queue, protocol) as start:
        with silent(team.broker, team.name, queue) as sent:
            start(40)
            assert settled(sent) <= OF_PUBLISHER + SLACK

        eventually(lambda: depth(channel, queue) == 40)


@pytest.mark.parametrize("following", [b"small", BODY], ids=len)
@pytest.mark.parametrize("protocol", ["amqp091", "amqp10"])
def test_a_receive_buffer_is_locked_only_while_its_connection_has_to_wait(team, channel, queue, protocol, following):
    with publishers(team, channel, queue, protocol) as start:
        with silent(team.broker, team.name, queue):
            start(OF_PUBLISHER + 1)
            eventually(lambda: number(team.broker, LOCKED_BUFFERS) == 1)
        eventually(lambda: depth(channel, queue) == OF_PUBLISHER + 1)

        start(1, following)
        eventually(lambda: depth(channel, queue) == OF_PUBLISHER + 2)
        assert number(team.broker, LOCKED_BUFFERS) == 0


def test_a_receive_buffer_is_locked_below_tls_too(team, channel, queue):
    authority = trustme.CA()
    authority.issue_cert("localhost").private_key_and_cert_chain_pem.write_to_path(team.broker.root / "srv/flow.pem")
    listen = 'rabbit_networking:start_ssl_listener({"127.0.0.1", 0}, [{certfile, "/srv/flow.pem"}], 1)'
    ports = "[Port || _ := #{port := Port, transport := ranch_ssl} <- ranch:info()]"
    port = number(team.broker, f"{{ok, _}} = application:ensure_all_started(ssl), ok = {listen}, hd({ports}).")

    context = ssl.create_default_context(cadata=authority.cert_pem.bytes().decode())
    secured = context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="localhost")

    with mock.patch("socket.create_connection", return_value=secured), Amqp091(port, team.name) as client:
        client.produce("", queue, b"first", {})
        with in_background([client]) as start:
            with silent(team.broker, team.name, queue):
                start(sender("amqp091", client, queue), 10)
                eventually(lambda: number(team.broker, LOCKED_BUFFERS) == 1)
            eventually(lambda: depth(channel, queue) == 11)


@contextmanager
def slow_loopback():
    """Every packet waits 20 ms, behind others that go round and round. Not every kernel has netem."""
    run(["tc", "qdisc", "add", "dev", "lo", "root", "tbf", "rate", "32mbit", "burst", "10k", "limit", "64m"])

    with socket.socket(type=socket.SOCK_DGRAM) as filler, ThreadPoolExecutor() as pool:
        filler.bind(("127.0.0.1", 0))
        filler.connect(filler.getsockname())
        for _ in range(10):
            filler.send(bytes(8000))

        def circulate():
            while packet := filler.recv(8000):
                filler.send(packet)

        pool.submit(circulate)
        try:
            yield
        finally:
            filler.send(b"")


@pytest.mark.drill
def test_a_distant_publishers_receive_buffer_is_not_locked(tmp_path):
    def in_own_network():
        os.unshare(os.CLONE_NEWNET)
        run(["ip", "link", "set", "lo", "mtu", "9001", "up"])

        with plain_brokers(broker_image(), tmp_path, 1) as broker:
            team = Team(broker, "far")
            with slow_loopback(), broker.channel(vhost=team.name) as channel:
                declare(channel, "q")
                with publishers(team, channel, "q") as start, silent(broker, team.name, "q"):
                    start(OF_PUBLISHER + 1)
                    eventually(lambda: number(broker, WAITING) == 1)
                    assert number(broker, LOCKED_BUFFERS) == 0

    with ThreadPoolExecutor(1) as thread:
        thread.submit(in_own_network).result()


def test_messages_below_a_turns_size_count_together(team, channel, queue):
    with publishers(team, channel, queue) as start:
        with silent(team.broker, team.name, queue) as sent:
            start(400, bytes(MIB // 16))
            assert settled(sent) <= 16 * (OF_PUBLISHER + 2)

        eventually(lambda: depth(channel, queue) == 400)


@pytest.mark.parametrize("mode", ["on-confirm", "on-publish"])
def test_a_shovel_waits_for_its_destination(team, channel, queue, mode):
    source, uri = team.new_name(), f"amqp:///{team.name}"
    shovel = {"src-uri": uri, "src-queue": source, "dest-uri": uri, "dest-queue": queue, "ack-mode": mode}
    declare(channel, source)
    team.broker.evaluate(ENABLE)
    team.broker.api("PUT", f"parameters/shovel/{team.name}/{source}", {"value": shovel})
    channel.basic_publish("", source, b"first")
    eventually(lambda: depth(channel, queue) == 1)

    with silent(team.broker, team.name, queue) as sent:
        for _ in range(30):
            channel.basic_publish("", source, BODY)
        assert settled(sent) <= OF_PUBLISHER + SLACK

    eventually(lambda: depth(channel, queue) == 31)
    team.broker.api("DELETE", f"parameters/shovel/{team.name}/{source}")


def test_a_teams_publishers_share_its_room_and_stop_none_of_its_other_queues(team, channel, queue):
    other = team.new_name()
    declare(channel, other)

    with publishers(team, channel, queue, count=8) as start:
        with silent(team.broker, team.name, queue) as sent:
            start(6)
            assert settled(sent) <= 2 * OF_TEAM  # of 48. Overdue messages make room for a few more.

            for _ in range(20):
                channel.basic_publish("", other, BODY)
            assert sent() < 48

        eventually(lambda: depth(channel, queue) == 48)
    assert depth(channel, other) == 20


@pytest.mark.parametrize("protocol", ["amqp091", "amqp10", "mqtt", "stomp"])
def test_ordinary_messages_pass_the_teams_line(team, channel, queue, protocol):
    other = team.new_name()
    declare(channel, other)
    channel.queue_bind(other, "amq.topic", other)

    with publishers(team, channel, queue, count=40) as large, publishers(team, channel, other, protocol) as ordinary:
        with silent(team.broker, team.name, queue):
            large(1)
            eventually(lambda: number(team.broker, WAITING) > OF_TEAM)

            ordinary(32, bytes(MIB // 64))
            eventually(lambda: depth(channel, other) == 32)
            assert number(team.broker, WAITING) > 0

        eventually(lambda: depth(channel, queue) == 40)


def is_slow(team):
    return team.broker.evaluate(f'safeguard_flow_pace:is_slow(<<"{team.name}">>).') == "true"


def make_slow(team):
    """For longer than a test lasts."""
    until = "erlang:monotonic_time(millisecond) + 120000"
    team.broker.evaluate(f'ets:insert(plugin_parts, {{{{safeguard_flow_pace, <<"{team.name}">>}}, {until}}}).')


def test_a_late_answer_makes_its_team_slow_for_a_while_and_silence_does_not(team, channel, queue):
    other = Team(team.broker, "bystander")

    with publishers(team, channel, queue) as start:
        eventually(lambda: not is_slow(team))
        with silent(team.broker, team.name, queue) as sent:
            start(1, b"small")
            settled(sent)
            assert not is_slow(team)

        eventually(lambda: is_slow(team))
        assert not is_slow(other)

        def is_over():
            start(1, b"prompt")
            return not is_slow(team)

        eventually(is_over)


def test_a_burst_of_small_messages_makes_its_team_slow_before_any_answer(team, channel, queue):
    with publishers(team, channel, queue, count=8) as start:
        eventually(lambda: not is_slow(team))
        with silent(team.broker, team.name, queue):
            start(400, bytes(4000))
            eventually(lambda: number(team.broker, COUNTED) > 0)

        eventually(lambda: depth(channel, queue) == 8 * 400)


@pytest.mark.parametrize("mebibytes", [1, 4])
def test_a_slow_team_has_room_for_two_large_messages(team, channel, queue, mebibytes):
    make_slow(team)

    with publishers(team, channel, queue, count=8) as start:
        with silent(team.broker, team.name, queue) as sent:
            start(1, BODY * mebibytes)
            eventually(sent)
            team.broker.evaluate(CANCEL_TIMERS)

            eventually(lambda: (sent(), number(team.broker, WAITING)) == (2, 6))

        eventually(lambda: depth(channel, queue) == 8)


@pytest.mark.parametrize("protocol", ["amqp091", "amqp10", "mqtt", "stomp"])
def test_a_slow_teams_small_messages_take_turns_and_stop_none_of_its_other_queues(team, channel, queue, protocol):
    if protocol == "stomp":
        skip_before(4, 4, because="STOMP's small messages take no turns before")

    other, body = team.new_name(), bytes(4000)
    declare(channel, other)
    make_slow(team)

    with publishers(team, channel, queue, protocol, count=40) as start:
        with silent(team.broker, team.name, queue):
            start(100, body)
            eventually(lambda: number(team.broker, WAITING) > 0)

            for _ in range(100):
                channel.basic_publish("", other, body)
            assert depth(channel, other) == 100

        eventually(lambda: depth(channel, queue) == 40 * 100)


@pytest.mark.parametrize(
    ("protocol", "size"), [("amqp091", 3000), ("amqp091", 65536), ("amqp10", 16000), ("mqtt", 3000)]
)
def test_ordinary_messages_do_not_wait_while_their_own_queue_answers(team, channel, queue, protocol, size):
    """The silent queue's messages take the room and all places that pass the line, and never become overdue."""
    count = 100_000 // size + 1
    other = team.new_name()
    declare(channel, other)
    channel.queue_bind(other, "amq.topic", other)
    make_slow(team)

    with publishers(team, channel, queue, count=40) as larger, publishers(team, channel, other, protocol) as small:
        with silent(team.broker, team.name, queue):
            larger(30, bytes(16_000))
            assert settled(lambda: number(team.broker, WAITING)) > 20
            team.broker.evaluate(CANCEL_TIMERS)

            small(count, bytes(size))
            eventually(lambda: depth(channel, other) == count)

        eventually(lambda: depth(channel, queue) == 40 * 30)


def test_publishers_that_leave_the_line_do_not_take_its_room(team, channel, queue):
    """Busy ones always have something in transit, so a larger message would wait for as long as they go on."""
    other = team.new_name()
    declare(channel, other)
    make_slow(team)

    with publishers(team, channel, queue, count=40) as light, publishers(team, channel, other, count=2) as large:
        with silent(team.broker, team.name, queue) as sent:
            with silent(team.broker, team.name, other) as filled:
                large(1)
                eventually(lambda: filled() == 2)
                light(1, bytes(90_000))
                eventually(lambda: sent() == 40)
                team.broker.evaluate(CANCEL_TIMERS)

            large(1)
            eventually(lambda: depth(channel, other) == 4, 10)

        eventually(lambda: depth(channel, queue) == 40)


def test_small_messages_count_only_while_their_team_is_slow(team, channel, queue):
    with publishers(team, channel, queue) as start:
        eventually(lambda: not is_slow(team))
        with silent(team.broker, team.name, queue) as sent:
            start(USUAL - 1, bytes(4000))
            assert (settled(sent), number(team.broker, COUNTED)) == (USUAL - 1, 0)

            make_slow(team)
            start(100, b"")
            eventually(lambda: number(team.broker, COUNTED) > 0)


def test_a_connection_that_interleaves_its_channels_does_not_wait_for_itself(team):
    """It would otherwise wait 250 ms for every three headers, which is 10 s in all."""
    numbers = range(2, 122)

    with Amqp091(team.broker.port(AMQP), team.name) as client:
        for one in numbers:
            client.call(20, 10, b"\0", channel=one)

        for one in numbers:
            client.cast(60, 40, b"\0\0" + short("") + short("nowhere") + b"\0", channel=one)
            client.frame(2, one, struct.pack(">HHQH", 60, 0, 3 * MIB, 0))
        client.cast(60, 10, struct.pack(">IHB", 0, 1, 0))

        assert client.answer(5) == struct.pack(">HH", 60, 11)


def test_mixed_sizes_up_to_the_largest_reach_queues_of_all_types(team, channel):
    queues = {team.new_name(): kind for kind in ("quorum", "quorum", "classic", "stream")}
    for name, kind in queues.items():
        declare(channel, name, {"x-queue-type": kind})
    sizes = [16 * MIB] * 5 + random.Random(1).choices([0, 10, 20_000, 300_000, 3 * MIB], [5, 75, 14, 5, 1], k=795)

    with team.client("amqp091") as client:
        senders = [sender("amqp091", client, name) for name in queues]
        client.socket.settimeout(25)
        for index, size in enumerate(sizes):
            senders[index % len(senders)](bytes(size))

        eventually(lambda: [depth(channel, name) for name in queues] == [200] * 4)


def test_a_transaction_may_be_larger_than_a_teams_room(channel, queue):
    transacted = channel.connection.channel()
    transacted.tx_select()
    for end in (transacted.tx_rollback, transacted.tx_commit):
        for _ in range(3 * OF_TEAM):
            transacted.basic_publish("", queue, BODY)
        end()

    assert depth(channel, queue) == 3 * OF_TEAM


def test_a_consumer_publishes_on_its_channel_and_acknowledges_in_batches(team, channel, queue):
    source = team.new_name()
    declare(channel, source)
    for _ in range(40):
        channel.basic_publish("", source, BODY)

    worker = channel.connection.channel()
    worker.basic_qos(prefetch_count=20)
    for method, _, body in worker.consume(source, inactivity_timeout=25):
        worker.basic_publish("", queue, body)
        if method.delivery_tag % 20 == 0:
            worker.basic_ack(method.delivery_tag, multiple=True)
        if method.delivery_tag == 40:
            break
    worker.close()

    eventually(lambda: (depth(channel, source), depth(channel, queue)) == (0, 40))


def test_refused_and_unroutable_messages_take_no_room(team, channel):
    full, refused = team.new_name(), 0
    declare(channel, full, {"x-max-length": 1, "x-overflow": "reject-publish"})

    for _ in range(20):
        channel.basic_publish("amq.direct", "nowhere", BODY)
        try:
            channel.basic_publish("", full, BODY)
        except NackError:
            refused += 1

    assert (refused, depth(channel, full)) == (18, 2)


@pytest.mark.expects_crash(process="safeguard_flow_turns", reason="killed")
def test_nobody_waits_for_a_crashed_process(team, channel, queue):
    with publishers(team, channel, queue) as start:
        with silent(team.broker, team.name, queue) as sent:
            start(30)
            eventually(lambda: number(team.broker, WAITING) == 1)
            before = sent()

            team.broker.evaluate("exit(whereis('flow-turns'), kill).")
            eventually(lambda: sent() > before, 20)

        eventually(lambda: depth(channel, queue) == 30)


def test_publishers_of_large_messages_store_at_most_twice_the_budget(team):
    budgeted = Team(team.broker, "budgeted")
    deploy(team.broker, budgeted.name, max_bytes=256 * MIB)

    with team.broker.channel(vhost=budgeted.name) as channel:
        declare(channel, "flooded")
        with publishers(budgeted, channel, "flooded", count=5) as start:
            for one in start(150):
                one.result()

            eventually(lambda: depth(channel, "flooded") >= 256)
            assert settled(lambda: depth(channel, "flooded")) <= 512

        channel.queue_delete("flooded")

    eventually(lambda: team.broker.evaluate('vhost_budget:is_over(<<"budgeted">>).') == "false")


def confirming(brokers, vhost, queue):
    """A publisher of 100 bytes, which has had its first confirm."""
    publisher = Publisher(Address("127.0.0.1", brokers.port(AMQP), "guest", "guest", vhost), "", [queue], 100)
    publish(publisher, 1)
    await_confirms(publisher)
    return publisher


def publish(publisher, count):
    publisher.publish((index, None, b"") for index in range(count))


def await_confirms(publisher):
    while publisher.open:
        assert publisher.answers()[1] == []


def test_only_a_few_channels_with_confirms_get_the_wide_window(team, channel, queue):
    many = [confirming(team.broker, team.name, queue) for _ in range(PLACES + 4)]

    with silent(team.broker, team.name, queue) as sent:
        for publisher in many:
            publish(publisher, 100)
        eventually(lambda: sent() == 100 * len(many))
        assert number(team.broker, BLOCKED_CHANNELS) == 4

        for publisher in many:
            publish(publisher, WIDE - 100)
        eventually(lambda: number(team.broker, BLOCKED_CHANNELS) == len(many))

    for publisher in many:
        await_confirms(publisher)
    assert depth(channel, queue) == len(many) * (WIDE + 1)
    assert number(team.broker, TAKEN_PLACES) == 0

    for publisher in many:
        publisher.close()


@pytest.mark.parametrize(
    ("arguments", "cap", "confirms"), [({"x-max-length": 1000}, None, True), ({}, 1000, True), ({}, None, False)]
)
def test_the_usual_window_stays_without_confirms_or_with_a_limit(team, channel, arguments, cap, confirms):
    name, publisher = team.new_name(), channel.connection.channel()
    if cap:
        policy = {"pattern": f"^{name}$", "priority": 1, "apply-to": "queues", "definition": {"max-length": cap}}
        team.broker.api("PUT", f"operator-policies/{team.name}/{name}", policy)
    declare(channel, name, arguments)
    if confirms:
        publisher._impl.confirm_delivery(lambda _: None)
    publisher.basic_publish("", name, b"first")
    eventually(lambda: depth(channel, name) == 1)

    with silent(team.broker, team.name, name) as sent:
        for _ in range(USUAL):
            publisher.basic_publish("", name, b"x")
        eventually(lambda: sent() == USUAL)
        assert number(team.broker, BLOCKED_CHANNELS) == 1


@pytest.mark.drill
def test_waiting_publishers_go_on_with_a_new_leader_and_store_each_message_once(tmp_path):
    with plain_brokers(broker_image(), tmp_path, 3, cluster=93) as brokers:
        Team(brokers, "shop")
        with brokers.channel(1, vhost="shop") as channel:
            declare(channel, "moved", {"x-queue-leader-locator": "client-local"})

        clients = [Amqp091(brokers.port(AMQP, node), "shop") for node in (2, 2, 3, 3)]
        for client in clients:
            client.produce("", "moved", b"first", {})

        with in_background(clients) as start, brokers.channel(2, vhost="shop") as channel:
            brokers.evaluate("sys:suspend('shop_moved').")
            for client, (count, body) in zip(clients, [(40, BODY), (3000, b"x")] * 2, strict=True):
                start(sender("amqp091", client, "moved"), count, body)
            eventually(lambda: number(brokers, WAITING, 2) == number(brokers, TAKEN_PLACES, 2) == 1)
            brokers.kill(1)

            eventually(lambda: depth(channel, "moved") == 4 + 2 * 3040, 90)
            eventually(lambda: number(brokers, COUNTED, 2) == number(brokers, TAKEN_PLACES, 2) == 0, 20)

        for client in clients:
            client.socket.close()
