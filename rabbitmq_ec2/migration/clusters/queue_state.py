"""What the management API says about a queue, as far as it decides whether and how its messages can move."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from rabbitmq_ec2.cluster.limits import DISCARD, FILTER
from rabbitmq_ec2.migration.clusters.sides import PREFIX

COLUMNS = (
    "vhost,name,type,exclusive,auto_delete,arguments,policy,operator_policy,effective_policy_definition,"
    "messages,messages_ready,messages_delayed,message_bytes,message_bytes_ready,message_stats.ack,"
    "message_stats.get,message_stats.get_no_ack,message_stats.get_empty"
)
LINK_QUEUE = "federation: "


@dataclass(frozen=True)
class Queue:
    """One queue on one cluster. Counts are as old as the cluster's statistics."""

    vhost: str
    name: str
    kind: str = "classic"
    is_temporary: bool = False
    """Exclusive or auto-delete: a shovel cannot consume it, or would delete it by leaving."""
    has_statistics: bool = True
    """False for a new or unavailable queue, whose counts and policies are then unknown."""
    arguments: Mapping[str, Any] = field(default_factory=dict)
    policy: str = ""
    operator_policy: str = ""
    definition: Mapping[str, Any] = field(default_factory=dict)
    """Both policies, merged."""
    ready: int = 0
    delayed: int = 0
    """Messages that wait in it for a retry or a delivery time. They are neither ready nor unacknowledged."""
    ready_bytes: int = 0
    total_bytes: int = 0
    acknowledged: int = 0
    polls: int = 0
    """Its `basic.get` requests, with or without a result."""

    @classmethod
    def of(cls, item: Mapping[str, Any]) -> Queue:
        """From an item of `/api/queues` with COLUMNS."""
        counts = item.get("message_stats") or {}
        return cls(
            vhost=item["vhost"],
            name=item["name"],
            kind=item.get("type", "classic"),
            is_temporary=bool(item.get("exclusive") or item.get("auto_delete")),
            has_statistics="messages" in item,
            arguments=item.get("arguments") or {},
            policy=item.get("policy") or "",
            operator_policy=item.get("operator_policy") or "",
            definition=item.get("effective_policy_definition") or {},
            ready=item.get("messages_ready", 0),
            delayed=item.get("messages_delayed", 0),
            ready_bytes=item.get("message_bytes_ready", 0),
            total_bytes=item.get("message_bytes", 0),
            acknowledged=counts.get("ack", 0),
            polls=sum(counts.get(key, 0) for key in ("get", "get_no_ack", "get_empty")),
        )

    @property
    def is_movable(self) -> bool:
        """Whether a shovel can empty it. Consuming removes nothing from a stream."""
        is_internal = self.name.startswith(("amq.", LINK_QUEUE, PREFIX)) or self.name == DISCARD
        return self.kind != "stream" and not (self.is_temporary or is_internal)

    @property
    def expires(self) -> bool:
        """Whether RabbitMQ deletes it, with its bindings, after some time without a consumer."""
        return bool(self._values("expires"))

    @property
    def expiry_seconds(self) -> float:
        """That time, for a queue that `expires`."""
        return float(min(self._values("expires"))) / 1000

    @property
    def forwards_expired(self) -> bool:
        """Whether its messages go on to other queues after a TTL. Without consumers, that makes it a delay queue."""
        exchanges = self._values("dead-letter-exchange")
        return bool(self._values("message-ttl") and exchanges) and exchanges[0] not in (FILTER, DISCARD)

    @property
    def reached_limit(self) -> str:
        """The length limit at which it refuses publishes, such as `max-length 100`. Empty while it has room."""
        if not any(str(overflow).startswith("reject-publish") for overflow in self._values("overflow")):
            return ""

        # A full queue with consumers hovers below its limit: a quorum queue accepts publishes again at 80%.
        for key, used in (("max-length", self.ready + self.delayed), ("max-length-bytes", self.ready_bytes)):
            limits = self._values(key)
            if limits and used >= 0.8 * min(limits):
                return f"{key} {min(limits)}"
        return ""

    @property
    def dead_letters_refusals(self) -> bool:
        """Whether it dead-letters each publish that it refuses. A quorum queue never does."""
        is_asked = self._values("overflow")[:1] == ["reject-publish-dlx"]
        return self.kind == "classic" and is_asked and bool(self._values("dead-letter-exchange"))

    def exceeded_limit(self, messages: int, size: int) -> str:
        """The length limit that so many messages, of `size` bytes in all, exceed. Empty if they fit."""
        for key, needed in (("max-length", messages), ("max-length-bytes", size)):
            limits = self._values(key)
            if limits and needed > min(limits):
                return f"{key} {min(limits)}"
        return ""

    def _values(self, key: str) -> list[Any]:
        """What the argument and the policies set, in that order."""
        return [value for value in (self.arguments.get(f"x-{key}"), self.definition.get(key)) if value is not None]
