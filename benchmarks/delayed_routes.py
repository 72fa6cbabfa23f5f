"""What it costs to check at each delayed publish whether the message has a route to a durable queue.

It counts Erlang's reductions, which do not depend on the machine's load, and also times the check. Run it as root:

    python -m benchmarks.delayed_routes
"""

import tempfile
from pathlib import Path

import pika
from pika.adapters.blocking_connection import BlockingChannel

from tests.lab.support.brokers import Brokers, broker_image, plain_brokers

MESSAGES = 2000
CASES = (("direct", "key", 1000), ("topic", "key", 1000), ("topic", "*", 1), ("topic", "*", 100), ("topic", "*", 1000))
"""The delayed exchange's inner type, the first word of its binding keys, and their number."""

CHECK = """
XName = rabbit_misc:r(<<"/">>, exchange, <<"EXCHANGE">>),
{ok, X} = rabbit_exchange:lookup(XName),
Content = rabbit_basic:build_content(rabbit_basic:properties([{headers, [{<<"x-delay">>, long, 3600000}]}]), <<"x">>),
{ok, Msg} = mc_amqpl:message(XName, <<"key.0">>, Content),
Reductions = fun() -> element(2, process_info(self(), reductions)) end,
Before = Reductions(),
Start = erlang:monotonic_time(microsecond),
_ = lists:zipwith3(fun delayed_exchange_unroutable:mark/3,
                   lists:duplicate(COUNT, amqp091), lists:duplicate(COUNT, X), lists:duplicate(COUNT, Msg)),
{Reductions() - Before, erlang:monotonic_time(microsecond) - Start}.
"""
ALL_REDUCTIONS = "element(1, erlang:statistics(exact_reductions))."


def publish_all(brokers: Brokers, channel: BlockingChannel, exchange: str) -> int:
    """The broker's reductions until it has stored the messages, and its worker has put them on hold."""
    properties = pika.BasicProperties(delivery_mode=2, headers={"x-delay": 3_600_000})
    before = int(brokers.evaluate(ALL_REDUCTIONS))

    for _ in range(MESSAGES):
        channel.basic_publish(exchange, "key.0", b"x", properties)
    channel.basic_qos()
    channel.connection.sleep(2)
    return int(brokers.evaluate(ALL_REDUCTIONS)) - before


def measure(brokers: Brokers, kind: str, word: str, bindings: int) -> str:
    """One row of the table."""
    exchange = f"{kind}-{word}-{bindings}"
    with brokers.channel() as channel:
        channel.exchange_declare(exchange, "x-delayed-message", durable=True, arguments={"x-delayed-type": kind})
        channel.queue_declare("due", durable=True)
        for number in range(bindings):
            channel.queue_bind("due", exchange, f"{word}.{number}")
        total = publish_all(brokers, channel.connection.channel(), exchange)

    answer = brokers.evaluate(CHECK.replace("EXCHANGE", exchange).replace("COUNT", str(MESSAGES)))
    check, microseconds = map(int, answer.strip("{}").split(","))
    cells = (
        kind,
        f"{bindings} like `{word}.N`",
        check // MESSAGES,
        f"{microseconds / MESSAGES:.0f} µs",
        f"{total / (total - check):.2f}",
    )
    return f"| {' | '.join(map(str, cells))} |"


def main() -> None:
    """Prints a Markdown table."""
    print(
        "| Type | Bindings | Reductions of a check | Its time | Broker's work, relative to none |\n" + "|---" * 5 + "|"
    )
    with tempfile.TemporaryDirectory() as directory, plain_brokers(broker_image(), Path(directory), count=1) as brokers:
        for case in CASES:
            print(measure(brokers, *case), flush=True)


if __name__ == "__main__":
    main()
