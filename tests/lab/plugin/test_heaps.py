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


def test_a_heap_is_large_only_while_its_process_is_busy_with_small_messages(tmp_path):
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

        def burst_with_a_large_message():
            burst()
            busy.basic_publish("", "busy", bytes(1024**2))

        repeat_until(brokers, "['%2F_busy',channel]", burst)
        repeat_until(brokers, "[]", burst_with_a_large_message)


# The minimum heap, in words, of a process that has been busy for seconds with slices of a buffer of 200 MiB.
HEAP_WITH_SLICES = """
Work = fun Loop(Until, Buffer) ->
    plugin_heaps:fit({message, binary:part(Buffer, 0, 1024)}),
    erlang:bump_reductions(4000),
    case erlang:monotonic_time(millisecond) < Until of
        true -> Loop(Until, Buffer);
        false -> exit(element(2, process_info(self(), min_heap_size)))
    end
end,
{_, Monitor} = spawn_monitor(fun() ->
    Buffer = binary:copy(<<0:(1 bsl 23)>>, 200),
    Work(erlang:monotonic_time(millisecond) + 3500, Buffer)
end),
receive {'DOWN', Monitor, _, _, Words} -> Words end.
"""


def test_a_small_message_does_not_count_with_the_socket_buffer_that_it_is_a_slice_of(tmp_path):
    with plain_brokers(broker_image(), tmp_path, count=1, cluster=48) as brokers:
        assert int(brokers.evaluate(HEAP_WITH_SLICES)) >= 32768
