"""Processes are crashed on purpose. Those that teams share survive or return, and no queue loses a message."""

import pika
import pytest

from rabbitmq_ec2.node.packages.compile_plugin import NAME
from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = [pytest.mark.lab, pytest.mark.drill]

HERE = {"x-queue-leader-locator": "client-local"}
AT_LEAST_ONCE = {"x-dead-letter-strategy": "at-least-once", "x-overflow": "reject-publish", **HERE}

CRASH_FOR_10_SECONDS = """
Until = erlang:monotonic_time(millisecond) + 10000,
Crash = fun C(Seen) ->
    Now = [Pid || Pid <- %s, is_pid(Pid), exit(Pid, kill)],
    timer:sleep(2),
    case erlang:monotonic_time(millisecond) < Until of true -> C(lists:usort(Now ++ Seen)); false -> Seen end
end,
length(Crash([])).
"""
"""Kills the processes that an expression lists, as often as they return. Gives their number."""

AWAIT = """
Holds = fun(_) -> (catch (%s)) =:= true orelse timer:sleep(100) =/= ok end,
lists:any(Holds, lists:seq(1, 10 * %d)).
"""

ENQUEUE_FOREVER = """
Content = rabbit_basic:build_content(rabbit_basic:properties([]), <<"kept">>),
{ok, Message} = mc_amqpl:message(rabbit_misc:r(<<"/">>, exchange, <<>>), <<"payments">>, Content),
Enqueue = quorum_compat_queue:make({enqueue, mc:prepare(store, mc:set_ttl(1 bsl 62, Message))}),
catch ra:process_command({'%2F_payments', node()}, Enqueue),
Consumer = {<<"patient">>, spawn(timer, sleep, [600000])},
Checkout = rabbit_fifo:make_checkout(Consumer, {auto, {simple_prefetch, 1}}, #{args => [], timeout => 1 bsl 62}),
catch ra:process_command({'%2F_payments', node()}, Checkout).
"""
"""What a `message-ttl` policy and a consumer timeout of "never" write to the log. RabbitMQ 4.4 survives only the first.

A client could not close its channel afterward.
"""

KILL_ONCE_APPLIED = """
Before = whereis('%2F_expiring'),
Before ! tick_timeout,
timer:sleep(300),
exit(Before, kill),
timer:sleep(2000).
"""
"""A replica stores its applied index with each tick. The file gets that up to 5 s later."""

BREAK_FANOUT = """
Forms = [{attribute, 0, module, rabbit_exchange_type_fanout}, {attribute, 0, export, [{description, 0}]},
         {function, 0, description, 0, [{clause, 0, [], [], [{nil, 0}]}]}],
{ok, Module, Code} = compile:forms(Forms),
{module, _} = code:load_binary(Module, "", Code),
"""
"""Leaves the exchange type only the function that the statistics call, like a plugin's type with a fault."""

DEAD_LETTER_WORKERS = "[Worker || {_, Worker, _, _} <- supervisor:which_children(rabbit_fifo_dlx_sup)]"


@pytest.fixture(scope="module")
def brokers(tmp_path_factory):
    image = broker_image()
    with plain_brokers(image, tmp_path_factory.mktemp("brokers"), count=3, cluster=21) as brokers:
        yield brokers


def await_true(brokers, expression, seconds=30):
    assert brokers.evaluate(AWAIT % (expression, seconds)) == "true", expression


def declare_with_target(channel, name):
    channel.queue_declare(f"{name}-dead", durable=True)
    arguments = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": f"{name}-dead", **AT_LEAST_ONCE}
    channel.queue_declare(name, durable=True, arguments=arguments)


def reject_one(channel, name):
    channel.basic_publish("", name, name.encode())
    channel.basic_reject(channel.basic_get(name)[0].delivery_tag, requeue=False)


def take(channel, name, seconds=30):
    with channel.connection.channel() as own:
        return next(own.consume(name, auto_ack=True, inactivity_timeout=seconds))[2]


@pytest.mark.expects_crash(process="id,rabbit_fifo_dlx_worker", reason="reason: killed", loops=True)
def test_crashing_dead_letter_workers_back_off_and_leave_their_supervisor_alone(brokers):
    names = [f"work-{number}" for number in range(12)]
    with brokers.channel() as channel:
        for name in names:
            declare_with_target(channel, name)
    supervisor = brokers.evaluate("whereis(rabbit_fifo_dlx_sup).")
    crashes = int(brokers.evaluate(CRASH_FOR_10_SECONDS % DEAD_LETTER_WORKERS))
    assert 2 * len(names) <= crashes <= 7 * len(names)
    assert brokers.evaluate("whereis(rabbit_fifo_dlx_sup).") == supervisor
    with brokers.channel() as channel:
        for name in names:
            reject_one(channel, name)
        for name in names:
            assert take(channel, f"{name}-dead") == name.encode()
            channel.queue_delete(name)


