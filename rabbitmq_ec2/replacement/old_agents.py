"""Gets a fix past agents of release 0.4, which wait forever for queues that flap or crash in several virtual hosts.

The driver cannot ask a broker, so it goes by the reason that such an agent reports. Those texts are fixed, because
that release is.
"""

import re

from rabbitmq_ec2.cluster.clock import Clock, Steady
from rabbitmq_ec2.cluster.health import FAILING_SECONDS

NO_LEADER = re.compile(r"quorum queue .* has no leader", re.DOTALL)
_BEHIND = re.compile(r"(?P<member>quorum queue .*) is (?P<entries>\d+) log entries behind", re.DOTALL)
_CRITICAL = "without this node, these would lose their majority: "


class StuckDrain:
    """Decides when the driver accepts a drain request in the agent's place."""

    def __init__(self, clock: Clock) -> None:
        self._stuck = Steady(clock, FAILING_SECONDS)
        self._last: tuple[str, str] = ("", "")

    def note(self, instance_id: str, reason: str, *, has_new_peer: bool) -> bool:
        """Record what an instance's drain waits for while all nodes are healthy. Returns whether to overrule it.

        A queue without a leader has no majority to lose. One that lacks a member has, so that reason is overruled only
        beside a node that was just replaced: crashed queues run again there, and its boot has waited for all other
        queues. A member that is still catching up is waited for.
        """
        (last_instance, last_reason), self._last = self._last, (instance_id, reason)
        behind, before = _BEHIND.fullmatch(reason), _BEHIND.fullmatch(last_reason)
        is_closer = behind and before and behind["member"] == before["member"] and reason != last_reason
        if is_closer or instance_id != last_instance:
            self._stuck.note(False)
        lacks_member = behind is not None or reason.startswith(_CRITICAL)
        return self._stuck.note(NO_LEADER.fullmatch(reason) is not None or (has_new_peer and lacks_member))

    def reset(self) -> None:
        """Start over, because no drain is pending or a node is not healthy."""
        self._stuck.note(False)
