"""Which node to replace next. No function here has side effects."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from rabbitmq_ec2.cluster.takeover import Objection

DOWN_SECONDS = 300.0
"""A node without a broker is left this long to recover by itself: longer than a boot or a broker restart takes."""

GIVE_WAY_SECONDS = 300.0
"""A node loses its turn once the same peer has served less than it, or has had no result, for this long.

The probes see a condition of the whole cluster, such as a memory alarm, begin and end up to two minutes apart.
"""


@dataclass(frozen=True)
class NodeState:
    """What the decision needs to know about one node."""

    name: str
    is_outdated: bool
    problem: str = ""
    """Why the node is not healthy; empty if it is."""
    is_running: bool = True
    """Whether anything indicates a running broker, which may be part of the majority."""
    has_failed: bool = False
    """Whether its boot is not expected to finish."""
    down_seconds: float = 0.0
    """How long it has been seen not running."""
    objection: Objection | None = None
    """Why its peers cannot take over from it."""
    objection_seconds: float = 0.0
    """The longest time for which one peer has been seen serving less than it or lacking a result, without a break."""

    @property
    def gives_way(self) -> bool:
        """Whether a peer has to be replaced first. A shorter objection only makes the node wait."""
        return self.objection_seconds >= GIVE_WAY_SECONDS

    @property
    def is_broken(self) -> bool:
        """Whether the cluster does without this node already, and waiting will not bring it back."""
        return not self.is_running and (self.has_failed or self.down_seconds >= DOWN_SECONDS)


@dataclass(frozen=True)
class Decision:
    """`repair` terminates `node` at once, and `drain` asks it to leave. The other actions change nothing."""

    action: Literal["repair", "drain", "wait", "fail", "done"]
    node: str = ""
    reason: str = ""


def decide(nodes: Sequence[NodeState], lock_holder: str | None, leave: int = 0) -> Decision:
    """The next step toward a healthy cluster with at most `leave` outdated nodes.

    A running node is chosen only while all others are healthy and can take over. No amount of waiting changes that.
    """
    outdated = [node for node in nodes if node.is_outdated]
    for node in outdated:
        if node.is_broken:
            return Decision("repair", node.name, node.problem)
    if failed := [node for node in nodes if node.has_failed and not node.is_outdated]:
        return Decision("fail", reason=_problems(failed))
    unhealthy = [node for node in nodes if node.problem]
    if len(outdated) <= leave and not unhealthy:
        return Decision("done")
    reason = _problems(unhealthy)
    for node in outdated:
        if node.is_running and unhealthy in ([], [node]) and lock_holder in (None, node.name):
            # A request that was made must be renewed. The node itself waits for the objection to end.
            if not node.objection or (lock_holder and not node.gives_way):
                return Decision("drain", node.name)
            reason = node.objection.reason
            if not node.gives_way:
                break
    return Decision("wait", reason=reason or f"{lock_holder} holds the maintenance lock")


def _problems(nodes: Sequence[NodeState]) -> str:
    return "; ".join(f"{node.name}: {node.problem}" for node in nodes)