@pytest.mark.expects_crash(process="rabbit_fifo_dlx_worker", reason=r"badmatch,\{error,not_found\}|reason: killed")
def test_the_worker_of_a_deleted_queue_is_not_restarted(brokers):
    brokers.evaluate('supervisor:start_child(rabbit_fifo_dlx_sup, [rabbit_misc:r(<<"/">>, queue, <<"deleted">>)]).')
    assert brokers.evaluate(CRASH_FOR_10_SECONDS % DEAD_LETTER_WORKERS) == "0"


@pytest.mark.expects_crash(process="id,(rabbit_fifo_dlx_sup|safeguard_dead_letters)", reason="reason: killed")
@pytest.mark.parametrize(
    ("name", "fault"),
    [
        ("killed", "exit(whereis(rabbit_fifo_dlx_sup), kill)"),
        ("stopped", "supervisor:terminate_child(rabbit_sup, rabbit_fifo_dlx_sup)"),
        ("unwatched", "exit(whereis(safeguard_dead_letters), kill), exit(whereis(rabbit_fifo_dlx_sup), kill)"),
    ],
)
def test_the_dead_letter_supervisor_returns_with_its_workers(brokers, name, fault):
    with brokers.channel() as channel:
        declare_with_target(channel, name)
        brokers.evaluate(f"{fault}.")
        reject_one(channel, name)
        assert take(channel, f"{name}-dead") == name.encode()
        declare_with_target(channel, f"after-{name}")


def test_a_crashing_delay_worker_backs_off_and_loses_nothing(brokers):
    with brokers.channel() as channel:
        channel.exchange_declare("later", "x-delayed-message", durable=True, arguments={"x-delayed-type": "fanout"})
        channel.queue_declare("due", durable=True)
        channel.queue_bind("due", "later")
        channel.basic_publish("later", "", b"due", pika.BasicProperties(headers={"x-delay": 5000}))
        workers = (
            "[W || N <- [node() | nodes()], W <- maps:values(gen_server:call({delayed_exchange_manager, N}, all))]"
        )
        assert 2 <= int(brokers.evaluate(CRASH_FOR_10_SECONDS % workers)) <= 7
        assert take(channel, "due") == b"due"


@pytest.mark.expects_crash(
    process=r"id,rabbit_(core_metrics_gc|\w+_membership_reconciliation)", reason="reason: killed", loops=True
)
@pytest.mark.parametrize(
    "process", ["rabbit_core_metrics_gc", "rabbit_quorum_queue_periodic_membership_reconciliation"]
)
def test_a_supervisor_that_exceeded_its_restarts_returns(brokers, process):
    before = brokers.evaluate(f"whereis({process}_sup).")
    brokers.evaluate(f"[begin catch exit(whereis({process}), kill), timer:sleep(50) end || _ <- lists:seq(1, 20)].")
    await_true(brokers, f"is_pid(whereis({process}))")
    assert brokers.evaluate(f"whereis({process}_sup).") != before


def test_a_crashed_event_handler_returns(brokers):
    handler = "rabbit_connection_tracking_handler"
    assert brokers.evaluate(f"gen_event:delete_handler(rabbit_event, {handler}, []).") == "ok"
    await_true(brokers, f"lists:member({handler}, gen_event:which_handlers(rabbit_event))")


def test_a_member_that_ra_gave_up_on_returns(brokers):
    with brokers.channel() as channel:
        channel.queue_declare("given-up", durable=True)
        channel.basic_publish("", "given-up", b"kept")
    members = "[erpc:call(N, erlang, whereis, ['%2F_given-up']) || N <- [node() | nodes()]]"
    stop = "[ra:stop_server(quorum_queues, {'%2F_given-up', N}) || N <- [node() | nodes()]]"
    assert brokers.evaluate(f"{stop}, {members}.") == "[undefined,undefined,undefined]"
    await_true(brokers, f"lists:all(fun is_pid/1, {members})", 45)
    with brokers.channel() as channel:
        assert take(channel, "given-up") == b"kept"


def test_a_timeout_of_never_survives_the_loss_of_the_consumers_node(brokers):
    with brokers.channel() as channel:
        channel.queue_declare("patient", durable=True, arguments={"x-consumer-disconnected-timeout": 2**63 - 1, **HERE})
        channel.basic_publish("", "patient", b"held")
    leader = brokers.evaluate("whereis('%2F_patient').")
    with pytest.raises(pika.exceptions.AMQPConnectionError), brokers.channel(3) as channel:  # noqa: PT012
        assert next(channel.consume("patient", inactivity_timeout=10))[2] == b"held"
        brokers.kill(3)
        channel.connection.sleep(5)
    with brokers.channel() as channel:
        channel.connection.sleep(3)
        channel.basic_publish("", "patient", b"next")
        assert take(channel, "patient") == b"next"
    assert brokers.evaluate("whereis('%2F_patient').") == leader
    brokers.start(3)
    brokers.wait()


