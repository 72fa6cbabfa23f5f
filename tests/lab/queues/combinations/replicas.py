"""What no client can do: read the queues' current counters, move a leader, and restart replicas.

A process in the first broker does that, because `Brokers.evaluate` takes many seconds on a busy machine.
"""

import socket

from tests.lab.queues.combinations.wire import PATIENCE, wait_until

SERVER = """
Keys = [num_messages, num_ready_messages, num_checked_out, num_delayed_messages, num_discarded, num_discard_checked_out,
        enqueue_message_bytes, checkout_message_bytes, discard_message_bytes, discard_checkout_message_bytes],
Read = fun(Q) ->
    case quorum_compat_queue:query(Q, overview) of
        {ok, Overview} -> [{Key, maps:get(Key, Overview)} || Key <- Keys, maps:get(Key, Overview) =/= 0];
        Error -> Error
    end
end,

Answer = fun
    ([<<"contents">>, VHost]) ->
        Queues = [Q || Q <- rabbit_amqqueue:list(VHost), amqqueue:get_type(Q) =:= rabbit_quorum_queue],
        Twice = Queues ++ Queues, % A message can move to a queue that was just read.
        lists:usort([{element(4, amqqueue:get_name(Q)), Found} || Q <- Twice, Found <- [Read(Q)], Found =/= []]);
    ([<<"overflow">>, VHost, Name]) ->
        {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        {ok, #{config := #{overflow_strategy := Overflow}}} = quorum_compat_queue:query(Q, overview),
        Overflow;
    ([<<"restart">>, VHost, Name]) ->
        {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        {ok, Members, _} = ra:members(amqqueue:get_pid(Q), 60000),
        _ = [ra:Action(quorum_queues, Member) || Action <- [stop_server, restart_server], Member <- Members],
        element(1, ra:members(Members, 60000));
    ([<<"move">>, VHost, Name, Follower]) ->
        {ok, Q} = rabbit_amqqueue:lookup(rabbit_misc:r(VHost, queue, Name)),
        {ok, Members, Leader} = ra:members(amqqueue:get_pid(Q), 60000),
        ra:transfer_leadership(Leader, lists:nth(binary_to_integer(Follower), Members -- [Leader]))
end,

{ok, Listener} = gen_tcp:listen(0, [binary, {ip, loopback}, {packet, line}, {active, false}, {backlog, 100}]),
ok = gen_tcp:controlling_process(Listener, spawn(timer, sleep, [infinity])),
spawn(fun Serve() ->
    {ok, Socket} = gen_tcp:accept(Listener),
    spawn(Serve),
    {ok, Line} = gen_tcp:recv(Socket, 0),
    gen_tcp:send(Socket, io_lib:format("~0p~n", [catch Answer(string:lexemes(string:trim(Line), " "))]))
end),
element(2, inet:port(Listener)).
"""


class Replicas:
    def __init__(self, brokers):
        self._port = int(brokers.evaluate(SERVER))

    def contents(self, vhost):
        """The counters of all queues that are not 0, as text. The management API's would be seconds old."""
        return self._ask(f"contents {vhost}").removeprefix("[]")

    def overflow(self, vhost, queue):
        return self._ask(f"overflow {vhost} {queue}")

    def restart(self, vhost, queue):
        wait_until(lambda: self._ask(f"restart {vhost} {queue}") == "ok", lambda: "the restarted queue has no leader")

    def move_leader(self, vhost, queue, follower):
        """Ra's answer. It can refuse while that follower, 1 or 2, is behind."""
        return self._ask(f"move {vhost} {queue} {follower}")

    def _ask(self, request):
        with socket.create_connection(("127.0.0.1", self._port), PATIENCE) as connection:
            connection.sendall(f"{request}\n".encode())
            answer = connection.makefile().readline().strip()

        assert answer, f"no answer to {request!r}"
        return answer
