"""Speeds up the correction of Consul's Raft peer list after nodes return with new addresses.

The leader corrects an entry when gossip reports a new address, but retries a failure, and corrects its own entry, only
a minute later. A newly elected leader corrects all entries at once. So a leader that finds a stale entry in an
otherwise healthy list removes itself, as Consul would for its own entry, and the next leader adds it again.
"""

from __future__ import annotations

from collections.abc import Sequence

from rabbitmq_ec2.cluster.clock import Steady
from rabbitmq_ec2.cluster.consul import RAFT_PORT, GossipMember, RaftServer, node_id
from rabbitmq_ec2.cluster.errors import Unreachable
from rabbitmq_ec2.cluster.journal import log
from rabbitmq_ec2.node.host import Host

STEADY_SECONDS = 2.0
"""How long an entry must be stale, so that Consul's own correction comes first."""


class CorrectRaftAddresses:
    """Acts only on the Consul leader."""

    def __init__(self, host: Host) -> None:
        self._host, self._stale = host, Steady(host.clock, STEADY_SECONDS)

    def __call__(self) -> None:
        try:
            if self._stale.note(self._is_stale_leader()):
                log.info(
                    "Consul's Raft peer list has a stale address: giving up leadership so that the next leader "
                    "corrects it"
                )
                self._stale.acted()
                self._host.consul.remove_raft_server(node_id(self._host.node))
        except Unreachable as error:  # Consul may be starting
            self._host.task_failures.tolerate(error)

    def _is_stale_leader(self) -> bool:
        consul = self._host.consul
        own = f"{self._host.address}:{RAFT_PORT}"
        return consul.leader() == own and is_stale(consul.raft_servers(), consul.members())


def is_stale(servers: Sequence[RaftServer], members: Sequence[GossipMember]) -> bool:
    """Whether a Raft peer has an outdated address, while every server votes and every member is alive."""
    if not members or not all(member.alive for member in members):
        return False
    wanted = {node_id(member.name): f"{member.address}:{RAFT_PORT}" for member in members}
    listed = {server.identifier: server.address for server in servers if server.voter}
    return len(listed) == len(servers) >= 3 and listed.keys() == wanted.keys() and listed != wanted