@pytest.mark.expects_crash(process="rabbit_mqtt_retainer", reason="killed", loops=True)
@pytest.mark.expects_crash(process="rabbit_mqtt_sup|tcp_listener|ranch_|application_master", reason="killed")
@pytest.mark.expects_crash(process="rabbit_mqtt_qos0_queue_cleanup", reason="killed")
def test_one_virtual_hosts_retained_messages_cannot_end_mqtt_and_a_stopped_plugin_returns(tmp_path):
    image = broker_image()
    with plain_brokers(image, tmp_path, count=1, cluster=22, plugins=[NAME, "rabbitmq_mqtt"]) as broker:
        await_true(broker, "rabbit:is_booted()")
        shared = "{whereis(rabbit_mqtt_sup), whereis(rabbit_mqtt_retainer_sup)}."
        before = broker.evaluate(shared)
        stores = "[Store || {_, Store, _, _} <- supervisor:which_children(rabbit_mqtt_retainer_sup)]"
        assert int(broker.evaluate(CRASH_FOR_10_SECONDS % stores)) > 6
        assert broker.evaluate(shared) == before
        await_true(broker, f"is_pid(hd({stores}))")
        broker.evaluate("exit(whereis(rabbit_mqtt_sup), kill).")
        await_true(broker, "is_pid(whereis(rabbit_mqtt_retainer_sup))")
        assert broker.evaluate(shared) != before


def test_a_virtual_host_can_be_deleted_on_a_node_that_has_no_retained_messages_for_it(tmp_path):
    image = broker_image()
    with plain_brokers(image, tmp_path, count=1, cluster=22, plugins=[NAME, "rabbitmq_mqtt"]) as broker:
        handles = "lists:member(rabbit_mqtt_internal_event_handler, gen_event:which_handlers(rabbit_event))"
        await_true(broker, handles)
        broker.api("PUT", "vhosts/elsewhere", {})
        # Only the node that creates a virtual host starts its store.
        await_true(broker, 'rabbit_mqtt_retainer_sup:delete_child_for_vhost(<<"elsewhere">>) =:= ok')
        delete = 'ok = rabbit_vhost:delete(<<"elsewhere">>, <<"guest">>)'
        assert broker.evaluate(f"{delete}, {handles}.") == "true"


def test_a_dead_letter_whose_routing_fails_leaves_its_queue_running(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=1, cluster=22) as broker, broker.channel() as channel:
        channel.exchange_declare("broken", "fanout", durable=True)
        channel.queue_declare("source", durable=True, arguments={"x-dead-letter-exchange": "broken"})
        channel.basic_publish("", "source", b"dropped")
        before = broker.evaluate(f"{BREAK_FANOUT} pid_to_list(whereis('%2F_source')).")

        channel.basic_reject(channel.basic_get("source")[0].delivery_tag, requeue=False)

        await_true(broker, "is_binary(maps:get(problem, plugin_parts:status()))")
        assert "dropped an at-most-once dead letter" in broker.api("GET", "plugin-status")[0]["problem"]
        assert broker.evaluate("pid_to_list(whereis('%2F_source')).") == before


@pytest.mark.expects_crash(process="%2F_payments", reason="erlang.start_timer", loops=True)
@pytest.mark.expects_crash(process="ra_server_sup", reason="reason: shutdown")
def test_a_queue_that_crashed_without_the_safeguards_returns_with_its_messages(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=1, cluster=22) as broker:

        def restart(parts_off):
            broker.parts_off = parts_off
            broker.kill(1)
            broker.start(1)
            broker.wait()

        with broker.channel() as channel:
            channel.queue_declare("payments", durable=True)
        for expression in (ENQUEUE_FOREVER, "ok."):  # a restart alone does not help
            restart(["safeguards", "failover"])
            broker.evaluate(expression)
            await_true(broker, "whereis('%2F_payments') =:= undefined")
        restart([])
        with broker.channel() as channel:
            assert take(channel, "payments") == b"kept"


CRASH_WITH_A_LARGE_STATE = """
{ok, Pid} = gen_server:start(safeguard_watchdog, [], []),
sys:replace_state(Pid, fun(_) -> {[rand:bytes(10000) || _ <- lists:seq(1, 100)], []} end),
gen_server:stop(Pid, killed, infinity),
timer:sleep(1000).
"""


@pytest.mark.expects_crash(process="safeguard_watchdog", reason="exit: killed")
def test_the_crash_report_of_a_process_with_a_large_state_is_short(brokers):
    output = brokers.root / "srv/1/output"
    before = output.stat().st_size
    brokers.evaluate(CRASH_WITH_A_LARGE_STATE)
    assert 1000 < output.stat().st_size - before < 300_000


@pytest.mark.expects_crash(process="%2F_expiring|ra_server_sup", reason="killed")
def test_a_replica_that_restarts_sends_no_dead_letter_again(brokers):
    to_dead = {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "expired", "x-message-ttl": 1}
    with brokers.channel() as channel:
        channel.queue_declare("expired", durable=True)
        channel.queue_declare("expiring", durable=True, arguments={"x-quorum-initial-group-size": 1, **to_dead, **HERE})
        for number in range(20):
            channel.basic_publish("", "expiring", str(number))
        deliveries = channel.consume("expired", auto_ack=True, inactivity_timeout=10)
        assert [int(next(deliveries)[2]) for _ in range(20)] == list(range(20))
        brokers.evaluate(KILL_ONCE_APPLIED)
        channel.basic_publish("", "expiring", b"last")
        assert next(deliveries)[2] == b"last"
