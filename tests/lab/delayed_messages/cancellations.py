"""What the tests and the benchmark of cancellations share."""

import json
import time

import pika

from rabbitmq_ec2.cluster.limits import DELAYED
from tests.lab.support.logins import login_at

HOUR = 3_600_000
EXCHANGE = "later"
FRONT = "front"
"""Leads to EXCHANGE. The worker replaces a message that comes this way with a TTL."""

FILL = """
X = rabbit_misc:r(Q, exchange, <<"later">>),
{ok, Queue} = rabbit_amqqueue:lookup(Q),
Command = fun(N) ->
    Headers = [{<<"x-delay">>, long, 3600000 + erlang:phash2(N, 600000)}],
    Properties = rabbit_basic:properties([{message_id, <<"m", (integer_to_binary(N))/binary>>}, {headers, Headers}]),
    {ok, Msg} = mc_amqpl:message(X, <<"due">>, rabbit_basic:build_content(Properties, binary:copy(<<".">>, 100))),
    {enqueue, mc:prepare(store, Msg)}
end,
[quorum_compat_queue:pipeline(Queue, Command(N)) || N <- lists:seq(First, Last - 1)],
{ok, _} = quorum_compat_queue:insist(Q, fun(_) -> quorum_compat_queue:command(Queue, Command(Last)) end), ok.
"""
"""Adds the messages `m<First>` to `m<Last>`, due in a random order over ten minutes. A client is far slower."""


def declare(channel):
    channel.exchange_declare(EXCHANGE, "x-delayed-message", durable=True, arguments={"x-delayed-type": "topic"})
    channel.exchange_declare(FRONT, "fanout", durable=True)
    channel.exchange_bind(EXCHANGE, FRONT)
    channel.queue_declare("due", durable=True)
    channel.queue_bind("due", EXCHANGE, "due")


def schedule(channel, message_id, delay=HOUR, exchange=EXCHANGE, key="due", **properties):
    fields = pika.BasicProperties(message_id=message_id, delivery_mode=2, headers={"x-delay": delay}, **properties)
    channel.basic_publish(exchange, key, b"secret body", fields)


class Exchange:
    """The delayed exchange of a virtual host, as one broker sees it."""

    def __init__(self, brokers, vhost, number=1):
        self.brokers, self.vhost, self.number = brokers, vhost, number

    def post(self, message_id, user=None, **fields):
        body = {"vhost": self.vhost, "exchange": EXCHANGE, "id": message_id} | fields
        login = login_at(self.brokers, user, self.vhost, self.number)
        return login.request("POST", "/api/delayed-messages/cancel", body=body, timeout=70)

    def cancel(self, message_id, user=None):
        """The outcome, or the error."""
        body = self.post(message_id, user).body
        return body.get("outcome") or body["error"]

    def evaluate(self, expression):
        """Q is the name of the delay queue."""
        name = f'Q = rabbit_misc:r(<<"{self.vhost}">>, queue, <<"{DELAYED}{EXCHANGE}">>),'
        return self.brokers.evaluate(name + expression, self.number)

    def overview(self):
        """The messages that the queue holds back, and all that it has. Erlang would print small integers as text."""
        return json.loads(
            self.evaluate(
                "{ok, Queue} = rabbit_amqqueue:lookup(Q),"
                "{ok, #{num_delayed_messages := Held, num_messages := All}} ="
                "    quorum_compat_queue:insist(Q, fun(_) -> quorum_compat_queue:query(Queue, overview) end),"
                "[Held * 1.0, All * 1.0]."
            )
        )

    def await_waiting(self, count, seconds=40):
        """Until the queue has so many messages, and the worker has none of them."""
        deadline = time.monotonic() + seconds
        while (found := self.overview()) != [count, count]:
            assert time.monotonic() < deadline, found
            time.sleep(0.1 + count / 250_000)  # each look starts an Erlang VM

    def fill(self, count):
        for first in range(0, count, 50_000):
            self.evaluate(f"{{First, Last}} = {{{first}, {min(count, first + 50_000) - 1}}}," + FILL)
        self.await_waiting(count, 40 + count / 1000)
