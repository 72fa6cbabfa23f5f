"""Fencing: which instance may write a node's data.

The item `node/<node>` names the owner. It changes only by conditional writes: when there is no owner, or when EC2
reports the owner as terminated. An operator can force it with `rabbitmq-ec2 node release`. The record is not in Consul,
which may have no quorum just when a node is replaced.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from rabbitmq_ec2.cluster.aws import UNKNOWN
from rabbitmq_ec2.cluster.clock import Clock, parse_stamp
from rabbitmq_ec2.cluster.node_table import Table, record

FORGOTTEN_AFTER = timedelta(minutes=30)
"""EC2 forgets an instance about an hour after termination. If it does not know an owner more recent than this, its
answer is stale and the instance is alive."""

REBUILD_WITHIN = timedelta(minutes=15)
"""For how long a rebuild request may discard a node's data. It allows for a boot, and for the operator's clock."""


@dataclass(frozen=True)
class Ownership:
    """The item `node/<node>`."""

    owner: str | None = None
    address: str | None = None
    member_since: str | None = None
    owned_since: str | None = None
    released_at: str | None = None
    data: str | None = None
    """The EBS volume, or the file system and directory, on which the node became a member."""
    rebuild: str | None = None
    """When an operator requested that the node be removed from the cluster and rejoin with empty data."""
    left_raft: str | None = None
    """The rebuild request for which Consul's leader has removed the node's server from the Raft peers."""
    formatting: str | None = None
    """The volume that was found blank and whose format has not finished."""
    rebuild_begun: str | None = None
    """The last rebuild request that a boot has acted on. Nodes before release 0.10 do not record it."""

    @property
    def is_rebuilding(self) -> bool:
        return self.rebuild is not None and self.rebuild == self.rebuild_begun

    def has_recent_rebuild_request(self, now: datetime) -> bool:
        return self.rebuild is not None and now - parse_stamp(self.rebuild) < REBUILD_WITHIN

    @classmethod
    def of(cls, table: Table, node: str) -> Ownership:
        return record(cls, table.get(f"node/{node}") or {})

    def has_ended(self, state: str, now: datetime) -> bool:
        """Whether an owner in the EC2 state `state` will never write again. One that is shutting down still may."""
        if state != UNKNOWN:
            return state == "terminated"
        return self.owned_since is None or now - parse_stamp(self.owned_since) >= FORGOTTEN_AFTER


class Fence:
    """One instance's access to its node's ownership record. Each write returns whether its condition held."""

    def __init__(self, table: Table, node: str, instance_id: str, clock: Clock) -> None:
        self._table, self._node, self.instance_id, self._clock = table, node, instance_id, clock

    def read(self) -> Ownership:
        return Ownership.of(self._table, self._node)

    def claim(self, address: str) -> bool:
        """Become the owner if nobody is."""
        return self._own(address, "attribute_not_exists(#owner)", {})

    def keep(self, address: str) -> bool:
        """Stay the owner and update the address, as after a reboot."""
        return self._change({"address": address}, "#owner = :me", {"me": self.instance_id})

    def take_over(self, previous: str, address: str) -> bool:
        """Replace the owner `previous`, which the caller knows to be terminated."""
        return self._own(address, "#owner = :previous", {"previous": previous})

    def release(self) -> bool:
        put = {"released_at": self._clock.stamp()}
        return self._change(put, "#owner = :me", {"me": self.instance_id}, remove=["owner"])

    def record_member(self, data: str) -> bool:
        """Record since when the node has been a member, once, and with which data."""
        since = self.read().member_since or self._clock.stamp()
        return self._change({"member_since": since, "data": data}, "#owner = :me", {"me": self.instance_id})

    def record_formatting(self, volume: str) -> bool:
        """Record which volume is being formatted; empty once it is done."""
        return self._change({"formatting": volume}, "#owner = :me", {"me": self.instance_id})

    def record_rebuild_begun(self, rebuild: str, *, has_own_data: bool) -> bool:
        """Record that the request `rebuild` is being carried out, unless it was closed meanwhile.

        With its own data, Consul may have rejoined since the leader removed it, and has to be removed again.
        """
        values = {"me": self.instance_id, "rebuild": rebuild}
        condition = "#owner = :me AND #rebuild = :rebuild"
        return self._change({"rebuild_begun": rebuild}, condition, values, remove=["left_raft"] if has_own_data else [])

    def record_rebuilt(self, rebuild: str) -> bool:
        """Close the rebuild request `rebuild`, which is done or obsolete."""
        values = {"me": self.instance_id, "rebuild": rebuild}
        condition = "#owner = :me AND #rebuild = :rebuild"
        return self._change({"rebuilt_at": self._clock.stamp()}, condition, values, remove=["rebuild"])

    def _own(self, address: str, condition: str, values: dict[str, str]) -> bool:
        put = {"owner": self.instance_id, "address": address, "owned_since": self._clock.stamp()}
        return self._change(put, condition, values, remove=["released_at"])

    def _change(self, put: dict[str, str], condition: str, values: dict[str, str], remove: Sequence[str] = ()) -> bool:
        return self._table.try_update(f"node/{self._node}", put=put, remove=remove, condition=condition, values=values)
