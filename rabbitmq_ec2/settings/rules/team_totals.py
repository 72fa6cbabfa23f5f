"""Warnings where the teams' limits add up to more than the cluster has. Teams rarely peak together, so none refuses."""

from collections.abc import Iterator

from rabbitmq_ec2.cluster.declarations import VirtualHost
from rabbitmq_ec2.cluster.limits import HOLDING_QUEUES
from rabbitmq_ec2.settings import teams
from rabbitmq_ec2.settings.environment import Environment
from rabbitmq_ec2.settings.findings import Violation
from rabbitmq_ec2.settings.instance_types import memory_gib, recoverable_queues
from rabbitmq_ec2.settings.live_settings import OWN_QUEUES, declarations

_GIB = 1024**3

DISK_FREE_LIMIT = 5 * 10**9
"""Bytes, as in userdata/rabbitmq/rabbitmq.conf."""

OPEN_FILES = 65_536
"""The broker's limit on open files, as in userdata/systemd/rabbitmq-server.conf."""

STREAM_OVERSHOOT, BUDGET_OVERSHOOT = 1.5, 2
"""Multiples of its limit that a stream (docs/queues.md) and a team with a budget (docs/teams.md) can hold."""

CONNECTION_BYTES, CHANNEL_BYTES, CONSUMER_BYTES = 40_000, 20_000, 10_000
"""Memory of an idle one, rounded up from measurements on RabbitMQ 4.3 with AMQP 0-9-1, quorum queues and no TLS."""

_AT = "virtual_host_limits"


def _teams(environment: Environment) -> dict[str, VirtualHost]:
    """A file that has limits but no team yet is judged by the first team that it will get."""
    if not environment.virtual_hosts and environment.virtual_host_limits.max_queues is not None:
        environment = environment.model_copy(update={"virtual_hosts": {"any team": teams.VirtualHost(owner="-")}})
    return dict(declarations(environment).virtual_hosts)


def _stored_bytes(team: VirtualHost) -> float:
    """Each queue that a team may declare can be a stream or a quorum queue."""
    count, cap = team.limits["max-queues"] - OWN_QUEUES, team.caps.max_length_bytes
    stream = STREAM_OVERSHOOT * team.caps.stream_bytes
    most = count * max(stream, cap) + len(HOLDING_QUEUES) * cap
    return min(most, count * stream + BUDGET_OVERSHOOT * team.max_bytes) if team.max_bytes else most


def messages_fit_the_volumes(environment: Environment) -> Iterator[Violation]:
    """Every node stores every stream and quorum queue, and one full volume blocks all publishers."""
    if not (ebs := environment.ebs):
        return
    found, at = _teams(environment), ("ebs", "max_size_gib")
    if unlimited := [name for name, team in found.items() if "max-queues" not in team.limits]:
        reason = f"virtual host {unlimited[0]} has no max_queues, so it can fill the volumes and block all publishers"
        yield Violation(at, reason, f"Set max_queues and max_bytes in {_AT}.")
        return
    sizes = {name: _stored_bytes(team) / _GIB for name, team in found.items()}
    if (total := sum(sizes.values())) > (room := ebs.ceiling_gib - DISK_FREE_LIMIT / _GIB):
        largest = max(sizes, key=sizes.__getitem__)
        yield Violation(
            at,
            f"the teams' streams and queues may hold {total:,.0f} GiB ({largest}: {sizes[largest]:,.0f} GiB), but all "
            f"publishers are blocked at {room:,.0f} GiB",
            f"Raise it, or set a lower queues.max_stream_bytes, {_AT}.max_queues or {_AT}.max_bytes.",
        )


def queues_fit_the_instance(environment: Environment) -> Iterator[Violation]:
    """Too many queues do not recover from the loss of a node."""
    total = sum(team.limits.get("max-queues", 0) for team in _teams(environment).values())
    if total > (most := recoverable_queues(environment.instance.type)):
        yield Violation(
            (_AT, "max_queues"),
            f"the teams may declare {total:,} queues, but {environment.instance.type} is estimated to recover "
            f"{most:,} after the loss of a node",
            "Lower it, or choose a larger instance.type.",
        )


def clients_fit_a_node(environment: Environment) -> Iterator[Violation]:
    """While one node is down, each of the others has half of the connections."""
    found = _teams(environment).values()
    connections = sum(team.limits.get("max-connections", 0) for team in found) // 2
    channels, consumers = sum(t.max_channels or 0 for t in found), sum(t.max_consumers or 0 for t in found)
    needed = (connections * CONNECTION_BYTES + channels * CHANNEL_BYTES + consumers * CONSUMER_BYTES) / _GIB
    share = float(environment.broker.config.get("vm_memory_high_watermark.relative", "0.6"))
    if needed > (watermark := share * memory_gib(environment.instance.type)):
        yield Violation(
            (_AT,),
            f"the teams' connections, channels and consumers may take {needed:,.1f} GiB on a node, but all publishers "
            f"are blocked at {watermark:,.1f} GiB",
            "Lower max_connections, max_channels or max_consumers, or choose an instance.type with more memory.",
        )
    if connections + consumers > OPEN_FILES:
        yield Violation(
            (_AT, "max_consumers" if consumers > connections else "max_connections"),
            f"the teams' connections and stream consumers may need {connections + consumers:,} file descriptors on a "
            f"node, which has {OPEN_FILES:,}",
            "Lower it, or move teams to a second cluster.",
        )


def client_limits_have_the_plugin(environment: Environment) -> Iterator[Violation]:
    """No error, so that a new file still works with an earlier RabbitMQ."""
    is_limited = any(team.max_channels or team.max_consumers for team in _teams(environment).values())
    if is_limited and environment.versions.delayed_plugin is not None:
        reason = "max_channels and max_consumers are not enforced before RabbitMQ 4.3"
        yield Violation(("versions", "rabbitmq", "version"), reason, "Upgrade, or remove these keys.")


TEAM_WARNINGS = (messages_fit_the_volumes, queues_fit_the_instance, clients_fit_a_node, client_limits_have_the_plugin)
