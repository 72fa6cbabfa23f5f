"""What a delayed-message exchange does with every property that a message, an exchange or a queue can have.

docs/delayed-messages.md has the same as a table.
Each test here also tries what the plugin uses of RabbitMQ without a
promise that it stays (plugin/src/delayed_exchange): after a new release they must pass again.
"""

import time
import urllib.error
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import pika
import pytest
from pika.adapters.blocking_connection import BlockingChannel

from rabbitmq_ec2.cluster.configuration import Queues
from rabbitmq_ec2.cluster.limits import operator_policies, shields
from tests.lab.support.brokers import Brokers, broker_image, plain_brokers, quoted

pytestmark = [pytest.mark.lab, pytest.mark.xdist_group("delayed exchange")]

Headers = Mapping[str, Any]


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Brokers]:
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=1) as brokers:
        yield brokers


@pytest.fixture
def channel(broker: Brokers) -> Iterator[BlockingChannel]:
    with broker.channel() as channel:
        yield channel


@pytest.fixture
def name(request: pytest.FixtureRequest) -> str:
    """Of the test's exchange and queue."""
    return str(request.node.name)[5:60]


def declare(channel: BlockingChannel, name: str, kind: str = "direct", **arguments: Any) -> None:
    """A delayed exchange with a queue, both of this name, bound by the key `k`."""
    channel.exchange_declare(name, "x-delayed-message", durable=True, arguments={"x-delayed-type": kind, **arguments})
    channel.queue_declare(name, durable=True)
    channel.queue_bind(name, name, "k")


def publish(
    channel: BlockingChannel, exchange: str, body: str, delay: Any = None, key: str = "k", **properties: Any
) -> None:
    headers = {**properties.pop("headers", {}), **({} if delay is None else {"x-delay": delay})}
    mandatory = properties.pop("mandatory", False)
    channel.basic_publish(
        exchange, key, body.encode(), pika.BasicProperties(delivery_mode=2, headers=headers, **properties), mandatory
    )


def take(channel: BlockingChannel, queue: str, count: int, patience: float = 8) -> list[tuple[str, Headers]]:
    """Bodies and headers, in order; fewer if they do not come in time."""
    got: list[tuple[str, Headers]] = []
    for method, properties, body in channel.consume(queue, inactivity_timeout=patience):
        if method is None:
            break
        got.append((body.decode(), properties.headers or {}))
        channel.basic_ack(method.delivery_tag)
        if len(got) == count:
            break
    channel.cancel()
    return got


def bodies(channel: BlockingChannel, queue: str, count: int, patience: float = 8) -> list[str]:
    return [body for body, _ in take(channel, queue, count, patience)]


# -- Delays ------------------------------------------------------------------------------------------------------------


