"""Only busy channels and replicas get a larger heap, and they give it back."""

import time

import pytest

from tests.lab.support.brokers import broker_image, plain_brokers

pytestmark = pytest.mark.lab

ENLARGED = """
{min_heap_size, Usual} = erlang:system_info(min_heap_size),
lists:sort([Name || {Name, Pid} <- [{Q, whereis(Q)} || Q <- ['%2F_busy', '%2F_quiet']]
                                   ++ [{channel, Pid} || Pid <- rabbit_channel:list_local()],
                    element(2, process_info(Pid, min_heap_size)) > Usual]).
"""
KIB_OF_BUSY_QUEUE = "element(2, process_info(whereis('%2F_busy'), memory)) div 1024."


def repeat_until(brokers, enlarged, work):
    deadline = time.monotonic() + 60
    while True:
        until = time.monotonic() + 2
        while time.monotonic() < until:
            work()

        found = "".join(brokers.evaluate(ENLARGED).split())
        if found == enlarged:
            return
        assert time.monotonic() < deadline, found


def test_a_heap_is_large_only_while_its_process_is_busy(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=1, cluster=48) as brokers, brokers.channel() as quiet:
        busy = quiet.connection.channel()
        quiet.queue_declare("quiet", durable=True)
        busy.queue_declare("busy", durable=True, arguments={"x-max-length": 10, "x-overflow": "drop-head"})

        def burst():
            for _ in range(2000):
                busy.basic_publish("", "busy", b"x")
            busy.queue_declare("busy", passive=True)
            quiet.basic_publish("", "quiet", b"x")

        def trickle():
            busy.basic_publish("", "quiet", b"x")
            quiet.connection.sleep(0.1)

        repeat_until(brokers, "['%2F_busy',channel]", burst)

        repeat_until(brokers, "[]", trickle)
        assert int(brokers.evaluate(KIB_OF_BUSY_QUEUE)) < 363


# The minimum heap, in words, of a process that has been busy with CALL for seconds while it holds MIB of binaries.
HEAP_WITH_BINARIES = """
Content = rabbit_basic:build_content(rabbit_basic:properties([]), binary:copy(<<0>>, BYTES)),
{ok, Msg} = mc_amqpl:message(rabbit_misc:r(<<"/">>, exchange, <<>>), <<"q">>, Content),
Publish = fun() ->
    quorum_compat:intercept({'basic.publish', 0, <<>>, <<"q">>, false, false}, Content, {<<"/">>, nobody}),
    quorum_compat:intercept(Msg, #{protocol => amqp091, vhost => <<"/">>}, incoming, #{})
end,
Work = fun Loop(Until, Held) ->
    CALL,
    erlang:bump_reductions(4000),
    case erlang:monotonic_time(millisecond) < Until of
        true -> Loop(Until, Held);
        false -> exit({element(2, process_info(self(), min_heap_size)), Held})
    end
end,
{_, Monitor} = spawn_monitor(fun() ->
    Held = [binary:copy(<<N>>, 1 bsl 20) || N <- lists:seq(1, MIB)],
    Work(erlang:monotonic_time(millisecond) + 3500, Held)
end),
receive {'DOWN', Monitor, _, _, {Words, _}} -> Words end.
"""


def heap_words(brokers, call, mib, size=0):
    expression = HEAP_WITH_BINARIES.replace("CALL", call).replace("MIB", str(mib)).replace("BYTES", str(size))
    return int(brokers.evaluate(expression))


def test_a_busy_replica_with_many_large_messages_keeps_its_usual_heap(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=1, cluster=48) as brokers:
        few, many = (heap_words(brokers, "plugin_heaps:fit()", mib) for mib in (25, 200))

    assert many < 32768 <= few


def test_a_busy_channel_is_judged_by_its_messages_and_not_by_the_socket_buffers_that_they_are_slices_of(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=1, cluster=48) as brokers:
        small, large = (heap_words(brokers, "Publish()", 200, size) for size in (1024, 1024**2))

    assert large < 32768 <= small
