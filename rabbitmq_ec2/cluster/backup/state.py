"""What nodes, templates and commands share about backups: node table items and bucket tags."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from rabbitmq_ec2.cluster.node_table import Table, record

REQUEST = "backup/request"
"""`backup create` writes `request` and `kind`. The agent adds `progress`, and then `result`, a State."""

RESTORED = "global-parameters/internal_restored"
"""In the management API: which `vhosts`, or whether `all`, were restored from another cluster. It is not exported."""

CLUSTER_TAG = "rabbitmq-ec2:backups-of"
INTERVAL_TAG = "rabbitmq-ec2:backup-interval-minutes"
RATE_TAG = "rabbitmq-ec2:backup-mibps"
"""Nodes read their schedule from the bucket's tags, so changing it replaces no instance."""


@dataclass(frozen=True)
class State:
    """The item `backup/KIND`."""

    good_at: str = ""
    """When the last good backup began; for definitions, when it was last found to be current."""
    empty: bool = False
    """Whether there was nothing to back up at `good_at`."""
    messages: float = 0
    digest: str = ""
    error: str = ""
    """Why the last attempt failed."""
    missing: float = 0
    """How many definitions and queues the last backup lacks, wholly or in part."""
    findings: Sequence[str] = ()
    """The first lines of the last backup's report, beginning with what is missing. The manifest has all of them."""
    repeat: bool = False
    """Whether the last backup lacks something while a node was down or being replaced. It is repeated afterward."""
    excused_until: str = ""
    """Until then, what it lacks raises no alarm, because the repetition may still save it."""
    gave_way: bool | None = None
    """Whether the last attempt failed because its node was being replaced. None if it did not fail, or before 0.14."""

    @property
    def was_interrupted_by_drain(self) -> bool:
        """That is routine in a roll. Nodes before release 0.14 say it only in the words of `error`."""
        return self.error.startswith("gave way") if self.gave_way is None else self.gave_way

    @property
    def problem(self) -> str:
        """Why backups of this kind need attention; empty if they do not."""
        if self.error:
            return f"the last attempt failed: {self.error}"
        more = f", and {self.missing - 1:,.0f} more" if self.missing > 1 else ""
        return f"{self.findings[0]}{more}" if self.missing else ""


def read_state(table: Table, kind: str) -> State:
    """Empty before the first attempt."""
    return record(State, table.get(f"backup/{kind}") or {})