def test_messages_come_when_they_are_due_in_that_order(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    begun = time.time()
    for delay in (5000, 700, 1500, 4000):
        publish(channel, name, str(delay), delay)
    for method, _, body in channel.consume(name, inactivity_timeout=9):
        assert method, "a message is missing"
        late = time.time() - begun - int(body) / 1000
        assert 0 <= late < 1.5, f"{body!r} came {late:.3f} s late"
        channel.basic_ack(method.delivery_tag)
        if body == b"5000":
            break
    channel.cancel()


@pytest.mark.parametrize("value", [800, "800"])
def test_consumers_see_the_delay_with_a_minus(value: Any, channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    publish(channel, name, "x", value, headers={"mine": "yes"})
    assert take(channel, name, 1, 0.4) == []
    assert take(channel, name, 1) == [("x", {"x-delay": -800, "mine": "yes"})]


@pytest.mark.parametrize("value", [None, -5, "soon", [5000]])
def test_what_is_no_delay_goes_at_once_and_unchanged(value: Any, channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    publish(channel, name, "x", value)
    assert take(channel, name, 1, 2) == [("x", {} if value is None else {"x-delay": value})]


# -- Exchange and bindings ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize("arguments", [{}, {"x-delayed-type": "x-delayed-message"}, {"x-delayed-type": "none"}])
def test_the_type_behind_it_must_exist_and_be_another(
    arguments: dict[str, str], channel: BlockingChannel, name: str
) -> None:
    with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="PRECONDITION_FAILED"):
        channel.exchange_declare(name, "x-delayed-message", arguments=arguments)


@pytest.mark.parametrize(
    ("kind", "binding", "key", "arrives"),
    [
        ("direct", "a.b", "a.b", True),
        ("direct", "a.b", "a.c", False),
        ("fanout", "", "any", True),
        ("topic", "a.*.c", "a.b.c", True),
        ("topic", "a.*", "a.b.c", False),
        ("headers", "", "", True),
    ],
)
def test_it_routes_like_the_type_behind_it(
    kind: str, binding: str, key: str, arrives: bool, channel: BlockingChannel, name: str
) -> None:
    channel.exchange_declare(name, "x-delayed-message", arguments={"x-delayed-type": kind})
    channel.queue_declare(name)
    channel.queue_bind(name, name, binding, {"x-match": "all", "colour": "red"} if kind == "headers" else None)
    for delay in (0, 300):
        publish(channel, name, str(delay), delay, key, headers={"colour": "red"})
    assert bodies(channel, name, 2, 1.5) == (["0", "300"] if arrives else [])


def test_the_bindings_are_those_of_the_moment_when_it_is_due(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    publish(channel, name, "x", 1500)
    channel.queue_unbind(name, name, "k")
    channel.queue_declare(f"{name}-new")
    channel.queue_bind(f"{name}-new", name, "k")
    assert bodies(channel, f"{name}-new", 1) == ["x"]
    assert bodies(channel, name, 1, 0.2) == []


def test_an_alternate_exchange_gets_what_has_no_binding_when_it_is_due(channel: BlockingChannel, name: str) -> None:
    channel.exchange_declare(f"{name}-other", "fanout")
    channel.queue_declare(f"{name}-other")
    channel.queue_bind(f"{name}-other", f"{name}-other")
    declare(channel, name, **{"alternate-exchange": f"{name}-other"})
    publish(channel, name, "x", 1000, "elsewhere")
    assert bodies(channel, f"{name}-other", 1, 0.5) == []
    assert bodies(channel, f"{name}-other", 1) == ["x"]


def test_mandatory_says_something_of_messages_without_a_delay_only(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    with pytest.raises(pika.exceptions.UnroutableError):
        publish(channel, name, "x", key="elsewhere", mandatory=True)
    publish(channel, name, "x", 200, "elsewhere", mandatory=True)


def test_another_exchange_can_be_bound_in_front_of_it_and_behind_it(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    for other, source, destination in (("front", "front", name), ("behind", name, "behind")):
        channel.exchange_declare(f"{name}-{other}", "fanout")
        channel.exchange_bind(
            destination if destination == name else f"{name}-{destination}",
            source if source == name else f"{name}-{source}",
            "k",
        )
    channel.queue_declare(f"{name}-behind")
    channel.queue_bind(f"{name}-behind", f"{name}-behind")
    publish(channel, f"{name}-front", "x", 500)
    assert take(channel, name, 1) == take(channel, f"{name}-behind", 1) == [("x", {"x-delay": -500})]


# -- Properties of messages --------------------------------------------------------------------------------------------


def test_a_messages_ttl_begins_when_the_message_is_due(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    publish(channel, name, "kept", 1500, expiration="1000")
    assert bodies(channel, name, 1) == ["kept"]
    publish(channel, name, "expires", 500, expiration="500")
    time.sleep(2)
    assert bodies(channel, name, 1, 0.3) == []


def test_a_ttl_does_not_run_either_where_another_exchange_is_in_front(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    channel.exchange_declare(f"{name}-front", "fanout")
    channel.exchange_bind(name, f"{name}-front")
    publish(channel, f"{name}-front", "kept", 5000, expiration="2000")
    assert bodies(channel, name, 1) == ["kept"]


def test_priorities_count_in_the_queue_behind(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    for priority in (1, 9, 5):
        publish(channel, name, str(priority), 500, priority=priority)
    time.sleep(1.5)
    assert bodies(channel, name, 3)[0] == "9"


def test_a_dead_letter_is_delayed_from_its_death_on_and_keeps_its_history(channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    dead_lettering = {"x-dead-letter-exchange": name, "x-dead-letter-routing-key": "k"}
    channel.queue_declare(f"{name}-work", durable=True, arguments=dead_lettering)
    publish(channel, "", "x", 1500, f"{name}-work")
    time.sleep(1)
    method, _, _ = channel.basic_get(f"{name}-work")
    rejected = time.time()
    channel.basic_reject(method.delivery_tag, requeue=False)
    [(_, headers)] = take(channel, name, 1)
    assert time.time() - rejected > 1.4
    assert [(death["queue"], death["reason"], death["count"]) for death in headers["x-death"]] == [
        (f"{name}-work", "rejected", 1)
    ]
    assert headers["x-delay"] == -1500


# -- Queues that refuse ------------------------------------------------------------------------------------------------


def test_a_full_queue_gets_it_later_and_holds_up_no_other(broker: Brokers, channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    full = f"{name}-full"
    channel.queue_declare(full, durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
    channel.queue_bind(full, name, "k")
    for number in range(2):  # an empty one would take several until it has told that it is full
        publish(channel, "", str(number), key=full)
    broker.load("prometheus")
    for number in range(2, 7):
        publish(channel, name, str(number), 300)
    assert bodies(channel, name, 6, 3) == list("23456")  # each once
    assert channel.queue_declare(full, passive=True).method.message_count == 2
    assert float(broker.evaluate("prometheus_gauge:value(rabbitmq_delayed_messages_late_milliseconds).")) > 1000
    assert sorted(bodies(channel, full, 7, 20)) == list("0123456")
    assert bodies(channel, name, 1, 0.2) == []


# -- Protection --------------------------------------------------------------------------------------------------------


def test_nobody_can_use_the_queue_of_waiting_messages_by_mistake(broker: Brokers, name: str) -> None:
    with broker.channel() as channel:
        declare(channel, name)
        publish(channel, name, "x", 3000)
    queue = f"amq.delayed.{name}"
    uses: tuple[Callable[[BlockingChannel], object], ...] = (
        lambda c: c.basic_get(queue),
        lambda c: c.queue_purge(queue),
        lambda c: c.queue_delete(queue),
        lambda c: c.basic_consume(queue, lambda *_: None),
        lambda c: c.basic_publish("", queue, b"y"),
        lambda c: c.queue_declare(queue, durable=True),
    )
    for use in uses:
        with (
            broker.channel() as channel,
            pytest.raises(pika.exceptions.ChannelClosedByBroker, match=r"ACCESS_REF|LOCK"),
        ):
            use(channel)
    with pytest.raises(urllib.error.HTTPError):
        broker.api("DELETE", f"queues/%2F/{queue}")
    with broker.channel() as channel:
        assert bodies(channel, name, 1) == ["x"]


def test_a_user_needs_no_rights_but_those_on_the_exchange(broker: Brokers, channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    broker.api("PUT", "users/publisher", {"password": "publisher", "tags": ""})
    rights = {"configure": "^$", "write": f"^{name}$", "read": "^$"}
    broker.api("PUT", "permissions/%2F/publisher", rights)
    with broker.channel(user="publisher") as theirs:
        publish(theirs, name, "x", 300)
        assert bodies(channel, name, 1) == ["x"]
        with pytest.raises(pika.exceptions.ChannelClosedByBroker, match="ACCESS_REFUSED"):
            publish(theirs, "amq.direct", "x", 300)


def test_no_policy_of_a_team_touches_waiting_messages(broker: Brokers, channel: BlockingChannel, name: str) -> None:
    """With what the nodes' agents set in every virtual host."""
    for kind, wanted in (("operator-policies", operator_policies(Queues(10, 1000, 2))), ("policies", shields())):
        for policy, definition in wanted.items():
            broker.api("PUT", f"{kind}/%2F/{policy}", definition)
    definition = {"message-ttl": 100, "max-length": 2, "overflow": "drop-head", "expires": 1000}
    theirs = {"pattern": ".*", "apply-to": "queues", "priority": 100, "definition": definition}
    broker.api("PUT", "policies/%2F/team", theirs)
    try:
        channel.exchange_declare(name, "x-delayed-message", arguments={"x-delayed-type": "direct"})
        for number in range(20):
            publish(channel, name, str(number), 10_000)
        time.sleep(2)
        broker.api("DELETE", "policies/%2F/team")
        for policy in operator_policies(Queues(10, 1000, 2)):
            broker.api("DELETE", f"operator-policies/%2F/{policy}")
        channel.queue_declare(name)
        channel.queue_bind(name, name, "k")
        assert len(bodies(channel, name, 20, patience=15)) == 20
    finally:
        for kind in ("operator-policies", "policies"):
            for found in broker.api("GET", kind):
                broker.api("DELETE", f"{kind}/%2F/{found['name']}")


# -- Coming and going --------------------------------------------------------------------------------------------------


def delay_queues(broker: Brokers, vhost: str = "/") -> list[str]:
    found = broker.api("GET", f"queues/{quoted(vhost)}?columns=name&disable_stats=true")
    return [queue["name"] for queue in found if queue["name"].startswith("amq.delayed.")]


def gone(broker: Brokers, queue: str, limit: float) -> bool:
    deadline = time.monotonic() + limit
    while queue in delay_queues(broker):
        if time.monotonic() > deadline:
            return False
        time.sleep(0.2)
    return True


def test_an_exchange_that_is_declared_again_in_time_loses_nothing(
    broker: Brokers, channel: BlockingChannel, name: str
) -> None:
    declare(channel, name)
    publish(channel, name, "x", 9000)
    channel.exchange_delete(name)
    assert not gone(broker, f"amq.delayed.{name}", 7)
    declare(channel, name)
    assert bodies(channel, name, 1) == ["x"]


def test_the_queue_goes_after_its_exchange_once_it_is_empty(
    broker: Brokers, channel: BlockingChannel, name: str
) -> None:
    declare(channel, name)
    channel.queue_delete(name)  # or the message would wait for `unroutable`, which this broker lacks
    publish(channel, name, "x", 2000)
    channel.exchange_delete(name)
    assert gone(broker, f"amq.delayed.{name}", 20)
    declare(channel, name)
    publish(channel, name, "y", 500)
    assert bodies(channel, name, 1) == ["y"]


def test_each_virtual_host_has_its_own(broker: Brokers, name: str) -> None:
    for vhost in ("one", "two"):
        broker.api("PUT", f"vhosts/{vhost}")
        with broker.channel(vhost=vhost) as channel:
            declare(channel, name)
            publish(channel, name, vhost, 500)
            assert bodies(channel, name, 1) == [vhost]
            publish(channel, name, vhost, 60000)
        assert delay_queues(broker, vhost) == [f"amq.delayed.{name}"]
        broker.api("DELETE", f"vhosts/{vhost}")
    broker.api("PUT", "vhosts/one")
    assert delay_queues(broker, "one") == []


@pytest.mark.expects_crash(process="_amq.delayed.a_virtual_host_that_was_deleted", reason="already_started")
def test_a_virtual_host_that_was_deleted_under_traffic_can_be_made_again(broker: Brokers, name: str) -> None:
    """A delayed message that comes after its queues were deleted, and before its exchanges are, declares a queue, which
    is never deleted: what is left of the virtual host goes in one piece, here at once."""
    for _ in range(2):
        broker.api("PUT", f"vhosts/{name}")
        with broker.channel(vhost=name) as channel:
            declare(channel, name)
            publish(channel, name, "x", 500)
            assert bodies(channel, name, 1) == ["x"]
            channel.queue_delete(name)
        vhost = f'<<"{name}">>'
        broker.evaluate(f"rabbit_db_vhost:delete({vhost}), rabbit_vhost_sup_sup:delete_on_all_nodes({vhost}).")


def test_the_management_api_tells_how_many_wait(broker: Brokers, channel: BlockingChannel, name: str) -> None:
    declare(channel, name)
    longest = 2**32 - 1
    for delay in (30000, longest, 30000):
        publish(channel, name, "x", delay)
    until = time.time() + longest / 1000
    time.sleep(7)  # RabbitMQ counts every five seconds
    found = broker.api("GET", f"exchanges/%2F/{quoted(name)}")
    assert found["messages_delayed"] == 3
    assert until - 2 < found["last_delayed_at"] / 1000 <= until + 1
    assert found["delayed_late_ms"] == 0


# -- Failures of the plugin itself. Of nodes: test_delayed_losses.py -------------------------------------------------


WORKER = """
Name = rabbit_misc:r(<<"/">>, queue, <<"amq.delayed.{name}">>),
Worker = fun() -> [Pid || {{N, Pid}} <- maps:to_list(gen_server:call(delayed_exchange_manager, workers)),
                          N =:= Name, is_pid(Pid), is_process_alive(Pid)] end,
Running = fun Wait() -> case Worker() of [Pid] -> Pid; [] -> timer:sleep(50), Wait() end end,
"""
"""An exchange has no worker during the pause that follows a crash."""


def test_a_worker_that_crashes_is_replaced_and_loses_nothing(
    broker: Brokers, channel: BlockingChannel, name: str
) -> None:
    declare(channel, name)
    for delay in (500, 1500, 2500, 6000):
        publish(channel, name, str(delay), delay)
    broker.evaluate(WORKER.format(name=name) + "[exit(Running(), kill) || _ <- [1, 2, 3]].")
    missing = {b"500", b"1500", b"2500", b"6000"}  # a killed worker may deliver some twice
    for method, _, body in channel.consume(name, auto_ack=True, inactivity_timeout=20):
        assert method, f"{missing} did not arrive"
        missing.discard(body)
        if not missing:
            break


FAILING = """
[begin [{failure} || Pid <- Worker()], timer:sleep(100) end || _ <- lists:seq(1, 80)].
"""


@pytest.mark.parametrize("failure", ["sys:suspend(Pid)", "exit(Pid, kill)"])
def test_messages_that_nobody_delivers_count_as_late(
    failure: str, broker: Brokers, channel: BlockingChannel, name: str
) -> None:
    declare(channel, name)
    publish(channel, name, "x", 1000)
    broker.evaluate((WORKER + FAILING).format(name=name, failure=failure))
    assert broker.api("GET", f"exchanges/%2F/{quoted(name)}")["delayed_late_ms"] > 6000
    broker.evaluate(WORKER.format(name=name) + "sys:resume(Running()).")
    assert bodies(channel, name, 1) == ["x"]


METADATA_ENDS = """
Large = ets:new(large, [public]),
[ets:insert(Large, {N, lists:seq(1, 20)}) || N <- lists:seq(1, 300000)],
(fun Kill(Tries) ->
    Store = whereis(rabbitmq_metadata),
    try ets:give_away(Large, Store, nothing) of true -> exit(Store, kill)
    catch error:badarg when Tries > 0 -> timer:sleep(100), Kill(Tries - 1)
    end
end)(200).
"""
"""A process is still known by its name while its tables go. With a large one that takes a while.

The table cannot be given to a store that is still ending or has not restarted yet.
"""


@pytest.mark.expects_crash(process="id,rabbitmq_metadata", reason="reason: killed", loops=True)
def test_nothing_is_dropped_while_the_node_does_not_know_its_exchanges(broker: Brokers, name: str) -> None:
    """Its metadata store ends, as after a failed write, and with it the tables in which bindings are looked up."""
    with broker.channel() as channel:
        declare(channel, name)
        for number in range(400):
            publish(channel, name, str(number), 1500 + 10 * number)
    for _ in range(2):
        broker.evaluate(METADATA_ENDS)
    broker.wait()  # until it knows its users again
    with broker.channel() as channel:
        assert set(bodies(channel, name, 400)) == {str(number) for number in range(400)}


@pytest.mark.parametrize(
    ("call", "result"),
    [("consume(%s)", "{'EXIT',{shutdown,no_queue}}"), ("stop_consuming(%s, none)", "{error,not_found}")],
)
def test_a_worker_does_not_crash_if_its_queue_is_gone_when_it_starts_or_leaves(broker, call, result):
    gone = 'rabbit_misc:r(<<"/">>, queue, <<"amq.delayed.gone">>)'
    assert broker.evaluate(f"catch delayed_exchange_client:{call % gone}.") == result


STALLS_IN_A_TAKEOVER = """
Name = rabbit_misc:r(<<"/">>, queue, <<"amq.delayed.%s">>),
{ok, Q} = rabbit_amqqueue:lookup(Name),
{Ra, _} = amqqueue:get_pid(Q),
sys:suspend(delayed_exchange_manager),
delayed_exchange_client:consume(Name),
sys:resume(delayed_exchange_manager),
receive {'$gen_call', {Worker, _}, leave} -> ok end,
sys:suspend(Ra),
Watch = monitor(process, Worker),
Reason = receive {'DOWN', Watch, _, _, Why} -> Why end,
sys:resume(Ra),
Reason.
"""
"""Acts as an earlier worker, which the next one asks to leave between its query and its command to the queue."""


def test_a_worker_does_not_crash_if_its_queue_stalls_while_it_takes_over(broker: Brokers, name: str) -> None:
    with broker.channel() as channel:
        declare(channel, name)
        publish(channel, name, "before", 100)
        assert bodies(channel, name, 1) == ["before"]
        publish(channel, name, "during", 5000)
    assert broker.evaluate(STALLS_IN_A_TAKEOVER % name) == "{shutdown,no_leader}"
    with broker.channel() as channel:
        assert bodies(channel, name, 2) == ["during"]
