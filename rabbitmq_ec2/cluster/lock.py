"""The maintenance lock: one serving node at a time may leave the cluster on purpose.

A node that serves nobody is repaired without waiting for it, because the holder keeps it until all nodes run.

The item `lock/maintenance` names a node. It stays with that node, from the departure of the old instance until its
successor is ready. A deployment or `roll` takes it on an instance's behalf, as a drain request that expires unless it
is renewed.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from datetime import datetime, timedelta

from rabbitmq_ec2.cluster.clock import Clock, parse_stamp
from rabbitmq_ec2.cluster.node_table import ConditionFailed, Table, record
from rabbitmq_ec2.cluster.ownership import Ownership

LOCK = "lock/maintenance"

SUCCESSOR_GRACE = timedelta(minutes=15)
"""How long a node may have no live instance before another node can take its lock."""

REQUESTED = "a deployment or roll requests a drain"
DRAINING = "the node drains on request"
"""Reasons of the lock, before and after the node accepts a request. Other releases compare them: do not reword."""

REQUEST_LIFETIME = timedelta(seconds=90)
"""Longer than the minute after which Lambda restarts a function that has failed."""


@dataclass(frozen=True)
class Lock:
    holder_node: str
    holder_instance: str
    acquired_at: str
    reason: str = ""
    expires_at: str = ""
    """Applies to a drain request only."""

    @property
    def is_request(self) -> bool:
        """Whether this is a drain request that the instance has not accepted yet."""
        return self.reason == REQUESTED

    def is_abandoned(self, ownership: Ownership, *, holder_gone: bool, successor_lives: bool, now: datetime) -> bool:
        """Whether no instance is left to release the lock. `ownership` is that of the holder's node.

        In a planned change the old instance terminates long before its successor is ready, so that alone proves
        nothing. There must also be no live successor, and SUCCESSOR_GRACE must have passed.
        """
        if not holder_gone or successor_lives:
            return False
        since = max(filter(None, (self.acquired_at, ownership.released_at)))
        return now - parse_stamp(since) > SUCCESSOR_GRACE


class MaintenanceLock:
    """The lock, seen by one instance of one node."""

    def __init__(self, table: Table, node: str, instance_id: str, clock: Clock) -> None:
        self._table, self._node, self._instance_id, self._clock = table, node, instance_id, clock

    def read(self) -> Lock | None:
        """The lock, or None while it is free."""
        item = self._table.get(LOCK)
        return record(Lock, item) if item else None

    def read_unexpired(self) -> Lock | None:
        """The lock or None, after removing an expired drain request."""
        lock = self.read()
        if not (lock and lock.is_request and parse_stamp(lock.expires_at) < self._clock.now()):
            return lock
        self._delete_request("expires_at", lock.expires_at)
        return self.read()

    def request_drain(self) -> bool:
        """Create or renew a drain request. Fails if another node holds the lock, or this instance does itself."""
        condition = (
            "attribute_not_exists(#holder_node) OR "
            "(#holder_node = :node AND (#reason = :requested OR #holder_instance <> :me))"
        )
        return self._take(REQUESTED, condition, node=self._node, requested=REQUESTED, me=self._instance_id)

    def accept_request(self) -> bool:
        """Make this instance's drain request final. Fails if it has been withdrawn."""
        condition = "#holder_instance = :me AND #reason = :requested"
        return self._take(DRAINING, condition, me=self._instance_id, requested=REQUESTED)

    def withdraw_request(self) -> None:
        """Remove this instance's drain request, unless it has been accepted."""
        self._delete_request("holder_instance", self._instance_id)

    def _delete_request(self, attribute: str, value: str) -> None:
        with contextlib.suppress(ConditionFailed):
            condition = f"#reason = :requested AND #{attribute} = :value"
            self._table.delete(LOCK, condition=condition, values={"requested": REQUESTED, "value": value})

    def acquire(self, reason: str) -> bool:
        """Take the lock if it is free or this node already holds it."""
        return self._take(reason, "attribute_not_exists(#holder_node) OR #holder_node = :node", node=self._node)

    def take_from(self, previous: Lock, reason: str) -> bool:
        """Take the lock from a holder that the caller knows to be permanently gone."""
        condition = "#holder_node = :node AND #holder_instance = :instance"
        return self._take(reason, condition, node=previous.holder_node, instance=previous.holder_instance)

    def release(self, reason: str = "") -> bool:
        """Release the lock if this node holds it, whichever instance took it. With `reason`, only if held for that."""
        condition, values = "#holder_node = :node", {"node": self._node}
        if reason:
            condition, values = f"{condition} AND #reason = :why", {**values, "why": reason}
        try:
            self._table.delete(LOCK, condition=condition, values=values)
        except ConditionFailed:
            return False
        return True

    def _take(self, reason: str, condition: str, **values: str) -> bool:
        expiry = (self._clock.now() + REQUEST_LIFETIME).isoformat(timespec="seconds")
        put = {
            "holder_node": self._node,
            "holder_instance": self._instance_id,
            "reason": reason,
            "acquired_at": self._clock.stamp(),
            "expires_at": expiry if reason == REQUESTED else "",
        }
        return self._table.try_update(LOCK, put=put, condition=condition, values=values)
