"""The decisions of a restore, as functions of plain facts."""

from collections.abc import Sequence
from enum import Enum, auto

from rabbitmq_ec2.operations.backup.request import Request

ANY_CLUSTER = ""


def clusters_to_search(own: str, earlier: Sequence[str], *, is_new: bool, has_time: bool) -> list[str]:
    """The IDs of the clusters whose backups are tried, in that order. `earlier` has the youngest cluster first."""
    if has_time:
        return [ANY_CLUSTER]

    # A new cluster's own backups, taken after the loss, must not hide its predecessor's.
    return [*earlier, own] if is_new else [own, *earlier]


class Definition(Enum):
    """What happens to one object of the backup. If it is left out, the plan prints the value as the reason."""

    ADDED = "missing"
    PRESENT = "present"
    DIFFERENT = "the live one differs, and is kept"
    UNDECLARED = "no longer declared"
    REVOKED = "it may have been deleted on purpose; --force restores it"


def definition_rule(
    *, is_managed_user: bool, exists: bool, differs: bool, may_be_revoked: bool, force: bool
) -> Definition:
    """`may_be_revoked`: it is a user, permission, shovel or federation upstream that this cluster once had."""
    # Its password is in a secret, so the one in the backup may have been rotated out.
    if is_managed_user:
        return Definition.PRESENT if exists else Definition.UNDECLARED

    if exists:
        return Definition.DIFFERENT if differs else Definition.PRESENT

    return Definition.REVOKED if may_be_revoked and not force else Definition.ADDED


def seems_recreated(*, saved_queues: int, missing_queues: int) -> bool:
    """Whether a live virtual host was probably deleted since the backup. Only the agent records that it created one.

    One missing queue proves nothing, because queues expire. Nor need all be missing, because applications declare them.
    """
    return 2 * missing_queues > saved_queues


class Messages(Enum):
    """Why a restore adds messages, or why it does not."""

    REQUESTED = auto()
    RECOVERY = auto()
    DEFINITIONS_ONLY = auto()
    OWN_BACKUP = auto()
    NO_LONGER_NEW = auto()

    @property
    def are_added(self) -> bool:
        """False for the reasons against adding them."""
        return self in (Messages.REQUESTED, Messages.RECOVERY)


def message_rule(request: Request, *, force: bool, is_own_backup: bool, is_new: bool) -> Messages:
    """Unless the operator asks, only a cluster that cannot have delivered a backup's messages gets them."""
    if request.definitions_only:
        return Messages.DEFINITIONS_ONLY
    if request.messages:
        return Messages.REQUESTED
    if is_own_backup:
        return Messages.OWN_BACKUP

    # Without --at, the operator has not chosen the backup, so --force is not enough.
    if force and request.at:
        return Messages.REQUESTED

    return Messages.RECOVERY if is_new else Messages.NO_LONGER_NEW


def is_throttled(request: Request, *, is_own_backup: bool, is_new: bool) -> bool:
    """Whether applications may be using the cluster, so that queue limits and the rate limit apply."""
    is_recovery = is_new and not is_own_backup
    return not is_recovery or request.is_partial or request.attempt > 1


class Verdict(Enum):
    """How a restore ends."""

    DRY_RUN = auto()
    COMPLETE = auto()
    NEEDS_REPEAT = auto()
    NEEDS_OTHER_COMMAND = auto()


def verdict_rule(*, applied: bool, has_obstacles: bool, has_gaps: bool) -> Verdict:
    """An obstacle is something that the operator can fix before a repeat. No repeat closes a gap."""
    if not applied:
        return Verdict.DRY_RUN
    if has_obstacles:
        return Verdict.NEEDS_REPEAT

    return Verdict.NEEDS_OTHER_COMMAND if has_gaps else Verdict.COMPLETE
