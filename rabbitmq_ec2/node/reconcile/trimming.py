"""Refuses an operator policy whose limits would make a queue or stream delete what it holds."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from rabbitmq_ec2.cluster.broker import Broker, quoted
from rabbitmq_ec2.cluster.errors import Rejected, Unreachable
from rabbitmq_ec2.cluster.health import named
from rabbitmq_ec2.cluster.limits import DISCARD, OF_PLUGIN, Policies, Policy
from rabbitmq_ec2.cluster.policy_choice import KIND_OF_TYPE, OTHER_QUEUE, choose, matches_with_re

MANUAL = "docs/queues.md#lower-a-limit"

_COUNTED = {"max-length": "messages", "max-length-bytes": "message_bytes"}
_COLUMNS = "name,type,messages,message_bytes,segments,operator_policy,effective_policy_definition"

Queue = Mapping[str, Any]


def dropping_queues(broker: Broker, vhost: str) -> list[Queue]:
    """The queues and streams that delete their oldest messages when they get a limit below what they hold.

    A classic queue does so despite `reject-publish`, at once or when it next starts (`maybe_drop_head` in
    rabbit_amqqueue_process.erl). This is the only request for statistics, so make it only for a new or changed limit.
    """
    listed = broker.get(f"queues/{quoted(vhost)}?columns={_COLUMNS}", list)
    measured: Sequence[Queue] | None = broker.list_if_offered(f"dropping-queues/{quoted(vhost)}")
    if measured is None:
        measured = [_without_plugin(queue) for queue in listed if queue.get("type") == "stream"]

    sizes = {queue["name"]: queue for queue in measured}
    return [
        {**queue, **sizes.get(queue["name"], {})}
        for queue in listed
        if queue.get("type") == "classic" or queue["name"] in sizes
    ]


def _without_plugin(stream: Queue) -> Queue:
    """RabbitMQ reports no size. It never deletes a stream's only segment."""
    is_safe = stream.get("segments") == 1 or stream.get("messages") == 0
    return {"name": stream["name"], "messages": 0, "message_bytes": 0 if is_safe else None}


def require_room(queues: list[Queue], vhost: str, name: str, policy: Policy, found: Policies) -> None:
    """Raises Rejected if this policy would trim one of `dropping_queues`, and Unreachable if one's size is unknown."""
    if name == DISCARD:
        return

    too_full, unknown = [], []
    for queue in queues:
        if not _gets(queue, vhost, name, policy, found):
            continue

        for key, limit in _lowered(queue, policy).items():
            held = queue.get(_COUNTED[key], 0)
            if held is None:
                unknown.append(queue["name"])
            elif held > limit:
                unit = "messages" if key == "max-length" else "bytes"
                too_full.append(f"{queue['name']} holds {held} {unit} (limit {limit})")

    if too_full:
        raise Rejected(
            f"the new limit would delete the oldest messages: {named(too_full)}. Keep the old limit, or shrink "
            f"each first ({MANUAL})"
        )
    if unknown:
        raise Unreachable(
            f"the new limit could delete messages of {named(sorted(set(unknown)))}, whose size is unknown. Try again, "
            f"or shrink them first ({MANUAL})"
        )


def _gets(queue: Queue, vhost: str, name: str, policy: Policy, found: Policies) -> bool:
    """Whether the policy would apply to the queue. The plugin copies it into the queue's exemption, if that has one."""
    current = queue.get("operator_policy") or name
    is_rival = current != name and not current.startswith(OF_PLUGIN) and (vhost, current) in found
    rivals = [found[vhost, current]] if is_rival else []

    def matches(one: Policy, queue_name: str) -> bool | None:
        return matches_with_re(one, queue_name) if one is policy else True  # RabbitMQ has matched the rival

    kind = KIND_OF_TYPE.get(queue.get("type", ""), OTHER_QUEUE)
    return any(one is policy for one in choose([policy, *rivals], kind, queue["name"], matches).candidates)


def _lowered(queue: Queue, policy: Policy) -> dict[str, int]:
    """The policy's limits that are below the queue's present ones. A full stream exceeds even an unchanged limit."""
    present = queue.get("effective_policy_definition") or {}
    limits = {key: policy["definition"][key] for key in _COUNTED if key in policy["definition"]}
    return {key: limit for key, limit in limits.items() if key not in present or limit < present[key]}
