"""Whether a node's peers can take over its queues and clients, according to the probes.

The node that serves least may always go first. So a fault on all nodes does not keep anyone from replacing them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from rabbitmq_ec2.cluster.probe import FUNCTIONS

Probe = Mapping[str, str]
"""See `Health.probe`."""


class Objection(NamedTuple):
    reason: str
    worse_peers: tuple[str, ...] = ()
    """The peers that serve less than the node. Empty if a result is merely missing."""
    pending_peers: tuple[str, ...] = ()
    serves_alone: bool = False
    """Whether clients are better off with the node than with any of its peers."""


def objection(node: str, probes: Mapping[str, Probe]) -> Objection | None:
    """Why `node` must not be drained now. `probes` has the nodes whose broker answers; other checks cover the rest."""
    if node not in probes:
        return None
    peers = {name: probe for name, probe in probes.items() if name != node}
    own = probes[node]
    failing = tuple(name for name, probe in peers.items() if _working(probe) < _working(own))
    pending = tuple(name for name, probe in peers.items() if probe.get("state") == "pending")
    if failing:
        function = peers[failing[0]]["function"]
        reason = f"{failing[0]} cannot take over from {node}: its probe of {function} is failing"
    elif pending:
        reason = f"the probe of {pending[0]} has no result yet"
    else:
        return None
    behind = failing if is_failing(own) else failing + pending
    return Objection(reason, failing, pending, own.get("state") != "pending" and len(behind) == len(peers))


def is_failing(probe: Probe) -> bool:
    return probe.get("state") == "failing"


def _working(probe: Probe) -> int:
    """How many functions are not known to fail. One that a later release has added counts as the last."""
    if not is_failing(probe):
        return len(FUNCTIONS) + 1
    return FUNCTIONS.index(probe["function"]) if probe["function"] in FUNCTIONS else len(FUNCTIONS)
