"""Keeps a quorum queue from dropping the messages that its shovel cannot deliver.

A shovel requeues a message that the destination nacks, and reconnects after any other refusal. Both count toward the
queue's delivery limit, except as `counts_refusals` says. The lowest of the argument, the policy and the operator policy
applies (`get_delivery_limit`, rabbit_quorum_queue.erl). So each policy with a limit is outranked by a copy for that
queue alone, and deleting the copy restores the limit. An argument cannot be overridden.
"""

import re
from collections.abc import Collection, Mapping
from functools import cached_property
from typing import Any

from rabbitmq_ec2.cluster.broker import quoted
from rabbitmq_ec2.migration.clusters.queue_state import Queue
from rabbitmq_ec2.migration.clusters.sides import Side, remove
from rabbitmq_ec2.migration.clusters.view import Place
from rabbitmq_ec2.migration.file.model import Migration

POLICY = "migration-limit "
"""The name prefix of the copies."""

LIFTED = 2**53 - 1
"""Deliveries: the largest integer that every JSON reader keeps. -1 means "no limit" only from RabbitMQ 4.0 on."""

REMEDY = (
    "Move its publishers in the same wave, and its consumers once it is empty. Or, if the limit is above 0, make sure "
    "that the other cluster has room for its messages and accepts their size, and list the queue under "
    "`shovel_despite_limit` in the migration file."
)

_KEY = "delivery-limit"
_REGULAR = "policies"
_OPERATOR = "operator-policies"

_FIRST_THAT_REJECTS = (4, 3, 7)
"""Its shovels requeue with `basic.reject`, and earlier ones with `basic.nack` (rabbitmq-server 17794)."""

Version = tuple[int, ...]


def release(text: str) -> Version:
    """The numbers of a version as any broker reports it, such as (4, 5, 0) for 4.5.0-rc.1."""
    return tuple(map(int, re.findall(r"\d+", text)[:3]))


def version_of(side: Side) -> Version:
    """The cluster's RabbitMQ release, such as (3, 12, 1)."""
    return release(side.broker.get("overview?disable_stats=true", dict)["rabbitmq_version"])


def counts_refusals(emptied: Side, target: Side) -> bool:
    """Whether a full destination can use up a delivery limit on `emptied`. The target runs every shovel."""
    if version_of(emptied) < (4, 3):
        return True
    if version_of(target) < _FIRST_THAT_REJECTS:
        return False

    # See plugin/src/safeguards/safeguard_shovels.erl.
    nodes = target.broker.optional_list("plugin-status")
    return not (nodes and all(node.get("shovels_wait") for node in nodes))


def fixed_limit(queue: Queue) -> int | None:
    """The delivery limit that no policy can lift."""
    limit = queue.arguments.get(f"x-{_KEY}")
    return limit if queue.kind == "quorum" and isinstance(limit, int) and limit >= 0 else None


def fixed_limit_obstacle(migration: Migration, queue: Queue, *, refusals_count: bool) -> str:
    """Why even a shovel that never reconnects could cost this queue messages. Empty if it may have one."""
    limit = fixed_limit(queue)
    if limit == 0:
        return (
            "its argument x-delivery-limit 0 would drop what a stopping shovel holds, "
            "which the migration file cannot allow"
        )
    if limit is None or queue.name in migration.shovel_despite_limit or not refusals_count:
        return ""

    return f"its argument x-delivery-limit {limit} would drop or dead-letter messages that the other cluster refuses"


class DeliveryLimits:
    """One cluster's limits. It reads the policies once, so use a new instance for each pass."""

    def __init__(self, side: Side) -> None:
        self._side = side

    @cached_property
    def version(self) -> Version:
        """The cluster's RabbitMQ release."""
        return version_of(self._side)

    def lift(self, queue: Queue) -> bool:
        """Lift the limits that policies or RabbitMQ's default set. False while the queue's policies are not known."""
        if queue.kind != "quorum":
            return True

        names = {_REGULAR: queue.policy, _OPERATOR: queue.operator_policy}
        applied = {kind: self._policies.get((kind, queue.vhost, name), {}) for kind, name in names.items()}
        names_deleted_policy = any(name and not applied[kind] for kind, name in names.items())
        if names_deleted_policy or not queue.has_statistics:
            return False

        limits = {kind: one["definition"][_KEY] for kind, one in applied.items() if _KEY in one.get("definition", {})}
        limiting = [kind for kind, limit in limits.items() if 0 <= limit < LIFTED]
        has_default_limit = not limits and f"x-{_KEY}" not in queue.arguments and self.version >= (4, 0)
        for kind in [_REGULAR] if has_default_limit else limiting:
            self._outrank(kind, queue, applied[kind])
        return True

    def lifted(self) -> list[Place]:
        """The queues whose limit is lifted."""
        copies = ((vhost, name) for _, vhost, name in self._policies if name.startswith(POLICY))
        return sorted({(vhost, name.removeprefix(POLICY)) for vhost, name in copies})

    def restore(self, *, but: Collection[Place] = ()) -> None:
        """Restore the limits. Their queues' shovels must have returned all messages, because that counts too."""
        for kind, vhost, name in list(self._policies):
            if name.startswith(POLICY) and (vhost, name.removeprefix(POLICY)) not in but:
                remove(self._side.broker, f"{kind}/{quoted(vhost)}/{quoted(name)}")
                del self._policies[kind, vhost, name]

    @cached_property
    def _policies(self) -> dict[tuple[str, str, str], Mapping[str, Any]]:
        return {
            (kind, item["vhost"], item["name"]): item
            for kind in (_REGULAR, _OPERATOR)
            for item in self._side.broker.optional_list(kind)
        }

    def _outrank(self, kind: str, queue: Queue, applied: Mapping[str, Any]) -> None:
        name = POLICY + queue.name
        copy = {
            "pattern": f"^{re.escape(queue.name)}$",
            "apply-to": "queues",
            "priority": applied.get("priority", 0) + 1,
            "definition": {**applied.get("definition", {}), _KEY: LIFTED},
        }

        # The statistics name the outranked policy for a few more seconds.
        existing = self._policies.get((kind, queue.vhost, name), {})
        if any(existing.get(key) != value for key, value in copy.items()):
            self._side.broker.change("PUT", f"{kind}/{quoted(queue.vhost)}/{quoted(name)}", copy)
