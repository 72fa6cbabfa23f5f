"""Delayed messages that come due in another order than they were published in."""

import time
from dataclasses import replace

from rabbitmq_ec2.operations.clients.broker import broker_of
from rabbitmq_ec2.operations.drill.cluster import WatchedCluster
from rabbitmq_ec2.operations.drill.delayed_load import Load, address_of, run
from rabbitmq_ec2.operations.drill.faults import Options
from rabbitmq_ec2.operations.errors import OperationError

NAME = "drill-backlog"

COUNT, SAMPLE = 100_000, 20_000

LATE_SECONDS = 1.0
"""The lateness that 99% of the messages must not exceed."""


def delayed_backlog(cluster: WatchedCluster, _: Options) -> None:
    """A sample that is due all at once measures the rates. The backlog then comes due at half of the delivery rate."""
    broker, at = broker_of(cluster.deployment), time.time() + 30
    addresses = [replace(address_of(cluster.deployment), vhost=NAME)]
    broker.change("PUT", f"vhosts/{NAME}", {})
    try:
        sample = run(addresses, Load(NAME, SAMPLE, (0, 0), due=(at, at + 1)))
        rate, at = sample.delivery_rate / 2, time.time() + 10 + 1.5 * COUNT / sample.rate
        cluster.mark(f"publishing {COUNT:,} messages that come due at {rate:,.0f} a second")
        result = run(addresses, Load(NAME, COUNT, (0, 0), due=(at, at + COUNT / rate)))
    finally:
        broker.change("DELETE", f"vhosts/{NAME}", None, timeout=60)
    late, lost, twice = result.late_ms(0.99) / 1000, sample.lost + result.lost, len(sample.twice) + len(result.twice)
    cluster.figures |= {"due_per_second": round(rate), "late_p99_seconds": round(late, 2)}
    outcome = f"{lost} lost, {twice} arrived twice, 99% at most {late:.2f} s late"
    cluster.mark(outcome)
    if lost or twice or late > LATE_SECONDS:
        raise OperationError(outcome, "Run it with nothing else on the machine, and see the brokers' logs.")
