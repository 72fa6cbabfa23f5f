"""Whether this node's broker is dead, and whether the cluster can spare it. Restarts and departures both ask."""

from __future__ import annotations

from datetime import timedelta

from rabbitmq_ec2.cluster.clock import parse_stamp
from rabbitmq_ec2.cluster.node_table import record
from rabbitmq_ec2.cluster.report import Health
from rabbitmq_ec2.node.host import Host

RECENT = timedelta(seconds=90)
"""The age up to which a health report counts as current. Agents write one every 30 s."""

STEADY_SECONDS = 20.0
"""How long the broker must be unavailable before the query. It also is while it drains, starts or pauses."""

ASK_AGAIN_SECONDS = 60.0
"""The least time between queries, each of which costs 1.5 s of CPU."""

ASK_LIMIT_SECONDS = 60.0

QUESTION = """
IsBusy = rabbit:is_booting() orelse whereis(rabbit_outside_app_process) =/= undefined,
HasMetadata = rabbit_khepri:get_feature_state() =/= enabled orelse whereis(rabbit_khepri:get_store_id()) =/= undefined,
{IsBusy, rabbit:is_running(), whereis(ra_log_wal) =/= undefined andalso HasMetadata}.
"""
"""Whether RabbitMQ is starting or paused in a minority, whether it runs, and whether its Raft log and metadata store
run. It abandons either permanently after a few consecutive failed writes (`ra_log_wal_sup.erl`)."""

DEAD = ("{false,false,false}", "{false,false,true}", "{false,true,false}")


def is_dead(host: Host) -> bool:
    """Whether RabbitMQ itself says that it has stopped for good inside its running Erlang VM."""
    result = host.run(["rabbitmqctl", "eval", QUESTION], limit=ASK_LIMIT_SECONDS)
    return result.ok and result.answer in DEAD


def needed_by_others(host: Host) -> str:
    """Why the cluster cannot do without this node, according to the peers' health reports; empty if it can."""
    for peer in host.peers:
        item = host.table.get(f"health/{peer}")
        health = record(Health, item) if item else None
        if not health or host.clock.now() - parse_stamp(health.updated_at) > RECENT:
            return f"{peer} has not reported recently"
        if health.write_ms is None:
            return f"{peer} cannot write to {health.storage} either"
        if "rabbitmq" not in health.versions:
            return f"{peer} does not run RabbitMQ"
    return ""
