"""Checks whether a rolling upgrade to the version profile's RabbitMQ and Erlang is possible.

It runs before the first node leaves, because old and new nodes form one cluster for hours and there is no rollback.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from rabbitmq_ec2.cluster.broker import Broker
from rabbitmq_ec2.cluster.health import crashed_queues, named
from rabbitmq_ec2.cluster.rabbitmq_versions import (
    ERLANG_27_TO_28_FROM,
    PREDECESSORS,
    QUEUE_MACHINES,
    dotted,
    numbers,
    series,
)

PROGRAMS = ("rabbitmq", "erlang")

READINESS_ITEM = "upgrade-check"
"""Item of the node table: a deployment writes `request`, and a node adds `blockers`."""

FLAGS_REMEDY = (
    "Run `rabbitmqctl enable_feature_flag all` on a node. If khepri_db is listed, first let the archived "
    "delayed-message plugin deliver its messages: leaving Mnesia deletes them."
)
QUEUES_REMEDY = "Queues upgrade at their next leader election: run `rabbitmq-ec2 roll --env ENV --yes`."


class Blocker(NamedTuple):
    """Why the version of `program` cannot change now."""

    what: str
    remedy: str
    program: str = "rabbitmq"


def version_blockers(
    running: Sequence[Mapping[str, str]], wanted: Mapping[str, str], *, is_pinned: bool
) -> Iterator[Blocker]:
    """Compare each node's versions with the wanted ones.

    `is_pinned` is false for a distribution's own package, which has the wanted series but any patch release.
    """
    servers, erlangs = (sorted({node[name] for node in running if name in node}, key=numbers) for name in PROGRAMS)
    server, erlang = (wanted[name] for name in PROGRAMS)
    for before in servers:
        old, new = series(before), series(server)
        if new < old or (is_pinned and numbers(server) < numbers(before)):
            yield Blocker(
                f"RabbitMQ {before} is running and cannot be downgraded to {server}",
                f"Set versions.rabbitmq.version to {before} or later.",
            )
        elif new != old and old not in (known := PREDECESSORS.get(new, [(new[0], new[1] - 1)])):
            allowed = " or ".join(dotted(one) for one in known)
            yield Blocker(
                f"RabbitMQ {before} runs, and nodes of {server} can join a cluster of {allowed} only",
                f"Deploy the latest release of {allowed} first, or migrate to a new cluster: docs/upgrades.md.",
            )
    is_early = any(numbers(before) < ERLANG_27_TO_28_FROM for before in servers)
    for before in erlangs:
        if is_early and numbers(before) < (28,) <= numbers(erlang):
            yield Blocker(
                f"Erlang {before} is running, and RabbitMQ before 4.3.7 does not support a rolling upgrade to Erlang "
                f"{erlang}",
                "Keep Erlang 27 for this step, and change it once every node runs 4.3.7 or later.",
                "erlang",
            )


def is_new_series(running: Sequence[Mapping[str, str]], wanted: str) -> bool:
    """Whether `wanted` is of a later RabbitMQ series than every running node.

    An interrupted upgrade does not count: its feature flags and queues cannot be ready until it is finished.
    """
    found = [series(node["rabbitmq"]) for node in running if "rabbitmq" in node]
    return bool(found) and max(found) < series(wanted)


def readiness_blockers(broker: Broker) -> Iterator[Blocker]:
    """What a new series requires of the cluster that it joins. Raises Unreachable."""
    if disabled := broker.disabled_feature_flags():
        yield Blocker(f"feature flags are not enabled: {', '.join(disabled)}", FLAGS_REMEDY)
    if old := _queues_on_old_machines(broker):
        yield Blocker(f"quorum queues run on an older state machine: {old}", QUEUES_REMEDY)


def _queues_on_old_machines(broker: Broker) -> str:
    """The names of the queues on an outdated state machine version. Costs one request per queue.

    A crashed queue cannot tell its version or move on, and the new series may be its fix.
    """
    machines, crashed = [], crashed_queues(broker.quorum_statuses())
    for queue in (queue for queue in broker.quorum_queues() if (queue.vhost, queue.name) not in crashed):
        told = [member.get("Machine Version") for member in broker.quorum_status(queue.vhost, queue.name)]
        machines.append((queue.name, min((version for version in told if isinstance(version, int)), default=0)))
    release = series(str(broker.get("overview?disable_stats=true", dict)["rabbitmq_version"]))
    newest = max([QUEUE_MACHINES.get(release, 0), *(version for _, version in machines)])
    return named(sorted(name for name, version in machines if version < newest))
